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
use shardstore::{Answer, Read, ShardMap};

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

#[derive(Default)]
pub struct Store {
    /// The shard maps by version. Version 0 stands for `cluster.json`.
    pub maps: Vec<Rc<ShardMap>>,
    /// By the number of the shard.
    pub records: Vec<Records>,
    /// Each layer as its file describes it.
    pub layers: BTreeMap<LayerId, LayerDescription>,
    /// Layers that a repeated upload may have created again after their removal.
    pub uploaded_late: BTreeSet<LayerId>,
    pub writes_under_way: u64,
    /// The time at which the last shard map that is under way arrives.
    pub maps_arrive: Ticks,
}

impl Store {
    pub fn map(&self) -> &Rc<ShardMap> {
        self.maps.last().expect("the import has stored version 0")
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

    pub fn layers_of(&self, shard: ShardId) -> impl Iterator<Item = LayerId> + '_ {
        let first = LayerId { branch: crate::world::log_id().branch, shard, ..LayerId::default() };
        self.layers.range(first..).map(|(id, _)| *id).take_while(move |id| id.shard == shard)
    }

    /// Answers as `remote_storage::ShardStore::read` does.
    pub fn answer(&self, read: Read) -> Answer {
        match read {
            Read::NewestClaim(_, shard) => Answer::Claim(self.newest_claim(shard)),
            Read::NewestManifest(_, shard) => {
                Answer::Manifest(self.newest_manifest(shard).map(|manifest| Box::new(Manifest::clone(manifest))))
            }
            Read::NewestList => Answer::List(None),
            Read::ListBranches => Answer::Branches(Vec::new()),
            Read::NewestMap(_) => {
                Answer::Map(Some(self.map()).filter(|map| map.version > 0).map(|map| (**map).clone()))
            }
            Read::ListShards(_) => {
                let has_objects =
                    |shard: &ShardId| !self.of(*shard).is_empty() || self.layers_of(*shard).next().is_some();
                Answer::Shards((0..self.map().next_shard).map(ShardId).filter(has_objects).collect())
            }
            Read::ListLayers(_, shard) => Answer::Layers(self.layers_of(shard).collect()),
        }
    }

    /// Applies a write; `false` if the object exists with other contents.
    fn apply(&mut self, write: &Write) -> bool {
        match write {
            Write::Claim(shard, generation) => drop(self.records[shard.0 as usize].claims.insert(*generation)),
            Write::Layer(layer) => return self.layers.entry(layer.id).or_insert(*layer) == layer,
            Write::Manifest(manifest) => {
                let manifests = &mut self.records[manifest.shard.0 as usize].manifests;
                let stored = manifests.entry((manifest.generation, manifest.sequence)).or_insert(manifest.clone());
                return Rc::ptr_eq(stored, manifest) || stored == manifest;
            }
            Write::Files(shard, version, files) => {
                return self.records[shard.0 as usize].files.entry(*version).or_insert(*files) == files;
            }
            Write::Map(map) if map.version as usize == self.maps.len() => {
                self.records.resize_with(map.next_shard as usize, Records::default);
                self.maps.push(map.clone());
            }
            Write::Map(map) => return self.maps[map.version as usize] == *map,
            Write::DeleteLayers(layers) => layers.iter().for_each(|layer| _ = self.layers.remove(layer)),
            Write::DeleteRecords(shard, Names { claims, manifests, files }) => {
                let records = &mut self.records[shard.0 as usize];
                claims.iter().for_each(|claim| _ = records.claims.remove(claim));
                manifests.iter().for_each(|version| _ = records.manifests.remove(version));
                files.iter().for_each(|version| _ = records.files.remove(version));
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
    DeleteLayers(Vec<LayerId>),
    DeleteRecords(ShardId, Names),
}

impl fmt::Display for Write {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = |id: &LayerId| format!("{}/{}-{}", id.shard.0, id.generation.0, id.number);
        match self {
            Write::Claim(_, generation) => write!(f, "claim {}", generation.0),
            Write::Layer(layer) => write!(f, "layer {}", name(&layer.id)),
            Write::Manifest(manifest) => {
                let (horizon, end) = (manifest.horizon.0, manifest.through.record_end.0);
                write!(f, "manifest {}, horizon {horizon}, end {end}:", manifest.sequence)?;
                manifest.layers.iter().try_for_each(|layer| {
                    let (cells, lsns) = (super::rows::cells(layer.keys), layer.lsns);
                    write!(f, " {}[{cells:08b} {}..{}]", name(&layer.id), lsns.after.0, lsns.through.0)
                })
            }
            Write::Files(_, (_, sequence), files) => write!(f, "kept files {sequence}: {files:b}"),
            Write::Map(map) => write!(f, "{map:?}"),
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
        if let Write::Map(_) = write {
            store.maps_arrive = store.maps_arrive.max(self.tasks.now() + delay);
        }
        let (world, sender) = (self.clone(), sender.clone());
        self.tasks.spawn(None, async move {
            world.tasks.sleep(delay).await;
            let is_late = answer.is_none() || !sender.process.is_running();
            world.note(format_args!("{sender}: {}{write}", if is_late { "late " } else { "" }));
            world.count_write(&sender, &write, is_late);
            let is_stored = world.store.borrow_mut().apply(&write);
            world.store.borrow_mut().writes_under_way -= 1;
            answer.inspect(|answer| answer.set(Some(is_stored)));
            if is_stored {
                world.check_write(&write);
            }
        });
    }

    /// Counts the cases that a write is about to reach.
    fn count_write(&self, sender: &Server, write: &Write, is_late: bool) {
        let mut store = self.store.borrow_mut();
        let shard = sender.span.shard;
        match write {
            Write::Layer(layer) if is_late => drop(store.uploaded_late.insert(layer.id)),
            Write::Manifest(_) => {
                self.count_if(is_late, Case::LateManifest);
                self.count_if(store.newest_claim(shard) > Some(sender.generation), Case::ZombieManifest);
                self.count_if(store.map().is_retired(shard), Case::RetiredManifest);
            }
            Write::DeleteLayers(layers) => {
                self.count_if(is_late, Case::LateRemoval);
                let is_inherited = |layer: &LayerId| layer.shard != shard && store.layers.contains_key(layer);
                self.count_if(layers.iter().any(is_inherited), Case::InheritedRemoved);
            }
            Write::Map(next) if next.version as usize == store.maps.len() && !next.leaving.is_empty() => {
                let map = store.map();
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
}
