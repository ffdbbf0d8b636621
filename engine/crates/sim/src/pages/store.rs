//! The object store, and the unreliable way to it.
//!
//! A request takes effect at one moment, and a listing is consistent. A write may take effect after its sender has died or has
//! been told of a failure, and may take effect twice. Knows nothing about who may write what.

use std::{
    cell::Cell,
    collections::{BTreeMap, BTreeSet},
    fmt,
    rc::Rc,
};

use layers::{LayerDescription, LayerId, Manifest, ShardGeneration, ShardId};
use pgtypes::BranchId;
use shardstore::{Answer, Branch, BranchList, Read, ShardMap};

use super::{cases::Case, server::Server, tasks::Ticks, world::World};

/// Generation and sequence: the name of a manifest, or of an object with kept files. The highest one counts.
pub type Version = (ShardGeneration, u64);

/// The objects of a shard, apart from its layers.
#[derive(Default)]
pub struct Records {
    pub claims: BTreeSet<ShardGeneration>,
    pub manifests: BTreeMap<Version, Rc<Manifest>>,
    /// The kept files of each object, one bit each.
    pub files: BTreeMap<Version, u64>,
}

impl Records {
    pub fn is_empty(&self) -> bool {
        self.claims.is_empty() && self.manifests.is_empty() && self.files.is_empty()
    }
}

/// The objects of a branch, apart from its layers.
pub struct Log {
    /// The shard maps by version. Version 0 stands for the branch's entry in the list.
    pub maps: Vec<Rc<ShardMap>>,
    /// Whether the newest map has an object: it is not version 0, and was not removed with its branch.
    pub has_map: bool,
    /// By the number of the shard.
    pub records: Vec<Records>,
}

impl Log {
    pub fn new(branch: &Branch) -> Log {
        let records = branch.shards.iter().map(|_| Records::default()).collect();
        Log { maps: vec![Rc::new(branch.first_map())], has_map: false, records }
    }

    pub fn map(&self) -> &Rc<ShardMap> {
        self.maps.last().expect("a branch begins with version 0")
    }

    pub fn of(&self, shard: ShardId) -> &Records {
        &self.records[shard.0 as usize]
    }

    pub fn newest_claim(&self, shard: ShardId) -> Option<ShardGeneration> {
        self.of(shard).claims.last().copied()
    }

    pub fn newest_manifest(&self, shard: ShardId) -> Option<&Rc<Manifest>> {
        self.of(shard).manifests.values().next_back()
    }

    pub fn newest_files(&self, shard: ShardId) -> Option<(Version, u64)> {
        self.of(shard).files.last_key_value().map(|(version, files)| (*version, *files))
    }

    pub fn is_empty(&self) -> bool {
        !self.has_map && self.records.iter().all(Records::is_empty)
    }

    fn delete(&mut self, shard: ShardId, Names { claims, manifests, files }: &Names) {
        let records = &mut self.records[shard.0 as usize];
        claims.iter().for_each(|claim| _ = records.claims.remove(claim));
        manifests.iter().for_each(|version| _ = records.manifests.remove(version));
        files.iter().for_each(|version| _ = records.files.remove(version));
    }
}

#[derive(Default)]
pub struct Store {
    /// The branch lists by version. Version 0 stands for `cluster.json`.
    pub lists: Vec<Rc<BranchList>>,
    /// Every branch that was ever listed.
    pub logs: BTreeMap<BranchId, Log>,
    /// Each layer as its file describes it.
    pub layers: BTreeMap<LayerId, LayerDescription>,
    /// Layers that a repeated upload may have created again after their removal.
    pub uploaded_late: BTreeSet<LayerId>,
    pub writes_under_way: u64,
    /// The time at which the last shard map or branch list that is under way arrives.
    pub steps_arrive: Ticks,
}

impl Store {
    pub fn list(&self) -> &Rc<BranchList> {
        self.lists.last().expect("the import has stored version 0")
    }

    pub fn log(&self, branch: BranchId) -> &Log {
        &self.logs[&branch]
    }

    /// Whether the branch is listed, and the shard is not retired.
    pub fn is_live(&self, branch: BranchId, shard: ShardId) -> bool {
        self.list().get(branch).is_some() && !self.log(branch).map().is_retired(shard)
    }

