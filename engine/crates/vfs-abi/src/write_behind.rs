//! How the library tells the agent which blocks a load has written, so that they go to the disk early
//! (`docs/internals/write-back.md`). Only hints: the kernel writes back whatever is left out.

use core::{
    ops::Range,
    sync::atomic::{AtomicU32, AtomicU64, Ordering::SeqCst},
};

/// A process reports its writes once it has written this many blocks (16 MiB) of a file in ascending order. Other pages are likely
/// to be written again soon, which costs the disk nothing while they are still dirty.
const RUN_BLOCKS_MIN: u32 = 2048;
/// It then reports after this many blocks (2 MiB).
pub const STEP_BLOCKS: u32 = 256;
/// A run may leave out this many blocks, which other processes write or which are not changed.
const GAP_BLOCKS_MAX: u32 = 1024;
/// Runs that a process follows at once: an `UPDATE` writes the old and the new pages of a table, of its TOAST table, and of indexes.
const RUNS_MAX: usize = 8;
/// A run is forgotten after this many writes, at most, that found no place among the runs.
const WEIGHT_MAX: u32 = 64;
/// Runs with reported blocks that the agent has not taken yet. Further ones are left to the kernel.
const ENTRIES_MAX: usize = 16;
/// Bits of a block's number in an entry.
const BLOCK_BITS: u32 = 20;

/// The ascending writes of one process.
#[derive(Debug)]
pub struct Runs([Run; RUNS_MAX]);

#[derive(Clone, Copy, Debug)]
struct Run {
    slot: u32,
    /// The first block that was not reported yet, and the one behind the last write.
    first: u32,
    end: u32,
    blocks: u32,
    /// Rises with each write of the run. At 0 its place is free.
    weight: u32,
}

impl Runs {
    pub const NONE: Runs = Runs([Run { slot: 0, first: 0, end: 0, blocks: 0, weight: 0 }; RUNS_MAX]);

    /// Notes a write to the file in this slot of the block map. Returns blocks of that file that are to be reported.
    pub fn note(&mut self, slot: u32, written: Range<u32>) -> Option<Range<u32>> {
        let goes_on = |run: &Run| run.slot == slot && (run.end..run.end + GAP_BLOCKS_MAX).contains(&written.start);
        let place = self.0.iter().position(|run| run.weight > 0 && goes_on(run));
        let Some(place) = place.or_else(|| self.0.iter().position(|run| run.weight == 0)) else {
            self.0.iter_mut().for_each(|run| run.weight -= 1);
            return None;
        };
        let run = &mut self.0[place];
        if run.weight == 0 {
            (run.slot, run.first, run.blocks) = (slot, written.start, 0);
        }
        (run.end, run.weight) = (written.end, WEIGHT_MAX.min(run.weight + 1));
        run.blocks += written.end - written.start;
        if run.blocks < RUN_BLOCKS_MIN {
            return None;
        }
        run.blocks = RUN_BLOCKS_MIN - STEP_BLOCKS;
        Some(core::mem::replace(&mut run.first, run.end)..run.end)
    }
}

/// The part of the shared area for reported blocks.
#[derive(Default)]
#[repr(C)]
pub struct WriteBehind {
    /// Raised to call the agent, which waits on it.
    pub futex: AtomicU32,
    reserved: u32,
    /// From the high bits to the low ones: a file's slot, its first block, and the end of its blocks. 0 for a free entry.
    entries: [AtomicU64; ENTRIES_MAX],
}

impl WriteBehind {
    /// The library's half: adds blocks of a file. The caller wakes `futex`.
    pub fn report(&self, slot: u32, blocks: &Range<u32>) {
        let with_blocks = |entry| match unpack(entry) {
            None => Some(pack(slot, blocks)),
            Some((other, before)) => {
                (other == slot && before.end == blocks.start).then(|| pack(slot, &(before.start..blocks.end)))
            }
        };
        if self.entries.iter().any(|entry| entry.try_update(SeqCst, SeqCst, with_blocks).is_ok()) {
            self.futex.fetch_add(1, SeqCst);
        }
    }

    /// The agent's half: takes the reported blocks out, one run for each step of the iterator.
    pub fn take(&self) -> impl Iterator<Item = (u32, Range<u32>)> {
        self.entries.iter().filter_map(|entry| unpack(entry.swap(0, SeqCst)))
    }
}

fn pack(slot: u32, blocks: &Range<u32>) -> u64 {
    (u64::from(slot) << BLOCK_BITS | u64::from(blocks.start)) << BLOCK_BITS | u64::from(blocks.end)
}

fn unpack(entry: u64) -> Option<(u32, Range<u32>)> {
    let block = |bits: u64| bits as u32 % (1 << BLOCK_BITS);
    (entry != 0).then(|| ((entry >> (2 * BLOCK_BITS)) as u32, block(entry >> BLOCK_BITS)..block(entry)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::blocks::FILE_BLOCKS_MAX;

    /// The blocks from the first reported one to the last, which must leave no gap.
    fn reported(blocks: impl Iterator<Item = u32>) -> Option<Range<u32>> {
        let mut runs = Runs::NONE;
        blocks.filter_map(|block| runs.note(7, block..block + 1)).reduce(|all, next| {
            assert_eq!(all.end, next.start);
            all.start..next.end
        })
    }

    #[test]
    fn only_long_ascending_runs_are_reported() {
        assert_eq!(None, reported(5000..7047));
        assert_eq!(Some(5000..7560), reported(5000..7600));
        assert_eq!(Some(0..20_471), reported((0..20_480).step_by(10)));
        assert_eq!(Some(100..2148), reported((100..200).chain((200..2200).flat_map(|block| [block, 0]))));
        assert_eq!(None, reported((0..100_000u32).map(|n| n.wrapping_mul(2_654_435_761) % 3000)));
    }

    #[test]
    fn two_runs_in_one_file_are_both_reported() {
        let mut runs = Runs::NONE;
        let blocks = (0..2048).flat_map(|block| [block, 50_000 + block]);
        assert!(blocks.filter_map(|block| runs.note(7, block..block + 1)).eq([0..2048, 50_000..52_048]));
    }

    #[test]
    fn reports_of_a_run_are_merged_and_taken_once() {
        let (table, last_slot) = (WriteBehind::default(), (1 << 22) - 1);
        for (slot, blocks) in [(0, 0..10), (last_slot, 5..FILE_BLOCKS_MAX), (0, 10..30), (0, 40..50)] {
            table.report(slot, &blocks);
        }
        assert!(table.take().eq([(0, 0..30), (last_slot, 5..FILE_BLOCKS_MAX), (0, 40..50)]));
        (0..100).for_each(|slot| table.report(slot, &(0..1)));
        assert_eq!([ENTRIES_MAX, 0], [table.take().count(), table.take().count()]);
    }
}
