//! Evicts blocks when the cache exceeds its limit or the disk runs full.
//!
//! The eviction clock (`vfs_abi::blocks`) chooses blocks that were not read since it last passed them. Those that the page service
//! lacks are copied first (`scratch.rs`). Eviction is local work, done in portions so that the thread's other tasks run in between.

use std::{io, pin::pin, rc::Rc, time::Duration};

use compute_postgres::Futex;
use futures_util::future::select;
use vfs_abi::blocks::{BLOCK_BYTES, Candidate, ClockHand, EvictRun, Lack, Reach};

use super::{
    Cache,
    files::{available_bytes, is_whole, punch},
    map_room, scratch,
};
use crate::limits::Evict;

/// How often the limits are checked even if no fill reports a full cache: PostgreSQL's writes fill the cache, too.
pub(super) const INTERVAL: Duration = Duration::from_millis(200);
/// How often the limits are checked after a check that found nothing to evict.
pub(super) const INTERVAL_NOTHING_EVICTED: Duration = Duration::from_secs(1);
/// How long the clock waits for an upload of spilled blocks. Then it passes over blocks that need a copy, and so takes the blocks
/// of other sessions from the cache, however often they are read.
const UPLOAD_WAIT: Duration = Duration::from_secs(1);
/// How long a fill waits for room. Then it exceeds the limit: reads must go on while nothing can be spilled.
const FILL_WAIT: Duration = Duration::from_millis(100);
/// Space that is kept free on the disk, for WAL, sorts and new relations.
const HEADROOM_BYTES: u64 = 256 << 20;
/// Most blocks evicted at once.
const PORTION_BLOCKS: u64 = 512;
/// A portion also ends after this time. Scattered blocks need a hole each, and 512 of them would hold up all fills for 200 ms.
pub(super) const PORTION_TIME: Duration = Duration::from_millis(1);
/// Pause between two portions. After a mere yield, the core would poll its sockets only once in four portions.
pub(super) const PORTION_PAUSE: Duration = Duration::from_micros(20);
/// Blocks evicted when a write finds the disk full.
const ROOM_BLOCKS: u64 = 2048;

/// Numbers of blocks: above `high` eviction begins, at `low` it stops. At `full` writes wait, and the rest is room for fills.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Watermarks {
    full: u64,
    high: u64,
    low: u64,
}

impl Watermarks {
    /// The marks for a limit in bytes. `None` without a limit.
    fn of(cache_bytes: u64) -> Option<Watermarks> {
        let blocks = cache_bytes / BLOCK_BYTES;
        (cache_bytes > 0).then_some(Watermarks {
            full: blocks - blocks / 32,
            high: blocks - blocks / 16,
            low: blocks - blocks / 8,
        })
    }
}

/// Where eviction goes on.
#[derive(Default)]
pub(super) struct Position {
    hand: ClockHand,
    /// What the last portion has left of the clock's last choice, which may need a hundred holes.
    rest: Option<Candidate>,
}

/// Wakes the eviction task ([`run`]) if the cache holds more blocks than its high watermark, and likewise the task for
/// chunks. Called after fills, and when PostgreSQL rings the doorbell.
pub(super) fn wake_if_over_limit(cache: &Cache) {
    if is_over_limit(cache) {
        cache.over_limit.set();
    }
    map_room::wake_if_crowded(cache);
}

/// Whether the cache holds more blocks than its high watermark.
pub(super) fn is_over_limit(cache: &Cache) -> bool {
    let marks = Watermarks::of(limit_bytes(cache));
    marks.is_some_and(|marks| cache.setup.blocks.map().present_blocks() > marks.high)
}

/// The cache's limit for blocks, beside the free-space maps; 0 without a limit.
fn limit_bytes(cache: &Cache) -> u64 {
    cache.setup.limits.bytes_beside_maps(cache.setup.blocks.deferred().map_or(0, |files| files.table().map_blocks()))
}

/// Waits until the cache and its map have room for the blocks of a fill. Many fills may arrive at once, before the eviction
/// task has its turn.
pub(super) async fn until_room_for(cache: &Cache, blocks: usize) {
    let limit = limit_bytes(cache) / BLOCK_BYTES;
    let map = cache.setup.blocks.map();
    let fits = || (limit == 0 || map.present_blocks() + blocks as u64 <= limit) && !map.lacks_chunks();
    if cache.setup.limits.evict == Evict::AsNeeded && !fits() {
        cache.wants_room.set(true);
        cache.over_limit.set();
        driver::timeout(FILL_WAIT, cache.evicted.until(|| fits().then_some(()))).await;
    }
}