    /// The branches that have any object.
    pub fn stored_branches(&self) -> Vec<BranchId> {
        let has_layers = |branch: BranchId| self.layers.keys().any(|layer| layer.branch == branch);
        self.logs
            .iter()
            .filter(|(branch, log)| !log.is_empty() || has_layers(**branch))
            .map(|(branch, _)| *branch)
            .collect()
    }

    fn layers_of(&self, branch: BranchId, shard: ShardId) -> impl Iterator<Item = LayerId> + '_ {
        let first = LayerId { branch, shard, ..LayerId::default() };
        self.layers.range(first..).map(|(id, _)| *id).take_while(move |id| (id.branch, id.shard) == (branch, shard))
    }

    /// Answers as `remote_storage::ShardStore::read` does.
    pub fn answer(&self, read: Read) -> Answer {
        match read {
            Read::NewestClaim(branch, shard) => Answer::Claim(self.log(branch).newest_claim(shard)),
            Read::NewestManifest(branch, shard) => Answer::Manifest(
                self.log(branch).newest_manifest(shard).map(|manifest| Box::new(Manifest::clone(manifest))),
            ),
            Read::NewestMap(branch) => {
                Answer::Map(self.log(branch).has_map.then(|| ShardMap::clone(self.log(branch).map())))
            }
            Read::NewestList => Answer::List((self.list().version > 0).then(|| BranchList::clone(self.list()))),
            Read::ListBranches => Answer::Branches(self.stored_branches()),
            Read::ListShards(branch) => {
                let log = self.log(branch);
                let has_objects =
                    |shard: &ShardId| !log.of(*shard).is_empty() || self.layers_of(branch, *shard).next().is_some();
                Answer::Shards((0..log.map().next_shard).map(ShardId).filter(has_objects).collect())
            }
            Read::ListLayers(branch, shard) => Answer::Layers(self.layers_of(branch, shard).collect()),
        }
    }

    /// Applies a write to the objects of `branch`; `false` if the object exists with other contents.
    fn apply(&mut self, branch: BranchId, write: &Write) -> bool {
        let log = self.logs.get_mut(&branch).expect("nothing is written for a branch before it is listed");
        match write {
            Write::Claim(shard, generation) => drop(log.records[shard.0 as usize].claims.insert(*generation)),
            Write::Layer(layer) => return self.layers.entry(layer.id).or_insert(*layer) == layer,
            Write::Manifest(manifest) => {
                let manifests = &mut log.records[manifest.shard.0 as usize].manifests;
                let stored = manifests.entry((manifest.generation, manifest.sequence)).or_insert(manifest.clone());
                return Rc::ptr_eq(stored, manifest) || stored == manifest;
            }
            Write::Files(shard, version, files) => {
                return log.records[shard.0 as usize].files.entry(*version).or_insert(*files) == files;
            }
            Write::Map(map) if map.version as usize == log.maps.len() => {
                log.records.resize_with(map.next_shard as usize, Records::default);
                log.maps.push(map.clone());
                log.has_map = true;
            }
            Write::Map(map) => return log.maps[map.version as usize] == *map,
            Write::List(list) if list.version as usize == self.lists.len() => {
                list.branches
                    .iter()
                    .for_each(|branch| _ = self.logs.entry(branch.id).or_insert_with(|| Log::new(branch)));
                self.lists.push(list.clone());
            }
            Write::List(list) => return self.lists[list.version as usize] == *list,
            Write::DeleteLayers(layers) => layers.iter().for_each(|layer| _ = self.layers.remove(layer)),
            Write::DeleteRecords(shard, names) => log.delete(*shard, names),
            Write::DeleteBranch(_, map_version, names) => {
                log.has_map &= log.map().version > *map_version;
                names.iter().zip(0..).for_each(|(names, shard)| log.delete(ShardId(shard), names));
            }
        }
        true
    }
}

/// Names of objects in [`Records`].
#[derive(Clone, Default, Debug)]
pub struct Names {
    pub claims: Vec<ShardGeneration>,
    pub manifests: Vec<Version>,
    pub files: Vec<Version>,
}

/// The creation or removal of objects. Nothing is ever overwritten.
#[derive(Clone)]
pub enum Write {
    Claim(ShardId, ShardGeneration),
    Layer(LayerDescription),
    Manifest(Rc<Manifest>),
    Files(ShardId, Version, u64),
    Map(Rc<ShardMap>),
    List(Rc<BranchList>),
    DeleteLayers(Vec<LayerId>),
    DeleteRecords(ShardId, Names),
    /// The shard maps up to a version, and the records of each shard by its number.
    DeleteBranch(BranchId, u64, Vec<Names>),
}

