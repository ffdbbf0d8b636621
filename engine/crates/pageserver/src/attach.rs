//! Attaches to a shard: registers with safekeepers, claims the shard, reads or derives its manifest, builds the layer map, and loads the
//! state of ingest.

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, BTreeSet, HashMap},
    rc::Rc,
    sync::Arc,
    time::Duration,
};

use layers::{Edit, KeyKind, LayerId, LayerMap, Manifest};
use pgformat::PAGE_BYTES;
use remote_storage::{ClaimNonce, RemoteStorage, ShardError, ShardOwner, ShardStore};
use shard::Ingest;
use shardstore::{Answer, Attach, AttachError, Attaching, ShardMachine, Span, Standing, Start};

use crate::{
    compaction::INDEX_SHARE_OF_COMPACTION,
    data_dir::{Claim, DataDir},
    feed::register,
    kept_files,
    layer_files::{Bounds, LayerFault, LayerFiles},
    owner::{Owner, Parts},
    ownership::ownership_lost,
    process::Process,
    read::{INDEXES_AT_A_TIME, ReadFault},
    start_error::StartError,
    state::State,
};

/// Number of lengths and metadata values that are loaded at once.
const VALUES_AT_A_TIME: usize = 256;

/// Pause before a request to object storage is repeated.
const PAUSE: Duration = Duration::from_secs(1);

/// First pause while an heir waits for its parents, which write a layer meanwhile. It grows up to [`PAUSE`].
const PARENTS_PAUSE: Duration = Duration::from_millis(20);

/// A longer wait for the parents is logged.
const PARENTS_PATIENCE: Duration = Duration::from_secs(10);

/// A new branch reads a few blocks of every layer to start. Fetching whole layers beside that would make the start grow with the
/// database, so it waits this long.
const FIRST_START: Duration = Duration::from_secs(2);

/// Blocks between the lengths that a new branch reads along with them: enough for the catalogs of four databases.
const SPARE_BLOCKS_MAX: u64 = 4096;

/// Takes the shard over. Waits as long as object storage or the safekeepers do not answer.
///
/// # Errors
/// Another owner has the shard, the objects belong to another shard, or the process has to stop.
pub async fn attach(
    process: &Arc<Process>,
    storage: RemoteStorage,
    data_dir: &DataDir,
) -> Result<Rc<Owner>, StartError> {
    let config = &process.config;
    let reader = ShardStore::new(storage, config.log(), config.shard());
    // This first look only tells whether the shard exists, and what safekeepers have to be told of it.
    let first = find_start(process, &reader).await?.manifest;
    // A page server that only reads object storage gets no WAL from safekeepers, and has no writer to fence.
    let registered = match config.safekeepers.is_empty() {
        true => Default::default(),
        false => {
            register(
                config,
                process.tls.as_ref(),
                first.system_id,
                first.stripe_blocks,
                |trouble| note(process, "the shard cannot be registered with a majority of the safekeepers", &trouble),
                || process.is_stopping(),
            )
            .await?
        }
    };
    let (store, first_number) = claim(process, &reader, data_dir).await?;
    let store = Rc::new(store);
    // Read the manifest again: until the claim, an older owner could still write a newer manifest that counts.
    let start = find_start(process, &reader).await?;
    let next_number = next_number(process, &store, &start.manifest, first_number).await?;
    let manifest = &start.manifest;

    // Half of the memory is for blocks of layers, half for finished pages.
    let block_bytes = config.block_cache_bytes / 2;
    let files = LayerFiles::new(
        data_dir.layers(),
        reader,
        // Keep disk space free for one frozen layer, which is no larger as a file than in memory.
        Bounds { local_bytes: config.cache_bytes, kept_free: config.ingest.freeze_bytes, block_bytes },
        process.metrics.clone(),
    );
    let is_new_branch = manifest.knows_branches && (manifest.generation.0, manifest.sequence) == (0, 1);
    files.fetches_put_off.set(is_new_branch.then(|| driver::now().after(FIRST_START)));
    let mut map = LayerMap::new(config.range().keys(), manifest.horizon);
    let edit = Edit { remove: Vec::new(), add: manifest.layers.clone() };
    map.apply(&edit).map_err(|error| StartError::Manifest(error.to_string()))?;
    take_stock(data_dir, manifest, &files)?;
    tracing::info!(
        generation = manifest.generation.0,
        sequence = manifest.sequence,
        layers = manifest.layers.len(),
        through = %manifest.through.record_end,
        horizon = %manifest.horizon,
        "shard is attached"
    );
    let mut layers: BTreeSet<LayerId> = manifest.layers.iter().map(|layer| layer.id).collect();
    let index_bytes = config.index_cache_bytes - config.index_cache_bytes / INDEX_SHARE_OF_COMPACTION;
    let state = State::new(map, manifest.through.record_end, block_bytes, index_bytes);
    let metrics = &process.metrics;
    metrics.durable_lsn.set(manifest.through.record_end.0 as i64);
    metrics.ingested_lsn.set(manifest.through.record_end.0 as i64);
    metrics.layers.set(manifest.layers.len() as i64);
    let machine = ShardMachine::new(start, config.generation(), next_number);
    let parts = Parts { process: process.clone(), store, files, machine, state };
    let owner = Rc::new(Owner::new(parts));
    // Sets the term before readers are accepted: a writer whose term is over must not be admitted just because no WAL has arrived
    // yet.
    owner.positions.observe_log(registered.term, owner.positions.commit_lsn());
    owner.source.begin(&registered.first);
    if !config.retention.history.is_zero() {
        // Days of history have far more indexes than the newest pages need, and a start would wait for them.
        layers = owner.state.borrow().needed_layers(owner.lookup.attached_at()).map(|layer| layer.id).collect();
    }
    // A shard with lists needs few indexes to start, and loads the others while it serves (`warm.rs`).
    if !owner.intake.has_length_lists() {
        owner.files.fetch_small().await;
        load_indexes(&owner, layers.into_iter().collect()).await?;
    }
    let spare_blocks = if is_new_branch { SPARE_BLOCKS_MAX.min(block_bytes / PAGE_BYTES as u64) } else { 0 };
    load_ingest(&owner, spare_blocks).await?;
    let standing = owner.storage.machine().standing();
    if standing != Standing::Joining {
        kept_files::load(&owner).await?;
    }
    Ok(owner)
}

