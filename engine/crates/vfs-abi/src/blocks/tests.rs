//! Single-threaded tests of the block map: its state after each step, its format, and its limits. `tests/interleavings.rs` tests
//! threads.

#![allow(clippy::unwrap_used, reason = "clippy's own exception knows only functions marked as tests")]

mod reclaim;

use super::{
    layout::{CHUNK_EXTENTS, narrow, ring, slot, wide},
    *,
};
use core::sync::atomic::Ordering::SeqCst;
extern crate std;
use std::{cell::Cell, vec::Vec};

/// Futex of a single thread: it must never wait, since no other thread could wake it. Counts wakes.
#[derive(Default)]
struct Alone {
    wakes: Cell<u32>,
}

impl Signals for Alone {
    fn wait(&self, word: &AtomicU32, expected: u32) {
        panic!("waits for {:?}, which is {:#x}", Word(expected), word.load(SeqCst));
    }

    fn wake_all(&self, _: &AtomicU32) {
        self.wakes.set(self.wakes.get() + 1);
    }
}

struct Region {
    layout: Layout,
    wide: Vec<AtomicU64>,
    narrow: Vec<AtomicU32>,
}

const BASE: u64 = 0x100_0000;

impl Region {
    fn new(files: u32, chunks: u32) -> Region {
        let layout = Layout::new(files, chunks).unwrap();
        let region = Region {
            layout,
            wide: (0..layout.wide_words()).map(|_| AtomicU64::new(0)).collect(),
            narrow: (0..layout.narrow_words()).map(|_| AtomicU32::new(0)).collect(),
        };
        region.map().initialise(BASE, BASE);
        region
    }

    fn map(&self) -> BlockMap<'_> {
        BlockMap::from_raw(self.layout, &self.wide, &self.narrow)
    }
}

fn key(relation: u32) -> FileKey {
    FileKey { tablespace: 1663, database: 5, relation, fork: 0, segment: 0 }
}

fn fill(map: &BlockMap, file: FileRef, first: u32, end: u32) -> Vec<FillRequest> {
    let signals = Alone::default();
    map.request(file, first, end, Purpose::Read, &signals).unwrap();
    let requests: Vec<_> = core::iter::from_fn(|| map.poll_request(&signals)).collect();
    for request in &requests {
        assert!(map.begin_fill_write(request));
        map.finish_fill(request, &signals);
    }
    requests
}

fn write(map: &BlockMap, file: FileRef, block: u32, outcome: WriteOutcome) {
    let signals = Alone::default();
    assert_eq!(Ok(WriteClaim::Claimed), map.claim_write(file, block, block + 1, true, &signals));
    map.finish_write(file, block, outcome, &signals);
}

/// The older page takes room until the block is filled, written, evicted or cut off, and never becomes readable again.
#[test]
fn stale_block_is_counted_once_and_stays_absent() {
    type Step = fn(&BlockMap, FileRef);
    fn evict(map: &BlockMap, punched: bool) {
        let mut candidate = map.next_candidate(&mut ClockHand::default(), true, Reach::Served).unwrap();
        map.finish_evict(&map.begin_evict(&mut candidate, &Alone::default()).unwrap(), punched, &Alone::default());
    }
    fn request(map: &BlockMap, file: FileRef, purpose: Purpose) -> FillRequest {
        map.request(file, 1, 2, purpose, &Alone::default()).unwrap();
        map.poll_request(&Alone::default()).unwrap()
    }
    let steps: [(Step, Kind, u64); 11] = [
        (|map, file| map.divert_read(file, 1, &Alone::default()), Kind::Absent, 1),
        (|map, file| assert!(map.drop_write(file, 1, BASE, &Alone::default())), Kind::Absent, 1),
        (|map, file| drop(fill(map, file, 1, 2)), Kind::Present, 1),
        (|map, file| write(map, file, 1, WriteOutcome::Evictable { horizon: BASE }), Kind::Present, 1),
        (|map, file| write(map, file, 1, WriteOutcome::NotWritten), Kind::Absent, 1),
        (|map, file| write(map, file, 1, WriteOutcome::Pinned), Kind::Pinned, 0),
        (|map, file| map.truncate(file, 1, &Alone::default()), Kind::Pinned, 0),
        (|map, _| evict(map, true), Kind::Absent, 0),
        (|map, _| evict(map, false), Kind::Absent, 1),
        (
            |map, file| assert!(map.give_up(&request(map, file, Purpose::ReadFromMemory), &Alone::default())),
            Kind::Absent,
            1,
        ),
        (
            |map, file| {
                map.fail_fill(&request(map, file, Purpose::Read), &Alone::default());
                evict(map, true);
            },
            Kind::Absent,
            0,
        ),
    ];
    for (place, (step, kind, counted)) in steps.into_iter().enumerate() {
        let region = Region::new(4, 4);
        let map = region.map();
        let file = map.open_file(&key(1), true, || true, &Alone::default()).unwrap().unwrap();
        write(&map, file, 1, WriteOutcome::Evictable { horizon: BASE });
        let stamp = map.stamp(file, 1, 2).unwrap();
        assert!(map.drop_write(file, 1, BASE, &Alone::default()));
        assert!(!map.is_unchanged(file, 1, 2, stamp));

        step(&map, file);

        assert_eq!((kind, counted), (map.kind_of(file, 1), map.present_blocks()), "step {place}");
    }
}

