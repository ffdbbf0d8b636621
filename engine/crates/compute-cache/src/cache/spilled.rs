//! The index of spilled blocks: which scratch object has the copy of a block, and which objects to upload, thin out and remove.
//!
//! Pure. Pages are collected in memory, and are read from there until their object is stored. Read next: `scratch.rs`.

use std::{
    collections::{BTreeMap, VecDeque},
    rc::Rc,
};

use backup::UnloggedRun;
use vfs_abi::blocks::{FileRef, Lack};
use wal::crc32c;
use wire::page::{PAGE_BYTES, PAGES_MAX, SCRATCH_REMOVALS_MAX};

/// Number of the first object with pages. The lower ones are for signs of life.
pub const FIRST_OBJECT: u64 = 1 << 32;
/// Most objects that are on their way to object storage. Then no block is spilled until one has arrived.
const UPLOADS_MAX: usize = 4;
/// How many blocks one step of [`Spilled::sweep`] looks at, and in how many runs at most: less than a millisecond of work.
const SWEEP_BLOCKS: u32 = 1 << 16;
const SWEEP_RUNS: usize = 2048;
/// Objects are thinned out while they have this many times the pages that are needed, and [`WASTE_PAGES_MIN`] more.
const WASTE_FACTOR: u64 = 4;
const WASTE_PAGES_MIN: u64 = 8192;
/// Most runs that one step of the sweep wants moved.
const MOVES_MAX: usize = 32;

/// A block: slot and incarnation of its file, and its number there.
type BlockKey = (u32, u32, u32);

/// Where the copy of a block is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Place {
    pub object: u64,
    /// Number of the page in the object.
    pub page: u32,
    /// Why the copy is needed.
    pub lack: Lack,
}

impl Place {
    pub fn after(self, pages: u32) -> Place {
        Place { page: self.page + pages, ..self }
    }
}

/// Consecutive blocks whose copies are consecutive, too.
#[derive(Clone, Copy)]
struct Run {
    blocks: u32,
    place: Place,
}

/// Copies that should be read and passed to [`Spilled::note_moved`], so that their nearly empty object can go.
#[derive(Clone, Copy, Debug)]
pub struct Move {
    file: FileRef,
    first: u32,
    /// At most [`PAGES_MAX`].
    pub blocks: u32,
    pub place: Place,
}

#[derive(Default)]
struct Object {
    /// CRC-32C of each page.
    checksums: Vec<u32>,
    /// How many pages belong to a run.
    needed: u32,
    /// `None` once the object is stored.
    pages: Option<Rc<Vec<u8>>>,
    /// Whether a round of erasure has found pages in it that belong to no run.
    is_due: bool,
}

/// The copies of one cache.
#[derive(Default)]
pub struct Spilled {
    object_pages: usize,
    runs: BTreeMap<BlockKey, Run>,
    objects: BTreeMap<u64, Object>,
    /// The object that takes further pages.
    open: u64,
    /// Full objects that [`Spilled::poll_upload`] has not returned yet, and the number of all that are not stored.
    full: VecDeque<u64>,
    uploads: usize,
    unneeded: Vec<u64>,
    /// Pages of all objects, and those that belong to a run.
    pages: u64,
    needed: u64,
    /// Where the sweep goes on.
    hand: BlockKey,
}

impl Spilled {
    /// An empty index for objects of this many pages.
    pub fn new(object_pages: usize) -> Self {
        Self { object_pages, open: FIRST_OBJECT, ..Self::default() }
    }

    /// Takes over the stored objects of an earlier cache, with their numbers of pages, and the copies in them. Its own objects are
    /// numbered from `open` on.
    pub fn adopt<'a>(
        &mut self,
        objects: &[(u64, u32)],
        runs: impl Iterator<Item = (FileRef, &'a UnloggedRun)>,
        open: u64,
    ) {
        self.open = open;
        for (number, pages) in objects {
            self.objects.insert(*number, Object { checksums: vec![0; *pages as usize], ..Object::default() });
            self.pages += u64::from(*pages);
        }
        for (file, run) in runs {
            let object = self.objects.get_mut(&run.object).expect("an index lists the objects of its runs");
            let blocks = run.checksums.len() as u32;
            object.checksums[run.first_page as usize..][..blocks as usize].copy_from_slice(&run.checksums);
            object.needed += blocks;
            self.needed += u64::from(blocks);
            let place = Place { object: run.object, page: run.first_page, lack: Lack::Everything };
            self.runs.insert((file.slot, file.incarnation, run.first_block), Run { blocks, place });
        }
        objects.iter().for_each(|(number, _)| self.release(*number, 0));
    }