fn note(process: &Process, what: &str, trouble: &dyn std::fmt::Display) {
    if process.notices.is_new(what, driver::now()) {
        tracing::warn!(%trouble, "{what}: trying again");
    }
}

/// Pauses before a request to object storage is repeated. Returns an error if repeating cannot help.
async fn pause(process: &Process, error: &ShardError) -> Result<(), StartError> {
    if let Some(failure) = ownership_lost(error) {
        return Err(failure);
    }
    note(process, "object storage does not answer", error);
    driver::sleep(PAUSE).await;
    if process.is_stopping() { Err(StartError::Stopped) } else { Ok(()) }
}

/// Finds the manifest to start from. A new heir waits here for its parents.
async fn find_start(process: &Process, store: &ShardStore) -> Result<Start, StartError> {
    let config = &process.config;
    let mut attach = Attach::new(config.branch, Span { shard: config.shard(), range: config.range() });
    let (begun, mut parents_pause) = (driver::now(), PARENTS_PAUSE);
    loop {
        let answer = match store.read(attach.request()).await {
            Ok(answer) => answer,
            Err(error @ (ShardError::Manifest { .. } | ShardError::WrongManifest { .. } | ShardError::Map { .. })) => {
                return Err(StartError::Manifest(error.to_string()));
            }
            Err(error) => {
                pause(process, &error).await?;
                Answer::Failed
            }
        };
        match attach.handle_answer(answer) {
            Ok(Attaching::Continue) => {}
            Ok(Attaching::Wait(reason)) => {
                if driver::now().since(begun) > PARENTS_PATIENCE {
                    note(process, "this shard cannot be derived from its parents yet", &reason);
                }
                driver::sleep(parents_pause).await;
                parents_pause = (parents_pause * 5 / 4).min(PAUSE);
            }
            Ok(Attaching::Ready(start)) if start.manifest.generation > config.generation() => {
                let text = format!("generation {} wrote the newest manifest", start.manifest.generation.0);
                return Err(StartError::Superseded(text));
            }
            Ok(Attaching::Ready(start)) => return Ok(*start),
            Err(error @ (AttachError::Retired | AttachError::NotListed)) => {
                return Err(StartError::Superseded(error.to_string()));
            }
            Err(error) => return Err(StartError::Manifest(error.to_string())),
        }
    }
}