#[test]
fn read_is_diverted_only_if_page_servers_have_the_block() {
    let (region, signals) = (Region::new(4, 4), Alone::default());
    let map = region.map();
    let file = map.open_file(&key(1), true, || true, &signals).unwrap().unwrap();
    write(&map, file, 1, WriteOutcome::Evictable { horizon: BASE + 8 });
    write(&map, file, 2, WriteOutcome::Pinned);
    let diverted = || {
        [1, 2].map(|block| {
            map.divert_read(file, block, &signals);
            map.kind_of(file, block)
        })
    };
    assert_eq!([Kind::Present, Kind::Pinned], diverted(), "the change is not committed");

    map.set_commit_lsn(BASE + 8);

    assert_eq!([Kind::Absent, Kind::Pinned], diverted());
    assert_eq!(1, map.present_blocks(), "the file still has the page");
    assert_eq!(BASE + 8, fill(&map, file, 1, 2)[0].horizon);
    assert_eq!(1, map.present_blocks());
}

/// The page of the earlier request lacks the change.
#[test]
fn dropped_write_and_skipped_record_are_in_the_next_request() {
    let (region, signals) = (Region::new(4, 4), Alone::default());
    let map = region.map();
    let file = map.open_file(&key(1), true, || true, &signals).unwrap().unwrap();
    let request = || {
        map.request(file, 1, 2, Purpose::Read, &signals).unwrap();
        map.poll_request(&signals).unwrap()
    };
    assert!(map.claim_skip(file, 1, false, &signals).is_none(), "a hole is a page of zeros");
    map.finish_skip(map.claim_skip(file, 1, true, &signals).unwrap(), Some(BASE + 8), &signals);
    let earlier = request();
    assert_eq!(BASE + 8, earlier.horizon);
    assert!(map.claim_skip(file, 1, true, &signals).is_none(), "a query waits for it");

    map.set_commit_lsn(BASE + 16);
    assert!(map.drop_write(file, 1, BASE + 16, &signals));

    assert!(!map.begin_fill_write(&earlier));
    assert_eq!(BASE + 16, request().horizon);
}

/// `docs/formats/block-map.md` lists the same numbers.
#[test]
fn numbers_are_those_of_the_format() {
    let layout = Layout::new(100, 10).unwrap();
    let table = [
        (152, wide::HEADER),
        (16, wide::HITS),
        (14, wide::PRESENT),
        (16, narrow::WAITERS),
        (32, narrow::EVICT_MODE),
        (33, narrow::WRITE_LIMIT),
        (34, narrow::ROOM),
        (48, narrow::RING_TAIL),
        (64, narrow::RING_HEAD),
        (66, narrow::AGENT_SLEEPS),
        (80, layout.ring()),
        (8, ring::WORDS),
        (32_848, layout.buckets()),
        (128, layout.bucket_count()),
        (32_976, layout.slots()),
        (16, slot::WORDS),
        (34_576, layout.directories()),
        (136_976, layout.chunk_heads()),
        (137_056, layout.blocks()),
        (138_336, layout.narrow_words()),
        (152 + 80 + 100, layout.wide_words()),
        (8, CHUNK_EXTENTS as usize),
        (131_072, FILE_BLOCKS_MAX as usize),
    ];
    for (expected, actual) in table {
        assert_eq!(expected, actual);
    }
    assert_eq!(556_000, layout.region_bytes());
    assert_eq!(*b"LBBLK\0\0\x03", MAP_MAGIC.to_le_bytes());
    assert_eq!(0x2B, Word::of(Kind::Filling, 5).0);
    let last = Word::of(Kind::Present, (1 << 27) - 1);
    assert_eq!([0x4000_0002, 0x8000_0002], [last.unlogged(), last.spilled()].map(|word| word.next(Kind::Absent).0));
}

#[test]
fn header_is_read_back_or_refused() {
    let region = Region::new(7, 3);
    assert_eq!(Ok(region.layout), Layout::read(&region.wide));
    region.wide[wide::FILES_MAX].store(0, SeqCst);
    assert_eq!(Err(LayoutFault::Sizes { files: 0, chunks: 3 }), Layout::read(&region.wide));
    region.wide[wide::FILES_MAX].store(1 << 40, SeqCst);
    assert!(Layout::read(&region.wide).is_err());
    region.wide[wide::MAGIC].store(1, SeqCst);
    assert_eq!(Err(LayoutFault::Magic(1)), Layout::read(&region.wide));
    assert!(Layout::new(0, 1).is_err() && Layout::new(1, (1 << 26) + 1).is_err());
}