    /// Number and pages of every object that object storage may have.
    pub fn all_objects(&self) -> Vec<(u64, u32)> {
        let used = self.objects.iter().map(|(number, object)| (*number, object.checksums.len() as u32));
        used.chain(self.unneeded.iter().map(|number| (*number, 0))).collect()
    }

    /// The CRC-32C of the page at the place of a block.
    pub fn checksum_at(&self, place: Place) -> u32 {
        self.objects[&place.object].checksums[place.page as usize]
    }

    /// Whether further blocks should be spilled now.
    pub fn has_room(&self) -> bool {
        self.uploads < UPLOADS_MAX
    }

    /// Whether there is nothing to sweep or to remove.
    pub fn is_empty(&self) -> bool {
        self.objects.is_empty() && self.unneeded.is_empty()
    }

    /// The bytes of all objects, stored or not.
    pub fn bytes(&self) -> u64 {
        self.pages * PAGE_BYTES as u64
    }

    /// Takes the copy of a block, in place of an earlier one.
    pub fn add(&mut self, file: FileRef, block: u32, page: &[u8], lack: Lack) {
        let key = (file.slot, file.incarnation, block);
        self.forget_block(key);
        let object = self.objects.entry(self.open).or_default();
        let place = Place { object: self.open, page: object.checksums.len() as u32, lack };
        Rc::make_mut(object.pages.get_or_insert_default()).extend_from_slice(page);
        object.checksums.push(crc32c(0, page));
        object.needed += 1;
        (self.pages, self.needed) = (self.pages + 1, self.needed + 1);
        if object.checksums.len() == self.object_pages {
            self.close_open();
        }
        match self.runs.range_mut((key.0, key.1, 0)..key).next_back() {
            Some((start, run)) if start.2 + run.blocks == block && run.place.after(run.blocks) == place => {
                run.blocks += 1
            }
            _ => drop(self.runs.insert(key, Run { blocks: 1, place })),
        }
    }

    /// Has the sweep thin out every object that has former pages. The open one is stored first: it could otherwise bring them to
    /// object storage at any later time.
    pub fn begin_erasure(&mut self) {
        self.objects.values_mut().for_each(|object| object.is_due = (object.needed as usize) < object.checksums.len());
        if self.objects.get(&self.open).is_some_and(|object| object.is_due) {
            self.close_open();
        }
    }

    fn close_open(&mut self) {
        self.full.push_back(self.open);
        (self.open, self.uploads) = (self.open + 1, self.uploads + 1);
    }

    /// Where the last copy of a block is. Only the block map knows whether the block has changed since.
    pub fn place_of(&self, file: FileRef, block: u32) -> Option<Place> {
        let (first, run) = self.run_with((file.slot, file.incarnation, block))?;
        Some(run.place.after(block - first))
    }

    /// The pages from `place` on, if their object is not stored yet.
    pub fn in_memory(&self, place: Place, count: u32) -> Option<&[u8]> {
        let pages = self.objects.get(&place.object)?.pages.as_ref()?;
        Some(&pages[place.page as usize * PAGE_BYTES..][..count as usize * PAGE_BYTES])
    }

    /// Whether these are the pages that were put at `place`. `None` if the object was given up.
    pub fn are_intact(&self, place: Place, pages: &[u8]) -> Option<bool> {
        let checksums = &self.objects.get(&place.object)?.checksums[place.page as usize..];
        Some(pages.chunks(PAGE_BYTES).zip(checksums).all(|(page, checksum)| crc32c(0, page) == *checksum))
    }

    /// Whether the object has the copy of any block.
    pub fn needs(&self, object: u64) -> bool {
        self.objects.get(&object).is_some_and(|object| object.needed > 0)
    }

    /// The next object to upload. End the upload with [`Spilled::note_upload_end`].
    pub fn poll_upload(&mut self) -> Option<(u64, Rc<Vec<u8>>)> {
        let number = self.full.pop_front()?;
        Some((number, self.objects[&number].pages.clone().expect("kept until the end of its upload")))
    }

    /// Notes that an object is stored, or that its upload was given up since it is not needed any more.
    pub fn note_upload_end(&mut self, number: u64) {
        self.uploads -= 1;
        self.objects.entry(number).or_default().pages = None;
        self.release(number, 0);
    }

