//! An object store that answers at once, and owners on it.

use std::collections::{BTreeMap, BTreeSet};

use layers::{Edit, HashRange, LayerDescription, LayerId, LayerKind, LsnRange, Manifest, ShardGeneration, ShardId};
use pgtypes::{BranchId, ClusterId, FrameSummary, LogId, Lsn, PgMajor, SystemId};
use shardstore::{
    Answer, Attach, AttachError, Attaching, BranchList, Change, Read, Request, ShardMachine, ShardMap, Span, Step,
};

use crate::{branch_list::first, map::even};

pub const START: Lsn = Lsn(100);
pub const FIRST: BranchId = BranchId([2; 16]);
pub const IMPORTED: LayerId = LayerId { branch: FIRST, shard: ShardId(0), generation: ShardGeneration(0), number: 1 };

/// It begins with one shard from the import, which has one image layer.
pub struct Store {
    pub list: BranchList,
    pub maps: BTreeMap<BranchId, ShardMap>,
    pub claims: BTreeMap<(BranchId, ShardId), ShardGeneration>,
    pub manifests: BTreeMap<(BranchId, ShardId), Manifest>,
    pub layers: BTreeSet<LayerId>,
    /// The reads so far.
    pub reads: Vec<Read>,
}

pub fn layer(id: LayerId, kind: LayerKind, range: HashRange, after: Lsn, through: Lsn) -> LayerDescription {
    let (keys, lsns) = (range.keys(), LsnRange { after, through });
    LayerDescription { id, kind, level: 0, keys, lsns, file_bytes: 1, values: 1, chain_max: 1, is_cut: false }
}

pub fn whole() -> Span {
    even(0, 1)[0]
}

impl Store {
    pub fn new() -> Store {
        let manifest = Manifest {
            major: PgMajor::V17,
            log: LogId { cluster: ClusterId([1; 16]), branch: FIRST },
            shard: ShardId(0),
            generation: ShardGeneration(0),
            sequence: 1,
            range: HashRange::ALL,
            stripe_blocks: 16,
            system_id: SystemId(7),
            segment_bytes: 16 << 20,
            checksums: true,
            horizon: START,
            through: FrameSummary { record_end: START, ..FrameSummary::default() },
            next_layer: 2,
            map_version: 0,
            knows_branches: false,
            has_length_lists: false,
            layers: vec![layer(IMPORTED, LayerKind::Image, HashRange::ALL, START, START)],
        };
        Store {
            list: BranchList::imported(first()),
            maps: BTreeMap::from([(FIRST, first().first_map())]),
            claims: BTreeMap::new(),
            manifests: BTreeMap::from([((FIRST, ShardId(0)), manifest)]),
            layers: BTreeSet::from([IMPORTED]),
            reads: Vec::new(),
        }
    }

    pub fn answer(&mut self, request: Request) -> Answer {
        match request {
            Request::Read(read) => return self.read(read),
            Request::PutLayer(layer) => drop(self.layers.insert(layer.id)),
            Request::PutManifest(manifest) => {
                let version = (manifest.generation, manifest.sequence);
                let before = self.manifests.insert((manifest.log.branch, manifest.shard), *manifest);
                // The highest version counts, so a manifest with a lower one would never be read.
                assert!(before.is_none_or(|before| (before.generation, before.sequence) < version), "{version:?}");
            }
            Request::DeleteOldManifests => {}
            Request::DeleteLayers(layers) => self.layers.retain(|layer| !layers.contains(layer)),
            Request::DeleteRecords(shard) => drop(self.manifests.remove(&(FIRST, shard))),
            Request::DeleteBranch(branch) => self.manifests.retain(|(of, _), _| *of != branch),
        }
        Answer::Done
    }

