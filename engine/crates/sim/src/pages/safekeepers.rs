//! What safekeepers are to page servers: the owner and the confirmed position of each shard, and the removal of archived WAL.
//!
//! One record stands for a majority of them. The simulation of the log (`crate::run`) plays the safekeepers themselves.

use std::{collections::BTreeMap, rc::Rc};

use layers::{ShardGeneration, ShardId};
use pgtypes::{BranchId, Lsn};

use super::{cases::Case, world::World};

#[derive(Default)]
pub struct Safekeepers {
    /// The newest owner of each shard, and the position before which the shard needs no WAL.
    pub shards: BTreeMap<ShardId, (ShardGeneration, Lsn)>,
    /// WAL before this position is gone from the safekeepers, which remove WAL as early as they may.
    pub oldest: Lsn,
    /// WAL before this position is gone from the archive.
    pub oldest_archived: Lsn,
}

impl Safekeepers {
    /// Registers an owner; `false` if the shard has a newer one. A new shard needs all WAL that is still there.
    pub fn register(&mut self, shard: ShardId, generation: ShardGeneration) -> bool {
        let (newest, _) = self.shards.entry(shard).or_insert((generation, self.oldest));
        *newest = generation.max(*newest);
        *newest == generation
    }

    /// Raises the position of a registered shard.
    pub fn confirm(&mut self, shard: ShardId, durable: Lsn) {
        self.shards.entry(shard).and_modify(|(_, confirmed)| *confirmed = durable.max(*confirmed));
        self.remove_wal();
    }

    /// Forgets the shards for which `is_retired` holds.
    pub fn forget(&mut self, is_retired: impl Fn(ShardId) -> bool) {
        self.shards.retain(|shard, _| !is_retired(*shard));
        self.remove_wal();
    }

    /// The position from which WAL is kept for a shard, whatever other shards confirm.
    pub fn kept_for(&self, shard: ShardId) -> Lsn {
        self.shards.get(&shard).map_or(Lsn::MAX, |(_, confirmed)| *confirmed)
    }

    fn remove_wal(&mut self) {
        self.oldest = self.shards.values().map(|(_, confirmed)| *confirmed).min().unwrap_or(self.oldest);
    }
}

/// Removes archived WAL from time to time, until the log rests.
pub async fn remove_archived(world: Rc<World>) {
    while !world.is_resting() {
        world.tasks.sleep(world.range(1, 200)).await;
        let Some(branch) = world.pick(&world.store.borrow().list().branches).map(|branch| branch.id) else { return };
        let needed_from = needed_from(&world, branch).await.unwrap_or_default();
        if needed_from > world.safekeepers(branch).oldest_archived {
            world.note(format_args!("the archive begins at {}", needed_from.0));
            world.count(Case::ArchiveRemoved);
            world.safekeepers(branch).oldest_archived = needed_from;
            world.check_wal();
        }
    }
}

/// The lowest end of all manifests of live shards, or their latest horizon, read as `remote_storage::WalArchive::remove_unneeded` reads it.
async fn needed_from(world: &World, branch: BranchId) -> Option<Lsn> {
    world.read(|store| store.list().made(branch).is_ok()).await?.then_some(())?;
    let map = world.read(|store| store.log(branch).map().clone()).await?;
    let mut needed_from = Lsn::MAX;
    for span in map.live() {
        let oldest = world.read(|store| {
            let manifests = &store.log(branch).of(span.shard).manifests;
            let history = manifests.values().map(|manifest| manifest.horizon).max();
            manifests.values().map(|manifest| manifest.through.record_end).min().min(history)
        });
        needed_from = needed_from.min(oldest.await??);
    }
    (world.read(|store| store.log(branch).map().version).await? == map.version).then_some(needed_from)
}
