//! Runs the two halves of the block map in every interleaving, under `loom`: `cargo test -p vfs-abi --features loom`.
//!
//! Each rule is tested as it is, and again with planted bugs that break it: a model that does not find them proves nothing. A
//! mutex stands for the file, as the kernel locks an inode. Waiting only yields, so lost wake-ups are not modelled (loom takes
//! sequentially consistent accesses for acquire and release ones).
#![allow(clippy::unwrap_used, reason = "clippy's own exception knows only functions marked as tests")]

use loom::{
    sync::{
        Arc, Mutex,
        atomic::{AtomicU32, AtomicU64},
    },
    thread,
};
use std::panic::{AssertUnwindSafe, catch_unwind};
use vfs_abi::blocks::{
    BlockMap, FileKey, FileRef, FillRequest, Kind, Layout, Plant, Purpose, Reach, Signals, WriteClaim, WriteOutcome,
};

/// Futex of the model: a wait yields to the other threads.
struct Yield;

impl Signals for Yield {
    fn wait(&self, _: &AtomicU32, _: u32) {
        thread::yield_now();
    }

    fn wake_all(&self, _: &AtomicU32) {}
}

const COMMIT_LSN: u64 = 5;
/// Contents of a block: the page that the page service has, and the one that PostgreSQL writes.
const OLD: u32 = 7;
const NEW: u32 = 9;
const FILE: FileKey = key(16384);
const OTHER: FileKey = key(16385);

const fn key(relation: u32) -> FileKey {
    FileKey { tablespace: 1663, database: 5, relation, fork: 0, segment: 0 }
}

/// The shared memory, and a disk with two files of one block each; 0 is a hole.
struct World {
    layout: Layout,
    wide: Vec<AtomicU64>,
    narrow: Vec<AtomicU32>,
    disk: [Mutex<Vec<u32>>; 2],
    plant: Option<Plant>,
}

impl World {
    /// A world whose first file has one absent block.
    fn new(plant: Option<Plant>) -> (Arc<World>, FileRef) {
        let layout = Layout::new(2, 1).unwrap();
        let world = World {
            layout,
            wide: (0..layout.wide_words()).map(|_| AtomicU64::new(0)).collect(),
            narrow: (0..layout.narrow_words()).map(|_| AtomicU32::new(0)).collect(),
            disk: [Mutex::new(vec![0]), Mutex::new(vec![0])],
            plant,
        };
        let map = world.map();
        map.initialise(0, COMMIT_LSN);
        let file = map.add_file(FILE, 1, false, &Yield).unwrap();
        (Arc::new(world), file)
    }

    fn map(&self) -> BlockMap<'_> {
        BlockMap::from_raw(self.layout, &self.wide, &self.narrow).with_plant(self.plant)
    }

    fn get(&self, file: usize) -> u32 {
        self.disk[file].lock().unwrap().first().copied().unwrap_or(0)
    }

    /// Like `pwrite` of the block: the file grows if necessary.
    fn put(&self, file: usize, value: u32) {
        *self.disk[file].lock().unwrap() = vec![value];
    }

    fn claim(&self, file: FileRef) -> FillRequest {
        self.map().request(file, 0, 1, Purpose::Read, &Yield).unwrap();
        self.map().poll_request(&Yield).unwrap()
    }

    fn fill(&self, request: &FillRequest) {
        if self.map().begin_fill_write(request) {
            self.put(0, OLD);
            self.map().finish_fill(request, &Yield);
        }
    }

    fn write(&self, disk: usize, file: FileRef, horizon: u64) {
        let claim = self.map().claim_write(file, 0, 1, true, &Yield).unwrap();
        self.put(disk, NEW);
        if claim == WriteClaim::Claimed {
            self.map().finish_write(file, 0, WriteOutcome::Evictable { horizon }, &Yield);
        }
    }

    fn evict(&self, disk: usize, file: FileRef) {
        let punch = || {
            self.put(disk, 0);
            true
        };
        self.map().evict_block(file, 0, punch, &Yield);
    }

    fn truncate(&self, file: FileRef) {
        self.map().truncate(file, 0, &Yield);
        self.disk[0].lock().unwrap().clear();
    }
}

/// Runs a rule in every interleaving with at most `preemptions` forced thread switches.
fn explore(preemptions: usize, rule: fn(Option<Plant>), plant: Option<Plant>) {
    let mut builder = loom::model::Builder::new();
    builder.preemption_bound = Some(preemptions);
    builder.max_branches = 100_000;
    builder.check(move || rule(plant));
}

