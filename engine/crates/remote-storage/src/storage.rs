//! [`RemoteStorage`]: a handle to a store that works from any executor or thread, with retries, budgets and counters.

use std::{
    fmt,
    future::Future,
    ops::Range,
    path::Path,
    pin::Pin,
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use tokio::sync::{Semaphore, mpsc, oneshot};

use crate::{
    backend::Backend,
    environment::Environment,
    error::{AttemptError, StorageError},
    local::Mode,
    metrics::{Metrics, Operation},
    open::{self, OpenError},
    retry::{Attempts, RetryPolicies, RetryPolicy},
    writes_under_way::WritesUnderWay,
};

/// Operations that run at the same time. Further ones wait in the channel.
const OPERATIONS_MAX: usize = 64;
/// Operations that wait in the channel. Above that, callers wait to put theirs in.
const WAITING_MAX: usize = 256;
/// File transfers that run at the same time: each one holds up to two parts in memory.
const TRANSFERS_MAX: usize = 4;
/// Writes of larger objects get the time limits of a transfer.
const LARGE_BYTES: usize = 1 << 20;
/// Keys in one deletion request; S3 allows no more.
const DELETED_MAX: usize = 1000;
/// The failure of this attempt, some seconds after the first, is logged: the last may come minutes later.
const LOGGED_ATTEMPT: u32 = 8;
/// The most objects that a list may have.
pub const LISTED_MAX: usize = 1 << 20;

/// An object in a list.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct ObjectInfo {
    pub key: String,
    pub bytes: u64,
    /// Time of the last write and entity tag. Other bytes under this key have another version; the same bytes may, too.
    pub version: String,
}

/// Result of a write that never replaces an object.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PutNew {
    /// This call created the object, possibly in an attempt that seemed to have failed.
    Created,
    /// The object existed already. `same` tells whether it has the same bytes.
    AlreadyThere { same: bool },
}

type Job = Box<dyn FnOnce(Arc<Context>) -> Pin<Box<dyn Future<Output = ()> + Send>> + Send>;

/// A handle to a store. Clones share the store's thread, which ends after the last handle is dropped and its running operations
/// are done.
///
/// Any executor can poll the futures, or [`crate::block_on`]. Dropping a future does not cancel its operation: a write may still
/// happen.
#[derive(Clone)]
pub struct RemoteStorage {
    jobs: mpsc::Sender<Job>,
    /// Transfers wait here, not in the channel, so that they do not hold up small operations.
    transfers: Arc<Semaphore>,
    metrics: Arc<Metrics>,
    writes: Arc<WritesUnderWay>,
    url: Arc<str>,
}

impl fmt::Debug for RemoteStorage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "RemoteStorage({})", self.url)
    }
}

impl RemoteStorage {
    /// Opens `file:///directory`, `s3://bucket/prefix`, `gs://bucket/prefix` or `az://container/prefix`. Credentials, region and
    /// endpoint come from the environment (`AWS_*`, `GOOGLE_*`, `AZURE_*`). Does not connect to the service yet.
    ///
    /// # Errors
    /// See [`OpenError`].
    pub fn open(url: &str) -> Result<RemoteStorage, OpenError> {
        RemoteStorage::open_with(url, RetryPolicies::default())
    }

    /// Opens a store for backups. If there are variables such as `BACKUP_AWS_ACCESS_KEY_ID`, they replace the usual ones.
    ///
    /// # Errors
    /// See [`OpenError`].
    pub fn open_backups(url: &str) -> Result<RemoteStorage, OpenError> {
        RemoteStorage::open_backups_with(url, RetryPolicies::default())
    }

    /// Opens a store for backups with other retry policies.
    ///
    /// # Errors
    /// See [`OpenError`].
    pub fn open_backups_with(url: &str, policies: RetryPolicies) -> Result<RemoteStorage, OpenError> {
        RemoteStorage::start(url, open::open(url, &Environment::of_backups())?, policies)
    }

    /// Like [`RemoteStorage::open_backups`], but makes no directory: a misspelt or unmounted one must not look like an empty store.
    ///
    /// # Errors
    /// See [`OpenError`].
    pub fn open_existing_backups(url: &str) -> Result<RemoteStorage, OpenError> {
        if let Some(path) = url.strip_prefix("file://").map(Path::new).filter(|path| path.is_absolute()) {
            path.metadata().map_err(|source| OpenError::Directory { path: path.to_owned(), source })?;
        }
        RemoteStorage::open_backups(url)
    }

