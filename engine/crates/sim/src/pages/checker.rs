//! Checks the rules of the page side after each change of the store and of the safekeepers.
//!
//! A manifest *counts* if the present or the next owner of a live shard of a listed branch goes on from it: the shard's newest one,
//! and the one from which the owner with the newest claim has started. The checker sees all of them at one moment, which no page
//! server can.

use std::rc::Rc;

use layers::{Choice, LayerDescription, LayerId, LayerKind, Manifest, ShardId};
use pgtypes::{BranchId, Lsn};
use shardstore::Branch;

use super::{
    cases::Case,
    rows::{CELLS, cells},
    server::Server,
    store::{Log, Store, Write, short},
    world::World,
};

impl World {
    /// Checks what a write to the objects of `branch` that took effect may have broken.
    pub fn check_write(&self, branch: BranchId, write: &Write) {
        let store = self.store.borrow();
        match write {
            Write::Manifest(manifest) => {
                let newest = store.log(branch).newest_manifest(manifest.shard);
                self.check_shape(manifest);
                if newest.is_some_and(|new| Rc::ptr_eq(new, manifest)) && store.is_live(branch, manifest.shard) {
                    self.check_layers(&store, manifest);
                    self.check_wal_of(manifest);
                }
            }
            Write::DeleteLayers(removed) => self.for_each_that_counts(|manifest| {
                if let Some(layer) = manifest.layers.iter().find(|layer| removed.contains(&layer.id)) {
                    self.fail(format!("layer {} was removed, but {} names it", layer_name(layer.id), name(manifest)));
                }
            }),
            Write::List(list) => list.branches.iter().for_each(|listed| self.check_serving(&store, listed.id)),
            Write::Map(_) | Write::DeleteRecords(..) | Write::DeleteBranch(..) | Write::Files(..) => {
                self.check_serving(&store, branch);
                self.check_kept_files(branch);
            }
            Write::Claim(..) | Write::Layer(_) => {}
        }
    }

    /// Checks the manifest from which a page server has just started.
    pub fn check_start(&self, server: &Server) {
        let store = self.store.borrow();
        if has_start_that_counts(&store, server) {
            self.check_layers(&store, server.machine().manifest());
            self.check_wal_of(server.machine().manifest());
        }
    }

    /// The WAL behind each manifest that counts is still there.
    pub fn check_wal(&self) {
        self.for_each_that_counts(|manifest| self.check_wal_of(manifest));
    }

    /// The object that the next owner of hash 0 will read has every confirmed file.
    pub fn check_kept_files(&self, branch: BranchId) {
        let store = self.store.borrow();
        let Some(log) = store.list().get(branch).map(|_| store.log(branch)) else { return };
        let parent = log.map().metadata_handover().map(|(parent, _)| parent);
        let newest = log.newest_files(log.map().serving[0].shard).or_else(|| log.newest_files(parent?));
        let lost = self.confirmed_files(branch) & !newest.map_or(0, |(_, files)| files);
        if lost != 0 {
            self.fail(format!("confirmed kept files are lost: {lost:b}"));
        }
    }

    /// A compaction can read the pages that it builds on. Otherwise it would fail, and be chosen again for ever.
    pub fn check_compaction(&self, server: &Server, choice: &Choice) {
        let (keys, lsn) = match choice {
            Choice::Nothing => return,
            // A merge that writes no images reads only its own layers.
            Choice::Merge(task) if task.chain_max == u32::MAX => return,
            Choice::Merge(task) => (task.keys, task.lsns.after),
            Choice::Images { keys, lsn } => (*keys, *lsn),
        };
        if let Some((cell, at)) = first_gap(&server.machine().manifest().layers, cells(keys), lsn, lsn) {
            self.fail(format!("{server} compacts from {} on, but no layer covers cell {cell} at {}", lsn.0, at.0));
        }
    }

