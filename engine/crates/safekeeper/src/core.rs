//! One core: a thread with the logs that it owns, their timers, and jobs from other threads.
//!
//! Knows nothing about what the logs do.

use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
    sync::Arc,
    time::Duration,
};

use driver::{Event, mpsc, oneshot};
use futures_util::StreamExt;
use logstore::Log;
use pgtypes::LogId;

use crate::{files::LogFiles, followers::Followers, log::LogRunner, process::Process, timers::Timers};

/// A log closes its files when they were not used for this long.
const IDLE: Duration = Duration::from_secs(60);

/// WAL stays in memory for one to two of these periods, if there is room.
const RECENT: Duration = Duration::from_secs(15);

/// Freed memory goes back to the system from this amount on, as after a load. Returning it locks the allocator for a moment.
const RETURNED_BYTES_MIN: i64 = 32 << 20;

/// Requests from other threads that wait for a core. When there are so many, the caller is told to try again.
const JOBS_MAX: usize = 1024;

/// A request from another thread, which the core runs.
pub type Job = Box<dyn FnOnce(&Rc<Core>) + Send>;

/// The core does not take requests: it has too many, or the process is stopping.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("this safekeeper is overloaded or stopping; try again")]
pub struct Unavailable;

/// The job queues of all cores, through which any thread reaches the core that owns a log.
#[derive(Clone)]
pub struct Cores {
    queues: Arc<[mpsc::Sender<Job>]>,
}

impl Cores {
    /// Queues for `count` cores, and the receiver that each core passes to [`Core::run_jobs`].
    pub fn new(count: usize) -> (Self, Vec<mpsc::Receiver<Job>>) {
        let (queues, receivers): (Vec<_>, Vec<_>) = (0..count).map(|_| mpsc::channel(JOBS_MAX)).unzip();
        (Self { queues: queues.into() }, receivers)
    }

    /// The core that owns a log.
    pub fn owner_of(&self, log: LogId) -> usize {
        // FNV-1a spreads the logs evenly over the cores. It gives the same core in every run, but nothing depends on that.
        let bytes = log.cluster.0.iter().chain(&log.branch.0);
        let hash =
            bytes.fold(0xcbf2_9ce4_8422_2325u64, |hash, byte| (hash ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3));
        (hash % self.queues.len() as u64) as usize
    }

    /// Hands `job` to a core.
    ///
    /// # Errors
    /// [`Unavailable`].
    pub fn send(&self, core: usize, job: impl FnOnce(&Rc<Core>) + Send + 'static) -> Result<(), Unavailable> {
        self.queues[core].clone().try_send(Box::new(job)).map_err(|_| Unavailable)
    }

    /// Runs `ask` on a core, which answers through the sender that `ask` gets.
    ///
    /// # Errors
    /// [`Unavailable`]; also when the core ends before it answers.
    pub async fn ask<T, F>(&self, core: usize, ask: F) -> Result<T, Unavailable>
    where
        T: Send + 'static,
        F: FnOnce(&Rc<Core>, oneshot::Sender<T>) + Send + 'static,
    {
        let (sender, receiver) = oneshot::channel();
        self.send(core, move |core| ask(core, sender))?;
        receiver.await.map_err(|_| Unavailable)
    }

    pub fn count(&self) -> usize {
        self.queues.len()
    }
}

/// State of one core. Everything in it stays on its thread.
pub struct Core {
    /// The state that all cores share.
    pub process: Arc<Process>,
    pub cores: Cores,
    pub index: usize,
    /// The stock followers of this core's logs.
    pub followers: Rc<Followers>,
    logs: RefCell<BTreeMap<LogId, Rc<LogRunner>>>,
    /// Logs that are being created or deleted.
    busy: RefCell<BTreeSet<LogId>>,
    pub(crate) timers: Rc<Timers>,
    stopping: Event,
}

impl Core {
    /// A core without logs.
    pub fn new(process: Arc<Process>, cores: Cores, index: usize) -> Rc<Self> {
        Rc::new(Self {
            followers: Followers::new(process.admission.clone()),
            process,
            cores,
            index,
            logs: RefCell::default(),
            busy: RefCell::default(),
            timers: Rc::new(Timers::new()),
            stopping: Event::new(),
        })
    }

