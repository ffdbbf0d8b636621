//! Serves a shard from object storage alone, for a lakebase whose safekeepers are lost. It reads WAL only from the archive, has
//! no writer to fence, and writes nothing to object storage.

use std::path::Path;

use driver::Listener;
use identity::Tls;
use remote_storage::{RemoteStorage, ShardStore, block_on};

use crate::{
    archive::all_of_archive,
    attach,
    config::Config,
    data_dir::DataDir,
    flush, server, start,
    start_error::{StartError, doing},
    storage,
};

/// How far the generation of a page server that only reads object storage lies above that of the newest owner. An owner that is
/// still alive, and its successors in the meantime, then have lower ones.
const GENERATIONS_AHEAD: u64 = 1 << 20;

/// Serves the shard's pages on a port until the process stops. Calls `ready` with the port once everything in the archive is
/// ingested. One process may serve several shards, each on its own thread.
///
/// Ignores `config.generation` and `config.safekeepers`, and reads the certificate only once. `writes` is a directory for the
/// objects that a page server would write to object storage.
///
/// # Errors
/// [`StartError`].
pub fn serve_stored(mut config: Config, writes: &Path, ready: impl FnOnce(u16)) -> Result<(), StartError> {
    config.safekeepers.clear();
    driver::raise_descriptor_limit().map_err(doing("raise the limit of open files"))?;
    let driver = driver::probe().map_err(doing("start the I/O driver"))?;
    let tls = config.tls_files().map_err(StartError::Config)?.map(Tls::load_once).transpose()?;
    let storage = RemoteStorage::open_read_only(&config.object_storage, writes)
        .map_err(|error| StartError::Storage(error.to_string()))?;
    let store = ShardStore::new(storage.clone(), config.log(), config.shard());
    let newest = block_on(store.newest_claim()).map_err(|error| StartError::Storage(error.to_string()))?;
    config.generation = newest.map_or(0, |newest| newest.0) + GENERATIONS_AHEAD;
    let data_dir = DataDir::open(&config.data_dir, config.log(), config.shard()).map_err(StartError::DataDir)?;
    let pages = driver::bind(&config.listen.pages).map_err(doing("page port"))?;
    let port = pages.local_addr().map_err(doing("page port"))?.port();
    let served = driver::run_core(async move {
        let (process, _, _jobs) = start::process(config, driver, tls, port);
        let owner = attach::attach(&process, storage, &data_dir).await?;
        // Does not start the task that freezes layers by age: a copied database in the last layer would be written out as a
        // whole.
        driver::spawn(storage::carry_out(owner.clone()));
        driver::spawn(flush::write(owner.clone()));
        driver::spawn(flush::upload(owner.clone()));
        all_of_archive(&owner).await.map_err(StartError::Storage)?;
        driver::spawn(server::accept(owner.clone(), Listener::attach(pages).map_err(doing("page port"))?));
        ready(port);
        owner.until_stopping().await;
        owner.take_failure().map_or(Ok(()), Err)
    });
    served.map_err(doing("start the I/O driver"))?
}