/// Checks that the rule holds, and that each planted bug breaks it.
fn holds_unless(preemptions: usize, rule: fn(Option<Plant>), mistakes: &[Plant]) {
    explore(preemptions, rule, None);
    for plant in mistakes {
        let found = catch_unwind(AssertUnwindSafe(|| explore(preemptions, rule, Some(*plant)))).is_err();
        assert!(found, "the model does not find {plant:?}");
    }
}

/// A reader that found the block local must not take the zeros of a hole for its page.
#[test]
fn reader_never_takes_a_hole_for_a_page() {
    fn rule(plant: Option<Plant>) {
        let (world, file) = World::new(plant);
        world.fill(&world.claim(file));
        let evictor = {
            let world = world.clone();
            thread::spawn(move || world.evict(0, file))
        };
        let map = world.map();
        // For an absent block the reader would request the page instead of reading the file.
        if let Some(stamp) = map.stamp(file, 0, 1) {
            let page = world.get(0);
            if map.is_unchanged(file, 0, 1, stamp) {
                assert_eq!(OLD, page);
            }
        }
        evictor.join().unwrap();
    }
    holds_unless(6, rule, &[Plant::EvictKeepsVersion, Plant::NoVersions]);
}

/// A late fill must not extend a truncated file again with old rows.
#[test]
fn late_fill_does_not_restore_a_truncated_block() {
    fn rule(plant: Option<Plant>) {
        let (world, file) = World::new(plant);
        let request = world.claim(file);
        let agent = {
            let world = world.clone();
            thread::spawn(move || world.fill(&request))
        };
        world.truncate(file);
        agent.join().unwrap();
        assert_eq!(Vec::<u32>::new(), *world.disk[0].lock().unwrap());
    }
    holds_unless(6, rule, &[Plant::FillWithoutSwap, Plant::TruncateIgnoresFill]);
}

/// A page that PostgreSQL writes is newer than any page that a fill is bringing.
#[test]
fn fill_never_overwrites_a_write() {
    fn rule(plant: Option<Plant>) {
        let (world, file) = World::new(plant);
        let request = world.claim(file);
        let agent = {
            let world = world.clone();
            thread::spawn(move || world.fill(&request))
        };
        world.write(0, file, COMMIT_LSN + 1);
        agent.join().unwrap();
        assert_eq!((NEW, Kind::Present), (world.get(0), world.map().kind_of(file, 0)));
    }
    holds_unless(6, rule, &[Plant::FillWithoutSwap, Plant::WriteIgnoresFill]);
}

/// A fill that fails while PostgreSQL writes the block must not end the claim of that write.
#[test]
fn failing_fill_does_not_disturb_a_write() {
    fn rule(plant: Option<Plant>) {
        let (world, file) = World::new(plant);
        let request = world.claim(file);
        let agent = {
            let world = world.clone();
            thread::spawn(move || world.map().fail_fill(&request, &Yield))
        };
        world.write(0, file, COMMIT_LSN + 1);
        agent.join().unwrap();
        assert_eq!((NEW, Kind::Present), (world.get(0), world.map().kind_of(file, 0)));
    }
    holds_unless(6, rule, &[Plant::WriteKeepsVersion]);
}

/// Page servers answer with the oldest page that a request allows. A request with a position from before its claim would get a
/// page without the changes that were written and evicted in between.
#[test]
fn fill_contains_changes_evicted_before_its_claim() {
    fn rule(plant: Option<Plant>) {
        let (world, file) = World::new(plant);
        world.fill(&world.claim(file));
        world.evict(0, file);
        let reader = {
            let world = world.clone();
            thread::spawn(move || {
                let map = world.map();
                let early = map.horizon_of(file, 0);
                map.request(file, 0, 1, Purpose::Read, &Yield).unwrap();
                // The ring has no request if the writer was working on the block at that moment, or if the block is local again.
                if let Some(request) = map.poll_request(&Yield) {
                    let position = if plant == Some(Plant::PositionFirst) { early } else { request.horizon };
                    if map.begin_fill_write(&request) {
                        world.put(0, if position < COMMIT_LSN { OLD } else { NEW });
                        map.finish_fill(&request, &Yield);
                    }
                }
            })
        };
        world.write(0, file, COMMIT_LSN);
        world.evict(0, file);
        reader.join().unwrap();
        let state = (world.get(0), world.map().kind_of(file, 0));
        assert!(matches!(state, (NEW, Kind::Present) | (0, Kind::Absent)), "{state:?}");
    }
    holds_unless(4, rule, &[Plant::PositionFirst]);
}

