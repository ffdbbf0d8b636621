//! Imports a stopped PGDATA: writes its content as the first layers of a new lakebase.
//!
//! Reads the data once. For each shard, goes through the stripes in the order of their keys, checks every page, and writes image
//! layers as of N, the start of the log. Each layer goes to a scratch directory and is uploaded while the next one is written.
//! `cluster.json` is written last: without it, the objects do not count as a lakebase. Memory: one stripe, the index of one
//! layer, and a list of the stripes.

mod changes;
mod layer_files;
mod metadata_values;
mod relation_reader;
mod stripe;

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::mpsc,
    thread,
};

use layers::{
    HashRange, Key, LayerDescription, LayerId, LayerIdentity, Manifest, ShardGeneration, ShardId, Split, Striping,
};
use pgtypes::{ClusterId, FrameSummary, LogId, Lsn};
use remote_storage::{
    CLUSTER_VERSION, ClaimNonce, ClusterDescription, ClusterError, RemoteStorage, ShardError, ShardOwner, ShardRange,
    ShardStore, StorageError, block_on,
};
pub use shard::LISTS_FROM_BYTES;

pub use self::{
    changes::Changes,
    layer_files::{LAYER_BYTES_TARGET, LayerFileError},
    relation_reader::{RelationReader, RelationSource},
};
use self::{
    layer_files::{LayerFiles, LayerOnDisk},
    metadata_values::{slru_pages, small_values},
    stripe::{Stripe, length_lists, stripes_of},
};
use crate::{
    page::{PageError, PageRules},
    pgdata::{PgData, PgDataError},
    progress::Progress,
    relations::BLOCK_BYTES,
    scratch::{Scratch, ScratchError},
};

/// Most shards that an import makes. Shards can be split later.
pub const SHARDS_MAX: u32 = 4096;
/// The import owns each shard under this generation, before the first page server does.
const GENERATION: ShardGeneration = ShardGeneration(0);
/// Layers that wait for their upload. In addition, one is being uploaded and one written.
const WAITING_LAYERS_MAX: usize = 1;