/// A block is absent only if the base backup lists it or an eviction freed it.
#[test]
fn blocks_in_the_base_backup_start_absent() {
    let region = Region::new(10, 10);
    let map = region.map();
    let signals = Alone::default();
    let file = map.add_file(key(1), 3000, false, &signals).unwrap();
    let kinds = |blocks: [u32; 4]| blocks.map(|block| map.kind_of(file, block));
    let expected = [Kind::Absent, Kind::Absent, Kind::Pinned, Kind::Pinned];
    assert_eq!(expected, kinds([0, 2999, 3000, 131_071]));
    assert_eq!(None, map.stamp(file, 2990, 3001));
    assert!(map.stamp(file, 3000, 200_000).is_some());

    let requests = fill(&map, file, 2998, 3002);

    assert_eq!([2998, 2999], [requests[0].block, requests[1].block]);
    assert_eq!((2, key(1), BASE), (requests.len(), requests[0].key, requests[0].horizon));
    assert_eq!([Kind::Absent, Kind::Present, Kind::Pinned, Kind::Absent], kinds([2997, 2999, 3000, 0]));
    assert!(map.stamp(file, 2998, 3002).is_some());
    assert_eq!((2, 1), (map.present_blocks(), map.counters().chunks));
    assert_eq!(None, map.find_file(&key(2), &signals));
    let local = map.open_file(&key(2), true, || true, &signals).unwrap().unwrap();
    assert_eq!(Kind::Pinned, map.kind_of(local, 0));
}

/// A descriptor's file is recognised by its incarnation, even if its slot has a new file.
#[test]
fn slots_and_chunks_are_reused() {
    let region = Region::new(2, 1);
    let map = region.map();
    let signals = Alone::default();
    let mut old = vec_of_files(&map, &signals);
    for round in 0..100 {
        let file = map.add_file(key(100 + round), 5, false, &signals).unwrap();
        assert!(old.iter().all(|old| *old != file && !map.is_current(*old)));
        let late = {
            map.request(file, 0, 2, Purpose::Read, &signals).unwrap();
            map.poll_request(&signals).unwrap()
        };
        assert_eq!(1, map.counters().chunks);
        map.remove_file(&key(100 + round), &signals, |known| assert!(known));
        assert!(!map.begin_fill_write(&late), "its block is gone");
        assert_eq!(0, map.counters().chunks);
        assert_eq!(None, map.poll_request(&signals), "nobody wants the other block");
        assert_eq!(Ok(WriteClaim::Gone), map.claim_write(file, 0, 1, true, &signals));
        old.push(file);
    }
    map.remove_file(&key(1), &signals, |known| assert!(!known));
}

/// PostgreSQL creates the visibility map of a table while other backends use the table. One of them may open the new file before
/// its creator has added it to the map. The creator then replaced the entry, and the other backend kept a dead reference: its
/// writes did not raise the horizon, and eviction could replace them by an older page.
#[test]
fn creator_and_concurrent_opener_share_one_entry() {
    let region = Region::new(2, 1);
    let map = region.map();
    let signals = Alone::default();
    let open = |created| map.open_file(&FileKey { fork: 2, ..key(1) }, created, || true, &signals).unwrap().unwrap();
    let other = open(false);
    assert_eq!(other, open(true));
    assert!(map.is_current(other));
    // The map already knows a block of this file, so the file created now is a new one of the same name.
    write(&map, other, 0, WriteOutcome::Evictable { horizon: BASE });
    assert_ne!(other, open(true));
    assert!(!map.is_current(other));
}

fn vec_of_files(map: &BlockMap, signals: &Alone) -> Vec<FileRef> {
    let files: Vec<_> = (1..=2).map(|number| map.add_file(key(number), 1, false, signals).unwrap()).collect();
    assert_eq!(Err(MapFull::Files(2)), map.add_file(key(3), 1, false, signals));
    for number in 1..=2 {
        map.remove_file(&key(number), signals, |_| {});
    }
    files
}

/// Regression: the agent read ahead for a reader whose file was removed meanwhile. The page went to the removed file, and a hole
/// of the file that reuses the slot counted as filled.
#[test]
fn removed_file_requests_no_pages() {
    let region = Region::new(1, 1);
    let map = region.map();
    let signals = Alone::default();
    let removed = map.add_file(key(1), 10, false, &signals).unwrap();
    map.remove_file(&key(1), &signals, |known| assert!(known));
    let successor = map.add_file(key(2), 10, false, &signals).unwrap();
    fill(&map, successor, 0, 1);
    for purpose in [Purpose::Read, Purpose::Prefetch] {
        let requested = map.request(removed, 0, 10, purpose, &signals).unwrap();
        assert_eq!((Requested { ring: false, ring_full: None }, None), (requested, map.poll_request(&signals)));
    }
    assert_eq!(Kind::Absent, map.kind_of(successor, 5));
    assert_eq!(9, fill(&map, successor, 0, 10).len());
}