/// How many blocks the cache can hold, by its limit and by the room on the disk.
pub(super) fn capacity_blocks(cache: &Cache) -> u64 {
    // [`run`] logs why the disk's room is unknown.
    let room = available_bytes(&cache.setup.pgdata).unwrap_or(0).saturating_sub(HEADROOM_BYTES) / BLOCK_BYTES;
    let on_disk = cache.setup.blocks.map().present_blocks() + room;
    match limit_bytes(cache) {
        0 => on_disk,
        bytes => on_disk.min(bytes / BLOCK_BYTES),
    }
}

/// Evicts blocks as needed until the cache ends.
pub(super) async fn run(cache: Rc<Cache>) {
    if cache.setup.limits.evict == Evict::Always {
        // In the test mode `Always`, the preloaded library chooses the blocks: see [`spill_at_once`].
        return;
    }
    let map = cache.setup.blocks.map();
    let mut known_marks = None;
    let mut position = Position::default();
    let mut error_log = ErrorLog::default();
    let mut has_room = true;
    while !cache.ended.get() {
        let marks = Watermarks::of(limit_bytes(&cache));
        let write_limit = marks.map_or(0, |marks| u32::try_from(marks.full).unwrap_or(u32::MAX));
        if known_marks.replace(marks) != Some(marks) {
            map.set_write_limit(write_limit);
        }
        cache.wants_room.set(false);
        // A removed file makes room, too.
        map.announce_room(&Futex);
        let present = map.present_blocks();
        let over = marks.filter(|marks| present > marks.high).map_or(0, |marks| present - marks.low);
        let short = match available_bytes(&cache.setup.pgdata) {
            Ok(available) => HEADROOM_BYTES.saturating_sub(available).div_ceil(BLOCK_BYTES).min(present),
            Err(error) => {
                error_log.note(&error);
                0
            }
        };
        let mut wanted = over.max(short);
        let mut nothing_evicted = false;
        let excess = || marks.map_or(0, |marks| (map.present_blocks() + 1).saturating_sub(marks.full));
        let mut owed_to_writes = excess();
        while wanted > 0 && !cache.ended.get() {
            if has_room && !cache.scratch.has_room() {
                wait_for_upload(&cache).await;
            }
            has_room = cache.scratch.has_room();
            let portion = wanted.min(PORTION_BLOCKS);
            let result = evict(&cache, &mut position, portion, PORTION_TIME, false).and_then(|given| match given {
                0 => evict(&cache, &mut position, portion, PORTION_TIME, true),
                given => Ok(given),
            });
            // Writes must not wait for room that a file system without holes can never give.
            map.set_write_limit(if result.is_ok() { write_limit } else { 0 });
            map.announce_room(&Futex);
            cache.evicted.set();
            let given = result.inspect_err(|error| error_log.note(error)).unwrap_or(0);
            wanted = wanted.saturating_sub(given);
            nothing_evicted = given == 0;
            if nothing_evicted {
                break;
            }
            // Fills get no turn before writes have had room: they could use up each portion. Then they get one, also if the cache
            // is full again, since a checkpoint takes all room at once for as long as it runs.
            owed_to_writes = owed_to_writes.saturating_sub(given);
            if owed_to_writes == 0 {
                driver::sleep(PORTION_PAUSE).await;
                owed_to_writes = excess();
            }
        }
        // These blocks may be read again before the next eviction.
        position.rest = None;
        let interval = if nothing_evicted { INTERVAL_NOTHING_EVICTED } else { INTERVAL };
        let high = marks.map_or(u64::MAX, |marks| marks.high);
        let over_limit = cache.over_limit.until(|| {
            let may_evict = !nothing_evicted || cache.wants_room.get() || !has_room && cache.scratch.has_room();
            let over_limit = may_evict && map.present_blocks() > high;
            (over_limit || cache.ended.get()).then_some(())
        });
        select(pin!(driver::sleep(interval)), pin!(over_limit)).await;
    }
}

/// Waits until blocks can be spilled again, or a fill needs room.
async fn wait_for_upload(cache: &Cache) {
    let is_over = || (cache.scratch.has_room() || cache.wants_room.take() || cache.ended.get()).then_some(());
    driver::timeout(UPLOAD_WAIT, cache.over_limit.until(is_over)).await;
}