/// Claims the shard for this generation, or continues the claim that this disk made before. Also returns the first layer number
/// that no earlier life of this owner used.
async fn claim(process: &Process, store: &ShardStore, data_dir: &DataDir) -> Result<(ShardOwner, u64), StartError> {
    let generation = process.config.generation();
    let known = data_dir.claim().map_err(StartError::DataDir)?.filter(|known| known.generation == generation);
    let mine = match known {
        // Uploads of the earlier life may still arrive, so its layer numbers must not be reused.
        Some(known) => Claim { life: known.life + 1, ..known },
        None => {
            let no_random = |error| StartError::Internal(format!("random number: {error}"));
            Claim { generation, nonce: ClaimNonce::random().map_err(no_random)?, life: 0 }
        }
    };
    // Stores the nonce before the claim is made: after a crash in between, this disk must be able to recognize its own claim.
    data_dir.set_claim(&mine).map_err(StartError::DataDir)?;
    loop {
        let claimed = match store.newest_claim().await {
            // An earlier life of this process may have made the claim, an attempt that seemed to fail, or another disk. The nonce
            // tells them apart.
            Ok(newest) if newest == Some(generation) => store.claim_again(generation, mine.nonce).await,
            Ok(_) => store.claim_as(generation, mine.nonce).await,
            Err(error) => Err(error.into()),
        };
        match claimed {
            Ok(owner) => return Ok((owner, mine.first_number())),
            Err(error) => pause(process, &error).await?,
        }
    }
}

/// A layer number, at least `first`, above those of all layers of this owner and all uploads of its earlier life.
async fn next_number(
    process: &Process,
    store: &ShardStore,
    manifest: &Manifest,
    first: u64,
) -> Result<u64, StartError> {
    let generation = process.config.generation();
    let named = if manifest.generation == generation { manifest.next_layer } else { 1 };
    // If store and disk are set back to a snapshot, generation and life repeat. The random gap keeps names from repeating, too: a
    // disk's layer files are trusted by name and length. A shard's very first start follows no history.
    let random = getrandom::u32().map_err(|error| StartError::Internal(format!("random number: {error}")))?;
    let gap = if (generation.0, first) == (1, 1) { 0 } else { u64::from(random) };
    loop {
        match store.list_layers().await {
            Ok(layers) => {
                let mine = layers.iter().filter(|(layer, _)| layer.generation == generation);
                return Ok(mine.map(|(layer, _)| layer.number + 1).fold(named.max(first), u64::max) + gap);
            }
            Err(error) => pause(process, &error.into()).await?,
        }
    }
}

/// Registers the manifest's layers, and removes local files that the manifest does not name.
fn take_stock(data_dir: &DataDir, manifest: &Manifest, files: &LayerFiles) -> Result<(), StartError> {
    let local: HashMap<LayerId, u64> = data_dir.take_stock().map_err(StartError::DataDir)?.into_iter().collect();
    // Pieces of one layer have one file.
    let layers: BTreeMap<LayerId, _> = manifest.layers.iter().map(|layer| (layer.id, layer)).collect();
    for layer in layers.into_values() {
        let is_local = local.get(&layer.id) == Some(&layer.file_bytes);
        files.add_uploaded(layer, is_local);
    }
    for (layer, _) in local.iter().filter(|(layer, _)| !files.whereabouts(**layer).0) {
        data_dir.remove_layer(*layer).map_err(StartError::DataDir)?;
    }
    files.trim();
    Ok(())
}

/// Loads the indexes of the layers, as many as fit into their memory. Lost layers are reported. An index that cannot be loaded
/// now is loaded when a read needs it.
async fn load_indexes(owner: &Owner, layers: Vec<LayerId>) -> Result<(), StartError> {
    for some in layers.chunks(INDEXES_AT_A_TIME) {
        let loads = some.iter().map(|layer| owner.lookup.need_index(*layer));
        for fault in futures_util::future::join_all(loads).await.into_iter().filter_map(Result::err) {
            note(&owner.process, "the index of a layer cannot be loaded", &fault);
        }
        if owner.tasks.is_stopping() {
            return Err(StartError::Stopped);
        }
        if owner.state.borrow().indexes().is_full() {
            break;
        }
    }
    Ok(())
}