    /// Opens a store for reading only: writes go to a local directory, and reads look there first.
    ///
    /// # Errors
    /// See [`OpenError`].
    pub fn open_read_only(url: &str, writes: &Path) -> Result<RemoteStorage, OpenError> {
        RemoteStorage::start(url, open::open_read_only(url, writes)?, RetryPolicies::default())
    }

    /// Opens a store with other retry policies.
    ///
    /// # Errors
    /// See [`OpenError`].
    pub fn open_with(url: &str, policies: RetryPolicies) -> Result<RemoteStorage, OpenError> {
        RemoteStorage::start(url, open::open(url, &Environment::Usual)?, policies)
    }

    /// Opens a store with these faults; those in the URL are ignored.
    ///
    /// # Errors
    /// See [`OpenError`].
    #[cfg(debug_assertions)]
    pub fn open_faulty(
        url: &str,
        policies: RetryPolicies,
        faults: crate::faults::Faults,
    ) -> Result<RemoteStorage, OpenError> {
        let backend = Backend { faults, ..open::open(url, &Environment::Usual)? };
        RemoteStorage::start(url, backend, policies)
    }

    fn start(url: &str, backend: Backend, policies: RetryPolicies) -> Result<RemoteStorage, OpenError> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(OpenError::Thread)?;
        let metrics = Arc::new(Metrics::default());
        let (jobs, waiting) = mpsc::channel(WAITING_MAX);
        let writes = Arc::new(WritesUnderWay::default());
        let context = Arc::new(Context { backend, policies, metrics: metrics.clone(), writes: writes.clone() });
        std::thread::Builder::new()
            .name("object-store".to_owned())
            .spawn(move || runtime.block_on(serve(waiting, context)))
            .map_err(OpenError::Thread)?;
        Ok(RemoteStorage { jobs, transfers: Arc::new(Semaphore::new(TRANSFERS_MAX)), metrics, writes, url: url.into() })
    }

    /// The URL that the store was opened with. Contains no secret.
    pub fn url(&self) -> &str {
        &self.url
    }

    pub(crate) fn is_local(&self) -> bool {
        self.url.starts_with("file:")
    }

    /// The URL of an object, for messages.
    pub fn url_of(&self, key: &str) -> String {
        format!("{}/{key}", self.url.trim_end_matches('/'))
    }

    /// Counters since the store was opened.
    pub fn metrics(&self) -> &Metrics {
        &self.metrics
    }

    /// The oldest running write that is being repeated, or whose answer is overdue: for how long it has run, and the cause. A
    /// write goes on for minutes before it returns an error.
    pub fn failing_write(&self) -> Option<(Duration, String)> {
        self.writes.failing(Instant::now())
    }

    /// Runs a job on the store's thread.
    pub(crate) async fn run<T, F>(&self, job: impl FnOnce(Arc<Context>) -> F + Send + 'static) -> T
    where
        T: Send + 'static,
        F: Future<Output = T> + Send + 'static,
    {
        let (reply, answer) = oneshot::channel();
        let job: Job = Box::new(move |context| {
            Box::pin(async move {
                // The caller may have dropped its future.
                let _ = reply.send(job(context).await);
            })
        });
        self.jobs.send(job).await.unwrap_or_else(|_| panic!("the store's thread ends after its last handle"));
        answer.await.expect("the store's thread answers every job, unless a job panics")
    }

    /// Reads a whole object.
    ///
    /// # Errors
    /// It is not there, or see [`StorageError`].
    pub async fn get(&self, key: &str) -> Result<Bytes, StorageError> {
        let key = key.to_owned();
        self.run(|context| async move { context.get(&key, context.policies.read).await }).await
    }

    /// Reads a whole object that may have many megabytes, with the time limits of a transfer.
    ///
    /// # Errors
    /// As [`RemoteStorage::get`].
    pub async fn get_large(&self, key: &str) -> Result<Bytes, StorageError> {
        let key = key.to_owned();
        self.run(|context| async move { context.get(&key, context.policies.transfer).await }).await
    }

    /// Reads a range of an object, half-open. The object must have all of it.
    ///
    /// # Errors
    /// It is not there or is shorter, or see [`StorageError`].
    pub async fn get_range(&self, key: &str, range: Range<u64>) -> Result<Bytes, StorageError> {
        let key = key.to_owned();
        self.run(|context| async move { context.get_range(&key, range).await }).await
    }

    /// Writes an object, and replaces an existing one. After an error or a dropped future, the write may still happen later: this
    /// is safe only for keys that always get the same bytes.
    ///
    /// # Errors
    /// See [`StorageError`].
    pub async fn put(&self, key: &str, bytes: impl Into<Bytes>) -> Result<(), StorageError> {
        let (key, bytes) = (key.to_owned(), bytes.into());
        self.run(|context| async move { context.put(&key, bytes).await }).await
    }

    /// Writes an object if there is none. If several callers do that at once, exactly one gets [`PutNew::Created`], provided that
    /// their bytes differ. With the same bytes, a caller whose attempt failed in between cannot tell its own object from
    /// another's, and may get [`PutNew::Created`] too.
    ///
    /// # Errors
    /// See [`StorageError`]; the object may have been written nevertheless.
    pub async fn put_new(&self, key: &str, bytes: impl Into<Bytes>) -> Result<PutNew, StorageError> {
        let (key, bytes) = (key.to_owned(), bytes.into());
        self.run(|context| async move { context.put_new(&key, bytes).await }).await
    }

    /// All objects whose keys begin with `directory/`, in the order of their keys. An empty `directory` means all objects.
    ///
    /// # Errors
    /// See [`StorageError`].
    pub async fn list(&self, directory: &str) -> Result<Vec<ObjectInfo>, StorageError> {
        self.list_first(directory, usize::MAX).await
    }

    /// The first `count` objects of [`RemoteStorage::list`]. On a service, costs no more than reading these.
    ///
    /// # Errors
    /// See [`StorageError`].
    pub async fn list_first(&self, directory: &str, count: usize) -> Result<Vec<ObjectInfo>, StorageError> {
        let directory = directory.to_owned();
        self.run(move |context| async move { context.list(&directory, None, count).await }).await
    }

    /// Like [`RemoteStorage::list_first`] for the objects that come after `directory/name`, which need not exist.
    ///
    /// # Errors
    /// See [`StorageError`].
    pub async fn list_after(&self, directory: &str, name: &str, count: usize) -> Result<Vec<ObjectInfo>, StorageError> {
        let (directory, name) = (directory.to_owned(), name.to_owned());
        self.run(move |context| async move { context.list(&directory, Some(&name), count).await }).await
    }

    /// The lowest name in `directory` that is `wanted`. Cheap enough to be called each second, however many objects there are.
    ///
    /// # Errors
    /// See [`StorageError`].
    pub async fn first_name(&self, directory: &str, wanted: fn(&str) -> bool) -> Result<Option<String>, StorageError> {
        let directory = directory.to_owned();
        self.run(move |context| async move { context.first_name(&directory, wanted).await }).await
    }

    /// Names of the directories directly below `directory`, in order.
    ///
    /// # Errors
    /// See [`StorageError`].
    pub async fn list_directories(&self, directory: &str) -> Result<Vec<String>, StorageError> {
        let directory = directory.to_owned();
        self.run(|context| async move { context.list_directories(&directory).await }).await
    }

    /// Deletes objects. Missing ones are no error.
    ///
    /// # Errors
    /// See [`StorageError`]; some objects may be deleted already.
    pub async fn delete(&self, keys: Vec<String>) -> Result<(), StorageError> {
        self.run(|context| async move { context.delete(&keys).await }).await
    }

    /// Removes what a local store keeps of a directory without objects: subdirectories, and staged files that never became
    /// objects. Services have nothing to remove.
    pub(crate) async fn remove_directory(&self, directory: &str) -> Result<(), StorageError> {
        let directory = directory.to_owned();
        self.run(|context| async move { context.remove_directory(&directory).await }).await
    }

    /// Removes the staged files that killed writers have left in a local store: those in the directory of `end` whose keys are
    /// below it. A writer that still runs repeats its write. Services have nothing to remove.
    ///
    /// # Errors
    /// See [`StorageError`].
    pub async fn remove_unfinished_before(&self, end: &str) -> Result<(), StorageError> {
        let end = end.to_owned();
        self.run(|context| async move {
            let attempt = |_| context.backend.remove_staged(&end);
            context.try_for(Operation::Delete, &end, context.policies.write, attempt).await
        })
        .await
    }

    /// Uploads a local file if there is no object with this key; see [`RemoteStorage::put_new`]. The file must not change
    /// meanwhile.
    ///
    /// # Errors
    /// The file cannot be read, or see [`StorageError`].
    pub async fn upload_new(&self, key: &str, file: &Path) -> Result<PutNew, StorageError> {
        let (key, file) = (key.to_owned(), file.to_owned());
        let _transfer = self.transfers.acquire().await;
        self.run(|context| async move { context.upload_new(&key, &file).await }).await
    }

    /// Downloads an object to a local file, which appears only when it is complete. The file is synced, its directory is not.
    /// Returns the length.
    ///
    /// # Errors
    /// The object is missing, the file cannot be written, or see [`StorageError`].
    pub async fn download(&self, key: &str, file: &Path) -> Result<u64, StorageError> {
        let is_local = self.is_local();
        let (key, file) = (key.to_owned(), file.to_owned());
        let _transfer = self.transfers.acquire().await;
        self.run(move |context| async move { context.download(&key, &file, is_local).await }).await
    }
}