/// A failed request has ended: if its page arrives all the same, it must not answer the next request.
#[test]
fn late_fill_of_a_failed_request_is_dropped() {
    fn rule(plant: Option<Plant>) {
        let (world, file) = World::new(plant);
        let request = world.claim(file);
        world.map().fail_fill(&request, &Yield);
        let agent = {
            let world = world.clone();
            thread::spawn(move || world.fill(&request))
        };
        world.map().request(file, 0, 1, Purpose::Read, &Yield).unwrap();
        agent.join().unwrap();
        assert_eq!((0, Kind::Filling), (world.get(0), world.map().kind_of(file, 0)));
    }
    holds_unless(6, rule, &[Plant::ClaimKeepsVersion]);
}

/// When two readers find a block absent, only one of them requests it.
#[test]
fn concurrent_readers_request_a_block_once() {
    fn rule(plant: Option<Plant>) {
        let (world, file) = World::new(plant);
        let reader = {
            let world = world.clone();
            thread::spawn(move || world.map().request(file, 0, 1, Purpose::Read, &Yield).unwrap())
        };
        world.map().request(file, 0, 1, Purpose::Read, &Yield).unwrap();
        reader.join().unwrap();
        let first = world.map().poll_request(&Yield).unwrap();
        assert_eq!(None, world.map().poll_request(&Yield));
        world.fill(&first);
        assert_eq!(Kind::Present, world.map().kind_of(file, 0));
    }
    holds_unless(5, rule, &[Plant::ClaimWithoutSwap]);
}

/// The word is in the same state again: the block was truncated, extended, written, evicted and requested again. The reply to the
/// first request must not answer the second one.
#[test]
fn late_fill_is_not_taken_for_a_new_one() {
    fn rule(plant: Option<Plant>) {
        let (world, file) = World::new(plant);
        let request = world.claim(file);
        let agent = {
            let world = world.clone();
            thread::spawn(move || world.fill(&request))
        };
        world.truncate(file);
        world.write(0, file, COMMIT_LSN);
        world.evict(0, file);
        let again = world.claim(file);
        agent.join().unwrap();
        // The second request is unanswered, so the block must still be a hole.
        assert_eq!((0, Kind::Filling), (world.get(0), world.map().kind_of(file, 0)));
        assert_eq!(COMMIT_LSN, again.horizon);
    }
    holds_unless(6, rule, &[Plant::NoVersions, Plant::FillWithoutSwap]);
}

/// A block that PostgreSQL writes during an eviction stays until its WAL is committed.
#[test]
fn eviction_never_takes_an_uncommitted_write() {
    fn rule(plant: Option<Plant>) {
        let (world, file) = World::new(plant);
        world.fill(&world.claim(file));
        let evictor = {
            let world = world.clone();
            thread::spawn(move || world.evict(0, file))
        };
        world.write(0, file, COMMIT_LSN + 1);
        evictor.join().unwrap();
        assert_eq!((NEW, Kind::Present), (world.get(0), world.map().kind_of(file, 0)));
        assert_eq!(COMMIT_LSN + 1, world.map().horizon_of(file, 0));
    }
    holds_unless(6, rule, &[Plant::HorizonOnce, Plant::HorizonLate]);
}

/// The agent's copy stands for a block only if it has the last write.
#[test]
fn spilled_block_has_its_last_write() {
    fn rule(plant: Option<Plant>) {
        let (world, file) = World::new(plant);
        world.fill(&world.claim(file));
        let agent = {
            let world = world.clone();
            thread::spawn(move || {
                let map = world.map();
                let mut candidate = map.next_candidate(&mut Default::default(), true, Reach::All)?;
                let run = map.begin_evict(&mut candidate, &Yield)?;
                let copy = world.get(0);
                world.put(0, 0);
                map.finish_spill(&run, |_| false, &Yield);
                Some(copy)
            })
        };
        world.write(0, file, COMMIT_LSN + 1);
        let copy = agent.join().unwrap();
        let is_spilled = world.map().word_of(file, 0).is_spilled();
        assert_eq!(Some(NEW), if is_spilled { copy } else { Some(world.get(0)) });
    }
    holds_unless(3, rule, &[Plant::WriteKeepsCopy]);
}

