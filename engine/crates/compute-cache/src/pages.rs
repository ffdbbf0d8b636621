//! The pages thread: all requests to the page service run here, apart from the proposer's thread, so that no commit waits for a
//! page.
//!
//! Takes commands from the agent and answers each. An answer takes as long as page servers do, so the agent may stop waiting for
//! it. The `cache` module serves blocks to a running PostgreSQL.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    io,
    pin::pin,
    rc::Rc,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
        mpsc::SyncSender,
    },
    thread::JoinHandle,
    time::Duration,
};

use backup::{LastCheckpoint, Slots, SmallFile, UnloggedNote};
use compute_proposer::{Greeting, TailError, ThreadEnded, WalAvailability, fetch_tail, keeping_up, wal_availability};
use driver::{Event, mpsc, now, start_core};
use futures_util::{
    StreamExt, TryFutureExt,
    future::{select, try_join_all, try_join3},
    stream,
};
use pageclient::{BlockRead, ClientConfig, ForkLengths, Metadata, PageClient, PageError, ShardAddress};
use pgtypes::{LogId, Lsn};
use vfs_abi::buffer_sample::BlockName;
use wal::PAGE_BYTES;
use wire::page::{NEWEST, ReaderRole};

use crate::{
    advisory::ChangedFile,
    cache::{Cache, CacheSetup, KeptUnlogged, fetch_hot_blocks, fetch_hot_blocks_on_replica, keep_unlogged},
    free_space::ChangedMap,
    hot_blocks::{HOT_BLOCKS_FILE, HotBlocks},
    replica_base::{BASE_BACKUP_LIMIT, ReplicaBase, ReplicaBaseError, replica_base},
    start_metadata::start_metadata,
};

/// Most commands that may wait. The agent waits for the result of most, so there is never more than a handful.
const COMMANDS_MAX: usize = 16;
/// Longest time for a request of files outside WAL. It delays nothing: a writer follows the files when they arrive.
const FILES_LIMIT: Duration = Duration::from_secs(10);
/// Longest time for a request of the logical slots, for which a promotion waits. After it, a cold start waits instead.
const SLOTS_LIMIT: Duration = Duration::from_secs(5);
/// Most reads in progress for one [`PagesCommand::Read`].
const READS_AT_ONCE: usize = 64;
/// Most free-space maps that are uploaded at the same time.
const MAPS_AT_ONCE: usize = 64;
/// Longest time for uploading a file, or a round of free-space maps.
const UPLOAD_LIMIT: Duration = Duration::from_secs(5);

