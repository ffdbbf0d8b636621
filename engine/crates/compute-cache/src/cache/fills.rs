//! Fills: takes the blocks that PostgreSQL requests from the ring, fetches their pages from the page service, and writes them to
//! the local files.
//!
//! Neighbouring blocks share a request if they were requested together; none waits for more to come. `queues.rs` limits how many
//! are on their way.

use std::{io, ops::Range, os::unix::fs::FileExt, pin::pin, rc::Rc, time::Duration};

use compute_postgres::Futex;
use futures_util::future::{join_all, select};
use layers::ShardId;
use pageclient::{BlockRead, Cause, PageError, ShardAddress};
use pgtypes::{Instant, Lsn};
use vfs_abi::blocks::{BLOCK_BYTES, FILE_BLOCKS_MAX, FileKey, FileRef, FillRequest, Purpose};
use vfs_abi::slru;
use wal::{Fork, RelFileLocator};
use wire::page::{NEWEST, PAGES_MAX, PageErrorCode};

use super::{
    Cache, eviction,
    files::relation_path,
    read_ahead::ReaderNumber,
    scratch::{self, CopyError},
    spilled::Place,
};

/// How often the agent checks the progress of sequential readers, to request further blocks ahead of them. It also checks after
/// each answer. At 1 GB/s a reader reads 2 MiB in this time.
const POLL_INTERVAL: Duration = Duration::from_millis(2);
/// How long a replica lets prefetches gather. Replay announces blocks one by one, many milliseconds ahead, and each would wake
/// the agent and a page server. A read that a process waits for is sent without this delay.
const PREFETCH_BATCH_DELAY: Duration = Duration::from_millis(1);
/// How long the read of a block that page servers no longer have waits for the removal of its file, and how often it checks that.
const REMOVAL_LIMIT: Duration = Duration::from_secs(3);
const REMOVAL_INTERVAL: Duration = Duration::from_millis(10);
/// How often a write that finds the disk full is repeated after an eviction.
const FULL_DISK_ATTEMPTS: u32 = 3;

/// Consecutive blocks of one file on one shard, in order; at least one.
struct Group {
    shard: ShardId,
    requests: Vec<FillRequest>,
}

/// A fill that was taken from the ring.
pub(super) struct Fill {
    group: Group,
    began: Instant,
    reader: Option<ReaderNumber>,
}

/// Number of a block in its relation, over all segment files.
fn block_in_relation(key: &FileKey, block: u32) -> u32 {
    key.segment * if slru::directory(key).is_some() { slru::FILE_PAGES } else { FILE_BLOCKS_MAX } + block
}

impl Group {
    fn takes(&self, shard: ShardId, request: &FillRequest) -> bool {
        let last = &self.requests[self.requests.len() - 1];
        shard == self.shard
            && last.file == request.file
            && last.block + 1 == request.block
            && last.prefetch == request.prefetch
            && !(last.is_for_memory || request.is_for_memory)
            && self.requests.len() < usize::from(PAGES_MAX)
    }

    /// The request to the page service. It chooses the position after the blocks were claimed: the newest one that includes every
    /// change made here.
    ///
    /// Sixteen blocks share a horizon, and another one of them may have been written since. The transaction that did so may have
    /// to read the requested blocks before it commits: page servers would wait for WAL that waits for them. So the position is at
    /// most the committed one. That is enough: the page service is asked only for blocks whose own changes are committed.
    ///
    /// A standby requests pages as of a position that it has replayed, the `commit_lsn` of its map: later pages would be ahead of
    /// the standby's other pages. Page servers need not have reached that position. A later change of the block would have been
    /// replayed here, and then the block would not be absent.
    fn read(requests: &[FillRequest], commit_lsn: u64, is_writer: bool) -> BlockRead {
        let first = &requests[0];
        let key = &first.key;
        let horizon = requests.iter().map(|request| request.horizon).max().unwrap_or_default().min(commit_lsn);
        BlockRead {
            relation: RelFileLocator { tablespace: key.tablespace, database: key.database, relation: key.relation },
            fork: match key.fork {
                0 => Fork::Main,
                1 => Fork::FreeSpaceMap,
                2 => Fork::VisibilityMap,
                _ => Fork::Init,
            },
            first_block: block_in_relation(key, first.block),
            // The cast loses nothing: a group has at most `PAGES_MAX` requests.
            count: requests.len() as u32,
            request_lsn: if is_writer { NEWEST } else { Lsn(commit_lsn) },
            not_modified_since: Lsn(horizon),
        }
    }
}