    /// After the last sweeps the store has only what live shards need, and all other WAL is released.
    pub fn check_end<'a>(&self, owners: impl Iterator<Item = &'a Rc<Server>>) {
        let store = self.store.borrow();
        let mut unnamed = store.layers.clone();
        for owner in owners {
            let machine = owner.machine();
            machine.manifest().layers.iter().for_each(|layer| _ = unnamed.remove(&layer.id));
            // A sweep leaves the layers of its own process alone. A repeated upload that brings one back is the next start's.
            unnamed.retain(|id, _| !(owner.has_written(*id) && store.uploaded_late.contains(id)));
            if self.safekeepers(owner.branch).kept_for(owner.span.shard) != machine.manifest().through.record_end {
                self.lacks_progress(format!("{owner} has not released the WAL that its manifest has"));
            }
        }
        if let Some(layer) = unnamed.keys().next() {
            self.lacks_progress(format!("layer {} is left over", layer_name(*layer)));
        }
        for (branch, log) in &store.logs {
            match store.list().get(*branch) {
                Some(listed) => self.check_retired(listed, log),
                None if log.is_empty() => {}
                None => self.lacks_progress(format!("the removed branch {} still has objects", short(*branch))),
            }
        }
    }

    fn check_retired(&self, branch: &Branch, log: &Log) {
        for shard in (0..log.map().next_shard).map(ShardId).filter(|shard| log.map().is_retired(*shard)) {
            let records = log.of(shard);
            let is_as_due = match branch.parent.is_none() && shard.0 < log.maps[0].next_shard {
                true => !records.claims.is_empty() && records.manifests.len() == 1 && records.files.is_empty(),
                false => records.is_empty(),
            };
            if !is_as_due {
                self.lacks_progress(format!("the retired shard {} has other objects than it should keep", shard.0));
            }
        }
    }

    /// Each serving shard of a branch that is made has a manifest.
    fn check_serving(&self, store: &Store, branch: BranchId) {
        let log = store.log(branch);
        let bare = log.map().serving.iter().find(|span| log.newest_manifest(span.shard).is_none());
        if let Some(span) = bare.filter(|_| store.list().made(branch).is_ok()) {
            self.fail(format!("shard {} of {} serves without a manifest", span.shard.0, short(branch)));
        }
    }

    fn for_each_that_counts(&self, check: impl Fn(&Manifest)) {
        let store = self.store.borrow();
        for log in store.list().branches.iter().map(|branch| store.log(branch.id)) {
            log.map().live().filter_map(|span| log.newest_manifest(span.shard)).for_each(|manifest| check(manifest));
        }
        for server in self.servers.borrow().iter().filter(|server| has_start_that_counts(&store, server)) {
            check(server.machine().manifest());
        }
    }

    /// A manifest can be encoded, and covers each key of its shard from its horizon to its end.
    fn check_shape(&self, manifest: &Manifest) {
        if let Err(error) = manifest.encode() {
            self.fail(format!("{} cannot be encoded: {error}", name(manifest)));
        }
        let (layers, end) = (&manifest.layers, manifest.through.record_end);
        if let Some((cell, at)) = first_gap(layers, cells(manifest.range.keys()), manifest.horizon, end) {
            self.fail(format!("{} does not cover cell {cell} at {}", name(manifest), at.0));
        }
        if manifest.sequence == 1 {
            let is_repeated = |at: usize| layers[..at].iter().any(|earlier| earlier.id == layers[at].id);
            self.count_if((0..layers.len()).any(is_repeated), Case::SeveralPieces);
        }
    }

    fn check_layers(&self, store: &Store, manifest: &Manifest) {
        let point = store.list().get(manifest.log.branch).map_or(Lsn::MAX, |branch| branch.lsn);
        for layer in &manifest.layers {
            // An inherited layer may be extended, but only one whose file has no later values.
            let end =
                store.layers.get(&layer.id).map_or(Lsn::INVALID, |file| file.lsns.through.min(layer.lsns.through));
            if layer.id.branch != manifest.log.branch && end > point {
                self.fail(format!("{} has changes of another branch up to {}", name(manifest), end.0));
            }
            match store.layers.get(&layer.id) {
                None => {
                    self.fail(format!("layer {} is missing, but {} names it", layer_name(layer.id), name(manifest)))
                }
                Some(file) if layer != file && !layer.is_of(file) => {
                    self.fail(format!("{} describes layer {} unlike its file", name(manifest), layer.id));
                }
                Some(_) => {}
            }
        }
    }

    fn check_wal_of(&self, manifest: &Manifest) {
        let safekeepers = self.safekeepers(manifest.log.branch);
        let (kept, end) = (safekeepers.kept_for(manifest.shard), manifest.through.record_end);
        if kept > end {
            self.fail(format!("WAL was released up to {}, but {} ends at {}", kept.0, name(manifest), end.0));
        }
        let archived = safekeepers.oldest_archived;
        if archived > end {
            self.fail(format!("the archive begins at {}, but {} ends at {}", archived.0, name(manifest), end.0));
        }
    }
}

/// Whether `server` is the present owner of a live shard, and will go on from another manifest than the shard's newest.
fn has_start_that_counts(store: &Store, server: &Server) -> bool {
    let (log, shard) = (store.log(server.branch), server.span.shard);
    server.is_attached()
        && store.is_live(server.branch, shard)
        && log.newest_claim(shard) == Some(server.generation)
        && log.newest_manifest(shard).is_none_or(|newest| newest.generation < server.generation)
}

/// The first of the `wanted` cells, and a position, at which a read as of a position in `from..=to` finds no layer.
fn first_gap(layers: &[LayerDescription], wanted: u32, from: Lsn, to: Lsn) -> Option<(u32, Lsn)> {
    let mut sorted: Vec<_> = layers.iter().map(|layer| (layer.lsns, layer.kind, cells(layer.keys))).collect();
    sorted.sort_unstable();
    (0..CELLS).filter(|cell| wanted >> cell & 1 == 1).find_map(|cell| {
        let of_kind = |wanted| sorted.iter().filter(move |(_, kind, cells)| *kind == wanted && cells >> cell & 1 == 1);
        let images = of_kind(LayerKind::Image).map(|(lsns, ..)| lsns.through);
        let Some(image) = images.filter(|lsn| *lsn <= from).max() else { return Some((cell, from)) };
        let follow = |end: Lsn, (lsns, ..): &(layers::LsnRange, _, _)| {
            if lsns.after <= end { end.max(lsns.through) } else { end }
        };
        let covered = of_kind(LayerKind::Delta).fold(image, follow);
        (covered < to).then_some((cell, covered.advance(1)))
    })
}

fn name(manifest: &Manifest) -> String {
    let Manifest { generation, sequence, shard, log, .. } = manifest;
    format!("manifest {}-{sequence} of shard {} of {}", generation.0, shard.0, short(log.branch))
}

fn layer_name(layer: LayerId) -> String {
    format!("{layer} of {}", short(layer.branch))
}