/// A command from the agent to the pages thread.
pub enum PagesCommand {
    /// An attempt begins. Gives up all earlier requests.
    Begin(Box<ClientConfig>),
    /// Changes the reader's role: a replica is promoted.
    ChangeRole(ReaderRole),
    /// Fetches everything from which a PGDATA as of the end of the log is made.
    BaseBackup {
        /// X, the end of the log.
        at: Lsn,
        /// Append addresses of the safekeepers that have the part of X's WAL page before X.
        safekeepers: Vec<String>,
        greeting: Box<Greeting>,
        reply: SyncSender<Result<BaseBackup, BaseBackupError>>,
    },
    /// Fetches everything from which the PGDATA of a replica is made.
    ReplicaBase {
        /// Append addresses of safekeepers.
        safekeepers: Vec<String>,
        greeting: Box<Greeting>,
        reply: SyncSender<Result<ReplicaBase, ReplicaBaseError>>,
    },
    /// Asks safekeepers whether they have WAL behind `received`, and have it from `begin` on.
    WalAvailability {
        begin: Lsn,
        received: Lsn,
        /// Append addresses of safekeepers.
        safekeepers: Vec<String>,
        greeting: Box<Greeting>,
        reply: SyncSender<WalAvailability>,
    },
    /// Asks which of the safekeepers keep up with the log, and have it from `begin` on.
    KeepingUp {
        begin: Lsn,
        /// Append addresses of safekeepers.
        safekeepers: Vec<String>,
        greeting: Box<Greeting>,
        reply: SyncSender<Vec<bool>>,
    },
    /// Fetches the position of the log's last checkpoint, and the settings of its server.
    LastCheckpoint {
        /// `None` if the page service does not answer.
        reply: SyncSender<Option<LastCheckpoint>>,
    },
    /// Fetches pages, with one request for each element of `reads`.
    Read {
        reads: Vec<BlockRead>,
        /// The pages, in the order of `reads`.
        reply: SyncSender<Result<Vec<Vec<u8>>, BaseBackupError>>,
    },
    /// Replaces the shard map, for this attempt and later ones.
    ReplaceShards {
        shards: Vec<ShardAddress>,
        /// Called once nothing is read from shards outside this map any more. Must not block.
        on_handed_over: Box<dyn FnOnce() + Send>,
    },
    /// PostgreSQL is about to start: serves the blocks that it requests.
    Serve(Box<CacheSetup>),
    /// Fetches these blocks into the cache in the background, the first ones first.
    FetchHotBlocks(Vec<BlockName>),
    /// Fetches the blocks of the primary's newest list into a replica's cache in the background.
    WarmReplica,
    /// PostgreSQL has ended: stops serving blocks.
    StopServing,
    /// PostgreSQL was shut down: stops serving blocks, and stores the pages of unlogged relations.
    KeepUnlogged {
        /// The log, and its committed end.
        at: (LogId, Lsn),
        /// The value in `pg_control`.
        unlogged_lsn: Lsn,
        /// `None` if there are no such relations.
        reply: SyncSender<io::Result<Option<UnloggedNote>>>,
    },
    /// Fetches the index of the unlogged relations that a stop has left.
    FetchUnlogged {
        note: UnloggedNote,
        /// `None` if the index is lost.
        reply: SyncSender<Result<Option<KeptUnlogged>, BaseBackupError>>,
    },
    /// Checks whether page servers have WAL beyond the end of the log.
    CheckEnd {
        /// X, the end of the log.
        at: Lsn,
        reply: SyncSender<Result<(), LogTooShort>>,
    },
    /// Asks up to which position all page servers have ingested the log.
    Ingested {
        /// `None` before all page servers have answered.
        reply: SyncSender<Option<Lsn>>,
    },
    /// Makes page servers ingest the log up to its end without pausing for compaction, as they do for a base backup.
    HurryIngest {
        /// X, the end of the log.
        at: Lsn,
    },
    /// Fetches the present files outside WAL from the page service.
    FilesOutsideWal {
        /// The files, or the reason why they cannot be had.
        reply: SyncSender<Result<Vec<SmallFile>, String>>,
    },
    /// Fetches the logical slots.
    Slots {
        /// X, the end of the log.
        at: Lsn,
        /// The slots, or the reason why they cannot be had.
        reply: SyncSender<Result<Slots, String>>,
    },
    /// Uploads changed files to the page service.
    UploadFiles { files: Vec<ChangedFile>, reply: SyncSender<UploadedFiles> },
    /// Uploads free-space maps, or the list of hot blocks, to the page service.
    UploadMaps { maps: Vec<ChangedMap>, reply: SyncSender<UploadedMaps> },
    /// The attempt has ended: gives up all requests.
    End,
}

/// The files that the page service has accepted, and the error that stopped the rest.
pub type UploadedFiles = (Vec<ChangedFile>, Option<String>);

/// The maps that the page service has accepted, and the first error among the rest.
pub type UploadedMaps = (Vec<ChangedMap>, Option<String>);

/// Everything from which a PGDATA as of the end of the log (X) is made.
#[derive(Debug)]
pub struct BaseBackup {
    /// The lengths of all forks of all relations.
    pub lengths: ForkLengths,
    /// All values that are not pages of relations.
    pub metadata: Metadata,
    /// The part of X's WAL page before X.
    pub tail: Vec<u8>,
}

/// Commits are lost: the safekeepers have less of the log than they once had. New WAL would get positions that page servers have
/// already applied, and they would never apply it.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error(
    "the log ends at {end}, but page servers have applied committed WAL up to {ingested}: safekeepers have lost it, or were put \
     back to an old copy. Nothing can be written to this lakebase: see \"The log ends too early\" in the manual"
)]
pub struct LogTooShort {
    /// X, the end of the log.
    pub end: Lsn,
    /// The highest position that a page server has ingested.
    pub ingested: Lsn,
}