#[test]
fn files_in_one_hash_bucket_are_distinguished() {
    let region = Region::new(64, 1);
    let map = region.map();
    let signals = Alone::default();
    let keys: Vec<_> = (0..64)
        .map(|number| FileKey { segment: number % 4, fork: number % 2 * 2, database: number % 3, ..key(number / 8) })
        .collect();
    let files: Vec<_> = keys.iter().map(|key| map.add_file(*key, 1, false, &signals).unwrap()).collect();
    for removed in (0..64).step_by(2) {
        map.remove_file(&keys[removed], &signals, |known| assert!(known));
    }
    for (number, key) in keys.iter().enumerate() {
        let expected = (number % 2 == 1).then_some(files[number]);
        assert_eq!(expected, map.find_file(key, &signals), "{key:?}");
    }
}

/// Without a free chunk an absent block cannot be asked for, but local ones are read and written.
#[test]
fn full_map_refuses_only_absent_blocks() {
    let region = Region::new(2, 1);
    let map = region.map();
    let signals = Alone::default();
    let file = map.add_file(key(1), 2049, false, &signals).unwrap();
    fill(&map, file, 0, 1);
    assert_eq!(Err(MapFull::Chunks(1)), map.request(file, 2048, 2049, Purpose::Read, &signals));
    assert_eq!(Err(MapFull::Chunks(1)), map.claim_write(file, 2048, 2049, true, &signals));
    assert_eq!(Ok(WriteClaim::Claimed), map.claim_write(file, 9000, 9001, true, &signals));
    map.finish_write(file, 9000, WriteOutcome::Evictable { horizon: 1 }, &signals);
    assert_eq!(Kind::Pinned, map.kind_of(file, 9000));
    assert_eq!(Err(MapFull::FileTooLong(131_073)), map.add_file(key(2), 131_073, false, &signals));
}

/// The ring takes as many requests as it has entries; prefetches leave a quarter of them free. Positions wrap.
#[test]
fn ring_is_bounded_and_wraps() {
    let region = Region::new(2, 160);
    let map = region.map();
    let signals = Alone::default();
    // Start two laps before the positions wrap.
    for word in [narrow::RING_TAIL, narrow::RING_HEAD] {
        region.narrow[word].store(u32::MAX - 2 * RING_ENTRIES + 1, SeqCst);
    }
    let file = map.add_file(key(1), 20_000, false, &signals).unwrap();
    for _ in 0..5 {
        let requested = map.request(file, 0, 10_000, Purpose::Prefetch, &signals).unwrap();
        assert!(requested.ring_full.is_some() && !requested.ring);
        let requested = map.request(file, 10_000, 20_000, Purpose::Read, &signals).unwrap();
        assert!(requested.ring_full.is_some());
        let requests: Vec<_> = core::iter::from_fn(|| map.poll_request(&signals)).collect();
        let waiting = requests.iter().filter(|request| !request.prefetch).count();
        assert_eq!((RING_ENTRIES as usize / 4, RING_ENTRIES as usize), (waiting, requests.len()));
        assert_eq!(Kind::Absent, map.kind_of(file, 9_999));
        for request in &requests {
            map.fail_fill(request, &signals);
        }
        assert_eq!(Kind::Failed, map.kind_of(file, 0));
    }
    assert_eq!((5, 5 * u64::from(RING_ENTRIES)), (map.counters().prefetches_dropped, map.counters().failures));
}

/// The agent reads ahead with prefetches, and outlives a PostgreSQL process that is killed while it holds the lock.
#[test]
fn prefetches_do_not_wait_for_the_lock() {
    let region = Region::new(2, 2);
    let map = region.map();
    let signals = Alone::default();
    let file = map.add_file(key(1), 4096, false, &signals).unwrap();
    fill(&map, file, 2040, 2041);
    let prefetch = || map.request(file, 2046, 2050, Purpose::Prefetch, &signals).unwrap();
    map.remove_file(&key(2), &signals, |_| prefetch());
    let kinds = || [2047, 2048].map(|block| map.kind_of(file, block));
    assert_eq!([Kind::Filling, Kind::Absent], kinds());
    prefetch();
    assert_eq!([Kind::Filling, Kind::Filling], kinds());
}

/// A process that starts to wait for the block requests it again.
#[test]
fn dropped_prefetch_leaves_the_block_absent() {
    let region = Region::new(2, 1);
    let map = region.map();
    let signals = Alone::default();
    let file = map.add_file(key(1), 10, false, &signals).unwrap();
    map.request(file, 3, 4, Purpose::Prefetch, &signals).unwrap();
    let dropped = map.poll_request(&signals).unwrap();
    map.drop_prefetch(&dropped, &signals);
    assert_eq!((Kind::Absent, 1), (map.kind_of(file, 3), map.counters().prefetches_dropped));
    assert_eq!(1, fill(&map, file, 3, 4).len());
    map.drop_prefetch(&dropped, &signals);
    assert_eq!((Kind::Present, 1), (map.kind_of(file, 3), map.counters().prefetches_dropped));
}