/// Starts jobs until the last handle is dropped, then waits for the running ones.
async fn serve(mut waiting: mpsc::Receiver<Job>, context: Arc<Context>) {
    let running = Arc::new(Semaphore::new(OPERATIONS_MAX));
    loop {
        let permit = running.clone().acquire_owned().await.expect("nobody closes the semaphore");
        let Some(job) = waiting.recv().await else { break };
        let job = job(context.clone());
        tokio::spawn(async move {
            job.await;
            drop(permit);
        });
    }
    let _all_ended = running.acquire_many(OPERATIONS_MAX as u32).await;
}

/// What the jobs on the store's thread share.
pub(crate) struct Context {
    pub(crate) backend: Backend,
    pub(crate) policies: RetryPolicies,
    pub(crate) metrics: Arc<Metrics>,
    writes: Arc<WritesUnderWay>,
}

impl Context {
    /// Repeats an operation until it succeeds, fails for good, or its budget is used up. `attempt` gets the number of earlier
    /// attempts.
    pub(crate) async fn try_for<T, F>(
        &self,
        operation: Operation,
        key: &str,
        policy: RetryPolicy,
        mut attempt: impl FnMut(u32) -> F,
    ) -> Result<T, StorageError>
    where
        F: Future<Output = Result<T, AttemptError>>,
    {
        let mut attempts = Attempts::begin(policy, Instant::now());
        // A quarter of the time limit: 5 s for a small object, and for a large one the time that it takes at 1 MB/s.
        let write = operation.is_write().then(|| self.writes.begin(Instant::now(), policy.attempt_timeout / 4));
        loop {
            let result = match tokio::time::timeout(policy.attempt_timeout, attempt(attempts.made)).await {
                Ok(result) => result,
                Err(_) => Err(AttemptError::temporary(format_args!("no answer in {:?}", policy.attempt_timeout))),
            };
            attempts.made += 1;
            let key = || key.to_owned();
            let cause = match result {
                Ok(value) => {
                    if let Some(write) = write {
                        write.succeeded(Instant::now());
                    }
                    return Ok(value);
                }
                Err(AttemptError::NotFound) => return Err(StorageError::NotFound { key: key() }),
                Err(AttemptError::TooShort(bytes)) => return Err(StorageError::TooShort { key: key(), bytes }),
                Err(AttemptError::Denied(cause)) => return Err(StorageError::Denied { operation, key: key(), cause }),
                Err(AttemptError::Rejected(cause)) => {
                    return Err(StorageError::Rejected { operation, key: key(), cause });
                }
                Err(AttemptError::Blocked(obstacle, cause)) => {
                    return Err(StorageError::Blocked { obstacle, operation, key: key(), cause });
                }
                Err(AttemptError::File(path, source)) => return Err(StorageError::File { path, source }),
                Err(AttemptError::AlreadyThere(cause) | AttemptError::Temporary(cause)) => cause,
            };
            if let Some(write) = &write {
                write.failed(&cause);
            }
            let Some(pause) = attempts.next_pause(Instant::now(), jitter()) else {
                return Err(StorageError::Unavailable { operation, key: key(), attempts: attempts.made, cause });
            };
            tracing::debug!(%operation, key = key(), attempt = attempts.made, ?pause, cause, "object store: again");
            if attempts.made == LOGGED_ATTEMPT {
                tracing::info!(%operation, key = key(), cause, "a request to the object store keeps failing");
            }
            self.metrics.retried(operation);
            tokio::time::sleep(pause).await;
        }
    }