impl Write {
    /// The branch whose objects it concerns: that of the sender, unless it names another.
    pub fn branch(&self, sender: &Server) -> BranchId {
        match self {
            Write::Layer(layer) => layer.id.branch,
            Write::Manifest(manifest) => manifest.log.branch,
            Write::DeleteBranch(branch, ..) => *branch,
            _ => sender.branch,
        }
    }
}

/// A branch in traces: the second byte of its id tells it from the others of a run.
pub fn short(branch: BranchId) -> String {
    format!("b{}", branch.0[1])
}

impl fmt::Display for Write {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = |id: &LayerId| format!("{}/{}/{}-{}", short(id.branch), id.shard.0, id.generation.0, id.number);
        match self {
            Write::Claim(_, generation) => write!(f, "claim {}", generation.0),
            Write::Layer(layer) => write!(f, "layer {}", name(&layer.id)),
            Write::Manifest(manifest) => {
                let (horizon, end) = (manifest.horizon.0, manifest.through.record_end.0);
                let (branch, shard) = (short(manifest.log.branch), manifest.shard.0);
                write!(f, "manifest {} of {branch}/{shard}, horizon {horizon}, end {end}:", manifest.sequence)?;
                manifest.layers.iter().try_for_each(|layer| {
                    let (cells, lsns) = (super::rows::cells(layer.keys), layer.lsns);
                    write!(f, " {}[{cells:08b} {}..{}]", name(&layer.id), lsns.after.0, lsns.through.0)
                })
            }
            Write::Files(_, (_, sequence), files) => write!(f, "kept files {sequence}: {files:b}"),
            Write::Map(map) => write!(f, "{map:?}"),
            Write::List(list) => {
                write!(f, "branch list {}, main {}:", list.version, short(list.main))?;
                list.branches.iter().try_for_each(|branch| {
                    let (parent, made) =
                        (branch.parent.map(short).unwrap_or_default(), if branch.is_made { "" } else { ", not made" });
                    write!(f, " {}[{parent} at {}{made}]", short(branch.id), branch.lsn.0)
                })
            }
            Write::DeleteBranch(branch, ..) => write!(f, "removal of the records of {}", short(*branch)),
            Write::DeleteLayers(layers) => write!(f, "removal of {:?}", layers.iter().map(name).collect::<Vec<_>>()),
            Write::DeleteRecords(shard, names) => write!(f, "removal in shard {} of {names:?}", shard.0),
        }
    }
}

impl World {
    /// Looks at the store at one moment between the request and its answer; `None` if the request fails.
    pub async fn read<T>(&self, look: impl FnOnce(&Store) -> T) -> Option<T> {
        self.tasks.sleep(self.latency()).await;
        let seen = look(&self.store.borrow());
        if self.fault(self.plan.slow) {
            self.tasks.sleep(self.long_delay()).await;
        }
        (!self.fault(self.plan.failing)).then_some(seen)
    }

    /// Sends a write. Returns `false` if the object exists with other contents; `None` if the request fails, which it may do
    /// before or after it takes effect, or without any effect.
    pub async fn write(self: &Rc<Self>, sender: &Rc<Server>, write: Write) -> Option<bool> {
        if matches!(write, Write::Manifest(_)) && self.fault(self.plan.harming / 6) {
            // The manifest arrives at about the time when the next process of its sender writes one.
            self.send(sender, write, self.range(25, 70), None);
            sender.end("it is killed while its manifest is under way");
            return None;
        }
        let latency = self.latency();
        if self.fault(self.plan.failing) {
            if self.chance(70) {
                let delay = if self.chance(50) { self.long_delay() } else { latency };
                self.send(sender, write, delay, None);
            }
            self.tasks.sleep(latency + 1).await;
            return None;
        }
        if self.fault(self.plan.failing) {
            // A proxy repeats the request.
            self.send(sender, write.clone(), latency + self.long_delay(), None);
        }
        let answer = Rc::new(Cell::new(None));
        self.send(sender, write, latency, Some(answer.clone()));
        self.tasks.sleep(latency + self.latency()).await;
        answer.get()
    }

