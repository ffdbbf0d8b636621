//! Keeps the block map within its memory: reclaims chunks without cached blocks, and if that is not enough, evicts the blocks of
//! cold chunks.
//!
//! `vfs_abi::blocks` says which chunks can be reclaimed. Knows nothing about the limit of the disk (`eviction.rs`).

use std::{io, rc::Rc, time::Duration};

use compute_postgres::Futex;
use pgtypes::Instant;
use vfs_abi::blocks::CHUNK_BYTES;

use super::{
    Cache,
    eviction::{self, ErrorLog, INTERVAL, INTERVAL_NOTHING_EVICTED, PORTION_PAUSE, PORTION_TIME},
};

/// Chunks after which the time is looked at, unless one was evicted: that costs as much as passing over a chunk.
const CHUNKS_PER_LOOK: u32 = 64;
/// Pause after a round that has not freed enough, for example because PostgreSQL held the map's lock.
const RETRY_PAUSE: Duration = Duration::from_millis(5);

/// Numbers of chunks in use: above `high` a round begins, at `low` its evictions stop. At `full` writes and fills wait.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Watermarks {
    full: u32,
    high: u32,
    low: u32,
}

impl Watermarks {
    /// The marks for a map of `bytes`, in which `kept` chunks cannot be reclaimed. If those take more than half of the map, it
    /// grows: otherwise a large unlogged table would leave no room for any other block. From `full_before` it shrinks by a 16th at
    /// most, so that writes wait for the evictions of one ordinary round only.
    fn of(bytes: u64, kept: u32, full_before: u32) -> Watermarks {
        let chunks = u32::try_from(bytes / CHUNK_BYTES).unwrap_or(u32::MAX);
        let full = chunks.max(kept.saturating_add(chunks / 2)).max(full_before.saturating_sub(chunks / 16));
        Watermarks { full, high: full - chunks / 16, low: full - chunks / 16 * 3 }
    }
}

/// Which chunks a turn of the clock takes.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Turn {
    /// Those that were not read since the last turn, and have at most twice the average number of cached blocks. The others are
    /// worth their memory.
    Cold,
    Any,
}

/// The task's state.
struct Reclaimer {
    cache: Rc<Cache>,
    marks: Watermarks,
    /// The chunk that the clock has passed last.
    hand: u32,
    /// Empty chunks that this round could not reclaim, as while PostgreSQL holds the map's lock. They count as freed: otherwise the
    /// round would evict the whole cache.
    unfreed: u32,
    /// Whether the last round has lowered the marks, which may have further to go.
    is_shrinking: bool,
    portion_began: Instant,
}

/// Wakes the task ([`run`]) if a round is due.
pub(super) fn wake_if_crowded(cache: &Cache) {
    if cache.setup.blocks.map().chunks_in_use() > cache.chunks_high.get() {
        cache.map_crowded.set();
    }
}

/// Reclaims chunks as needed until the cache ends.
pub(super) async fn run(cache: Rc<Cache>) {
    let marks = Watermarks::of(cache.setup.limits.block_map_bytes, 0, 0);
    let mut reclaimer = Reclaimer {
        cache: cache.clone(),
        marks,
        hand: 0,
        unfreed: 0,
        is_shrinking: false,
        portion_began: driver::now(),
    };
    reclaimer.publish();
    let is_crowded = || cache.setup.blocks.map().chunks_in_use() > cache.chunks_high.get();
    let mut error_log = ErrorLog::default();
    while !cache.ended.get() {
        if !is_crowded() && !reclaimer.is_shrinking {
            let is_due = || (is_crowded() || cache.ended.get()).then_some(());
            driver::timeout(INTERVAL, cache.map_crowded.until(is_due)).await;
        } else if let Err(error) = reclaimer.round().await {
            error_log.note(&error);
            // Writes must not wait for room that a file system without holes can never give.
            cache.setup.blocks.map().set_chunk_limit(0);
            reclaimer.announce_room();
            cache.sleep_or_end(INTERVAL_NOTHING_EVICTED).await;
        } else {
            driver::sleep(if is_crowded() { RETRY_PAUSE } else { PORTION_PAUSE }).await;
        }
    }
}