    /// The next objects to remove from object storage. They count as unneeded until [`Spilled::note_removed`].
    pub fn removals(&self) -> Vec<u64> {
        self.unneeded.iter().take(SCRATCH_REMOVALS_MAX).copied().collect()
    }

    pub fn note_removed(&mut self, count: usize) {
        self.unneeded.drain(..count);
    }

    /// Looks at the next runs, and forgets the copies that the page service can replace, or whose block has changed or is gone.
    pub fn sweep(&mut self, is_served: impl Fn(Lack) -> bool, is_spilled: impl Fn(FileRef, u32) -> bool) -> Vec<Move> {
        let (mut moves, mut blocks) = (Vec::new(), 0);
        for _ in 0..SWEEP_RUNS {
            let Some((&(slot, incarnation, first), &run)) = self.runs.range(self.hand..).next() else {
                self.hand = BlockKey::default();
                break;
            };
            let (file, end, needed) = (FileRef { slot, incarnation }, first + run.blocks, self.needed);
            self.hand = (slot, incarnation, end);
            if is_served(run.place.lack) || (first..end).all(|block| !is_spilled(file, block)) {
                self.runs.remove(&(slot, incarnation, first));
                self.release(run.place.object, run.blocks);
            } else {
                let changed = (first..end).filter(|block| !is_spilled(file, *block));
                changed.for_each(|block| self.forget_block((slot, incarnation, block)));
            }
            if self.needed == needed && self.is_wasteful(run.place.object) {
                moves.push(Move { file, first, blocks: run.blocks.min(PAGES_MAX.into()), place: run.place });
            }
            blocks += run.blocks;
            if blocks >= SWEEP_BLOCKS || moves.len() >= MOVES_MAX {
                break;
            }
        }
        moves
    }

    /// Takes the pages of a move, except those whose copy was replaced or forgotten meanwhile.
    pub fn note_moved(&mut self, moved: Move, pages: &[u8]) {
        for (number, page) in (0..).zip(pages.chunks(PAGE_BYTES)) {
            if self.place_of(moved.file, moved.first + number) == Some(moved.place.after(number)) {
                self.add(moved.file, moved.first + number, page, moved.place.lack);
            }
        }
    }

    /// Whether an object should be thinned out. Scattered writes to a large unlogged table would leave one for each cold page.
    fn is_wasteful(&self, number: u64) -> bool {
        let Object { checksums, needed, pages, is_due } = &self.objects[&number];
        let is_nearly_empty = u64::from(*needed) * WASTE_FACTOR < checksums.len() as u64;
        let takes_too_much = is_nearly_empty && self.pages > self.needed * WASTE_FACTOR + WASTE_PAGES_MIN;
        pages.is_none() && (*is_due || takes_too_much) && self.has_room()
    }

    fn run_with(&self, key: BlockKey) -> Option<(u32, Run)> {
        let (start, run) = self.runs.range((key.0, key.1, 0)..=key).next_back()?;
        (key.2 < start.2 + run.blocks).then_some((start.2, *run))
    }

    fn forget_block(&mut self, key: BlockKey) {
        let Some((first, run)) = self.run_with(key) else { return };
        let (slot, incarnation, block) = key;
        let (before, behind) = (block - first, first + run.blocks - block - 1);
        self.runs.remove(&(slot, incarnation, first));
        if before > 0 {
            self.runs.insert((slot, incarnation, first), Run { blocks: before, ..run });
        }
        if behind > 0 {
            self.runs
                .insert((slot, incarnation, block + 1), Run { blocks: behind, place: run.place.after(before + 1) });
        }
        self.release(run.place.object, 1);
    }

