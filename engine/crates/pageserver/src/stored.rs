//! Reads a shard from object storage alone, for a backup or a lakebase whose safekeepers are lost. It reads WAL only from the
//! archive or a backup's stream, has no writer to fence, and writes nothing to object storage.

use std::{path::Path, rc::Rc, sync::Arc, time::Duration};

use admin::ApiError;
use backup_store::{FirstShard, Replay};
use driver::Listener;
use identity::Tls;
use pgtypes::BranchId;
use remote_storage::{RemoteStorage, ShardRange, ShardStore, block_on};
use shardstore::Branch;

use crate::{
    archive::all_of_archive,
    attach,
    branch_routes::NewBranch,
    config::Config,
    data_dir::DataDir,
    flush, history,
    moment::{Wanted, unix_ms},
    owner::Owner,
    process::Process,
    replay::take_stream,
    server, start,
    start_error::{StartError, doing},
    storage,
};

/// How far the generation of a page server that only reads object storage lies above that of the newest owner. An owner that is
/// still alive, and its successors in the meantime, then have lower ones.
const GENERATIONS_AHEAD: u64 = 1 << 20;

/// How often the progress of a restore is reported. A small one has ended before.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

/// Serves the shard's pages on a port until the process stops. Calls `ready` with the port once everything in the archive is
/// ingested, and `stream` up to its moment. One process may serve several shards, each on its own thread.
///
/// Ignores `config.generation` and `config.safekeepers`, and reads the certificate only once. `writes` is a directory for the
/// objects that a page server would write to object storage.
///
/// # Errors
/// [`StartError`].
pub fn serve_stored(
    mut config: Config,
    writes: &Path,
    stream: Option<(Replay, Wanted)>,
    ready: impl FnOnce(u16),
) -> Result<(), StartError> {
    let (driver, storage, data_dir) = open(&mut config, writes)?;
    let tls = config.tls_files().map_err(StartError::Config)?.map(Tls::load_once).transpose()?;
    let pages = driver::bind(&config.listen.pages).map_err(doing("page port"))?;
    let port = pages.local_addr().map_err(doing("page port"))?.port();
    let served = driver::run_core(async move {
        let (process, _, _jobs) = start::process(config, driver, tls, port);
        let owner = attach::attach(&process, storage, &data_dir).await?;
        write_layers(&owner);
        all_of_archive(&owner).await.map_err(StartError::Storage)?;
        if let Some((replay, until)) = stream {
            take_stream(&owner, replay, until).await.map_err(StartError::Storage)?;
        }
        driver::spawn(server::accept(owner.clone(), Listener::attach(pages).map_err(doing("page port"))?));
        ready(port);
        owner.tasks.until_stopping().await;
        owner.tasks.take_failure().map_or(Ok(()), Err)
    });
    served.map_err(doing("start the I/O driver"))?
}

/// Derives the first `shards` of a branch `id` from a shard that has all hashes. Opens no port, and leaves it to the caller to store
/// the result, with the layers that `stream` has left in `writes`. Otherwise like [`serve_stored`].
///
/// `shards` gets the memory that the indexes of the newest state need. `progressed` gets the bytes of WAL that were replayed since its
/// last call, and is called with 0 if only layers were loaded.
///
/// # Errors
/// The shard lacks the moment, or its layers are damaged.
pub fn branch_stored(
    mut config: Config,
    writes: &Path,
    stream: Option<Replay>,
    id: BranchId,
    at: Wanted,
    shards: impl FnOnce(u64) -> Vec<ShardRange>,
    progressed: impl Fn(u64) + 'static,
) -> Result<(Branch, Vec<FirstShard>), Box<dyn std::error::Error + Send + Sync>> {
    let (driver, storage, data_dir) = open(&mut config, writes)?;
    driver::run_core(async move {
        let (process, _, _jobs) = start::process(config, driver, None, 0);
        driver::spawn(report_progress(process.clone(), progressed));
        let owner = attach::attach(&process, storage, &data_dir).await?;
        let refusal = |error: ApiError| match owner.files.lost().pop_first() {
            Some((layer, cause)) => format!("layer {layer} is lost: {cause}"),
            None => error.message,
        };
        if let Some(replay) = stream {
            if owner.storage.holds_uploads() {
                return Err(refusal(ApiError::unavailable("the lengths of its relations cannot be read")).into());
            }
            write_layers(&owner);
            take_stream(&owner, replay, at).await?;
            if owner.flush().await.is_none() {
                return Err(owner.tasks.take_failure().unwrap_or(StartError::Stopped).into());
            }
        }
        let lsn = match at {
            Wanted::Position(lsn) => lsn,
            Wanted::Time(time) => owner.position_of(time).await.map_err(refusal)?,
            Wanted::Newest => owner.positions.ingested(),
        };
        // The time is only shown, so a restore goes on without it.
        let commit_ms = owner.lookup.commit_time_at(lsn).await.ok().flatten().map_or(0, unix_ms);
        let shards = shards(history::sizes_of(owner.state.borrow().map()).index_bytes);
        let new = NewBranch { name: String::new(), lsn, commit_ms, shards, keeps_history: false, expires_ms: 0 };
        let branch = owner.new_branch(id, new).await.map_err(refusal)?;
        let parents = [layers::Manifest::clone(&owner.storage.manifest())];
        let shards = owner.first_shards(&branch, &parents).await.map_err(refusal)?;
        Ok((branch, shards))
    })?
}

async fn report_progress(process: Arc<Process>, progressed: impl Fn(u64)) {
    let mut told = (0, 0);
    loop {
        driver::sleep(PROGRESS_INTERVAL).await;
        let now = (process.metrics.ingested_bytes.get(), process.metrics.layer_loads.get());
        if now != told {
            progressed(now.0 - told.0);
        }
        told = now;
    }
}

/// Starts the tasks that store what is ingested. Layers are not frozen by age: a copied database in the last layer would be written
/// out as a whole.
fn write_layers(owner: &Rc<Owner>) {
    driver::spawn(storage::carry_out(owner.clone()));
    driver::spawn(flush::write(owner.clone()));
    driver::spawn(flush::upload(owner.clone()));
}

/// Opens the store for reading, and sets the generation in `config`.
fn open(config: &mut Config, writes: &Path) -> Result<(driver::DriverKind, RemoteStorage, DataDir), StartError> {
    config.safekeepers.clear();
    driver::raise_descriptor_limit().map_err(doing("raise the limit of open files"))?;
    let driver = driver::probe().map_err(doing("start the I/O driver"))?;
    let storage = RemoteStorage::open_read_only(&config.object_storage, writes)
        .map_err(|error| StartError::Storage(error.to_string()))?;
    let store = ShardStore::new(storage.clone(), config.log(), config.shard());
    let newest = block_on(store.newest_claim()).map_err(|error| StartError::Storage(error.to_string()))?;
    config.generation = newest.map_or(0, |newest| newest.0) + GENERATIONS_AHEAD;
    let data_dir = DataDir::open(&config.data_dir, config.log(), config.shard()).map_err(StartError::DataDir)?;
    Ok((driver, storage, data_dir))
}