#[derive(Clone, Debug)]
pub struct Import {
    pub pgdata: PgData,
    /// Ids of the new lakebase and its branch.
    pub log: LogId,
    /// Number of shards, 1 to [`SHARDS_MAX`].
    pub shards: u32,
    pub striping: Striping,
    /// The size at which a layer ends: [`LAYER_BYTES_TARGET`].
    pub layer_bytes_target: u64,
    /// From this size on a shard gets lists of lengths: [`LISTS_FROM_BYTES`]. Without them its first start reads every index.
    pub length_lists_from_bytes: u64,
    /// Directory for layers that are not uploaded yet: at most three.
    pub scratch: PathBuf,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Imported {
    /// Content of `cluster.json`.
    pub cluster: ClusterDescription,
    /// Number of relation forks.
    pub forks: u64,
    /// Number of pages that are not all zeros.
    pub pages: u64,
    /// Number of layers.
    pub layers: u64,
    /// Total length of the layers.
    pub layer_bytes: u64,
}

/// Why an import failed. It leaves nothing that looks like a lakebase.
#[derive(Debug, thiserror::Error)]
pub enum ImportError {
    /// The PGDATA cannot be imported.
    #[error(transparent)]
    PgData(#[from] PgDataError),
    /// A page in the PGDATA is damaged.
    #[error(
        "{0}: PostgreSQL would refuse it, too. Repair or drop the relation first; pg_checksums --check finds all damaged pages"
    )]
    Page(#[from] PageError),
    #[error(transparent)]
    Layer(#[from] LayerFileError),
    #[error(transparent)]
    NoScratch(#[from] ScratchError),
    /// A file in the scratch directory cannot be used.
    #[error("{}: {cause}", path.display())]
    Scratch { path: PathBuf, cause: io::Error },
    #[error("object storage: {0}")]
    Storage(#[from] StorageError),
    #[error("object storage: {0}")]
    Shard(#[from] ShardError),
    #[error("object storage: {0}")]
    Cluster(#[from] ClusterError),
    #[error("lakebase {0} exists already; import never changes one: leave out --cluster, or remove all of it first")]
    Exists(ClusterId),
    /// There are objects of this branch, but no `cluster.json`.
    #[error(
        "{objects} objects of {log} are there, but no cluster.json: an import runs, or was interrupted. Leave out --branch to get another name, or remove them"
    )]
    Leftovers { log: LogId, objects: usize },
    #[error("{0} shards: expected 1 to {SHARDS_MAX}")]
    Shards(u32),
    #[error("random number: {0}")]
    Random(String),
    #[error("interrupted")]
    Interrupted,
}

/// Runs an import. Blocks. If it fails, it removes the objects that it wrote, unless storage does not answer, or `cluster.json`
/// may have been written.
///
/// # Errors
/// See [`ImportError`]. The PGDATA is never changed.
pub fn run(import: &Import, storage: &RemoteStorage, progress: &dyn Progress) -> Result<Imported, ImportError> {
    run_with(import, &mut RelationReader::new(&import.pgdata.directory), storage, progress)
}

/// Like [`run`], with the relations of `source`.
///
/// # Errors
/// See [`ImportError`].
pub fn run_with(
    import: &Import,
    source: &mut dyn RelationSource,
    storage: &RemoteStorage,
    progress: &dyn Progress,
) -> Result<Imported, ImportError> {
    if !(1..=SHARDS_MAX).contains(&import.shards) {
        return Err(ImportError::Shards(import.shards));
    }
    let cluster = import.log.cluster;
    match block_on(ClusterDescription::get(storage, cluster)) {
        Err(ClusterError::Storage(error)) if error.is_not_found() => {}
        // Even if the description is damaged or of another version, there is a lakebase.
        Ok(_) | Err(ClusterError::UnknownVersion { .. } | ClusterError::Malformed { .. }) => {
            return Err(ImportError::Exists(cluster));
        }
        Err(error) => return Err(error.into()),
    }
    // Look only at our own branch. Objects of other branches belong to imports that were killed or still run. Such imports do not
    // disturb each other: the first one that writes `cluster.json` creates the lakebase.
    let objects = block_on(storage.list(&import.log.to_string()))?.len();
    if objects > 0 {
        return Err(ImportError::Leftovers { log: import.log, objects });
    }
    block_on(storage.require_conditions(&cluster.to_string()))?;
    let scratch = Scratch::create(&import.scratch, cluster)?;
    let nonce = ClaimNonce::random().map_err(|cause| ImportError::Random(cause.to_string()))?;
    let importer = Importer { import, storage, progress, scratch: scratch.path(), nonce };
    let imported = importer.write_shards(source).inspect_err(|_| importer.remove_all())?;
    // From here on the lakebase may exist and be in use, even if this write returns an error. Remove the objects only if the
    // store says that `cluster.json` describes another lakebase.
    block_on(imported.cluster.put(storage)).inspect_err(|error| {
        if matches!(error, ClusterError::AlreadyThere { .. }) {
            importer.remove_all();
        }
    })?;
    Ok(imported)
}

/// Receives the values of a shard, in the order of their keys.
type PutValue<'a> = &'a mut dyn FnMut(Key, &[u8]) -> Result<(), ImportError>;

/// What a shard gets.
struct Contents {
    shard: ShardId,
    range: HashRange,
    stripes: Vec<Stripe>,
    has_length_lists: bool,
}

struct Importer<'a> {
    import: &'a Import,
    storage: &'a RemoteStorage,
    progress: &'a dyn Progress,
    scratch: &'a Path,
    /// Identifies the claims of this import.
    nonce: ClaimNonce,
}

impl Importer<'_> {
    /// Removes what a failed import has written. Another import with the same ids may have claimed the shards first, while this
    /// one was paused: then the objects belong to the other one, and nothing is removed. Objects that cannot be removed because
    /// storage fails are reported by the next import with these ids.
    fn remove_all(&self) {
        let Import { log, .. } = self.import;
        let first = ShardStore::new(self.storage.clone(), *log, ShardId(0));
        if block_on(first.claim_again(GENERATION, self.nonce)).is_err() {
            return;
        }
        let objects = block_on(self.storage.list(&log.to_string())).unwrap_or_default();
        let _ = block_on(self.storage.delete(objects.into_iter().map(|object| object.key).collect()));
    }

    /// Writes everything except `cluster.json`.
    fn write_shards(&self, source: &mut dyn RelationSource) -> Result<Imported, ImportError> {
        let forks = source.forks()?;
        let bytes = forks.iter().map(|files| u64::from(files.blocks) * BLOCK_BYTES as u64).sum();
        self.progress.begin("import", bytes);
        let mut imported =
            Imported { cluster: self.description(), forks: forks.len() as u64, pages: 0, layers: 0, layer_bytes: 0 };
        for index in 0..self.import.shards {
            let (shard, range) = (ShardId(index), HashRange::even_part(index, self.import.shards));
            let store = ShardStore::new(self.storage.clone(), self.import.log, shard);
            let owner = block_on(store.claim_as(GENERATION, self.nonce))?;
            let stripes = stripes_of(&forks, self.import.striping, range);
            let bytes = shard::weight_bytes(stripes.iter().map(|stripe| stripe.blocks));
            let contents =
                Contents { shard, range, stripes, has_length_lists: bytes >= self.import.length_lists_from_bytes };
            let (layers, pages) = self.shard(&contents, source, &owner)?;
            imported.pages += pages;
            imported.layers += layers.len() as u64;
            imported.layer_bytes += layers.iter().map(|layer| layer.file_bytes).sum::<u64>();
            block_on(owner.put_manifest(&self.manifest(&contents, layers)))?;
        }
        if self.progress.is_interrupted() {
            return Err(ImportError::Interrupted);
        }
        Ok(imported)
    }

    fn description(&self) -> ClusterDescription {
        let Import { pgdata, log, shards, striping, .. } = self.import;
        let control = &pgdata.control;
        ClusterDescription {
            version: CLUSTER_VERSION,
            cluster: log.cluster,
            branch: log.branch,
            system_id: control.system_id,
            // A data directory does not contain the minor version.
            postgres_version: control.major.version_num(),
            segment_bytes: control.segment_bytes,
            start_lsn: pgdata.log_start(),
            timeline: control.checkpoint.timeline,
            next_full_xid: control.checkpoint.next_full_xid,
            stripe_blocks: striping.stripe_blocks,
            checksums: pgdata.has_checksums(),
            shards: (0..*shards)
                .map(|shard| {
                    let HashRange { begin, end } = HashRange::even_part(shard, *shards);
                    ShardRange { shard, begin, end }
                })
                .collect(),
        }
    }

    fn manifest(&self, contents: &Contents, layers: Vec<LayerDescription>) -> Manifest {
        let Contents { shard, range, has_length_lists, .. } = *contents;
        let Import { pgdata, log, striping, .. } = self.import;
        let control = &pgdata.control;
        let start = pgdata.log_start();
        Manifest {
            log: *log,
            shard,
            generation: GENERATION,
            sequence: 1,
            range,
            stripe_blocks: striping.stripe_blocks,
            system_id: control.system_id,
            major: control.major,
            segment_bytes: control.segment_bytes,
            checksums: pgdata.has_checksums(),
            horizon: start,
            through: FrameSummary {
                record_end: start,
                record_start: Lsn::INVALID,
                timeline: control.checkpoint.timeline,
                max_full_xid: control.checkpoint.next_full_xid.saturating_sub(1),
                commit_timestamp: 0,
            },
            next_layer: layers.iter().map(|layer| layer.id.number).max().unwrap_or(0) + 1,
            map_version: 0,
            knows_branches: false,
            has_length_lists,
            layers,
        }
    }

    /// Writes and uploads all layers of a shard. Returns them, and the number of their pages.
    fn shard(
        &self,
        contents: &Contents,
        source: &mut dyn RelationSource,
        owner: &ShardOwner,
    ) -> Result<(Vec<LayerDescription>, u64), ImportError> {
        let (send, receive) = mpsc::sync_channel::<LayerOnDisk>(WAITING_LAYERS_MAX);
        thread::scope(|scope| {
            let uploads = scope.spawn(move || upload(owner, &receive));
            let written = self.write_layers(contents, source, send);
            let uploaded = uploads.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
            // If an upload fails, the writing side only sees a closed channel. Return the error of the upload, which is the
            // cause.
            let uploaded = uploaded?;
            Ok((uploaded, written?))
        })
    }

    fn write_layers(
        &self,
        contents: &Contents,
        source: &mut dyn RelationSource,
        finished: mpsc::SyncSender<LayerOnDisk>,
    ) -> Result<u64, ImportError> {
        let Import { pgdata, log, striping, .. } = self.import;
        let Contents { shard, range, ref stripes, has_length_lists } = *contents;
        let identity = LayerIdentity {
            cluster: log.cluster,
            id: LayerId { branch: log.branch, shard, generation: GENERATION, number: 1 },
            stripe_blocks: striping.stripe_blocks,
        };
        let split = Split::uncut(range.keys(), self.import.layer_bytes_target);
        let mut layers = LayerFiles::new(self.scratch, identity, split, pgdata.log_start());
        let mut write = |key: Key, value: &[u8]| -> Result<(), ImportError> {
            if self.progress.is_interrupted() {
                return Err(ImportError::Interrupted);
            }
            match layers.put(key, value)? {
                Some(layer) => finished.send(layer).map_err(|_| ImportError::Interrupted),
                None => Ok(()),
            }
        };
        let lists = if has_length_lists { length_lists(stripes, *striping, range) } else { Vec::new() };
        let mut lists = lists.into_iter().peekable();
        // The keys of the lists lie between the others.
        let mut put = |key: Key, value: &[u8]| {
            while let Some((key, list)) = lists.next_if(|(list_key, _)| *list_key < key) {
                write(key, &list)?;
            }
            write(key, value)
        };
        if range.begin == 0 {
            for (key, value) in small_values(pgdata, Some(pgdata.settings))? {
                put(key, &value)?;
            }
            slru_pages(pgdata, &mut put)?;
        }
        let pages = self.relations(stripes, source, &mut put)?;
        lists.try_for_each(|(key, list)| write(key, &list))?;
        for layer in layers.finish()? {
            finished.send(layer).map_err(|_| ImportError::Interrupted)?;
        }
        Ok(pages)
    }

    /// Adds the lengths and pages of a shard's stripes. Returns the number of pages.
    fn relations(
        &self,
        stripes: &[Stripe],
        source: &mut dyn RelationSource,
        put: PutValue<'_>,
    ) -> Result<u64, ImportError> {
        let Import { pgdata, striping, .. } = self.import;
        let rules = PageRules { has_checksums: pgdata.has_checksums(), end_bound: pgdata.end_bound() };
        let mut pages = 0;
        let longest = stripes.iter().map(|stripe| stripe.blocks).max().unwrap_or(0);
        let mut room = vec![0; longest as usize * BLOCK_BYTES];
        for of_hash in stripes.chunk_by(|a, b| a.hash == b.hash) {
            for stripe in of_hash {
                let (key, size) = stripe.length(*striping);
                put(key, &size.to_bytes())?;
            }
            for Stripe { files, first, blocks, .. } in of_hash {
                let buffer = &mut room[..*blocks as usize * BLOCK_BYTES];
                source.read(files, *first, buffer)?;
                for (page, block) in buffer.as_chunks::<BLOCK_BYTES>().0.iter().zip(*first..) {
                    let fault = |fault| PageError { path: pgdata.directory.join(files.path(block)), block, fault };
                    // Pages of zeros are not stored: a block without a value reads as zeros.
                    if rules.check(page, block).map_err(fault)? {
                        put(striping.block(files.relation, files.fork, block), page)?;
                        pages += 1;
                    }
                }
                self.progress.advance(buffer.len() as u64);
            }
        }
        Ok(pages)
    }
}

/// Uploads layers and deletes their files, until there are no more.
fn upload(owner: &ShardOwner, layers: &mpsc::Receiver<LayerOnDisk>) -> Result<Vec<LayerDescription>, ImportError> {
    let mut uploaded = Vec::new();
    for LayerOnDisk { description, path } in layers {
        block_on(owner.put_layer(description.id, &path))?;
        fs::remove_file(&path).map_err(|cause| ImportError::Scratch { path, cause })?;
        uploaded.push(description);
    }
    Ok(uploaded)
}