    /// Notes that pages of an object are not needed any more, and gives it up after the last one, unless it is being uploaded.
    fn release(&mut self, number: u64, pages: u32) {
        let object = self.objects.get_mut(&number).expect("an object stays while a run or an upload names it");
        object.needed -= pages;
        self.needed -= u64::from(pages);
        let is_stored = object.pages.is_none();
        if object.needed == 0 && (is_stored || number == self.open) {
            self.pages -= object.checksums.len() as u64;
            self.objects.remove(&number);
            self.unneeded.extend(is_stored.then_some(number));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: FileRef = FileRef { slot: 1, incarnation: 1 };

    /// The index with an object store.
    struct World {
        spilled: Spilled,
        store: BTreeMap<u64, Rc<Vec<u8>>>,
    }

    impl World {
        fn new(object_pages: usize) -> Self {
            Self { spilled: Spilled::new(object_pages), store: BTreeMap::new() }
        }

        fn add(&mut self, block: u32, value: u32, lack: Lack) {
            let mut page = [0; PAGE_BYTES];
            page[..4].copy_from_slice(&value.to_le_bytes());
            self.spilled.add(FILE, block, &page, lack);
        }

        fn pages(&self, place: Place, count: u32) -> Vec<u8> {
            let stored =
                || &self.store[&place.object][place.page as usize * PAGE_BYTES..][..count as usize * PAGE_BYTES];
            let pages = self.spilled.in_memory(place, count).unwrap_or_else(stored);
            assert_eq!(Some(true), self.spilled.are_intact(place, pages));
            pages.to_vec()
        }

        fn value(&self, block: u32) -> Option<u32> {
            let pages = self.pages(self.spilled.place_of(FILE, block)?, 1);
            Some(u32::from_le_bytes([pages[0], pages[1], pages[2], pages[3]]))
        }

        /// Carries out all uploads, one step of the sweep, and the removals.
        fn tend(&mut self, is_served: impl Fn(Lack) -> bool, is_spilled: impl Fn(FileRef, u32) -> bool) {
            while let Some((number, pages)) = self.spilled.poll_upload() {
                assert!(self.store.insert(number, pages).is_none(), "an object is created once");
                self.spilled.note_upload_end(number);
            }
            for moved in self.spilled.sweep(is_served, is_spilled) {
                self.spilled.note_moved(moved, &self.pages(moved.place, moved.blocks));
            }
            let removals = self.spilled.removals();
            removals.iter().for_each(|number| drop(self.store.remove(number).expect("stored")));
            self.spilled.note_removed(removals.len());
        }
    }

    #[test]
    fn copies_last_until_they_are_served_or_their_blocks_change() {
        let mut world = World::new(4);
        (0..10).for_each(|block| world.add(block, block, if block < 4 { Lack::Until(9) } else { Lack::Everything }));
        world.add(5, 50, Lack::Everything);
        let values = |world: &World| [0, 3, 4, 5, 6, 7, 9, 10].map(|block| world.value(block).map_or(-1, i64::from));
        assert_eq!([0, 3, 4, 50, 6, 7, 9, -1], values(&world));

        world.tend(|lack| lack == Lack::Until(9), |_, block| block != 6);
        assert_eq!(([-1, -1, 4, 50, -1, 7, 9, -1], 1), (values(&world), world.store.len()));

        world.tend(|_| false, |_, _| false);
        assert!(world.spilled.is_empty() && world.store.is_empty() && world.spilled.bytes() == 0);
    }

    #[test]
    fn uploads_are_bounded_and_damage_is_found() {
        let mut world = World::new(2);
        for block in 0..2 * UPLOADS_MAX as u32 {
            assert!(world.spilled.has_room());
            world.add(block, block, Lack::Everything);
        }
        assert!(!world.spilled.has_room());
        world.tend(|_| false, |_, _| true);
        assert!(world.spilled.has_room());
        let [one, other] = [1, 2].map(|block| world.spilled.place_of(FILE, block).expect("spilled"));
        assert_eq!(Some(false), world.spilled.are_intact(one, &world.pages(other, 1)));
    }

    #[test]
    fn erasure_leaves_no_former_page_in_any_object() {
        let mut world = World::new(4);
        (0..6).for_each(|block| world.add(block, if block % 4 == 1 { 666 } else { block }, Lack::Everything));
        world.add(1, 1, Lack::Everything);
        world.tend(|_| false, |_, block| block != 5);
        world.spilled.begin_erasure();
        (0..3).for_each(|_| world.tend(|_| false, |_, _| true));
        (10..14).for_each(|block| world.add(block, block, Lack::Everything));
        world.tend(|_| false, |_, _| true);
        let mut pages = world.store.values().flat_map(|object| object.chunks(PAGE_BYTES));
        assert!(pages.all(|page| page[..4] != 666u32.to_le_bytes()));
        assert!((0..5).all(|block| world.value(block) == Some(block)));
    }

    /// Each object gets one page that is never written again, and 63 that soon are.
    #[test]
    fn cold_pages_do_not_keep_whole_objects() {
        let mut world = World::new(64);
        for round in 0..400 {
            (0..63).chain([100 + round]).for_each(|block| world.add(block, round, Lack::Everything));
            world.tend(|_| false, |_, _| true);
        }
        assert!(world.store.len() < 200, "{} objects", world.store.len());
        assert!((0..400).all(|round| world.value(100 + round) == Some(round)));
        assert_eq!(Some(399), world.value(0));
    }
}