impl Cache {
    fn read_of(&self, requests: &[FillRequest]) -> BlockRead {
        // Read the role first: if it changes to writer now, the commit position is at least the one that was replayed, and the
        // newest pages fit it.
        let is_writer = self.setup.area.is_writer();
        Group::read(requests, self.setup.blocks.map().commit_lsn(), is_writer)
    }

    fn shard_of(&self, key: &FileKey, block: u32) -> ShardId {
        match slru::directory(key) {
            Some(_) => self.client.shard_of_metadata(),
            None => self.client.shard_of(key.relation, block_in_relation(key, block)),
        }
    }
}

/// Takes requests from the ring until the cache ends.
pub(super) async fn serve(cache: Rc<Cache>) {
    let doorbell = cache.setup.blocks.doorbell().clone();
    let waiter = match doorbell.waiter() {
        Ok(waiter) => waiter,
        // Without the doorbell no read would ever return: a panic is better than a silent hang.
        Err(error) => panic!("the doorbell of the block map cannot be waited for: {error}"),
    };
    while !cache.ended.get() {
        let announced = take_requests(&cache);
        // A write that finds the cache full rings the doorbell, too.
        eviction::wake_if_over_limit(&cache);
        if cache.queues.borrow().are_full() {
            let room = || (!cache.queues.borrow().are_full() || cache.ended.get()).then_some(());
            cache.filled.until(room).await;
            continue;
        }
        if request_read_ahead(&cache) {
            continue;
        }
        let follows = cache.ahead.borrow().is_following(driver::now());
        let batches = announced && !follows && !cache.setup.area.is_writer();
        let map = cache.setup.blocks.map();
        let is_quiet = if batches { map.prepare_doze() } else { map.prepare_sleep() };
        if !is_quiet {
            continue;
        }
        let rung = pin!(waiter.wait());
        let ended = pin!(cache.ending.until(|| cache.ended.get().then_some(())));
        let called = select(rung, ended);
        if batches {
            driver::timeout(PREFETCH_BATCH_DELAY, called).await;
        } else if follows {
            let answers = cache.answers.get();
            let answered = cache.filled.until(|| (cache.answers.get() != answers).then_some(()));
            driver::timeout(POLL_INTERVAL, select(called, pin!(answered))).await;
        } else {
            called.await;
        }
    }
}

/// Requests the next blocks that readers will want. False if there are none now.
fn request_read_ahead(cache: &Cache) -> bool {
    let map = cache.setup.blocks.map();
    // If the file was removed meanwhile, its slot yields an arbitrary shard. That is harmless: a request for a removed file does
    // nothing.
    let has_room = |file: FileRef, block| cache.queues.borrow().has_room(cache.shard_of(&map.key_of(file.slot), block));
    let was_read = |file, block| map.was_read(file, block);
    let piece = cache.ahead.borrow_mut().poll_piece(was_read, has_room, driver::now());
    let Some((file, blocks)) = piece else { return false };
    map.forget_reads(file, blocks.start, blocks.end);
    prefetch(cache, file, blocks);
    true
}

fn prefetch(cache: &Cache, file: FileRef, blocks: Range<u32>) {
    if let Err(error) = cache.setup.blocks.map().request(file, blocks.start, blocks.end, Purpose::Prefetch, &Futex) {
        // A process that reads these blocks later gets the same error, so a debug line is enough here.
        tracing::debug!(%error, "nothing is read ahead");
    }
}

/// Takes all requests from the ring, as far as there is room. Returns whether prefetches were among them.
fn take_requests(cache: &Rc<Cache>) -> bool {
    let map = cache.setup.blocks.map();
    let (mut group, mut announced): (Option<Group>, bool) = (None, false);
    while !cache.queues.borrow().are_full() {
        let Some(request) = map.poll_request_or_spill(&Futex, |block| eviction::spill_at_once(cache, block)) else {
            let Some(group) = group.take() else { return announced };
            // Sending the group may put read-ahead requests into the ring, so poll the ring again.
            send(cache, group);
            continue;
        };
        announced |= request.prefetch;
        let shard = cache.shard_of(&request.key, request.block);
        if let Some(group) = group.as_mut().filter(|group| group.takes(shard, &request)) {
            group.requests.push(request);
        } else if let Some(group) = group.replace(Group { shard, requests: vec![request] }) {
            send(cache, group);
        }
    }
    if let Some(group) = group {
        send(cache, group);
    }
    announced
}