/// Why a base backup is not available, perhaps only for now.
#[derive(Debug, thiserror::Error)]
pub enum BaseBackupError {
    /// A page server cannot answer.
    #[error(transparent)]
    Pages(#[from] PageError),
    /// No safekeeper has the last part of the log.
    #[error(transparent)]
    Tail(#[from] TailError),
    /// The log is shorter than what page servers have applied.
    #[error(transparent)]
    LogTooShort(#[from] LogTooShort),
    /// The attempt has ended.
    #[error("the attempt is over")]
    Over,
}

/// Handle through which the agent sends commands to the thread.
pub struct PagesThread {
    commands: mpsc::Sender<PagesCommand>,
    metadata_connections: Arc<AtomicU64>,
    _thread: JoinHandle<io::Result<()>>,
}

impl PagesThread {
    /// Starts the thread.
    ///
    /// # Errors
    /// The thread cannot be started.
    pub fn start() -> io::Result<Self> {
        let (commands, received) = mpsc::channel(COMMANDS_MAX);
        let metadata_connections = Arc::new(AtomicU64::new(0));
        let connections = metadata_connections.clone();
        let thread = start_core("pages", move || run(received, connections))?;
        Ok(Self { commands, metadata_connections, _thread: thread })
    }

    /// How many connections to the shard with the files outside WAL were made in this attempt. After a new connection that shard
    /// may have lost files that it had taken.
    pub fn metadata_connections(&self) -> u64 {
        self.metadata_connections.load(Relaxed)
    }

    /// Queues a command for the thread, without waiting.
    ///
    /// # Errors
    /// The thread has ended, or its queue is full.
    pub fn send(&mut self, command: PagesCommand) -> Result<(), ThreadEnded> {
        self.commands.try_send(command).map_err(|_| ThreadEnded)
    }
}

async fn run(mut commands: mpsc::Receiver<PagesCommand>, metadata_connections: Arc<AtomicU64>) {
    let mut client: Option<Rc<PageClient>> = None;
    let mut cache: Option<Rc<Cache>> = None;
    let mut attempt_files = Rc::new(AttemptFiles::default());
    while let Some(command) = commands.next().await {
        match command {
            PagesCommand::Begin(config) => {
                end(&mut cache);
                client = match PageClient::new(*config) {
                    Ok(client) => Some(Rc::new(client)),
                    Err(error) => unreachable!("the shard map was checked when the configuration was read: {error}"),
                };
                client.iter().for_each(|client| client.connect());
                attempt_files = attempt_files.replaced();
                if let Some(client) = &client {
                    driver::spawn(reupload_after_reconnect(
                        client.clone(),
                        attempt_files.clone(),
                        metadata_connections.clone(),
                    ));
                }
            }
            PagesCommand::BaseBackup { at, safekeepers, greeting, reply } => {
                let client = client.clone();
                driver::spawn(async move {
                    let result = match client {
                        Some(client) => base_backup(&client, at, &safekeepers, &greeting).await,
                        None => Err(BaseBackupError::Over),
                    };
                    // If the agent was fenced or told to stop, it no longer waits for the result.
                    let _receiver_gone = reply.try_send(result);
                });
            }
            PagesCommand::ChangeRole(role) => client.iter().for_each(|client| client.change_role(role)),
            PagesCommand::ReplicaBase { safekeepers, greeting, reply } => {
                let client = client.clone();
                driver::spawn(async move {
                    let result = match client {
                        Some(client) => replica_base(&client, &safekeepers, &greeting).await,
                        None => Err(ReplicaBaseError::Over),
                    };
                    let _receiver_gone = reply.try_send(result);
                });
            }
            PagesCommand::WalAvailability { begin, received, safekeepers, greeting, reply } => {
                driver::spawn(async move {
                    let wal_availability = wal_availability(&safekeepers, &greeting, begin, received).await;
                    let _receiver_gone = reply.try_send(wal_availability);
                });
            }
            PagesCommand::KeepingUp { begin, safekeepers, greeting, reply } => {
                driver::spawn(async move {
                    let _receiver_gone = reply.try_send(keeping_up(&safekeepers, &greeting, begin).await);
                });
            }
            PagesCommand::LastCheckpoint { reply } => {
                let client = client.clone();
                driver::spawn(async move {
                    let metadata = match client {
                        Some(client) => {
                            client.metadata_without_slrus(NEWEST, now().after(BASE_BACKUP_LIMIT)).await.ok()
                        }
                        None => None,
                    };
                    let last = metadata.and_then(|metadata| LastCheckpoint::of(metadata.values).ok());
                    let _receiver_gone = reply.try_send(last);
                });
            }
            PagesCommand::Read { reads, reply } => {
                let client = client.clone();
                driver::spawn(async move {
                    let result = match client {
                        Some(client) => read(&client, &reads).await.map_err(BaseBackupError::from),
                        None => Err(BaseBackupError::Over),
                    };
                    let _receiver_gone = reply.try_send(result);
                });
            }
            PagesCommand::Serve(setup) => {
                end(&mut cache);
                cache = client.clone().map(|client| Cache::start(client, *setup));
            }
            PagesCommand::ReplaceShards { shards, on_handed_over } => {
                let Some(client) = &client else {
                    on_handed_over();
                    continue;
                };
                if let Err(error) = client.replace_shards(shards.clone()) {
                    unreachable!("the shard map was checked when it came: {error}");
                }
                cache.iter().for_each(|cache| cache.replace_shards(&shards));
                let handed_over = client.handed_over();
                driver::spawn(async move {
                    handed_over.await;
                    on_handed_over();
                });
            }
            PagesCommand::FetchHotBlocks(blocks) => {
                if let Some(cache) = &cache {
                    driver::spawn(fetch_hot_blocks(cache.clone(), blocks));
                }
            }
            PagesCommand::WarmReplica => {
                if let (Some(client), Some(cache)) = (&client, &cache) {
                    driver::spawn(warm_replica(client.clone(), cache.clone()));
                }
            }
            PagesCommand::StopServing => end(&mut cache),
            PagesCommand::KeepUnlogged { at, unlogged_lsn, reply } => {
                let Some(cache) = cache.take() else { unreachable!("a PostgreSQL with a page service has a cache") };
                driver::spawn(async move {
                    let _receiver_gone = reply.try_send(keep_unlogged(cache, at, unlogged_lsn).await);
                });
            }
            PagesCommand::FetchUnlogged { note, reply } => {
                let client = client.clone();
                driver::spawn(async move {
                    let result = match client {
                        Some(client) => KeptUnlogged::fetch(&client, note).await.map_err(BaseBackupError::from),
                        None => Err(BaseBackupError::Over),
                    };
                    let _receiver_gone = reply.try_send(result);
                });
            }
            PagesCommand::CheckEnd { at, reply } => {
                // Without a page client the page servers' positions are unknown, so the check passes.
                let _receiver_gone = reply.try_send(client.as_ref().map_or(Ok(()), |client| check_end(client, at)));
            }
            PagesCommand::Ingested { reply } => {
                let progress = client.as_ref().and_then(|client| client.progress());
                let _receiver_gone = reply.try_send(progress.map(|progress| progress.ingested_lsn));
            }
            PagesCommand::HurryIngest { at } => {
                let Some(client) = client.clone() else { continue };
                driver::spawn(async move {
                    // Only the waiting request matters, not its answer. Without it the promotion just takes longer.
                    if let Err(error) = client.sizes(at, now().after(BASE_BACKUP_LIMIT)).await {
                        tracing::debug!(%error, "page servers have not reached the end of the log");
                    }
                });
            }
            PagesCommand::FilesOutsideWal { reply } => {
                let client = client.clone();
                driver::spawn(async move {
                    let answer = match client {
                        Some(client) => files_outside_wal(&client).await,
                        None => Err("the attempt is over".to_owned()),
                    };
                    let _receiver_gone = reply.try_send(answer);
                });
            }
            PagesCommand::Slots { at, reply } => {
                let client = client.clone();
                driver::spawn(async move {
                    let answer = match client {
                        Some(client) => slots(&client, at).await,
                        None => Err("the attempt is over".to_owned()),
                    };
                    let _receiver_gone = reply.try_send(answer);
                });
            }
            PagesCommand::UploadMaps { maps, reply } => {
                let client = client.clone();
                driver::spawn(async move {
                    let answer = match client {
                        Some(client) => upload_maps(&client, maps).await,
                        None => (Vec::new(), Some("the attempt is over".to_owned())),
                    };
                    let _receiver_gone = reply.try_send(answer);
                });
            }
            PagesCommand::UploadFiles { files, reply } => {
                let (client, attempt_files) = (client.clone(), attempt_files.clone());
                driver::spawn(async move {
                    let answer = match client {
                        Some(client) => upload_files(&client, &attempt_files, files).await,
                        None => (Vec::new(), Some("the attempt is over".to_owned())),
                    };
                    let _receiver_gone = reply.try_send(answer);
                });
            }
            PagesCommand::End => {
                end(&mut cache);
                attempt_files = attempt_files.replaced();
                client = None;
            }
        }
    }
}

fn end(cache: &mut Option<Rc<Cache>>) {
    if let Some(cache) = cache.take() {
        cache.end();
    }
}

async fn base_backup(
    client: &PageClient,
    at: Lsn,
    safekeepers: &[String],
    greeting: &Greeting,
) -> Result<BaseBackup, BaseBackupError> {
    let deadline = now().after(BASE_BACKUP_LIMIT);
    let page = at.floor(PAGE_BYTES);
    let tail = async {
        match page == at {
            true => Ok(Vec::new()),
            false => fetch_tail(safekeepers, greeting, page, at).await.map_err(BaseBackupError::from),
        }
    };
    let lengths = client.sizes(at, deadline).map_err(BaseBackupError::from);
    let metadata = start_metadata(client, at, deadline).map_err(BaseBackupError::from);
    let (lengths, metadata, tail) = try_join3(lengths, metadata, tail).await?;
    // Every shard has answered by now, so the highest ingested position is known.
    check_end(client, at)?;
    Ok(BaseBackup { lengths, metadata, tail })
}

fn check_end(client: &PageClient, end: Lsn) -> Result<(), LogTooShort> {
    match client.most_ingested() {
        ingested if ingested > end => Err(LogTooShort { end, ingested }),
        _ => Ok(()),
    }
}

async fn files_outside_wal(client: &PageClient) -> Result<Vec<SmallFile>, String> {
    let answer = client.metadata_without_slrus(NEWEST, now().after(FILES_LIMIT)).await;
    let metadata = answer.map_err(|error| error.to_string())?;
    backup::files_outside_wal(metadata.values).map_err(|error| error.to_string())
}

/// Asks for the newest list. The one in a replica's PGDATA is as old as the last checkpoint, and a primary that is only read makes
/// no checkpoints.
async fn warm_replica(client: Rc<PageClient>, cache: Rc<Cache>) {
    let list = match files_outside_wal(&client).await {
        Ok(files) => files.into_iter().find(|file| file.path == HOT_BLOCKS_FILE),
        Err(error) => return tracing::info!(%error, "the replica starts without the primary's hot blocks"),
    };
    if let Some(list) = list {
        let listed = HotBlocks::default().inherit(&list.contents);
        fetch_hot_blocks_on_replica(cache, listed, client.most_ingested()).await;
    }
}

async fn slots(client: &PageClient, at: Lsn) -> Result<Slots, String> {
    let answer = client.metadata_without_slrus(at, now().after(SLOTS_LIMIT)).await;
    Slots::of_metadata(answer.map_err(|error| error.to_string())?.values).map_err(|error| error.to_string())
}

/// Fetches the pages of each of the `reads`.
pub(crate) async fn read(client: &PageClient, reads: &[BlockRead]) -> Result<Vec<Vec<u8>>, PageError> {
    let mut pages = Vec::with_capacity(reads.len());
    for portion in reads.chunks(READS_AT_ONCE) {
        let deadline = now().after(BASE_BACKUP_LIMIT);
        let answers = portion.iter().map(async |read| match read.count {
            // The init fork of a heap is empty, and a request for no pages is not allowed.
            0 => Ok(Vec::new()),
            _ => client.get_pages(read, deadline).await.map(|answer| answer.bytes),
        });
        pages.extend(try_join_all(answers).await?);
    }
    Ok(pages)
}

/// The newest versions of the files that this attempt has uploaded. They are in no WAL.
#[derive(Default)]
struct AttemptFiles {
    files: RefCell<BTreeMap<&'static str, Vec<u8>>>,
    ended: Event,
    over: Cell<bool>,
}

impl AttemptFiles {
    /// Ends this attempt: none of its files is uploaded again. Returns the state for the next attempt.
    fn replaced(&self) -> Rc<AttemptFiles> {
        self.over.set(true);
        self.ended.set();
        Rc::default()
    }
}

/// Uploads all files again after each new connection to their shard, which may have restarted and lost them, or may be an
/// heir that lacks the newest. A file that the shard still has is not stored again.
async fn reupload_after_reconnect(client: Rc<PageClient>, attempt_files: Rc<AttemptFiles>, published: Arc<AtomicU64>) {
    let mut known = client.metadata_connections();
    published.store(known, Relaxed);
    loop {
        {
            let changed = || Some(client.metadata_connections()).filter(|connections| *connections != known);
            let connected = pin!(client.progressed().until(changed));
            let ended = pin!(attempt_files.ended.until(|| attempt_files.over.get().then_some(())));
            select(connected, ended).await;
        }
        if attempt_files.over.get() {
            return;
        }
        known = client.metadata_connections();
        published.store(known, Relaxed);
        let names: Vec<&'static str> = attempt_files.files.borrow().keys().copied().collect();
        for name in names {
            match upload_newest(&client, &attempt_files, name).await {
                Ok(()) => tracing::info!(name, "the page service was given a file again, after a new connection"),
                Err(error) => {
                    tracing::warn!(name, %error, "a file could not be handed in again: the next connection gets it")
                }
            }
        }
    }
}

/// Uploads a file, and again if it changed meanwhile. Otherwise this upload could overwrite a newer version that another task
/// uploaded at the same time.
async fn upload_newest(client: &PageClient, attempt_files: &AttemptFiles, name: &'static str) -> Result<(), PageError> {
    let newest = || attempt_files.files.borrow().get(name).cloned().unwrap_or_default();
    let mut contents = newest();
    loop {
        client.put_advisory(name, &contents, now().after(UPLOAD_LIMIT)).await?;
        let latest = newest();
        if latest == contents {
            return Ok(());
        }
        contents = latest;
    }
}

async fn upload_files(client: &PageClient, attempt_files: &AttemptFiles, files: Vec<ChangedFile>) -> UploadedFiles {
    let mut taken = Vec::new();
    for file in files {
        attempt_files.files.borrow_mut().insert(file.name, file.contents.clone());
        match client.put_advisory(file.name, &file.contents, now().after(UPLOAD_LIMIT)).await {
            Ok(_) => taken.push(file),
            Err(error) => return (taken, Some(error.to_string())),
        }
    }
    (taken, None)
}

async fn upload_maps(client: &PageClient, maps: Vec<ChangedMap>) -> UploadedMaps {
    let deadline = now().after(UPLOAD_LIMIT);
    let put = async |map: ChangedMap| match client.put_advisory(&map.name, &map.contents, deadline).await {
        Ok(_) => Ok(map),
        Err(error) => Err(error.to_string()),
    };
    let mut answers = stream::iter(maps).map(put).buffer_unordered(MAPS_AT_ONCE);
    let mut taken = Vec::new();
    let mut trouble = None;
    while let Some(answer) = answers.next().await {
        match answer {
            Ok(map) => taken.push(map),
            Err(error) => trouble = trouble.or(Some(error)),
        }
    }
    (taken, trouble)
}