    /// The log, when this core owns it and it exists.
    pub fn log(&self, log: LogId) -> Option<Rc<LogRunner>> {
        self.logs.borrow().get(&log).cloned()
    }

    /// All logs of this core, in order.
    pub fn logs(&self) -> Vec<Rc<LogRunner>> {
        self.logs.borrow().values().cloned().collect()
    }

    /// Serves `machine`, whose files are `files`, on this core.
    pub fn start_log(&self, id: LogId, machine: Log, files: LogFiles) -> Rc<LogRunner> {
        let log =
            LogRunner::start(self.process.clone(), self.timers.clone(), self.followers.clone(), id, machine, files);
        self.process.metrics.logs.inc();
        let before = self.logs.borrow_mut().insert(id, log.clone());
        assert!(before.is_none(), "a log is started once");
        log
    }

    /// Stops serving a log.
    pub fn remove(&self, log: LogId) -> Option<Rc<LogRunner>> {
        let removed = self.logs.borrow_mut().remove(&log)?;
        self.process.metrics.logs.dec();
        self.process.metrics.remove_log(log);
        for shard in removed.with(|machine| machine.shards().to_vec()) {
            self.process.metrics.remove_shard(log, shard.shard.0);
        }
        Some(removed)
    }

    /// Claims a log for a creation or deletion, until the claim is dropped; `None` while another creation or deletion has claimed
    /// it.
    pub fn begin(self: &Rc<Self>, log: LogId) -> Option<Claim> {
        self.busy.borrow_mut().insert(log).then(|| Claim { core: self.clone(), log })
    }

    /// Waits until the process is ending.
    pub async fn until_stopping(&self) {
        self.stopping.until(|| self.process.is_stopping().then_some(())).await;
    }

    /// Fires timers for ever.
    pub async fn run_timers(self: Rc<Self>) {
        loop {
            let now = self.timers.until_due().await;
            for (at, log) in self.timers.due(now) {
                match self.log(log) {
                    Some(log) => log.handle_timeout(now),
                    // Without its log, the timer would never be moved: it would be due again at once, and no other task would get
                    // its turn.
                    None => self.timers.set(log, Some(at), None),
                }
            }
        }
    }

    /// Closes the files of logs that were neither written nor read for a while, so that a thousand idle logs hold no descriptors.
    /// Runs for ever.
    pub async fn close_idle_files(self: Rc<Self>) {
        loop {
            driver::sleep(IDLE).await;
            for log in self.logs() {
                log.files().close_if_idle();
            }
        }
    }

    /// Overwrites old WAL behind the ends of the logs, every ten minutes. Runs for ever.
    pub async fn zero_leftovers(self: Rc<Self>) {
        loop {
            driver::sleep(member_files::erasure_deadline() / 144).await;
            for log in self.logs() {
                log.zero_leftovers().await;
            }
        }
    }

    /// Frees WAL that is no longer recent, so that idle logs hold no memory. Runs for ever.
    pub async fn age_recent_wal(self: Rc<Self>) {
        loop {
            driver::sleep(RECENT).await;
            let before = self.process.metrics.recent_wal_bytes.get();
            for log in self.logs() {
                log.age_recent();
            }
            if before - self.process.metrics.recent_wal_bytes.get() >= RETURNED_BYTES_MIN {
                // The allocator keeps freed memory if memory in use lies above it.
                // SAFETY: no pointers. The result only says whether there was anything to return.
                #[cfg(target_env = "gnu")]
                driver::unblock(|| unsafe { libc::malloc_trim(0) }).await;
            }
        }
    }

    /// Runs the jobs that other threads send, until the process is ending.
    pub async fn run_jobs(self: &Rc<Self>, mut jobs: mpsc::Receiver<Job>) {
        while !self.process.is_stopping() {
            match jobs.next().await {
                Some(job) => job(self),
                None => break,
            }
        }
        self.stopping.set();
    }
}

/// Marks a log as being created or deleted, until it is dropped.
pub struct Claim {
    core: Rc<Core>,
    log: LogId,
}

impl Drop for Claim {
    fn drop(&mut self) {
        self.core.busy.borrow_mut().remove(&self.log);
    }
}