    pub fn read(&mut self, read: Read) -> Answer {
        self.reads.push(read);
        let of_layers = self.layers.iter().map(|layer| (layer.branch, layer.shard));
        let stored: BTreeSet<(BranchId, ShardId)> = self.manifests.keys().copied().chain(of_layers).collect();
        match read {
            Read::NewestClaim(branch, shard) => Answer::Claim(self.claims.get(&(branch, shard)).copied()),
            Read::NewestManifest(branch, shard) => {
                Answer::Manifest(self.manifests.get(&(branch, shard)).cloned().map(Box::new))
            }
            Read::NewestMap(branch) => Answer::Map(self.maps.get(&branch).filter(|map| map.version > 0).cloned()),
            Read::NewestList => Answer::List(Some(self.list.clone()).filter(|list| list.version > 0)),
            Read::ListBranches => Answer::Branches(stored.iter().map(|(branch, _)| *branch).collect()),
            Read::ListShards(branch) => {
                Answer::Shards(stored.iter().filter(|(of, _)| *of == branch).map(|(_, shard)| *shard).collect())
            }
            Read::ListLayers(branch, shard) => Answer::Layers(
                self.layers.iter().copied().filter(|layer| (layer.branch, layer.shard) == (branch, shard)).collect(),
            ),
        }
    }

    pub fn run(&mut self, machine: &mut ShardMachine) {
        while let Some(command) = machine.poll_command() {
            machine.handle_answer(command.lane, self.answer(command.request));
        }
    }

    /// Claims the next generation of a shard, and looks for its manifest.
    pub fn attach_in(&mut self, branch: BranchId, span: Span) -> Result<Attaching, AttachError> {
        self.claims.entry((branch, span.shard)).or_default().0 += 1;
        let mut attach = Attach::new(branch, span);
        loop {
            match attach.handle_answer(self.read(attach.request()))? {
                Attaching::Continue => {}
                other => return Ok(other),
            }
        }
    }

    /// An owner that has not carried out any command yet.
    pub fn claim_in(&mut self, branch: BranchId, span: Span) -> ShardMachine {
        let Ok(Attaching::Ready(start)) = self.attach_in(branch, span) else { panic!("{span:?} has no manifest") };
        ShardMachine::new(*start, self.claims[&(branch, span.shard)], 1)
    }

    pub fn start_in(&mut self, branch: BranchId, span: Span) -> ShardMachine {
        let mut machine = self.claim_in(branch, span);
        self.run(&mut machine);
        machine
    }

    pub fn attach(&mut self, span: Span) -> Result<Attaching, AttachError> {
        self.attach_in(FIRST, span)
    }

    pub fn claim(&mut self, span: Span) -> ShardMachine {
        self.claim_in(FIRST, span)
    }

    pub fn start(&mut self, span: Span) -> ShardMachine {
        self.start_in(FIRST, span)
    }

    /// Takes a step of the first branch's shard map.
    pub fn step(&mut self, step: &Step) {
        self.maps.insert(FIRST, self.maps[&FIRST].after(step).unwrap());
    }

    /// Begins the split of shard 0 into shards 1 and 2, and lets them start.
    pub fn begin_split(&mut self, parent: &mut ShardMachine) {
        self.step(&Step::Begin(even(1, 2)));
        parent.handle_map(self.maps[&FIRST].clone());
        assert!(parent.has_waiting_heirs());
        parent.handle_change(Change::Announced);
        self.run(parent);
    }

    /// Replaces all layers of the shard by a new one, and has not asked for the removal of the old ones yet, which it returns.
    pub fn replace(&mut self, machine: &mut ShardMachine) -> Vec<LayerId> {
        let Manifest { layers: old, range, through, .. } = machine.manifest().clone();
        let end = through.record_end;
        let new = layer(machine.take_layer_ids(1), LayerKind::Image, range, end, end);
        machine.handle_layer_written(new);
        machine.handle_change(Change::Compacted { edit: Edit::replace(&old, vec![new], &[]), horizon: end });
        self.run(machine);
        old.iter().map(|layer| layer.id).collect()
    }

    /// Replaces all layers of the shard by a new one, which it returns.
    pub fn rewrite(&mut self, machine: &mut ShardMachine) -> LayerId {
        let old = self.replace(machine);
        machine.handle_unused(old);
        self.run(machine);
        machine.manifest().layers[0].id
    }

    pub fn sweep(&mut self, machine: &mut ShardMachine) {
        machine.handle_sweep_due();
        self.run(machine);
    }
}