/// A file is dropped and a new one gets its slot and chunk while another process evicts a block of the first. No block of the new
/// file may become absent without being punched.
#[test]
fn eviction_of_a_dropped_file_leaves_its_successor_alone() {
    fn rule(plant: Option<Plant>) {
        let (world, file) = World::new(plant);
        world.fill(&world.claim(file));
        let evictor = {
            let world = world.clone();
            thread::spawn(move || world.evict(0, file))
        };
        let map = world.map();
        map.remove_file(&FILE, &Yield, |_| world.put(0, 0));
        let other = map.add_file(OTHER, 0, false, &Yield).unwrap();
        world.write(1, other, COMMIT_LSN);
        evictor.join().unwrap();
        assert_eq!((NEW, Kind::Present), (world.get(1), map.kind_of(other, 0)));
    }
    holds_unless(5, rule, &[Plant::OwnerUnchecked]);
}

/// The agent's eviction reads the name of the file after its claim, so it never punches a hole in another file.
#[test]
fn agents_eviction_punches_the_file_that_it_claimed() {
    fn rule(plant: Option<Plant>) {
        let (world, file) = World::new(plant);
        world.fill(&world.claim(file));
        let evictor = {
            let world = world.clone();
            thread::spawn(move || {
                let map = world.map();
                let Some(mut candidate) = map.next_candidate(&mut Default::default(), true, Reach::Served) else {
                    return;
                };
                while let Some(run) = map.begin_evict(&mut candidate, &Yield) {
                    world.put(usize::from(run.key == OTHER), 0);
                    map.finish_evict(&run, true, &Yield);
                }
            })
        };
        let map = world.map();
        map.remove_file(&FILE, &Yield, |_| world.put(0, 0));
        let other = map.add_file(OTHER, 0, false, &Yield).unwrap();
        world.write(1, other, COMMIT_LSN);
        evictor.join().unwrap();
        let state = (world.get(1), map.kind_of(other, 0));
        assert!(matches!(state, (NEW, Kind::Present) | (0, Kind::Absent)), "{state:?}");
    }
    holds_unless(5, rule, &[Plant::KeyFirst]);
}

/// A file is dropped and a new one gets its slot and chunk while another process requests a block of the first. No page may be
/// requested: it would go to the removed file, and a hole of the new file would count as filled.
#[test]
fn request_for_a_dropped_file_leaves_its_successor_alone() {
    fn rule(plant: Option<Plant>) {
        let (world, file) = World::new(plant);
        let agent = {
            let world = world.clone();
            thread::spawn(move || world.map().request(file, 0, 1, Purpose::Prefetch, &Yield).map(drop).unwrap())
        };
        let map = world.map();
        map.remove_file(&FILE, &Yield, |_| world.put(0, 0));
        let other = map.add_file(OTHER, 1, false, &Yield).unwrap();
        world.write(1, other, COMMIT_LSN);
        world.evict(1, other);
        agent.join().unwrap();
        assert_eq!((None, Kind::Absent), (map.poll_request(&Yield), map.kind_of(other, 0)));
    }
    holds_unless(5, rule, &[Plant::OwnerUnchecked]);
}

/// A world whose first file has a present block, and whose second has an absent one. The map has one chunk for both.
fn two_files(plant: Option<Plant>) -> (Arc<World>, FileRef, FileRef) {
    let (world, file) = World::new(plant);
    let other = world.map().add_file(OTHER, 1, false, &Yield).unwrap();
    world.write(0, file, COMMIT_LSN);
    (world, file, other)
}

/// Evicts the block of the first file and reclaims its chunk. If that succeeds, the second file takes the chunk for a write,
/// unless the first has taken it again.
fn move_chunk(world: &Arc<World>, file: FileRef, other: FileRef) -> thread::JoinHandle<bool> {
    let world = world.clone();
    thread::spawn(move || {
        let map = world.map();
        world.evict(0, file);
        let has_moved = map.reclaim(0, &Yield) && map.claim_write(other, 0, 1, true, &Yield).is_ok();
        if has_moved {
            world.put(1, NEW);
            map.finish_write(other, 0, WriteOutcome::Evictable { horizon: 1 }, &Yield);
        }
        has_moved
    })
}

/// A reader must take neither the present word of the chunk's next owner for its own, nor the lack of a word for version 0.
#[test]
fn reader_never_takes_the_hole_of_a_reclaimed_chunk_for_a_page() {
    fn rule(plant: Option<Plant>) {
        let (world, file) = World::new(plant);
        let map = world.map();
        let other = map.add_file(OTHER, 1, false, &Yield).unwrap();
        // A new block that was written has version 0.
        let file = map.open_file(&FILE, true, || true, &Yield).unwrap().filter(|new| *new != file).unwrap();
        world.write(0, file, COMMIT_LSN);
        let agent = move_chunk(&world, file, other);
        if let Some(stamp) = map.stamp(file, 0, 1) {
            let page = world.get(0);
            if map.is_unchanged(file, 0, 1, stamp) {
                assert_eq!(NEW, page);
            }
        }
        agent.join().unwrap();
    }
    holds_unless(3, rule, &[Plant::ReclaimCountsOnlyAfter]);
}