/// The doorbell rings once per sleep, and never for an agent that is awake.
#[test]
fn doorbell_rings_for_a_sleeping_agent() {
    let region = Region::new(2, 1);
    let map = region.map();
    let signals = Alone::default();
    let file = map.add_file(key(1), 10, false, &signals).unwrap();
    let rings = |block: u32| map.request(file, block, block + 1, Purpose::Read, &signals).unwrap().ring;
    assert!(!rings(0), "awake");
    assert!(!map.prepare_sleep(), "a request is there");
    assert!(map.poll_request(&signals).is_some());
    assert!(map.prepare_sleep());
    assert!(!rings(0), "asked for already");
    assert!(rings(1));
    assert!(!rings(2));
}

/// Announced blocks share one ring of the doorbell. A process that waits for a block rings at once.
#[test]
fn doorbell_wakes_dozing_agent_for_waiting_process() {
    let region = Region::new(2, 1);
    let map = region.map();
    let signals = Alone::default();
    let file = map.add_file(key(1), 10, false, &signals).unwrap();
    let rings = |block: u32| map.request(file, block, block + 1, Purpose::Prefetch, &signals).unwrap().ring;
    assert!(map.prepare_doze());
    assert!(!map.end_doze(), "it has nothing to do");
    assert!(!rings(0) && !rings(1));
    assert!(map.end_doze());
    assert!(!map.end_doze(), "called already");
    assert!(!map.prepare_doze(), "requests are there");
}

/// A wake is a system call: it is made only if a process waits.
#[test]
fn only_waiters_are_woken() {
    let region = Region::new(2, 1);
    let map = region.map();
    let signals = Alone::default();
    let file = map.add_file(key(1), 10, false, &signals).unwrap();
    map.request(file, 0, 3, Purpose::Read, &signals).unwrap();
    let requests: Vec<_> = core::iter::from_fn(|| map.poll_request(&signals)).collect();
    assert!(map.begin_fill_write(&requests[0]));
    map.finish_fill(&requests[0], &signals);
    assert_eq!(0, signals.wakes.get());
    region.narrow[narrow::WAITERS].store(1, SeqCst);
    map.fail_fill(&requests[1], &signals);
    map.truncate(file, 2, &signals);
    assert_eq!(2, signals.wakes.get());
    assert!(!map.begin_fill_write(&requests[2]));
}

/// A written block is evicted only once its horizon is committed, and is requested again with that horizon.
#[test]
fn written_block_is_evictable_once_its_horizon_is_committed() {
    let region = Region::new(2, 1);
    let map = region.map();
    let signals = Alone::default();
    let file = map.add_file(key(1), 100, false, &signals).unwrap();
    write(&map, file, 17, WriteOutcome::Evictable { horizon: BASE + 8 });
    let evict = || map.evict_block(file, 17, || true, &signals);
    assert!(!evict());
    map.set_commit_lsn(BASE + 7);
    assert!(!evict());
    map.set_commit_lsn(BASE + 8);
    map.set_commit_lsn(BASE);
    assert!(evict());
    assert_eq!((Kind::Absent, 0), (map.kind_of(file, 17), map.present_blocks()));
    // All blocks of an extent share the horizon of its latest write, but a request names at most the commit position: no reader
    // waits for the uncommitted WAL of a neighbouring block.
    write(&map, file, 18, WriteOutcome::Evictable { horizon: BASE + 500 });
    assert_eq!(BASE + 500, map.horizon_of(file, 17));
    let horizons: Vec<u64> = fill(&map, file, 15, 18).iter().map(|request| request.horizon).collect();
    assert_eq!(std::vec![BASE, BASE + 8, BASE + 8], horizons);
    assert_eq!((3, 1, 4), (map.counters().fills, map.counters().evictions, map.present_blocks()));
}

/// A relation file may contain blocks that were never written, between blocks that the page service has.
#[test]
fn blocks_kept_local_are_not_requested() {
    let region = Region::new(2, 1);
    let map = region.map();
    let signals = Alone::default();
    let file = map.add_file(key(1), 5000, false, &signals).unwrap();
    map.keep_local(file, 2020, 2040, &signals).unwrap();
    let kinds = [2019, 2020, 2039, 2040, 4999].map(|block| map.kind_of(file, block));
    assert_eq!([Kind::Absent, Kind::Pinned, Kind::Pinned, Kind::Absent, Kind::Absent], kinds);
    assert!(map.stamp(file, 2020, 2040).is_some());
    assert_eq!(Err(MapFull::Chunks(1)), map.keep_local(file, 4990, 4999, &signals));
}