    /// Counts a call and its duration.
    pub(crate) async fn counted<T>(
        &self,
        operation: Operation,
        call: impl Future<Output = Result<T, StorageError>>,
    ) -> Result<T, StorageError> {
        let began = Instant::now();
        let result = call.await;
        let failed = result.as_ref().is_err_and(|error| !error.is_not_found());
        let took: Duration = began.elapsed();
        self.metrics.ended(operation, took, failed);
        result
    }

    async fn get(&self, key: &str, policy: RetryPolicy) -> Result<Bytes, StorageError> {
        let attempts = self.try_for(Operation::Get, key, policy, |_| self.backend.get(key));
        let bytes = self.counted(Operation::Get, attempts).await?;
        self.metrics.transferred(Operation::Get, bytes.len() as u64);
        Ok(bytes)
    }

    async fn get_range(&self, key: &str, range: Range<u64>) -> Result<Bytes, StorageError> {
        if range.is_empty() {
            return Ok(Bytes::new());
        }
        let policy = self.policies.read.of_read(range.end - range.start);
        let attempts = self.try_for(Operation::Get, key, policy, |_| self.backend.get_range(key, range.clone()));
        let bytes = self.counted(Operation::Get, attempts).await?;
        self.metrics.transferred(Operation::Get, bytes.len() as u64);
        Ok(bytes)
    }

