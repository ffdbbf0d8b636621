//! Decides which blocks to request ahead of a process that reads through a file.
//!
//! For sequential scans PostgreSQL leaves that to the kernel: it announces no blocks and reads 128 KiB at a time, so each read
//! would be a round trip to a page server. The agent learns of a reader when it waits for blocks. From then on the agent follows
//! the marks that its reads leave in the block map, and requests the next blocks while the process reads those that have arrived.
//! Pure.

use std::{ops::Range, time::Duration};

use pgtypes::Instant;
use vfs_abi::blocks::{EXTENT_BLOCKS, FILE_BLOCKS_MAX, FileRef};

/// Most readers that are followed at once. Beyond this, the reader that has been idle for longest is forgotten.
const READERS_MAX: usize = 64;
/// Blocks that a process must have read in a row before any are requested ahead of it, and the least that are requested. The
/// window then doubles. A range of a hundred rows is shorter, and would fetch several times what it reads.
const WINDOW_MIN: u32 = 8;
/// Largest distance in blocks: 16 MiB, which hides tens of milliseconds.
const WINDOW_MAX: u32 = 2048;
/// One window may take at most one part in this many of the cache, so that blocks read ahead do not drive out blocks in use.
const CACHE_PART: u64 = 32;
/// Most blocks that are requested at once: one request to a page server.
const PIECE_BLOCKS: u32 = 64;
/// Most blocks of one reader that may be on their way: 4 MiB. Other reads may have to wait behind them.
const IN_FLIGHT_MAX: u32 = 512;
/// A reader that has not moved for this long is no longer followed, until it waits again.
const IDLE_LIMIT: Duration = Duration::from_secs(1);

/// The readers that go forward through files.
pub struct ReadAhead {
    readers: Vec<Reader>,
    window_max: u32,
    clock: u64,
}

/// Identifies the reader for which blocks are on their way.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ReaderNumber(u64);

struct Reader {
    number: ReaderNumber,
    file: FileRef,
    start: u32,
    /// As far as is known, the reader has read everything from `start` up to here.
    position: u32,
    /// The first block that was neither read nor requested ahead.
    next: u32,
    in_flight: u32,
    /// Whether the reader has waited for the blocks right behind its previous read, and has read [`WINDOW_MIN`] in a row, which
    /// shows that it scans the file.
    is_sequential: bool,
    moved: Instant,
    seen: u64,
}

impl Reader {
    fn is_followed(&self, now: Instant) -> bool {
        self.is_sequential && now.since(self.moved) < IDLE_LIMIT
    }

    /// The blocks to request now. Never further ahead than the reader has read, since it may stop at any block. Never beyond the
    /// last block that a file may have: the marks behind it belong to another file.
    fn piece(&self, window_max: u32) -> Option<Range<u32>> {
        let window = (self.position - self.start).clamp(WINDOW_MIN, window_max);
        let ahead = (self.position + window).min(FILE_BLOCKS_MAX).saturating_sub(self.next);
        let room = ahead.min(IN_FLIGHT_MAX.saturating_sub(self.in_flight));
        // While other blocks are on their way, wait until a whole request is worth sending.
        let least = if self.in_flight == 0 { WINDOW_MIN } else { PIECE_BLOCKS };
        (room >= least).then(|| self.next..self.next + room.min(PIECE_BLOCKS))
    }
}

impl ReadAhead {
    /// Creates the state for a cache of `cache_bytes`; 0 means without limit.
    pub fn new(cache_bytes: u64) -> Self {
        let part = match cache_bytes {
            0 => u64::from(WINDOW_MAX),
            bytes => (bytes / vfs_abi::blocks::BLOCK_BYTES / CACHE_PART).min(WINDOW_MAX.into()),
        };
        // The cast loses nothing: `part` is at most `WINDOW_MAX`.
        Self { readers: Vec::new(), window_max: (part as u32).max(WINDOW_MIN), clock: 0 }
    }

    /// Notes that a process waits for `blocks`, which were not requested before.
    pub fn note(&mut self, file: FileRef, blocks: Range<u32>, now: Instant) {
        self.clock += 1;
        let continues_scan =
            |reader: &&mut Reader| reader.file == file && (reader.position..=reader.next).contains(&blocks.start);
        if let Some(reader) = self.readers.iter_mut().find(continues_scan) {
            reader.position = blocks.end;
            reader.next = reader.next.max(blocks.end);
            reader.is_sequential = blocks.end - reader.start >= WINDOW_MIN;
            reader.moved = now;
            reader.seen = self.clock;
            return;
        }
        let reader = Reader {
            number: ReaderNumber(self.clock),
            file,
            start: blocks.start,
            position: blocks.end,
            next: blocks.end,
            in_flight: 0,
            is_sequential: false,
            moved: now,
            seen: self.clock,
        };
        if self.readers.len() < READERS_MAX {
            self.readers.push(reader);
        } else if let Some(oldest) = self.readers.iter_mut().min_by_key(|reader| reader.seen) {
            *oldest = reader;
        }
    }

