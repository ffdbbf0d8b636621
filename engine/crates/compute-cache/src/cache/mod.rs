//! The cache of relation blocks of one PostgreSQL: fetches the blocks that it requests, evicts blocks, and slows the writer down
//! while the page service lags.
//!
//! Runs on the pages thread (`pages.rs`). `vfs_abi::blocks` defines the states of a block and the order of their changes; this
//! module does the work between two states. Read next: `fills.rs`, `eviction.rs`, `map_room.rs`, `scratch.rs`.

mod erasure;
mod eviction;
pub mod files;
mod fills;
mod hot_fetch;
mod lease;
mod map_room;
mod outage;
mod queues;
mod read_ahead;
mod read_around;
mod scratch;
mod spilled;
#[cfg(test)]
mod tests;
mod unlogged;
mod warming;
mod working_set;

use std::{
    cell::{Cell, RefCell},
    path::PathBuf,
    pin::pin,
    rc::Rc,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use compute_postgres::{SharedArea, SharedBlocks, User};
use compute_proposer::ProposerView;
use driver::Event;
use futures_util::future::select;
use pageclient::{PageClient, ShardAddress};
use vfs_abi::slow_disk::Relief;

use self::{
    files::OpenFiles, fills::Fill, outage::Outages, queues::Queues, read_ahead::ReadAhead, read_around::ReadAround,
    scratch::Scratch, working_set::WorkingSet,
};
pub use self::{
    hot_fetch::{fetch_hot_blocks, fetch_hot_blocks_on_replica},
    lease::LEASE_SECONDS,
    unlogged::{KeptUnlogged, keep_unlogged, unlogged_relations},
};
use crate::{
    backpressure::Lag,
    ingest_watch::IngestWatch,
    limits::{CacheLimits, DropWrites, Evict, LagLimits},
    relief::DiskWatch,
    view::CacheView,
};

/// How often the lag is checked; page servers report every 100 ms.
const WATCH_INTERVAL: Duration = Duration::from_millis(50);

/// Everything that a cache needs to start.
pub struct CacheSetup {
    /// The block map that PostgreSQL inherits.
    pub blocks: SharedBlocks,
    /// PostgreSQL's shared area.
    pub area: SharedArea,
    /// PostgreSQL's data directory.
    pub pgdata: PathBuf,
    /// The user that PostgreSQL runs as, unless it is the agent's.
    pub user: Option<User>,
    /// The unlogged relations that PGDATA was made with.
    pub unlogged: Option<KeptUnlogged>,
    pub limits: CacheLimits,
    pub lag_limits: LagLimits,
    /// Has the committed position, from which the lag is measured.
    pub proposer: Arc<ProposerView>,
    /// Where the cache publishes the lag.
    pub view: Arc<CacheView>,
    /// Called with a page server's message when it says that this writer's term has ended. Must not block.
    pub on_stale_term: Arc<dyn Fn(String) + Send + Sync>,
    /// Called with the page servers' message when they no longer keep the position of a replica. Must not block.
    pub on_lease_lost: Arc<dyn Fn(String) + Send + Sync>,
}

/// The cache of one PostgreSQL.
pub struct Cache {
    setup: CacheSetup,
    client: Rc<PageClient>,
    files: RefCell<OpenFiles>,
    outages: RefCell<Outages>,
    ahead: RefCell<ReadAhead>,
    /// `None` once the cache has been full: blocks that nobody asked for must not drive out others.
    around: RefCell<Option<ReadAround>>,
    /// While the hot blocks are fetched, a miss brings no neighbours: the list knows better which blocks will be read.
    fetches_hot_blocks: Cell<bool>,
    queues: RefCell<Queues<Fill>>,
    scratch: Scratch,
    /// `None` until the operator asks for it.
    working_set: RefCell<Option<WorkingSet>>,
    ingest: RefCell<IngestWatch>,
    disk: RefCell<DiskWatch>,
    /// The time that this thread has spent in calls of the disk.
    disk_time: Cell<Duration>,
    /// Number of fills that have ended.
    answers: Cell<u64>,
    /// Set when a fill has ended.
    filled: Event,
    /// Set when the cache has more blocks than it should, and when an upload of spilled ones has ended.
    over_limit: Event,
    /// Whether a fill waits for room, and the event of each eviction.
    wants_room: Cell<bool>,
    evicted: Event,
    /// The number of chunks in use above which some are reclaimed, and the event that it is exceeded.
    chunks_high: Cell<u32>,
    map_crowded: Event,
    /// Set when the shard map was replaced, and when the cache ends.
    lease_due: Event,
    ended: Cell<bool>,
    ending: Event,
    stale: Cell<bool>,
}

impl Cache {
    /// Starts the cache, which serves PostgreSQL until [`Cache::end`].
    pub fn start(client: Rc<PageClient>, mut setup: CacheSetup) -> Rc<Self> {
        let cache = Rc::new(Self {
            files: RefCell::new(OpenFiles::new(&setup.pgdata, setup.user.as_ref(), setup.blocks.deferred().cloned())),
            outages: RefCell::new(Outages::default()),
            ahead: RefCell::new(ReadAhead::new(setup.limits.cache_bytes)),
            around: RefCell::new(
                (setup.limits.evict == Evict::AsNeeded).then(|| ReadAround::new(setup.limits.cache_bytes)),
            ),
            scratch: Scratch::new(setup.limits.evict, setup.unlogged.take()),
            setup,
            client,
            fetches_hot_blocks: Cell::new(false),
            queues: RefCell::default(),
            working_set: RefCell::default(),
            ingest: RefCell::default(),
            disk: RefCell::default(),
            disk_time: Cell::default(),
            answers: Cell::new(0),
            filled: Event::new(),
            over_limit: Event::new(),
            wants_room: Cell::new(false),
            evicted: Event::new(),
            chunks_high: Cell::new(u32::MAX),
            map_crowded: Event::new(),
            lease_due: Event::new(),
            ended: Cell::new(false),
            ending: Event::new(),
            stale: Cell::new(false),
        });
        driver::spawn(fills::serve(cache.clone()));
        driver::spawn(eviction::run(cache.clone()));
        driver::spawn(map_room::run(cache.clone()));
        driver::spawn(scratch::sweep(cache.clone()));
        driver::spawn(erasure::run(cache.clone()));
        driver::spawn(working_set::measure(cache.clone()));
        driver::spawn(watch(cache.clone()));
        driver::spawn(lease::renew(cache.clone()));
        if cache.scratch.is_adopted() {
            scratch::use_space(&cache);
        }
        if !cache.setup.area.is_writer() {
            driver::spawn(warming::warm(cache.clone()));
        }
        cache
    }

    /// Notes which shards exist from now on. The page client must have them already.
    pub fn replace_shards(self: &Rc<Self>, shards: &[ShardAddress]) {
        self.outages.borrow_mut().replace_shards(shards);
        fills::regroup(self, shards);
        self.lease_due.set();
    }

    /// Ends the cache after PostgreSQL has ended: no block is filled or evicted any more.
    pub fn end(&self) {
        self.ended.set(true);
        self.ending.set();
        self.filled.set();
        self.over_limit.set();
        self.evicted.set();
        self.map_crowded.set();
        self.scratch.changed.set();
        self.lease_due.set();
    }

    /// Sleeps for `duration`, or until the cache ends; true if it has ended.
    async fn sleep_or_end(&self, duration: Duration) -> bool {
        let ended = self.ending.until(|| self.ended.get().then_some(()));
        select(pin!(driver::sleep(duration)), pin!(ended)).await;
        self.ended.get()
    }

    /// Makes a call of the disk, and counts it if it is slow: all fills wait behind it.
    fn timed<T>(&self, call: impl FnOnce() -> T) -> T {
        let (sleeps, began) = (files::sleeps(), driver::now());
        let result = call();
        let time = driver::now().since(began);
        self.disk_time.set(self.disk_time.get() + time);
        self.setup.area.slow_disk.note_call(time.as_micros() as u64, || files::sleeps() != sleeps);
        result
    }

    /// Tells PostgreSQL which writes and records it may leave to the page servers.
    fn publish_relief(&self) {
        let (shared, mut disk) = (&self.setup.area.slow_disk, self.disk.borrow_mut());
        let (mut ingest, now) = (self.ingest.borrow_mut(), driver::now());
        ingest.note(self.client.progress().map(|progress| progress.ingested_lsn), now);
        self.setup.area.skippable_lsn.store(ingest.skippable_lsn(now), Relaxed);
        let allows_drops = ingest.allows_drops(self.setup.blocks.map().commit_lsn(), now);
        let relief = match self.setup.limits.drop_writes {
            DropWrites::WhenSlow => disk.relief(Duration::from_micros(shared.waited_us()), allows_drops, now),
            DropWrites::Always => Relief::DropWrites,
            DropWrites::Never => Relief::None,
        };
        // The cast loses nothing: the time is below a second.
        shared.set(relief, disk.slow().as_micros() as u32);
    }

    /// Reports once that the writer's term has ended.
    fn note_stale_term(&self, text: &str) {
        if !self.stale.replace(true) {
            (self.setup.on_stale_term)(text.to_owned());
        }
    }
}

/// Checks regularly how far the page service lags, and slows PostgreSQL's WAL accordingly; whether the disk is slow;
/// whether a page server says that the
/// term has ended, even while nothing is read; and which open files PostgreSQL has removed.
async fn watch(cache: Rc<Cache>) {
    let CacheSetup { blocks, area, proposer, view, lag_limits, .. } = &cache.setup;
    loop {
        // The lag is unknown before all shards were reached. Slow nothing until then: a start must not depend on every shard
        // being up. A replica never slows the writer.
        if area.is_writer()
            && let Some(progress) = cache.client.progress()
        {
            let lag = Lag::behind(proposer.commit_lsn(), progress.ingested_lsn, progress.durable_lsn);
            let throttle = lag.throttle(lag_limits);
            area.slow_writer(throttle.flush_delay, throttle.page_time);
            view.set_lag(lag, throttle);
        }
        cache.publish_relief();
        if let Some(text) = cache.client.term_over() {
            cache.note_stale_term(&text);
        }
        let map = blocks.map();
        cache.files.borrow_mut().close_gone(|file| map.is_current(file));
        if cache.sleep_or_end(WATCH_INTERVAL).await {
            return;
        }
    }
}