/// Queues a group for its shard, and sends what may go now.
fn send(cache: &Rc<Cache>, group: Group) {
    let Group { shard, requests } = &group;
    let (shard, first, count) = (*shard, &requests[0], requests.len() as u32);
    let (began, blocks) = (driver::now(), first.block..first.block + count);
    let reader = if !first.prefetch {
        let may_add = count == 1
            && !first.is_for_memory
            && !cache.fetches_hot_blocks.get()
            && cache.queues.borrow().has_room(shard);
        let run_end = if may_add { request_neighbours(cache, first) } else { None };
        // A scan that reads block by block misses next behind the run.
        cache.ahead.borrow_mut().note(first.file, blocks.start..run_end.unwrap_or(blocks.end), began);
        None
    } else if cache.queues.borrow().takes_prefetches(shard) {
        cache.ahead.borrow_mut().note_begin(first.file, blocks)
    } else {
        let map = cache.setup.blocks.map();
        requests.iter().for_each(|request| map.drop_prefetch(request, &Futex));
        return;
    };
    cache.queues.borrow_mut().push(shard, Fill { group, began, reader }, count);
    begin_fills(cache, shard);
}

/// Requests the blocks around a missed one, if `read_around.rs` says so, and returns their end. They get fills of their own.
fn request_neighbours(cache: &Cache, missed: &FillRequest) -> Option<u32> {
    let run = cache.around.borrow_mut().as_mut()?.note_miss(missed.file, missed.block)?;
    prefetch(cache, missed.file, run.clone());
    Some(run.end)
}

/// After the shard map was replaced: moves each queued fill to the queue of the shard that has its first block now. In the queue
/// of a former shard, fills of an heir that answers would wait behind those of an heir that does not.
pub(super) fn regroup(cache: &Rc<Cache>, shards: &[ShardAddress]) {
    cache.queues.borrow_mut().regroup(|Fill { group, .. }| {
        group.shard = cache.shard_of(&group.requests[0].key, group.requests[0].block);
        group.shard
    });
    shards.iter().for_each(|shard| begin_fills(cache, shard.shard));
}

/// Begins the fills of a shard that may go now.
fn begin_fills(cache: &Rc<Cache>, shard: ShardId) {
    while !cache.ended.get() {
        let Some(next) = cache.queues.borrow_mut().poll(shard) else { return };
        driver::spawn(fill(cache.clone(), next));
    }
}

async fn fill(cache: Rc<Cache>, Fill { group: Group { shard, requests }, began, reader }: Fill) {
    if requests.iter().any(|request| request.claim.is_spilled()) {
        let sources: Vec<Source> = requests.iter().map(|request| source_of(&cache, request)).collect();
        let mut rest = &requests[..];
        let pieces = sources.chunk_by(Source::is_followed_by).map(|sources| {
            let piece;
            (piece, rest) = rest.split_at(sources.len());
            fill_from(&cache, sources[0], shard, piece, began)
        });
        join_all(pieces).await;
    } else {
        fill_from_service(&cache, shard, &requests, began).await;
    }
    // The cast loses nothing: a fill has at most `PAGES_MAX` requests.
    let count = requests.len() as u32;
    if let Some(reader) = reader {
        cache.ahead.borrow_mut().note_end(reader, count);
    }
    cache.queues.borrow_mut().note_end(shard, count);
    begin_fills(&cache, shard);
    cache.answers.set(cache.answers.get() + 1);
    cache.filled.set();
}

/// Where the page of an absent block is.
#[derive(Clone, Copy)]
enum Source {
    Service,
    Scratch(Place),
    /// The block was written or cut off since it was requested, and its copy may be gone.
    Nowhere,
}