impl Reclaimer {
    async fn round(&mut self) -> io::Result<()> {
        (self.portion_began, self.unfreed) = (driver::now(), 0);
        let kept = self.reclaim_empty_chunks().await;
        let marks = Watermarks::of(self.cache.setup.limits.block_map_bytes, kept, self.marks.full);
        (self.is_shrinking, self.marks) = (marks.full < self.marks.full, marks);
        self.publish();
        // The first turn may only clear the marks.
        for turn in [Turn::Cold, Turn::Cold, Turn::Any] {
            self.evict_chunks(turn).await?;
        }
        self.announce_room();
        Ok(())
    }

    /// Reclaims all chunks without cached blocks. Returns the number of those that no eviction would free.
    async fn reclaim_empty_chunks(&mut self) -> u32 {
        let cache = self.cache.clone();
        let (map, mut kept) = (cache.setup.blocks.map(), 0);
        for chunk in 0..map.chunks_ever_used() {
            match map.blocks_before_reclaim(chunk) {
                Some(0) => self.unfreed += u32::from(!map.reclaim(chunk, &Futex)),
                Some(_) => {}
                None => kept += u32::from(map.owner_of(chunk).is_some()),
            }
            if chunk.is_multiple_of(CHUNKS_PER_LOOK) {
                self.pause_if_due().await;
            }
        }
        kept
    }

    /// Evicts the blocks of chunks and reclaims them, for one turn of the clock or down to the low watermark.
    async fn evict_chunks(&mut self, turn: Turn) -> io::Result<()> {
        let cache = self.cache.clone();
        let map = cache.setup.blocks.map();
        let (chunks, cold_blocks_max) =
            (map.chunks_ever_used(), (2 * map.present_blocks()).div_ceil(map.chunks_in_use().max(1).into()));
        for _ in 0..chunks {
            // The files of a cache that has ended may belong to the next one.
            if map.chunks_in_use().saturating_sub(self.unfreed) <= self.marks.low || cache.ended.get() {
                break;
            }
            self.hand = (self.hand + 1) % chunks;
            let (chunk, takes_any) = (self.hand, turn == Turn::Any);
            let is_taken = (takes_any || !map.take_chunk_mark(chunk))
                && map
                    .blocks_before_reclaim(chunk)
                    .is_some_and(|blocks| takes_any || u64::from(blocks) <= cold_blocks_max);
            if is_taken {
                let mut blocks = map.candidate_of_chunk(chunk);
                while let Some(run) = map.begin_evict(&mut blocks, &Futex) {
                    eviction::evict_run(&cache, &run)?;
                }
                self.unfreed += u32::from(!map.reclaim(chunk, &Futex));
            }
            if is_taken || chunk.is_multiple_of(CHUNKS_PER_LOOK) {
                self.pause_if_due().await;
            }
        }
        Ok(())
    }

    /// Lets the thread's other tasks run after each portion of work.
    async fn pause_if_due(&mut self) {
        if driver::now().since(self.portion_began) > PORTION_TIME {
            self.announce_room();
            driver::sleep(PORTION_PAUSE).await;
            self.portion_began = driver::now();
        }
    }

    fn publish(&self) {
        self.cache.chunks_high.set(self.marks.high);
        self.cache.setup.blocks.map().set_chunk_limit(self.marks.full);
    }

    fn announce_room(&self) {
        self.cache.setup.blocks.map().announce_room(&Futex);
        self.cache.evicted.set();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn map_grows_only_for_chunks_that_take_more_than_half_of_it() {
        let marks = |kept| Watermarks::of(1600 * CHUNK_BYTES, kept, 0);
        assert_eq!([Watermarks { full: 1600, high: 1500, low: 1300 }; 2], [0, 800].map(marks));
        assert_eq!(Watermarks { full: 5800, high: 5700, low: 5500 }, marks(5000));
    }

    #[test]
    fn map_shrinks_in_steps() {
        assert_eq!([5700, 1600], [5800, 1650].map(|before| Watermarks::of(1600 * CHUNK_BYTES, 0, before).full));
    }
}