    /// Applies a write after `delay`, whatever happens to its sender meanwhile.
    fn send(self: &Rc<Self>, sender: &Rc<Server>, write: Write, delay: Ticks, answer: Option<Rc<Cell<Option<bool>>>>) {
        let mut store = self.store.borrow_mut();
        store.writes_under_way += 1;
        if let Write::Map(_) | Write::List(_) = write {
            store.steps_arrive = store.steps_arrive.max(self.tasks.now() + delay);
        }
        let (world, sender) = (self.clone(), sender.clone());
        self.tasks.spawn(None, async move {
            world.tasks.sleep(delay).await;
            let is_late = answer.is_none() || !sender.process.is_running();
            world.note(format_args!("{sender}: {}{write}", if is_late { "late " } else { "" }));
            world.count_write(&sender, &write, is_late);
            let is_stored = world.store.borrow_mut().apply(write.branch(&sender), &write);
            world.store.borrow_mut().writes_under_way -= 1;
            answer.inspect(|answer| answer.set(Some(is_stored)));
            if is_stored {
                world.check_write(write.branch(&sender), &write);
            }
        });
    }

    /// Counts the cases that a write is about to reach.
    fn count_write(&self, sender: &Server, write: &Write, is_late: bool) {
        let mut store = self.store.borrow_mut();
        let (branch, shard) = (sender.branch, sender.span.shard);
        let is_creation = matches!(write, Write::Layer(_) | Write::Manifest(_));
        self.count_if(is_creation && store.list().get(write.branch(sender)).is_none(), Case::RemovedBranchWrote);
        match write {
            Write::Layer(layer) if is_late => drop(store.uploaded_late.insert(layer.id)),
            Write::Manifest(manifest) if manifest.log.branch != branch => {
                let branches: BTreeSet<BranchId> = manifest.layers.iter().map(|layer| layer.id.branch).collect();
                self.count_if(branches.len() > 2, Case::BranchOfBranch);
            }
            Write::List(next) if next.version as usize == store.lists.len() => self.count_step(store.list(), next),
            Write::Manifest(_) => {
                self.count_if(is_late, Case::LateManifest);
                self.count_if(store.log(branch).newest_claim(shard) > Some(sender.generation), Case::ZombieManifest);
                self.count_if(store.log(branch).map().is_retired(shard), Case::RetiredManifest);
            }
            Write::DeleteLayers(layers) => {
                self.count_if(is_late, Case::LateRemoval);
                let is_inherited = |layer: &LayerId| layer.shard != shard && store.layers.contains_key(layer);
                self.count_if(layers.iter().any(is_inherited), Case::InheritedRemoved);
                let is_of_other = |layer: &LayerId| {
                    layer.branch != branch
                        && store.list().get(layer.branch).is_some()
                        && store.layers.contains_key(layer)
                };
                self.count_if(layers.iter().any(is_of_other), Case::OtherBranchLayerRemoved);
            }
            Write::Map(next) if next.version as usize == store.log(branch).maps.len() && !next.leaving.is_empty() => {
                let map = store.log(branch).map();
                let parents =
                    |heir: &shardstore::Span| map.parents().filter(|old| old.range.overlaps(&heir.range)).count();
                let is_switch = next.serving != map.serving;
                self.count_if(!is_switch, Case::GiveUp);
                self.count_if(next.serving.len() > map.serving.len(), Case::Split);
                self.count_if(is_switch && map.joining.iter().any(|heir| parents(heir) > 1), Case::Merge);
            }
            _ => {}
        }
    }

    fn count_step(&self, list: &BranchList, next: &BranchList) {
        self.count_if(next.main != list.main, Case::MainSwitched);
        for before in &list.branches {
            match next.get(before.id) {
                Some(after) if after.is_made && !before.is_made => {
                    self.count(Case::BranchMade);
                    let parent =
                        before.parent.and_then(|parent| list.get(parent)).filter(|parent| parent.parent.is_some());
                    self.count_if(parent.is_some_and(|parent| before.lsn < parent.start_lsn), Case::BranchBeforeParent);
                }
                Some(_) => {}
                None => {
                    self.count_if(before.parent.is_none(), Case::FirstBranchRemoved);
                    self.count_if(!before.is_made, Case::UnmadeRemoved);
                    self.count_if(
                        next.branches.iter().any(|child| child.parent == Some(before.id)),
                        Case::ParentRemoved,
                    );
                }
            }
        }
    }
}