impl Source {
    /// Whether one read gets this page and the next.
    fn is_followed_by(&self, next: &Source) -> bool {
        match (self, next) {
            (Source::Scratch(one), Source::Scratch(next)) => one.after(1) == *next,
            (Source::Service, Source::Service) => true,
            _ => false,
        }
    }
}

fn source_of(cache: &Cache, request: &FillRequest) -> Source {
    let map = cache.setup.blocks.map();
    if !request.claim.is_spilled() {
        return Source::Service;
    }
    match cache.scratch.place_of(request.file, request.block) {
        Some(place) if !map.is_served(place.lack) => Source::Scratch(place),
        // A copy is given up only when the page service has the block, or when the block has changed or its file is being removed.
        _ if request.claim.is_unlogged() || !map.is_wanted(request) || !map.is_current(request.file) => Source::Nowhere,
        _ => Source::Service,
    }
}

async fn fill_from(cache: &Rc<Cache>, source: Source, shard: ShardId, requests: &[FillRequest], began: Instant) {
    let (map, first) = (cache.setup.blocks.map(), &requests[0]);
    let pages = match source {
        // The horizon is read again: a block that was spilled before its WAL was committed may have been requested before, too.
        Source::Service => {
            let now = |request: &FillRequest| request.with_horizon(map.horizon_of(request.file, request.block));
            return fill_from_service(cache, shard, &requests.iter().map(now).collect::<Vec<_>>(), began).await;
        }
        Source::Scratch(place) => {
            let hash = cache.client.hash_of(first.key.relation, block_in_relation(&first.key, first.block));
            scratch::read(cache, hash, place, requests.len() as u32, began.after(cache.setup.limits.fill_timeout)).await
        }
        Source::Nowhere => Err(CopyError::Outdated),
    };
    match pages {
        Ok(pages) => write(cache, requests, &pages).await,
        Err(CopyError::Outdated) => requests.iter().for_each(|request| _ = map.give_up(request, &Futex)),
        Err(CopyError::Unavailable(error)) => fail(cache, requests, &error, began),
        Err(CopyError::Lost(text)) => {
            let reason = format!(
                "pages that are in no WAL are lost: {text}. Roll the transaction back, or restart the compute, which empties \
                 unlogged tables and loses no commit"
            );
            cache.outages.borrow_mut().note_lost(&cache.read_of(requests), shard, &reason);
            cache.setup.area.tell_failure(&reason);
            requests.iter().for_each(|request| map.fail_fill(request, &Futex));
        }
    }
}

async fn fill_from_service(cache: &Rc<Cache>, shard: ShardId, requests: &[FillRequest], began: Instant) {
    // The time in the queue counts, too: PostgreSQL waits for all of it.
    let deadline = began.after(cache.setup.limits.fill_timeout);
    let Err(error) = fetch(cache, shard, requests, deadline).await else { return };
    if !is_of_one_page(&error) {
        return fail(cache, requests, &error, began);
    }
    let removed_by = driver::now().after(REMOVAL_LIMIT);
    let fail_one = async |request: &FillRequest, error: PageError| {
        let is_missing = matches!(error.cause, Cause::Server { code: PageErrorCode::NoSuchBlock, .. });
        if !(is_missing && is_removed_by(cache, request, removed_by).await) {
            fail(cache, std::slice::from_ref(request), &error, began);
        }
    };
    if let [request] = requests {
        return fail_one(request, error).await;
    }
    // Fetch the pages one by one, so that one bad page does not fail its neighbours.
    for request in requests {
        if let Err(error) = fetch(cache, shard, std::slice::from_ref(request), deadline).await {
            fail_one(request, error).await;
        }
    }
}

/// Waits until PostgreSQL has removed the block, which ends its read. PostgreSQL logs a removal first, so page servers may know of
/// it earlier, and `pg_basebackup` reads files without a lock.
async fn is_removed_by(cache: &Cache, request: &FillRequest, deadline: Instant) -> bool {
    while cache.setup.blocks.map().is_wanted(request) {
        if driver::now() >= deadline || cache.sleep_or_end(REMOVAL_INTERVAL).await {
            return false;
        }
    }
    true
}