/// Evicts some blocks, recently read or not, because a write found the disk full.
pub(super) fn make_room_at_once(cache: &Rc<Cache>) {
    match evict(cache, &mut Position::default(), ROOM_BLOCKS, Duration::MAX, true) {
        Ok(blocks) => tracing::debug!(blocks, "the disk is full: blocks were given back"),
        Err(error) => ErrorLog::default().note(&error),
    }
}

/// In the test mode [`Evict::Always`]: spills a block that the library has named.
pub(super) fn spill_at_once(cache: &Rc<Cache>, mut block: Candidate) {
    if cache.scratch.has_room()
        && let Some(run) = cache.setup.blocks.map().begin_evict(&mut block, &Futex)
        && let Err(error) = evict_run(cache, &run)
    {
        ErrorLog::default().note(&error);
    }
}

/// Evicts about `wanted` blocks, or at least one within about `time`; returns how many. `hurry`: also recently read ones, and those
/// whose WAL is not committed yet.
pub(super) fn evict(
    cache: &Rc<Cache>,
    position: &mut Position,
    wanted: u64,
    time: Duration,
    hurry: bool,
) -> io::Result<u64> {
    // A cache that has ended may be waiting in `run`, and its files may belong to the next one.
    if cache.ended.get() {
        return Ok(0);
    }
    cache.around.take();
    let reach = match cache.scratch.has_room() {
        false => Reach::Served,
        true if hurry => Reach::All,
        true => Reach::Lasting,
    };
    // The rest may have been chosen while there was room for copies.
    position.rest.take_if(|rest| reach == Reach::Served && rest.reach() != reach);
    let (map, mut given, began) = (cache.setup.blocks.map(), 0, driver::now());
    while given < wanted && (reach == Reach::Served || cache.scratch.has_room()) {
        let hand = &mut position.hand;
        let next = position.rest.take().or_else(|| match cache.working_set.borrow_mut().as_mut() {
            Some(set) => map.next_candidate_by(hand, hurry, reach, |chunk, extent, mark| set.pass(chunk, extent, mark)),
            None => map.next_candidate(hand, hurry, reach),
        });
        let Some(mut candidate) = next else { break };
        let Some(run) = map.begin_evict(&mut candidate, &Futex) else { continue };
        position.rest = Some(candidate);
        evict_run(cache, &run)?;
        given += u64::from(run.blocks);
        if driver::now().since(began) > time {
            break;
        }
    }
    Ok(given)
}

/// Frees the blocks of a claimed run, and ends the claim.
pub(super) fn evict_run(cache: &Rc<Cache>, run: &EvictRun) -> io::Result<()> {
    let map = cache.setup.blocks.map();
    let file = cache.files.borrow_mut().get(run.file, &run.key);
    let copied = file.and_then(|file| {
        let are_zeros = (run.lack != Lack::Nothing).then(|| scratch::copy(cache, &file, run)).transpose()?;
        Ok((file, are_zeros))
    });
    let (file, are_zeros) = copied.inspect_err(|_| map.finish_evict(run, false, &Futex))?;
    let result = cache.timed(|| punch(&file, run.first_block, run.blocks));
    // Part of the hole may have been punched. Keep the blocks only if they are complete: PostgreSQL would take zeros for an empty
    // page.
    let stays = result.is_err() && is_whole(&file, run.first_block, run.blocks);
    match are_zeros.filter(|_| !stays) {
        Some(are_zeros) => map.finish_spill(run, |block| are_zeros[(block - run.first_block) as usize], &Futex),
        None => map.finish_evict(run, !stays, &Futex),
    }
    result
}

/// Logs once why blocks cannot be evicted.
#[derive(Default)]
pub(super) struct ErrorLog(bool);

impl ErrorLog {
    pub(super) fn note(&mut self, error: &io::Error) {
        if !std::mem::replace(&mut self.0, true) {
            tracing::error!(%error, "blocks cannot be given back to the file system: the cache will pass its limit");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn marks_leave_room_for_fills_under_way() {
        assert_eq!(None, Watermarks::of(0));
        assert_eq!(Some(Watermarks { full: 7936, high: 7680, low: 7168 }), Watermarks::of(64 << 20));
        let smallest = Watermarks::of(16 << 20).expect("a limit");
        assert!(smallest.low < smallest.high && smallest.high + 64 < 2048, "{smallest:?}");
    }
}