/// A page may contain data that is in no WAL, for a running transaction or VACUUM.
#[test]
fn held_block_is_evictable_once_its_transactions_have_ended() {
    let region = Region::new(2, 1);
    let map = region.map();
    let signals = Alone::default();
    let file = map.add_file(key(1), 100, false, &signals).unwrap();
    let evict = |block| map.evict_block(file, block, || true, &signals);
    let hold = Hold::Transactions;
    write(&map, file, 17, WriteOutcome::Held { horizon: BASE + 8, hold });
    map.set_commit_lsn(BASE + 100);
    assert!(map.has_held(hold) && !evict(17) && clock(&map, true).is_empty());
    // A later write of a neighbour without a hold does not end the hold, but its horizon has to be committed, too.
    write(&map, file, 18, WriteOutcome::Evictable { horizon: BASE + 200 });
    map.set_ended_lsn(hold, BASE + 300);
    assert!(!map.has_held(hold) && !evict(17) && !evict(18));
    map.set_commit_lsn(BASE + 200);
    assert!(evict(17) && evict(18));
    let horizons: Vec<u64> = fill(&map, file, 17, 18).iter().map(|request| request.horizon).collect();
    assert_eq!(std::vec![BASE + 200], horizons);
    // A hold that has ended does not apply to later writes.
    write(&map, file, 17, WriteOutcome::Evictable { horizon: BASE + 400 });
    map.set_commit_lsn(BASE + 400);
    assert!(evict(17));
}

/// Regression: the agent stopped reporting ended transactions too early, and held blocks stayed until the disk was full.
#[test]
fn later_write_of_a_neighbour_prolongs_a_hold() {
    let region = Region::new(2, 1);
    let map = region.map();
    let signals = Alone::default();
    let file = map.add_file(key(1), 100, false, &signals).unwrap();
    let hold = Hold::Transactions;
    write(&map, file, 17, WriteOutcome::Held { horizon: BASE + 104, hold });
    write(&map, file, 18, WriteOutcome::Evictable { horizon: BASE + 200 });
    map.set_commit_lsn(BASE + 304);

    map.set_ended_lsn(hold, BASE + 152);

    assert!(map.has_held(hold) && !map.evict_block(file, 17, || true, &signals));
    map.set_ended_lsn(hold, BASE + 200);
    assert!(!map.has_held(hold));
    assert!([17, 18].into_iter().all(|block| map.evict_block(file, block, || true, &signals)));
}

/// Regression: a VACUUM went through a large index for hours. Blocks that transactions with several commands wrote meanwhile
/// stayed until it ended, and the disk ran full.
#[test]
fn block_held_for_transactions_does_not_wait_for_vacuum() {
    let region = Region::new(2, 2);
    let map = region.map();
    let signals = Alone::default();
    let [table, index] = [1, 2].map(|relation| map.add_file(key(relation), 100, false, &signals).unwrap());
    let evict = |file| map.evict_block(file, 0, || true, &signals);
    for (file, hold) in [(table, Hold::Transactions), (index, Hold::Vacuums)] {
        write(&map, file, 0, WriteOutcome::Held { horizon: BASE + 8, hold });
    }
    map.set_commit_lsn(BASE + 8);
    map.set_ended_lsn(Hold::Transactions, BASE + 8);
    assert_eq!([true, false], [table, index].map(evict));
    assert_eq!([false, true], Hold::ALL.map(|hold| map.has_held(hold)));
    map.set_ended_lsn(Hold::Vacuums, BASE + 8);
    assert!(evict(index));
}

#[test]
fn unlogged_blocks_are_not_evicted_without_a_copy() {
    let region = Region::new(8, 8);
    let map = region.map();
    let signals = Alone::default();
    map.set_commit_lsn(u64::MAX);
    let evict = |file, block| map.evict_block(file, block, || panic!("punched"), &signals);
    let file = map.add_file(key(1), 100, false, &signals).unwrap();
    write(&map, file, 3, WriteOutcome::Unlogged);
    assert!(!evict(file, 3));
    // A relation turns out to be unlogged after its main fork was written.
    let main = map.open_file(&key(2), true, || true, &signals).unwrap().unwrap();
    let second = map.open_file(&FileKey { segment: 1, ..key(2) }, true, || true, &signals).unwrap().unwrap();
    for file in [main, second] {
        write(&map, file, 0, WriteOutcome::Evictable { horizon: BASE });
        assert_eq!(Kind::Present, map.kind_of(file, 0));
    }
    map.open_file(&FileKey { fork: 3, ..key(2) }, true, || true, &signals).unwrap();
    assert!(!evict(main, 0) && !evict(second, 0));
    let map_fork = map.open_file(&FileKey { fork: 2, ..key(2) }, true, || true, &signals).unwrap().unwrap();
    write(&map, map_fork, 0, WriteOutcome::Evictable { horizon: BASE });
    assert_eq!(None, clock(&map, true).first());
    assert_eq!(
        std::vec![(3, 1), (0, 1), (0, 1), (0, 1)],
        spill(&map, Reach::Lasting).iter().map(|run| (run.0, run.1)).collect::<Vec<_>>()
    );
    assert!([main, second, map_fork].iter().all(|file| map.word_of(*file, 0).is_unlogged()));
    assert_eq!(0, map.present_blocks());
}