/// Loads lengths and metadata as of the end of the manifest. Leaves out values in lost layers; reads that need them fail.
async fn load_ingest(owner: &Owner, mut spare_blocks: u64) -> Result<(), StartError> {
    let lsn = owner.lookup.attached_at();
    let ingest = RefCell::new(Ingest::new(owner.striping, owner.range()));
    let can_go_on = Cell::new(true);
    let unreadable = |fault: ReadFault| StartError::Internal(format!("the lists of lengths: {fault}"));
    let listed = until_read(owner, || owner.lookup.listed_at(lsn)).await?.map_err(unreadable)?;
    for (key, size) in listed.lengths {
        ingest
            .borrow_mut()
            .load(key, &size.to_bytes())
            .map_err(|error| unreadable(ReadFault::Internal(error.to_string())))?;
    }
    let lengths = until_read(owner, || owner.lookup.length_keys_in(&listed.unlisted, lsn, true)).await?;
    let metadata = match owner.range().begin {
        0 => until_read(owner, || owner.lookup.metadata_keys_at(lsn, true)).await?,
        _ => Ok(Vec::new()),
    };
    for keys in [lengths.unwrap_or_default(), metadata.unwrap_or_default()] {
        // Ingest does not look at advisory files, and there is a free-space map for each table.
        let is_needed =
            |key: &&layers::Key| !matches!(key.kind(), Ok(KeyKind::Metadata(layers::Metadata::Advisory(_))));
        for some in keys.chunks(VALUES_AT_A_TIME) {
            owner.lookup.prefetch_scattered(some, lsn, &mut spare_blocks).await;
            let loads = some.iter().filter(is_needed).map(|key| async {
                let value = until_read(owner, || owner.lookup.value(*key, lsn)).await?;
                // The lost layer may hold changes of the length up to its end.
                let lost = match &value {
                    Err(ReadFault::Layer(LayerFault::Lost { layer, .. })) => {
                        owner.state.borrow().map().pieces_of(*layer).map(|piece| piece.lsns.through).max()
                    }
                    _ => None,
                };
                let loaded = match value {
                    Ok(shard::Rebuilt::Absent) => return Ok(()),
                    Ok(shard::Rebuilt::Bytes(bytes)) => ingest.borrow_mut().load(*key, &bytes).map(|()| true),
                    _ => Ok(false),
                };
                let is_known = loaded.unwrap_or_else(|error| {
                    owner.faults.count(&error);
                    false
                });
                if !is_known {
                    if let Ok(KeyKind::StripeSize { .. }) = key.kind() {
                        owner.lookup.note_unreadable(*key, lost.unwrap_or(lsn));
                    }
                    can_go_on.set(ingest.borrow_mut().load_unknown(*key) && can_go_on.get());
                }
                Ok(())
            });
            futures_util::future::join_all(loads).await.into_iter().collect::<Result<(), StartError>>()?;
        }
    }
    if owner.range().begin == 0 {
        let (pages, are_all) =
            until_read(owner, || owner.lookup.slru_pages_in_layers(lsn, true)).await?.unwrap_or_default();
        ingest.borrow_mut().load_slru_pages(pages, if are_all { lsn } else { pgtypes::Lsn::MAX });
    }
    owner.intake.start_from(ingest.into_inner(), listed.parts);
    let state = owner.state.borrow();
    let lost = owner.files.lost();
    let lacks_index = !lost.is_empty()
        && state
            .needed_layers(lsn)
            .any(|layer| lost.contains_key(&layer.id) && state.indexes().get(layer.id).is_none());
    if lacks_index || !can_go_on.get() {
        owner.storage.hold_uploads();
    }
    Ok(())
}

/// Repeats a read while object storage does not answer. The inner error is permanent, and is counted as a fault.
async fn until_read<T, F>(owner: &Owner, read: impl Fn() -> F) -> Result<Result<T, ReadFault>, StartError>
where
    F: Future<Output = Result<T, ReadFault>>,
{
    loop {
        match read().await {
            Ok(value) => return Ok(Ok(value)),
            Err(ReadFault::Layer(LayerFault::Unavailable { cause, .. })) => {
                note(&owner.process, "object storage does not answer", &cause);
                driver::sleep(PAUSE).await;
                if owner.tasks.is_stopping() {
                    return Err(StartError::Stopped);
                }
            }
            Err(fault) => {
                owner.faults.count(&fault);
                return Ok(Err(fault));
            }
        }
    }
}
