//! Fetches whole layer files from object storage, and decides which ones are worth it.
//!
//! A file is some ten thousand times larger than the block that a read needs. While the cache has room, one miss is reason enough
//! to fetch it. In a full cache it has to be read more often than the files that it displaces, and reads have to pay for it. A cache
//! that can hold only a small part of the shard always counts as full.

use std::{rc::Rc, time::Duration};

use layers::LayerId;

use super::{LayerFault, LayerFiles, Purpose, on_disk};
use crate::data_dir::free_bytes;

/// Files that are fetched at once in the background. Until a file has arrived, reads get their blocks from object storage.
const FETCHES_MAX: usize = 2;

/// No large file is fetched for this long after a failure. Otherwise each miss would start the whole transfer again.
const FAILURE_PAUSE: Duration = Duration::from_secs(2);

/// Fetching a file of up to this size takes no longer than a handful of short reads, because object storage needs tens of
/// milliseconds for each answer.
const SMALL_BYTES: u64 = 8 << 20;

/// Total bytes of small files that are fetched before the first read, and how many files at once.
const FIRST_BYTES_MAX: u64 = 64 << 20;
const FIRST_AT_A_TIME: usize = 8;

/// In a full cache, a file displaces others only if none of them was read during this many of its misses. If all files are read
/// equally often, that practically never happens.
const MISSES_MIN: u32 = 16;

/// A cache counts as full if the layers, history included, have more than this many times its size: any one of them is unlikely to be read again.
const LAYERS_FACTOR_MAX: u64 = 8;

/// One part in this many of a full cache may be fetched before reads have paid for it, so that a new hot file comes at once.
const ADVANCE_SHARE: u64 = 4;

/// The reads of a layer that went to object storage while the cache was full.
#[derive(Default)]
pub(super) struct Misses {
    count: u32,
    /// When the first of them was, as a value of the files' clock.
    since: u64,
}

impl LayerFiles {
    /// Fetches small files, and waits for them. At the start, loading the lengths of all relations reads a little of every layer,
    /// and would otherwise send hundreds of requests to object storage. Ignores errors, which the later reads then handle.
    pub async fn fetch_small(&self) {
        let (mut wanted, mut bytes) = (Vec::new(), 0);
        for (layer, entry) in self.entries.borrow_mut().iter_mut() {
            let is_wanted = !entry.is_local && entry.is_uploaded && !entry.is_fetched && entry.bytes <= SMALL_BYTES;
            if is_wanted && bytes + entry.bytes <= FIRST_BYTES_MAX.min(self.limit / 2) {
                entry.is_fetched = true;
                bytes += entry.bytes;
                wanted.push(*layer);
            }
        }
        for some in wanted.chunks(FIRST_AT_A_TIME) {
            let fetches = some.iter().map(|layer| self.fetch(*layer));
            for fault in futures_util::future::join_all(fetches).await.into_iter().filter_map(Result::err) {
                tracing::debug!(%fault, "layer file was not fetched");
            }
        }
    }

    /// Fetches a file and waits for it, unless it is local or being fetched.
    ///
    /// # Errors
    /// [`LayerFault`].
    pub async fn fetch_now(&self, layer: LayerId) -> Result<(), LayerFault> {
        match self.entries.borrow_mut().get_mut(&layer) {
            Some(entry) if !entry.is_local && !entry.is_fetched => entry.is_fetched = true,
            _ => return Ok(()),
        }
        self.fetch(layer).await
    }

    /// Whether a file of `bytes` fits into three quarters of the cache. The rest is left to new layers: compaction keeps freeing
    /// that much, and soon takes it again.
    pub fn has_room(&self, bytes: u64) -> bool {
        self.taken_bytes() + bytes <= self.capacity_bytes() / 4 * 3
    }

    /// Bytes that local files may take: their limit, or less if the disk is smaller.
    fn capacity_bytes(&self) -> u64 {
        // If the free space is unknown, `reserve` refuses the file with that error.
        let free = free_bytes(&self.directory.path).unwrap_or(0);
        (self.local_bytes.get() + free).saturating_sub(self.kept_free).min(self.limit)
    }

    /// Notes that `bytes` of blocks were read, from a local file or from object storage. A full cache may fetch as many. This
    /// bounds a scan, which reads each file often for a moment, and then leaves it.
    pub(super) fn pay_for_fetches(&self, bytes: u64) {
        self.unpaid_bytes.update(|unpaid| unpaid.saturating_sub(bytes));
    }

