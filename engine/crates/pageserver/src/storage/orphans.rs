//! When to search for orphans: layers in object storage that no manifest names. The crate `shardstore` decides which they are.
//!
//! An owner leaves orphans when it dies between uploading a layer and writing the manifest, or between writing a manifest and
//! removing the layers that it no longer names. A split or merge leaves the objects of the shards that it retires, and the
//! removal of a branch those of the branch.

use std::{rc::Rc, time::Duration};

use super::Storage;
use crate::{fault_point, history::erasure_step, owner::Owner};

/// Pause before a removal that was put off is tried again.
const PAUSE: Duration = Duration::from_secs(60);

/// Removes orphans until the process stops. Starts after one lease period, when no lease of an earlier owner is valid any more, or
/// when a split or merge has ended.
pub async fn remove_orphans(owner: Rc<Owner>) {
    let steady_version = || owner.storage.machine().shard_map().filter(|map| map.is_steady()).map(|map| map.version);
    let is_put_off = || owner.storage.machine().is_removal_put_off();
    let mut pause = owner.process.config.retention.lease_period;
    let mut swept = steady_version();
    while !owner.tasks.is_stopping() {
        let has_change_ended = || steady_version() > swept;
        driver::timeout(pause, owner.tasks.until(|| has_change_ended() || is_put_off())).await;
        if is_put_off() {
            driver::timeout(PAUSE, owner.tasks.until(has_change_ended)).await;
        }
        swept = swept.max(steady_version());
        owner.storage.sweep().await;
        // An earlier owner that does not know of its successor may still upload layers.
        pause = erasure_step();
    }
}

impl Storage {
    /// Starts a search for orphans; `false` if none may be removed.
    pub fn begin_sweep(&self) -> bool {
        // Remove nothing while uploads are held because of a lost layer: if that layer is restored before the next start, other
        // layers may be needed.
        if !self.holds_uploads() {
            self.tell(shardstore::ShardMachine::handle_sweep_due);
        }
        !self.holds_uploads()
    }

    /// Searches for orphans once, and waits for their removal.
    pub async fn sweep(&self) {
        if !self.begin_sweep() {
            return;
        }
        self.tasks.until(|| self.machine.borrow().is_removal_idle()).await;
        let counter = &self.process.metrics.orphans;
        let removed = self.machine.borrow().orphans_removed() - counter.get();
        if removed > 0 {
            fault_point::pass("orphans removed");
            counter.inc_by(removed);
            tracing::info!(layers = removed, "removed layers that older owners left");
        }
    }
}