    /// The next blocks to request, if there are any now. `was_read` says whether a block's extent was read since it was
    /// requested; `has_room` says whether the shard of a block takes requests at once.
    pub fn poll_piece(
        &mut self,
        was_read: impl Fn(FileRef, u32) -> bool,
        has_room: impl Fn(FileRef, u32) -> bool,
        now: Instant,
    ) -> Option<(FileRef, Range<u32>)> {
        for reader in self.readers.iter_mut().filter(|reader| reader.is_followed(now)) {
            while reader.position < reader.next && was_read(reader.file, reader.position) {
                let extent_end = reader.position - reader.position % EXTENT_BLOCKS + EXTENT_BLOCKS;
                reader.position = extent_end.min(reader.next);
                reader.moved = now;
            }
            if let Some(piece) = reader.piece(self.window_max)
                && has_room(reader.file, piece.start)
            {
                reader.next = piece.end;
                return Some((reader.file, piece));
            }
        }
        None
    }

    /// Notes that `blocks`, for which no process waits yet, are on their way. Returns their reader, for [`ReadAhead::note_end`].
    pub fn note_begin(&mut self, file: FileRef, blocks: Range<u32>) -> Option<ReaderNumber> {
        let is_asked_for =
            |reader: &&mut Reader| reader.file == file && reader.position <= blocks.start && blocks.end <= reader.next;
        let reader = self.readers.iter_mut().find(is_asked_for)?;
        reader.in_flight += blocks.end - blocks.start;
        Some(reader.number)
    }

    /// Notes that `blocks` blocks have arrived, or will not arrive.
    pub fn note_end(&mut self, reader: ReaderNumber, blocks: u32) {
        // The reader may have been forgotten meanwhile.
        if let Some(reader) = self.readers.iter_mut().find(|known| known.number == reader) {
            reader.in_flight -= blocks;
        }
    }

    /// Whether the marks of this file have to be checked.
    pub fn follows(&self, file: FileRef, now: Instant) -> bool {
        self.readers.iter().any(|reader| reader.file == file && reader.is_followed(now))
    }