#[test]
fn every_file_of_an_unlogged_relation_is_marked_in_any_order_of_creation() {
    let region = Region::new(8, 8);
    let (map, signals) = (region.map(), Alone::default());
    let create = |relation, fork, segment| {
        map.open_file(&FileKey { fork, segment, ..key(relation) }, true, || true, &signals).unwrap().unwrap()
    };
    // `WAL_LOG` makes the init fork last.
    map.mark_unlogged(create(1, 0, 0));
    let (second, logged) = (create(1, 0, 1), create(2, 0, 0));
    assert!(map.is_of_unlogged_relation(second.slot) && !map.is_of_unlogged_relation(logged.slot));
    // `FILE_COPY` follows the order of the directory.
    let files = [create(3, 0, 1), create(3, INIT_FORK, 0), create(3, 0, 0)];
    assert!(files.iter().all(|file| map.is_of_unlogged_relation(file.slot)));
}

/// Evicts all blocks within `reach`, as the agent does with copies. Returns the runs as (first block, blocks, lack).
fn spill(map: &BlockMap, reach: Reach) -> Vec<(u32, u32, Lack)> {
    let (signals, mut hand, mut runs) = (Alone::default(), ClockHand::default(), Vec::new());
    while let Some(mut candidate) = map.next_candidate(&mut hand, true, reach) {
        while let Some(run) = map.begin_evict(&mut candidate, &signals) {
            match run.lack {
                Lack::Nothing => map.finish_evict(&run, true, &signals),
                _ => map.finish_spill(&run, |block| block == ZEROS, &signals),
            }
            runs.push((run.first_block, run.blocks, run.lack));
        }
    }
    runs
}

/// The block that [`spill`] finds to be zeros.
const ZEROS: u32 = 99;

#[test]
fn runs_say_what_the_page_service_lacks_and_for_how_long() {
    let region = Region::new(2, 1);
    let map = region.map();
    let file = map.add_file(key(1), 100, false, &Alone::default()).unwrap();
    let hold = Hold::Transactions;
    fill(&map, file, 13, 14);
    write(&map, file, 14, WriteOutcome::Unlogged);
    write(&map, file, 31, WriteOutcome::Held { horizon: BASE + 16, hold });
    write(&map, file, 32, WriteOutcome::Held { horizon: BASE + 8, hold });
    write(&map, file, 48, WriteOutcome::Evictable { horizon: BASE + 24 });
    write(&map, file, ZEROS, WriteOutcome::Unlogged);
    let (held, uncommitted) = (Lack::Until(hold.bit() | (BASE + 16)), Lack::Until(BASE + 24));

    let expected = [(13, 1, Lack::Nothing), (14, 1, Lack::Everything), (31, 2, held), (ZEROS, 1, Lack::Everything)];
    assert_eq!(expected[..], spill(&map, Reach::Lasting));
    assert_eq!([(48, 1, uncommitted)][..], spill(&map, Reach::All));

    assert_eq!(
        [false, true, true, true, false],
        [13, 14, 31, 48, ZEROS].map(|block| map.word_of(file, block).is_spilled())
    );
    assert_eq!((Kind::Pinned, 0), (map.kind_of(file, ZEROS), map.present_blocks()));
    let served = || [uncommitted, held, Lack::Everything].map(|lack| map.is_served(lack));
    assert_eq!([false; 3], served());
    map.set_commit_lsn(BASE + 24);
    assert_eq!([true, false, false], served());
    map.set_ended_lsn(hold, BASE + 16);
    assert_eq!([true, true, false], served());
}

/// Without this, each scan of a table in the transaction that loaded it would upload the table again.
#[test]
fn copy_of_a_block_counts_until_the_block_changes() {
    let region = Region::new(2, 1);
    let map = region.map();
    let signals = Alone::default();
    let file = map.add_file(key(1), 0, false, &signals).unwrap();
    (0..4).for_each(|block| write(&map, file, block, WriteOutcome::Unlogged));
    spill(&map, Reach::Lasting);

    assert!(fill(&map, file, 0, 1)[0].claim.is_spilled());
    assert_eq!([(0, 1, Lack::Nothing)][..], spill(&map, Reach::Served));
    write(&map, file, 1, WriteOutcome::NotWritten);
    write(&map, file, 2, WriteOutcome::Evictable { horizon: BASE });
    map.truncate(file, 3, &signals);

    let flags = [0, 1, 2, 3].map(|block| map.word_of(file, block)).map(|word| (word.is_spilled(), word.is_unlogged()));
    assert_eq!([(true, true), (true, true), (false, false), (false, false)], flags);
}

#[test]
fn only_writes_that_add_blocks_wait_for_a_full_cache() {
    let region = Region::new(2, 1);
    let map = region.map();
    let signals = Alone::default();
    let file = map.add_file(key(1), 10, false, &signals).unwrap();
    fill(&map, file, 0, 2);
    let waits = || [(0, 2), (1, 3), (50, 51)].map(|(first, end)| map.lacks_room(file, first, end).is_some());
    assert_eq!([false; 3], waits(), "no limit");
    map.set_write_limit(2);
    assert_eq!([false, true, true], waits());
    let (room, seen) = map.lacks_room(file, 50, 51).unwrap();
    map.announce_room(&signals);
    assert_eq!(seen, room.load(SeqCst));
    clock(&map, true);
    map.announce_room(&signals);
    assert!(waits() == [false; 3] && seen != room.load(SeqCst));
}