    /// Counts a read from object storage, and fetches the layer's file in the background if that is worth it, unless it is
    /// already being fetched, or too many others are.
    pub(super) fn count_miss(self: &Rc<Self>, layer: LayerId) {
        self.metrics.remote_reads.inc();
        let is_put_off = self.fetches_put_off.get().is_some_and(|until| driver::now() < until);
        let bytes = match self.entries.borrow().get(&layer) {
            Some(entry) if !entry.is_local && !entry.is_fetched => entry.bytes,
            _ => return,
        };
        let may_begin =
            bytes <= self.limit / 2 && (bytes <= SMALL_BYTES || !is_put_off) && self.fetches.get() < FETCHES_MAX;
        let has_room = may_begin && self.all_bytes.get() / LAYERS_FACTOR_MAX <= self.limit && self.has_room(bytes);
        if !may_begin || !(has_room || self.admit_to_full_cache(layer, bytes)) {
            return;
        }
        self.entries.borrow_mut().entry(layer).and_modify(|entry| entry.is_fetched = true);
        self.fetches.update(|count| count + 1);
        let files = self.clone();
        driver::spawn(async move {
            // Reads that need the file report the error; this task only logs it.
            if let Err(fault) = files.fetch(layer).await {
                tracing::debug!(%fault, "layer file was not fetched");
                files.fetches_put_off.update(|until| until.max(Some(driver::now().after(FAILURE_PAUSE))));
                if !has_room {
                    // Otherwise an outage would use up the advance, and delay all fetches after it.
                    files.pay_for_fetches(bytes);
                }
            }
            files.fetches.update(|count| count - 1);
        });
    }

    /// Counts a miss of a layer of `bytes`. Returns whether its file may displace others now, and then counts it as unpaid.
    fn admit_to_full_cache(&self, layer: LayerId, bytes: u64) -> bool {
        let since = {
            let mut entries = self.entries.borrow_mut();
            let Some(misses) = entries.get_mut(&layer).map(|entry| &mut entry.misses) else { return false };
            if misses.count == 0 {
                misses.since = self.tick();
            }
            misses.count += 1;
            if misses.count < MISSES_MIN {
                return false;
            }
            std::mem::take(misses).since
        };
        let capacity = self.capacity_bytes();
        let entries = self.entries.borrow();
        let unread = entries.values().filter(|entry| entry.is_idle() && entry.used < since);
        let unread: u64 = unread.map(|entry| on_disk(entry.bytes)).sum();
        let is_admitted =
            self.taken_bytes() + bytes <= capacity + unread && self.unpaid_bytes.get() <= capacity / ADVANCE_SHARE;
        if is_admitted {
            self.unpaid_bytes.update(|unpaid| unpaid + bytes);
        }
        is_admitted
    }

    /// Fetches a file. The caller has already set `is_fetched`.
    async fn fetch(&self, layer: LayerId) -> Result<(), LayerFault> {
        let wanted = self.entries.borrow().get(&layer).map_or(0, |entry| entry.bytes);
        let _room = self.reserve(wanted, Purpose::Fetch).map_err(|error| {
            self.entries.borrow_mut().entry(layer).and_modify(|entry| entry.is_fetched = false);
            LayerFault::Unavailable { layer, cause: error.to_string() }
        })?;
        let path = self.directory.file(layer);
        // The file gets its name only when it is complete. Its directory need not be synced: after a power loss the object is
        // still there.
        let result = self.store.get_layer(layer, &path).await;
        let mut entries = self.entries.borrow_mut();
        let Some(entry) = entries.get_mut(&layer) else {
            drop(entries);
            // The layer was removed while its file was fetched. If the file cannot be deleted now, the next start deletes it.
            let _ = std::fs::remove_file(&path);
            return Err(LayerFault::Gone(layer));
        };
        entry.is_fetched = false;
        match result {
            Ok(bytes) => {
                entry.is_local = true;
                entry.used = self.tick();
                drop(entries);
                self.count_local(bytes as i64);
                self.metrics.count_written("fetch", bytes);
                self.metrics.layer_loads.inc();
                Ok(())
            }
            Err(error) => {
                drop(entries);
                Err(self.storage_fault(layer, &error))
            }
        }
    }
}