    /// Whether a reader may read on without waiting, so that its marks have to be checked.
    pub fn is_following(&self, now: Instant) -> bool {
        self.readers.iter().any(|reader| reader.is_followed(now))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: FileRef = FileRef { slot: 3, incarnation: 1 };
    const OTHER: FileRef = FileRef { slot: 4, incarnation: 1 };
    const NOW: Instant = Instant(1_000_000_000);

    fn nothing_read(_: FileRef, _: u32) -> bool {
        false
    }

    fn everywhere(_: FileRef, _: u32) -> bool {
        true
    }

    /// All blocks that are requested now for a reader that has read the first `read` blocks.
    fn asked(ahead: &mut ReadAhead, read: u32) -> Vec<Range<u32>> {
        std::iter::from_fn(|| ahead.poll_piece(|_, block| block < read, everywhere, NOW))
            .map(|(_, piece)| piece)
            .collect()
    }

    #[test]
    fn read_ahead_never_exceeds_what_was_read() {
        let mut ahead = ReadAhead::new(0);
        ahead.note(FILE, 0..16, NOW);
        assert!(asked(&mut ahead, 0).is_empty(), "one read is no scan");
        ahead.note(FILE, 16..32, NOW);
        assert_eq!(vec![32..64], asked(&mut ahead, 32));
        assert!(asked(&mut ahead, 32).is_empty(), "it has not moved");
        assert_eq!(vec![64..96], asked(&mut ahead, 48));
        assert_eq!(vec![96..160, 160..192], asked(&mut ahead, 96));
    }

    #[test]
    fn read_ahead_is_bounded_in_number_and_distance() {
        let mut ahead = ReadAhead::new(0);
        ahead.note(FILE, 0..50_000, NOW);
        ahead.note(FILE, 50_000..60_000, NOW);
        let mut on_their_way = Vec::new();
        while let Some((file, piece)) = ahead.poll_piece(nothing_read, everywhere, NOW) {
            on_their_way.push((ahead.note_begin(file, piece.clone()).expect("asked for"), piece));
        }
        assert_eq!((IN_FLIGHT_MAX / PIECE_BLOCKS) as usize, on_their_way.len());
        let mut end = 0;
        while let Some((reader, piece)) = on_their_way.pop() {
            end = end.max(piece.end);
            ahead.note_end(reader, piece.end - piece.start);
            if let Some((file, piece)) = ahead.poll_piece(nothing_read, everywhere, NOW) {
                on_their_way.push((ahead.note_begin(file, piece.clone()).expect("asked for"), piece));
            }
        }
        assert_eq!(60_000 + WINDOW_MAX, end, "a reader that stopped");
    }

    /// Regression: at the end of each GiB of a table, a scan cleared the read marks of the next file in the map, and eviction
    /// took that file for unread.
    #[test]
    fn read_ahead_stops_at_the_end_of_the_file() {
        let mut ahead = ReadAhead::new(0);
        ahead.note(FILE, 130_000..130_944, NOW);
        ahead.note(FILE, 130_944..131_008, NOW);
        assert_eq!(vec![131_008..FILE_BLOCKS_MAX], asked(&mut ahead, 0));
    }

    #[test]
    fn random_reads_cause_no_read_ahead() {
        let mut ahead = ReadAhead::new(0);
        for block in [5, 900, 6000, 5, 7, 800] {
            ahead.note(FILE, block..block + 1, NOW);
        }
        ahead.note(OTHER, 801..802, NOW);
        assert_eq!(None, ahead.poll_piece(nothing_read, everywhere, NOW));
        assert!(!ahead.is_following(NOW));
    }

    /// Regression: two misses in a row began to read 16 blocks ahead, so a range of 5 pages fetched 20.
    #[test]
    fn short_range_causes_no_read_ahead() {
        let mut ahead = ReadAhead::new(0);
        for block in 96..103 {
            ahead.note(FILE, block..block + 1, NOW);
            assert!(asked(&mut ahead, 0).is_empty(), "{block}");
        }
        ahead.note(FILE, 103..104, NOW);
        assert_eq!(vec![104..112], asked(&mut ahead, 0));
    }

    #[test]
    fn readers_of_two_files_do_not_disturb_each_other() {
        let mut ahead = ReadAhead::new(0);
        for at in [0, 16] {
            ahead.note(FILE, at..at + 16, NOW);
            ahead.note(OTHER, at..at + 16, NOW);
        }
        assert_eq!(Some((FILE, 32..64)), ahead.poll_piece(nothing_read, everywhere, NOW));
        assert_eq!(Some((OTHER, 32..64)), ahead.poll_piece(nothing_read, everywhere, NOW));
        assert_eq!(None, ahead.poll_piece(nothing_read, everywhere, NOW));
    }

    #[test]
    fn reader_of_a_busy_shard_delays_no_other_reader() {
        let mut ahead = ReadAhead::new(0);
        for at in [0, 16] {
            ahead.note(FILE, at..at + 16, NOW);
            ahead.note(OTHER, at..at + 16, NOW);
        }
        assert_eq!(Some((OTHER, 32..64)), ahead.poll_piece(nothing_read, |file, _| file == OTHER, NOW));
        assert_eq!(Some((FILE, 32..64)), ahead.poll_piece(nothing_read, everywhere, NOW));
    }

    #[test]
    fn windows_are_a_small_part_of_the_cache() {
        let mut ahead = ReadAhead::new(16 << 20);
        ahead.note(FILE, 0..160, NOW);
        ahead.note(FILE, 160..320, NOW);
        assert_eq!(vec![320..384], asked(&mut ahead, 320), "a 32nd of 2,048 blocks");
    }

    /// The scan was cancelled, or its client fetches no more rows.
    #[test]
    fn idle_reader_is_not_followed_until_it_waits_again() {
        let mut ahead = ReadAhead::new(0);
        ahead.note(FILE, 0..16, NOW);
        ahead.note(FILE, 16..32, NOW);
        assert!(ahead.is_following(NOW));
        let later = NOW.after(IDLE_LIMIT);
        assert!(!ahead.is_following(later));
        assert_eq!(None, ahead.poll_piece(|_, _| true, everywhere, later));
        ahead.note(FILE, 32..48, later);
        assert_eq!(Some((FILE, 48..96)), ahead.poll_piece(nothing_read, everywhere, later));
    }

    #[test]
    fn longest_idle_reader_is_forgotten() {
        let mut ahead = ReadAhead::new(0);
        for reader in 0..=READERS_MAX as u32 {
            ahead.note(FileRef { slot: reader, incarnation: 1 }, 0..16, NOW);
        }
        ahead.note(FileRef { slot: 0, incarnation: 1 }, 16..32, NOW);
        assert!(!ahead.is_following(NOW));
        ahead.note(FileRef { slot: 2, incarnation: 1 }, 16..32, NOW);
        assert!(ahead.is_following(NOW));
    }
}