    async fn put(&self, key: &str, bytes: Bytes) -> Result<(), StorageError> {
        let length = bytes.len() as u64;
        let policy = if bytes.len() > LARGE_BYTES { self.policy_of(length) } else { self.policies.write };
        let attempts =
            self.try_for(Operation::Put, key, policy, |_| self.backend.put(key, bytes.clone(), Mode::Overwrite));
        self.counted(Operation::Put, attempts).await?;
        self.metrics.transferred(Operation::Put, length);
        Ok(())
    }

    async fn put_new(&self, key: &str, bytes: Bytes) -> Result<PutNew, StorageError> {
        let large = bytes.len() > LARGE_BYTES;
        let policy = if large { self.policies.transfer } else { self.policies.write };
        self.counted(Operation::PutNew, self.create(key, bytes, policy)).await
    }

    /// Does [`RemoteStorage::put_new`] with the given policy.
    pub(crate) async fn create(&self, key: &str, bytes: Bytes, policy: RetryPolicy) -> Result<PutNew, StorageError> {
        let result = self
            .try_for(Operation::PutNew, key, policy, async |made| {
                // A service that refuses a large object after its first bytes closes the connection while the rest is being sent,
                // and its answer is lost. So look first whether the object exists; that also saves sending it.
                let put = if bytes.len() > LARGE_BYTES && self.is_there(key).await? {
                    Err(AttemptError::AlreadyThere("it was there a moment ago".to_owned()))
                } else {
                    self.backend.put(key, bytes.clone(), Mode::Create).await
                };
                match put {
                    Ok(()) => Ok(PutNew::Created),
                    // S3 also reports "already there" while another client writes the object. If that write fails, there is no
                    // object, and this call tries again.
                    Err(AttemptError::AlreadyThere(cause)) => match self.backend.get(key).await {
                        Ok(found) if found == bytes && made > 0 => Ok(PutNew::Created),
                        Ok(found) => Ok(PutNew::AlreadyThere { same: found == bytes }),
                        Err(AttemptError::NotFound) => Err(AttemptError::AlreadyThere(cause)),
                        Err(error) => Err(error),
                    },
                    Err(error) => Err(error),
                }
            })
            .await?;
        if result == PutNew::Created {
            self.metrics.transferred(Operation::PutNew, bytes.len() as u64);
        }
        Ok(result)
    }

    /// Whether an object seems to exist. Fails if the store denies access, or is silent: a large write would wait for minutes.
    async fn is_there(&self, key: &str) -> Result<bool, AttemptError> {
        let limit = self.policies.read.attempt_timeout;
        match tokio::time::timeout(limit, self.backend.length(key)).await {
            Ok(Ok(_)) => Ok(true),
            Ok(Err(error @ AttemptError::Denied(_))) => Err(error),
            // Ignore other errors here: the write will report them.
            Ok(Err(_)) => Ok(false),
            Err(_) => Err(AttemptError::temporary(format_args!("no answer in {limit:?}"))),
        }
    }

    pub(crate) async fn delete(&self, keys: &[String]) -> Result<(), StorageError> {
        for keys in keys.chunks(DELETED_MAX) {
            let attempts =
                self.try_for(Operation::Delete, &keys[0], self.policies.write, |_| self.backend.delete(keys));
            self.counted(Operation::Delete, attempts).await?;
        }
        Ok(())
    }

    async fn remove_directory(&self, directory: &str) -> Result<(), StorageError> {
        let attempts = self
            .try_for(Operation::Delete, directory, self.policies.write, |_| self.backend.remove_directory(directory));
        self.counted(Operation::Delete, attempts).await
    }
}

/// Random number for the length of a pause. If the system has none, all pauses have full length, which does no harm.
fn jitter() -> u32 {
    getrandom::u32().unwrap_or(u32::MAX)
}
