//! Fetches catalogs, indexes and layers before they are read, because a reader would wait tens of milliseconds for each block. An
//! heir begins that before it takes over readers; every other page server while it already serves them.

use std::{cell::Cell, cmp::Reverse, collections::BTreeSet, pin::pin, rc::Rc, time::Duration};

use futures_util::{StreamExt, future::join};
use layers::{HEADER_BYTES, Key, LayerDescription, LayerId};
use pgformat::PAGE_BYTES;
use shardstore::Standing;

use crate::{layer_files::LayerFault, owner::Owner, read::START_READS_AT_A_TIME};

/// Object storage that answers a short read within this time is about as quick as a disk: nothing is fetched ahead.
const QUICK: Duration = Duration::from_millis(5);

/// Reads that may show object storage to be quick. The first opens a connection, and any may wait for a busy processor.
const PROBES: usize = 8;

/// An heir fetches for at most this time before it is ready, and fetches its other layers while it serves. So a split does not take longer
/// with the size of the shard.
const HEIR_PATIENCE: Duration = Duration::from_secs(10);

/// `FirstGenbkiObjectId` (`access/transam.h`): files with lower numbers are system catalogs and their indexes.
const CATALOG_NUMBERS_END: u32 = 10_000;

/// Blocks of catalogs that a shard fetches ahead: enough for four new databases.
const CATALOG_BLOCKS_MAX: u64 = 4096;

/// Objects that an heir checks at once: as many as object storage takes. It has no readers yet.
const CHECKS_AT_A_TIME: usize = 64;
/// Pause before a check is repeated.
const CHECK_PAUSE: Duration = Duration::from_secs(1);

/// Files that an heir fetches at once, and indexes that a serving shard loads at once.
const FETCHES_MAX: usize = 4;

/// The warm-up of a serving shard begins after this time, in which computes start and ingest catches up.
const SERVING_DELAY: Duration = Duration::from_secs(2);

/// The progress of [`warm_up`].
#[derive(Default)]
pub struct WarmUp {
    cold_bytes: Cell<Option<u64>>,
}

impl WarmUp {
    /// Bytes of layers that an heir has yet to fetch before it is ready; `None` until it has counted them.
    pub fn cold_bytes(&self) -> Option<u64> {
        self.cold_bytes.get()
    }
}

/// Fetches what reads of the newest pages need. A joining shard counts its layers down in `cold_bytes`.
pub async fn warm_up(owner: Rc<Owner>) {
    // Smaller shards have loaded their indexes before they began to serve.
    let is_large = owner.intake.has_length_lists();
    if owner.standing() == Standing::Joining {
        return warm_heir(&owner, is_large).await;
    }
    owner.warm_up.cold_bytes.set(Some(0));
    if is_large {
        fetch_catalogs(&owner).await;
    }
    if !owner.tasks.pause(SERVING_DELAY).await {
        return;
    }
    if is_large {
        load_indexes(&owner).await;
    }
    let mut cold = cold_layers(&owner);
    // Most branches read little of what they inherit, and each would fetch the whole database.
    cold.retain(|layer| layer.id.branch == owner.log().branch);
    // One file at a time leaves the network and the disk to the files that readers miss, and none of these is displaced.
    for layer in unless_storage_is_quick(&owner, cold).await {
        if !owner.tasks.is_stopping() && owner.files.has_room(layer.file_bytes) {
            fetch(&owner, &layer).await;
        }
    }
}

/// Returns when the heir has its layers. It is ready by then, or after it has fetched for [`HEIR_PATIENCE`].
async fn warm_heir(owner: &Owner, is_large: bool) {
    let cold_bytes = &owner.warm_up.cold_bytes;
    let count_down = async |layer: LayerDescription| {
        if !owner.tasks.is_stopping() {
            fetch(owner, &layer).await;
        }
        cold_bytes.set(cold_bytes.get().map(|bytes| bytes.saturating_sub(layer.file_bytes)));
    };
    if is_large {
        check_objects(owner).await;
    }
    let mut fetches = pin!(async {
        if is_large {
            fetch_catalogs(owner).await;
        }
        let cold = unless_storage_is_quick(owner, cold_layers(owner)).await;
        cold_bytes.set(cold_bytes.get().or(Some(cold.iter().map(|layer| layer.file_bytes).sum())));
        futures_util::stream::iter(cold).for_each_concurrent(FETCHES_MAX, count_down).await;
    });
    if driver::timeout(HEIR_PATIENCE, &mut fetches).await.is_none() {
        cold_bytes.set(Some(0));
        join(fetches, load_indexes(owner)).await;
    } else if is_large {
        load_indexes(owner).await;
    }
}