#[test]
fn failed_write_makes_no_block_evictable() {
    let region = Region::new(2, 1);
    let map = region.map();
    let signals = Alone::default();
    let file = map.add_file(key(1), 10, false, &signals).unwrap();
    fill(&map, file, 0, 1);
    for (block, expected) in [(0, Kind::Pinned), (1, Kind::Absent), (50, Kind::Pinned)] {
        write(&map, file, block, WriteOutcome::NotWritten);
        assert_eq!(expected, map.kind_of(file, block), "{block}");
    }
    assert_eq!(0, map.present_blocks());
    // A block cannot be written in part while the rest of it is absent.
    assert_eq!(Ok(WriteClaim::NeedsBlocks), map.claim_write(file, 0, 3, false, &signals));
    assert_eq!([Kind::Pinned, Kind::Absent], [map.kind_of(file, 0), map.kind_of(file, 1)]);
}

/// When a truncated file grows again, its new part is local, whatever the map knew of the old blocks.
#[test]
fn truncated_blocks_are_local_when_the_file_grows_again() {
    let region = Region::new(2, 4);
    let map = region.map();
    let signals = Alone::default();
    map.set_commit_lsn(u64::MAX);
    let file = map.add_file(key(1), 5000, false, &signals).unwrap();
    fill(&map, file, 90, 110);
    let stamp = map.stamp(file, 100, 105).unwrap();
    map.truncate(file, 100, &signals);
    assert!(!map.is_unchanged(file, 100, 105, stamp));
    let kinds = [89, 90, 100, 111, 4000, 5000].map(|block| map.kind_of(file, block));
    assert_eq!([Kind::Absent, Kind::Present, Kind::Pinned, Kind::Pinned, Kind::Pinned, Kind::Pinned], kinds);
    assert_eq!(10, map.present_blocks());
    assert!(!map.evict_block(file, 100, || panic!("punched"), &signals));
}

/// Runs the eviction clock until it finds nothing and evicts its candidates. Returns the runs as (first block, number of blocks).
fn clock(map: &BlockMap, hurry: bool) -> Vec<(u32, u32)> {
    let signals = Alone::default();
    let mut hand = ClockHand::default();
    let mut runs = Vec::new();
    while let Some(mut candidate) = map.next_candidate(&mut hand, hurry, Reach::Served) {
        while let Some(run) = map.begin_evict(&mut candidate, &signals) {
            map.finish_evict(&run, true, &signals);
            runs.push((run.first_block, run.blocks));
        }
    }
    runs
}

#[test]
fn clock_evicts_cold_runs_and_spares_recent_reads() {
    let region = Region::new(2, 6);
    let map = region.map();
    let file = map.add_file(key(1), 6000, false, &Alone::default()).unwrap();
    fill(&map, file, 2048, 2048 + 600);
    fill(&map, file, 5, 7);
    write(&map, file, 2100, WriteOutcome::Pinned);
    write(&map, file, 2200, WriteOutcome::Evictable { horizon: BASE + 100 });
    map.note_hits(file, 2400, 2401, 3);

    let runs = clock(&map, false);

    // Block 2100 is pinned, the extent of 2200 is uncommitted, and that of 2400 was read, so it goes in the second turn. Runs
    // end with their chunk.
    let starts = [(2048, 52), (2101, 75), (2176, 16), (2208, 96), (2304, 96), (2416, 16), (2432, 128), (2560, 88)];
    assert_eq!([&starts[..], &[(5, 2), (2400, 16)]].concat(), runs);
    assert_eq!(Kind::Present, map.kind_of(file, 2200));
    assert_eq!(16, map.present_blocks());
    assert_eq!(1, map.counters().hits);
}

#[test]
fn read_ahead_claims_the_following_absent_blocks() {
    let region = Region::new(2, 4);
    let map = region.map();
    let signals = Alone::default();
    let file = map.add_file(key(1), 3000, false, &signals).unwrap();
    fill(&map, file, 12, 13);
    map.request(file, 10, 11, Purpose::Read, &signals).unwrap();
    let request = map.poll_request(&signals).unwrap();
    let blocks: Vec<u32> =
        (1..5).filter_map(|ahead| map.read_ahead(&request, ahead, &signals)).map(|ahead| ahead.block).collect();
    assert_eq!(std::vec![11, 13, 14], blocks);
    assert_eq!(None, map.read_ahead(&request, 2048, &signals), "another chunk");
    map.truncate(file, 0, &signals);
    let other = map.add_file(key(2), 3000, false, &signals).unwrap();
    assert_eq!(None, map.read_ahead(&request, 5, &signals), "cut off");
    assert_eq!(Kind::Absent, map.kind_of(other, 0));
}