/// The agent asks page servers with the horizon that it finds, and gives up copies by the word that it finds.
#[test]
fn look_at_a_block_never_finds_the_next_owner_of_its_chunk() {
    fn rule(plant: Option<Plant>) {
        let (world, file, other) = two_files(plant);
        world.evict(0, file);
        let agent = move_chunk(&world, file, other);
        assert_eq!((Kind::Absent, COMMIT_LSN), (world.map().kind_of(file, 0), world.map().horizon_of(file, 0)));
        assert!(agent.join().unwrap());
    }
    holds_unless(3, rule, &[Plant::ReclaimCountsOnlyBefore, Plant::ReclaimForgetsHorizon]);
}

/// A write that claimed a word of a reclaimed chunk would leave its block absent, and a fill would replace it.
#[test]
fn write_is_not_lost_in_a_reclaim() {
    fn rule(plant: Option<Plant>) {
        let (world, file, other) = two_files(plant);
        let (map, agent) = (world.map(), move_chunk(&world, file, other));
        // The write is refused while the other file has the only chunk.
        let is_written = map.claim_write(file, 0, 1, true, &Yield).is_ok();
        if is_written {
            world.put(0, OLD);
            map.finish_write(file, 0, WriteOutcome::Evictable { horizon: COMMIT_LSN + 1 }, &Yield);
        }
        let has_moved = agent.join().unwrap();
        let expected = if is_written { (OLD, Kind::Present, false) } else { (0, Kind::Absent, true) };
        assert_eq!(expected, (world.get(0), map.kind_of(file, 0), has_moved));
    }
    holds_unless(3, rule, &[Plant::ClaimKeepsNoChunk]);
}

/// A request claims a word of its own file, and has the horizon of the last write, whether or not the chunk was reclaimed before.
#[test]
fn request_is_not_lost_in_a_reclaim() {
    fn rule(plant: Option<Plant>) {
        let (world, file, other) = two_files(plant);
        world.evict(0, file);
        let (map, agent) = (world.map(), move_chunk(&world, file, other));
        let is_requested = map.request(file, 0, 1, Purpose::Read, &Yield).is_ok();
        assert_ne!(is_requested, agent.join().unwrap());
        let expected = is_requested.then_some((COMMIT_LSN, Kind::Filling));
        assert_eq!(expected, map.poll_request(&Yield).map(|request| (request.horizon, map.kind_of(file, 0))));
    }
    holds_unless(3, rule, &[Plant::ClaimKeepsNoChunk, Plant::ReclaimForgetsHorizon]);
}

/// A block that a replica's replay skips, or whose write is dropped, must be fetched with that change.
#[test]
fn raised_horizon_is_not_lost_in_a_reclaim() {
    fn race(plant: Option<Plant>, raise: fn(BlockMap<'_>, FileRef) -> bool) {
        let (world, file, other) = two_files(plant);
        world.evict(0, file);
        world.map().set_commit_lsn(COMMIT_LSN + 1);
        let agent = move_chunk(&world, file, other);
        let is_raised = raise(world.map(), file);
        agent.join().unwrap();
        assert_eq!(COMMIT_LSN + u64::from(is_raised), world.map().horizon_of(file, 0));
    }
    fn skip(map: BlockMap<'_>, file: FileRef) -> bool {
        let claim = map.claim_skip(file, 0, false, &Yield);
        claim.map(|claim| map.finish_skip(claim, Some(COMMIT_LSN + 1), &Yield)).is_some()
    }
    let mistakes = [Plant::ClaimKeepsNoChunk];
    holds_unless(3, |plant| race(plant, skip), &mistakes);
    holds_unless(3, |plant| race(plant, |map, file| map.drop_write(file, 0, COMMIT_LSN + 1, &Yield)), &mistakes);
}

/// A block that stayed absent would be fetched with its old rows when the file grows again.
#[test]
fn truncation_is_not_lost_in_a_reclaim() {
    fn rule(plant: Option<Plant>) {
        let (world, file, other) = two_files(plant);
        let agent = move_chunk(&world, file, other);
        world.map().truncate(file, 0, &Yield);
        let of_other = if agent.join().unwrap() { Kind::Present } else { Kind::Absent };
        assert_eq!([Kind::Pinned, of_other], [file, other].map(|file| world.map().kind_of(file, 0)));
    }
    holds_unless(3, rule, &[Plant::ClaimKeepsNoChunk]);
}