/// Fetches the pages, and writes them to the local file or hands a single one over in memory.
async fn fetch(
    cache: &Rc<Cache>,
    shard: ShardId,
    requests: &[FillRequest],
    deadline: Instant,
) -> Result<(), PageError> {
    let (read, began, disk_time) = (cache.read_of(requests), driver::now(), cache.disk_time.get());
    let pages = cache.client.get_pages(&read, deadline).await?;
    let now = driver::now();
    cache.outages.borrow_mut().note_answer(shard, now);
    if let [request] = requests {
        // Writes of other fills have held this thread up. Counted as the fetch's, they would make a slow disk look quick.
        cache.disk.borrow_mut().note_fetch(now.since(began).saturating_sub(cache.disk_time.get() - disk_time));
        if request.is_for_memory
            && let Ok(page) = pages.bytes[..].try_into()
        {
            cache.setup.blocks.transit().put(request.file, request.block, request.version, page);
            cache.setup.blocks.map().give_up(request, &Futex);
            cache.setup.view.count_page_in_memory();
            return Ok(());
        }
    }
    write(cache, requests, &pages.bytes).await;
    Ok(())
}

/// Writes pages to the file, except those of blocks that are no longer wanted.
async fn write(cache: &Rc<Cache>, requests: &[FillRequest], pages: &[u8]) {
    eviction::until_room_for(cache, requests.len()).await;
    if cache.ended.get() {
        return;
    }
    let map = cache.setup.blocks.map();
    let mut next = 0;
    while next < requests.len() {
        // Write a run of claimed blocks by one call.
        let begin = next;
        while next < requests.len() && map.begin_fill_write(&requests[next]) {
            next += 1;
        }
        let run = &requests[begin..next];
        // Skip the block that could not be claimed.
        next += 1;
        if run.is_empty() {
            continue;
        }
        let bytes = &pages[begin * BLOCK_BYTES as usize..(begin + run.len()) * BLOCK_BYTES as usize];
        match write_run(cache, run, bytes) {
            Ok(()) => run.iter().for_each(|request| map.finish_fill(request, &Futex)),
            Err(error) => {
                let path = relation_path(&run[0].key);
                tracing::error!(
                    %error,
                    path = %path.display(),
                    first_block = run[0].block,
                    blocks = run.len(),
                    "a read of PostgreSQL fails: its blocks cannot be written to the local disk"
                );
                let reason = format!("the compute cannot write {} to its disk: {error}", path.display());
                cache.setup.area.tell_failure(&reason);
                run.iter().for_each(|request| map.fail_fill(request, &Futex));
            }
        }
    }
    eviction::wake_if_over_limit(cache);
}

fn write_run(cache: &Rc<Cache>, run: &[FillRequest], bytes: &[u8]) -> io::Result<()> {
    let first = &run[0];
    let file = cache.files.borrow_mut().get(first.file, &first.key)?;
    let mut attempts = 0;
    loop {
        match cache.timed(|| file.write_all_at(bytes, u64::from(first.block) * BLOCK_BYTES)) {
            Err(error) if is_full(&error) && attempts < FULL_DISK_ATTEMPTS => {
                attempts += 1;
                eviction::make_room_at_once(cache);
            }
            result => return result,
        }
    }
}

fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// Whether the error concerns one page only, so that the other pages of the same request may be available.
fn is_of_one_page(error: &PageError) -> bool {
    use PageErrorCode::{BelowHorizon, Internal, LayerLost, NoSuchBlock, Poisoned};
    matches!(error.cause, Cause::Server { code: Poisoned | LayerLost | NoSuchBlock | BelowHorizon | Internal, .. })
}

fn fail(cache: &Cache, requests: &[FillRequest], error: &PageError, began: Instant) {
    if cache.ended.get() {
        return;
    }
    let map = cache.setup.blocks.map();
    match &error.cause {
        Cause::StaleTerm(text) => {
            // PostgreSQL is being killed: let its reads wait for that, so that no client sees an error.
            cache.note_stale_term(text);
            return;
        }
        _ if is_of_one_page(error) => {
            let read = cache.read_of(requests);
            cache.outages.borrow_mut().note_lost(&read, error.shard, error);
        }
        _ => cache.outages.borrow_mut().note_silence(error, requests.len() as u32, began),
    }
    cache.setup.area.tell_failure(&format!("last failure of the page service: {error}"));
    requests.iter().for_each(|request| map.fail_fill(request, &Futex));
}