/// Finds out which of the needed layers object storage has lost. An heir with such a layer is never ready: its parent's disk may have
/// the only copy. Waits while object storage does not answer.
async fn check_objects(owner: &Owner) {
    let check = async |layer: LayerDescription| {
        while let Err(LayerFault::Unavailable { .. }) = owner.files.check_object(&layer).await {
            if !owner.tasks.pause(CHECK_PAUSE).await {
                return;
            }
        }
    };
    futures_util::stream::iter(needed_layers(owner)).for_each_concurrent(CHECKS_AT_A_TIME, check).await;
}

/// Loads the catalogs' blocks into memory, the shortest catalogs first. In a large shard each lies in a layer of its own, and a
/// starting PostgreSQL would wait for one index and block after the other.
async fn fetch_catalogs(owner: &Owner) {
    let lsn = owner.lookup.attached_at();
    let mut stripes: Vec<_> =
        owner.intake.ingest().sizes().filter(|(of, _)| of.relation.relation < CATALOG_NUMBERS_END).collect();
    stripes.sort_by_key(|(_, size)| size.length);
    let mut blocks_left = CATALOG_BLOCKS_MAX.min(owner.process.config.block_cache_bytes / 4 / PAGE_BYTES as u64);
    // Most files of one block are indexes of empty catalogs, which few sessions read. Each would cost the index of a layer.
    let wanted = stripes.into_iter().filter(|(_, size)| size.length > 1).map_while(|(of, size)| {
        blocks_left = blocks_left.checked_sub(size.length.into())?;
        let first = of.stripe * owner.striping.stripe_blocks;
        let keys = (0..size.length).map(|number| owner.striping.block(of.relation, of.fork, first + number));
        Some((keys.collect::<Vec<Key>>(), size.floor))
    });
    let fetch = async |(keys, floor): (Vec<Key>, _)| {
        owner.lookup.prefetch(&keys, lsn, floor).await;
        // `prefetch` leaves out single blocks. A reader that needs the page runs into the same error, and reports it.
        if let Err(fault) = owner.lookup.find(keys[0], lsn, floor).await {
            tracing::debug!(%fault, "a catalog was not fetched");
        }
    };
    futures_util::stream::iter(wanted).for_each_concurrent(START_READS_AT_A_TIME, fetch).await;
}

/// Loads the indexes of the branch's own layers, newest first, as many as fit into their memory. Lost layers show in the status.
async fn load_indexes(owner: &Owner) {
    let mut layers = needed_layers(owner);
    layers.retain(|layer| layer.id.branch == owner.log().branch);
    let has_room = |_: &LayerId| !owner.tasks.is_stopping() && !owner.state.borrow().indexes().is_full();
    let load = async |layer| {
        if let Err(fault) = owner.lookup.need_index(layer).await {
            tracing::debug!(%fault, "an index was not loaded");
        }
        driver::yield_now().await;
    };
    let wanted = layers.iter().map(|layer| layer.id).take_while(has_room);
    futures_util::stream::iter(wanted).for_each_concurrent(FETCHES_MAX, load).await;
}

async fn fetch(owner: &Owner, layer: &LayerDescription) {
    // A layer that is not fetched now is read from object storage, and those reads report what is wrong with it.
    if let Err(fault) = owner.files.fetch_now(layer.id).await {
        tracing::debug!(%fault, "layer file was not fetched");
    }
}

/// The layers that reads of the newest pages need, newest first.
fn needed_layers(owner: &Owner) -> Vec<LayerDescription> {
    let mut layers: Vec<LayerDescription> =
        owner.state.borrow().needed_layers(owner.storage.durable()).copied().collect();
    layers.sort_by_key(|layer| Reverse(layer.lsns.through));
    layers
}

/// The needed layers without a local file, newest first. Together they take at most three quarters of the cache: new layers must
/// not push them out.
fn cold_layers(owner: &Owner) -> Vec<LayerDescription> {
    let mut layers = needed_layers(owner);
    let cache_bytes = owner.process.config.cache_bytes;
    let mut room = if cache_bytes == 0 { u64::MAX } else { cache_bytes / 4 * 3 };
    let mut seen = BTreeSet::new();
    layers.retain(|layer| {
        let is_wanted = seen.insert(layer.id) && layer.file_bytes <= room;
        room -= if is_wanted { layer.file_bytes } else { 0 };
        is_wanted && !owner.files.whereabouts(layer.id).0
    });
    layers
}

/// Returns `layers`, or none of them if object storage is as quick as a disk.
async fn unless_storage_is_quick(owner: &Owner, layers: Vec<LayerDescription>) -> Vec<LayerDescription> {
    let Some(layer) = layers.first() else { return layers };
    for _ in 0..PROBES {
        let begun = driver::now();
        let read = owner.store.get_layer_range(layer.id, 0..HEADER_BYTES as u64).await;
        if read.is_ok() && driver::now().since(begun) <= QUICK {
            return Vec::new();
        }
    }
    layers
}
