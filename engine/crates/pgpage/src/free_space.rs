//! Free-space maps: the compact form in which the page service keeps them, and the files made from it for a new compute.
//!
//! A map is advisory: a backend that takes a block from it checks the block itself. So the map may be old. But it must not name
//! blocks behind the end of its relation, and PostgreSQL has to accept its pages. Therefore only the leaves' values are kept, one
//! byte for each block, as runs; upper levels and page headers are made again. This also repairs a map that was read while
//! PostgreSQL wrote it. Layout: `src/backend/storage/freespace/README`, `freespace.c`, `fsmpage.c`. Ours:
//! `docs/formats/free-space.md`.

use alloc::vec::Vec;
use core::{convert::Infallible, iter};

use crate::{PAGE_BYTES, set_page_checksum};

/// Offset of a page's nodes: behind the header and `fp_next_slot`.
const NODES_AT: usize = 28;
/// `NodesPerPage`.
const NODES: usize = PAGE_BYTES - NODES_AT;
/// `NonLeafNodesPerPage`.
const INNER_NODES: usize = PAGE_BYTES / 2 - 1;
/// `SlotsPerFSMPage`: how many blocks a page of the lowest level describes, and how many pages one of a higher level.
const SLOTS: usize = NODES - INNER_NODES;
/// `FSM_TREE_DEPTH`.
const LEVELS: usize = 3;

/// Pages of the lowest level in a *part* of a map: 4 MiB in compact form at most, for 32 GiB of a relation.
const PART_LEAVES: usize = 1024;
const PART_BLOCKS: usize = PART_LEAVES * SLOTS;
/// The parts that lie in a map's first file of 1 GiB. They describe 3.9 TiB of a relation.
pub const FREE_SPACE_PARTS_MAX: u32 = 127;

/// Version number, the first byte of a compact map.
const VERSION: u8 = 1;
/// The shortest run of equal bytes that is encoded as a run: its length, and that of the literals behind it, take two bytes.
const RUN_MIN: usize = 4;

/// The bytes are not a valid compact map. The caller leaves the map out, since nothing depends on it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum FreeSpaceError {
    /// An engine of another version wrote the map.
    #[error("free-space map: version {0}, expected {VERSION}")]
    Version(u8),
    /// The map ends too early, or contains an impossible length.
    #[error("free-space map: damaged")]
    Damaged,
}

/// The parts of a relation's map, joined into one compact map.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct JoinedFreeSpace {
    compact: Vec<u8>,
    /// The blocks that `compact` describes. The last of them has free space.
    blocks: usize,
}

impl JoinedFreeSpace {
    /// Adds a part, up to the relation's length of `blocks`. Returns whether any of it was of use. Add parts in their order: what
    /// an earlier one describes already is passed over.
    ///
    /// # Errors
    /// `compact` is not a valid compact map. Nothing is added then.
    pub fn add(&mut self, part: u32, compact: &[u8], blocks: u32) -> Result<bool, FreeSpaceError> {
        runs(compact).try_for_each(|run| run.map(drop))?;
        let limit = (blocks as usize).min(FREE_SPACE_PARTS_MAX as usize * PART_BLOCKS);
        let (before, mut next) = (self.blocks, part as usize * PART_BLOCKS);
        for run in runs(compact).flatten() {
            let first = next.max(before);
            let run_begin = next;
            next += run.len();
            if first >= next.min(limit) {
                continue;
            }
            let run = run.slice(first - run_begin, next.min(limit) - first).without_last_zeros();
            if run.len() > 0 {
                if self.compact.is_empty() {
                    self.compact.push(VERSION);
                }
                Run::Same(0, first - self.blocks).put(&mut self.compact);
                run.put(&mut self.compact);
                self.blocks = first + run.len();
            }
        }
        Ok(self.blocks > before)
    }

    /// The map for [`write_free_space`]; empty if no block has free space.
    pub fn compact(&self) -> &[u8] {
        &self.compact
    }

    /// The length of the map's file in pages.
    pub fn file_pages(&self) -> u32 {
        self.blocks.checked_sub(1).map_or(0, |last| position(0, last / SLOTS) as u32 + 1)
    }
}

/// How many parts a map's file of this length has.
pub fn free_space_parts(file_bytes: u64) -> u32 {
    let has = |part: &u32| leaf_offset(*part as usize * PART_LEAVES) + PAGE_BYTES as u64 <= file_bytes;
    (0..FREE_SPACE_PARTS_MAX).take_while(has).count() as u32
}

/// The compact form of a part of a map's file; empty if none of its blocks has free space. `read` fills a buffer with the file's
/// bytes from an offset on. Bytes behind the last whole page are ignored.
///
/// # Errors
/// Those of `read`.
pub fn compact_free_space<E>(
    part: u32,
    file_bytes: u64,
    mut read: impl FnMut(&mut [u8], u64) -> Result<(), E>,
) -> Result<Vec<u8>, E> {
    let mut blocks = Vec::new();
    let offsets = (part as usize * PART_LEAVES..).take(PART_LEAVES).map(leaf_offset);
    for offset in offsets.take_while(|offset| offset + PAGE_BYTES as u64 <= file_bytes) {
        let begin = blocks.len();
        blocks.resize(begin + SLOTS, 0);
        read(&mut blocks[begin..], offset + (NODES_AT + INNER_NODES) as u64)?;
    }
    blocks.truncate(Run::Literal(&blocks).without_last_zeros().len());
    Ok(if blocks.is_empty() { Vec::new() } else { encode(&blocks) })
}

/// Makes the pages of a compact map's file, and gives each to `write` with its offset. Pages and upper levels are the same as
/// `fsm_rebuild_page` and `fsm_set_and_search` make. Pages without free space are left out: PostgreSQL treats zeros as a new page.
///
/// Allocates no memory. A damaged map ends before its damage.
///
/// # Errors
/// Those of `write`.
pub fn write_free_space<E>(
    compact: &[u8],
    mut write: impl FnMut(&[u8; PAGE_BYTES], u64) -> Result<(), E>,
) -> Result<(), E> {
    let mut levels = [const { Level { page: [0; PAGE_BYTES], number: 0, slots: 0 } }; LEVELS];
    for mut run in runs(compact).map_while(Result::ok) {
        while run.len() > 0 && levels[0].number < FREE_SPACE_PARTS_MAX as usize * PART_LEAVES {
            let leaf = &mut levels[0];
            let count = run.len().min(SLOTS - leaf.slots);
            let slots = &mut leaf.page[NODES_AT + INNER_NODES + leaf.slots..][..count];
            match run {
                Run::Same(category, _) => slots.fill(category),
                Run::Literal(categories) => slots.copy_from_slice(&categories[..count]),
            }
            leaf.slots += count;
            run = run.slice(count, run.len() - count);
            for level in 0..LEVELS {
                if levels[level].slots == SLOTS {
                    finish_page(&mut levels, level, &mut write)?;
                }
            }
        }
    }
    (0..LEVELS).try_for_each(|level| finish_page(&mut levels, level, &mut write))
}

/// The whole file of a compact map.
pub fn expand_free_space(compact: &[u8]) -> Vec<u8> {
    let mut file = Vec::new();
    let Ok(()) = write_free_space(compact, |page, offset| {
        let offset = offset as usize;
        file.resize(file.len().max(offset + PAGE_BYTES), 0);
        file[offset..][..PAGE_BYTES].copy_from_slice(page);
        Ok::<(), Infallible>(())
    });
    file
}

/// The page of one level that is being filled.
struct Level {
    page: [u8; PAGE_BYTES],
    /// Its number within the level.
    number: usize,
    /// How many of its slots are filled.
    slots: usize,
}

/// Writes a level's page, enters it into the level above, and begins the next one.
fn finish_page<E>(
    levels: &mut [Level; LEVELS],
    level: usize,
    write: &mut impl FnMut(&[u8; PAGE_BYTES], u64) -> Result<(), E>,
) -> Result<(), E> {
    let Level { page, number, slots } = &mut levels[level];
    let position = position(level, *number);
    let root = complete_page(page, position, *slots);
    if root != 0 {
        write(page, (position * PAGE_BYTES) as u64)?;
        page.fill(0);
    }
    (*number, *slots) = (*number + 1, 0);
    if let Some(above) = levels.get_mut(level + 1) {
        above.page[NODES_AT + INNER_NODES + above.slots] = root;
        above.slots += 1;
    }
    Ok(())
}

fn leaf_offset(leaf: usize) -> u64 {
    (position(0, leaf) * PAGE_BYTES) as u64
}

/// Number in the file of page `number` of a level (`fsm_logical_to_physical`). Level 0 is the lowest.
fn position(level: usize, number: usize) -> usize {
    let mut below = number * SLOTS.pow(u32::try_from(level).expect("below LEVELS"));
    let mut pages = 0;
    for _ in 0..LEVELS {
        pages += below + 1;
        below /= SLOTS;
    }
    pages - level - 1
}

/// Completes a page that has only its first `slots` slots; returns the value of its root node.
fn complete_page(page: &mut [u8; PAGE_BYTES], position: usize, slots: usize) -> u8 {
    let nodes = &mut page[NODES_AT..];
    // Only the nodes above the slots change, level by level. Most maps have a few slots.
    let (mut first, mut count) = (INNER_NODES, slots);
    while first > 0 {
        (first, count) = (first / 2, count.div_ceil(2));
        for node in first..first + count {
            let child = |side: usize| nodes.get(2 * node + side).copied().unwrap_or(0);
            nodes[node] = child(1).max(child(2));
        }
    }
    let root = nodes[0];
    if root != 0 {
        // `PageInit` without special space: lower, upper, special, and page size with layout version.
        let size = u16::try_from(PAGE_BYTES).expect("8192");
        for (at, value) in [(12, 24), (14, size), (16, size), (18, size | 4)] {
            page[at..at + 2].copy_from_slice(&u16::to_le_bytes(value));
        }
        set_page_checksum(page, u32::try_from(position).expect("a relation has fewer than 2^32 blocks"));
    }
    root
}

/// Encodes the values as runs and literals. Each begins with its length as LEB128, doubled, plus 1 for a run; then follow the
/// repeated byte, or the literal bytes.
fn encode(categories: &[u8]) -> Vec<u8> {
    let mut out = alloc::vec![VERSION];
    let mut literals: &[u8] = &[];
    let mut rest = categories;
    while let Some(first) = rest.first() {
        let run = rest.iter().take_while(|category| *category == first).count();
        if run < RUN_MIN {
            let before = categories.len() - rest.len() - literals.len();
            literals = &categories[before..before + literals.len() + run];
        } else {
            Run::Literal(literals).put(&mut out);
            literals = &[];
            Run::Same(*first, run).put(&mut out);
        }
        rest = &rest[run..];
    }
    Run::Literal(literals).put(&mut out);
    out
}

/// The values of consecutive blocks.
#[derive(Clone, Copy)]
enum Run<'a> {
    /// One value, this many times.
    Same(u8, usize),
    Literal(&'a [u8]),
}

impl Run<'_> {
    fn len(self) -> usize {
        match self {
            Run::Same(_, count) => count,
            Run::Literal(categories) => categories.len(),
        }
    }

    fn slice(self, first: usize, count: usize) -> Self {
        match self {
            Run::Same(category, _) => Run::Same(category, count),
            Run::Literal(categories) => Run::Literal(&categories[first..][..count]),
        }
    }

    fn without_last_zeros(self) -> Self {
        let used = match self {
            Run::Same(0, _) => 0,
            Run::Same(_, count) => count,
            Run::Literal(categories) => categories.iter().rposition(|category| *category != 0).map_or(0, |at| at + 1),
        };
        self.slice(0, used)
    }

    fn put(self, out: &mut Vec<u8>) {
        match self {
            Run::Same(_, 0) | Run::Literal([]) => {}
            Run::Same(category, count) => {
                put_length(out, count << 1 | 1);
                out.push(category);
            }
            Run::Literal(categories) => {
                put_length(out, categories.len() << 1);
                out.extend_from_slice(categories);
            }
        }
    }
}

fn put_length(out: &mut Vec<u8>, mut value: usize) {
    while value >= 0x80 {
        out.push((value & 0x7F) as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}

/// The runs of a compact map. An error is the last item.
fn runs(compact: &[u8]) -> impl Iterator<Item = Result<Run<'_>, FreeSpaceError>> {
    let (mut rest, fault) = match compact.split_first() {
        Some((&VERSION, rest)) => (rest, None),
        Some((version, _)) => (&[][..], Some(FreeSpaceError::Version(*version))),
        None => (compact, Some(FreeSpaceError::Damaged)),
    };
    fault.map(Err).into_iter().chain(iter::from_fn(move || {
        if rest.is_empty() {
            return None;
        }
        let run = take_run(&mut rest);
        if run.is_none() {
            rest = &[];
        }
        Some(run.ok_or(FreeSpaceError::Damaged))
    }))
}

fn take_run<'a>(rest: &mut &'a [u8]) -> Option<Run<'a>> {
    let token = take_length(rest)?;
    match token & 1 {
        1 => Some(Run::Same(*rest.split_off_first()?, token >> 1)),
        _ => rest.split_off(..token >> 1).map(Run::Literal),
    }
}

/// Decodes a length of at most 5 bytes. Longer ones exceed the blocks that a relation can have.
fn take_length(rest: &mut &[u8]) -> Option<usize> {
    let mut value = 0;
    for shift in [0, 7, 14, 21, 28] {
        let (byte, behind) = rest.split_first()?;
        *rest = behind;
        value |= usize::from(byte & 0x7F) << shift;
        if byte & 0x80 == 0 {
            return Some(value);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use alloc::{vec, vec::Vec};

    use super::*;

    /// Some free space for `blocks` blocks. A page describes 4,069 of them.
    fn categories(blocks: usize) -> Vec<u8> {
        (0..blocks).map(|block| if block % 1000 < 700 { 0 } else { (block / 3 % 255) as u8 + 1 }).collect()
    }

    fn pages(file: &[u8]) -> &[[u8; PAGE_BYTES]] {
        file.as_chunks().0
    }

    fn file_of(categories: &[u8]) -> Vec<u8> {
        expand_free_space(&encode(categories))
    }

    fn part_of(file: &[u8], part: u32) -> Vec<u8> {
        let Ok(compact) = compact_free_space(part, file.len() as u64, |buffer, offset| {
            buffer.copy_from_slice(&file[offset as usize..][..buffer.len()]);
            Ok::<(), Infallible>(())
        });
        compact
    }

    fn decode(compact: &[u8]) -> Vec<u8> {
        let values = |run| match run {
            Ok(Run::Same(category, count)) => vec![category; count],
            Ok(Run::Literal(categories)) => categories.to_vec(),
            Err(error) => panic!("{error}"),
        };
        runs(compact).map(values).collect::<Vec<_>>().concat()
    }

    /// The file that a new compute gets for these parts.
    fn restored(parts: &[(u32, &[u8])], blocks: u32) -> Result<Vec<u8>, FreeSpaceError> {
        let mut joined = JoinedFreeSpace::default();
        for (part, compact) in parts {
            joined.add(*part, compact, blocks)?;
        }
        let file = expand_free_space(joined.compact());
        assert_eq!(file.len(), joined.file_pages() as usize * PAGE_BYTES);
        Ok(file)
    }

    #[test]
    fn page_positions_agree_with_postgresql() {
        // The root page, the first page of the middle level, then leaves. Behind 4,069 leaves comes the next page of the middle
        // level.
        assert_eq!([0, 1, 2, 3], [position(2, 0), position(1, 0), position(0, 0), position(0, 1)]);
        assert_eq!([4070, 4071, 4072], [position(0, 4068), position(1, 1), position(0, 4069)]);
        assert_eq!(4069, SLOTS);
    }

    #[test]
    fn leaves_round_trip_and_upper_levels_match() {
        for blocks in [1, 700, 1000, SLOTS, SLOTS + 1, 3 * SLOTS + 999, 300_000] {
            let mut wanted = categories(blocks);
            let used = wanted.iter().rposition(|category| *category != 0).map_or(0, |last| last + 1);
            wanted.truncate(used);
            let file = file_of(&wanted);
            let compact = part_of(&file, 0);
            if wanted.is_empty() {
                assert!(file.is_empty() && compact.is_empty());
                continue;
            }
            assert_eq!(Ok(file.clone()), restored(&[(0, &compact)], u32::MAX), "{blocks}");
            assert_eq!(wanted, decode(&compact), "{blocks}");
            let highest = wanted.iter().copied().max();
            let pages = pages(&file);
            assert_eq!(highest, Some(pages[0][NODES_AT]), "{blocks}: the root knows the best block");
            assert_eq!(highest, Some(pages[1][NODES_AT]), "{blocks}");
            // Each node has the higher value of its two children.
            for page in pages {
                let nodes = &page[NODES_AT..];
                for node in 0..INNER_NODES {
                    let child = |side: usize| nodes.get(2 * node + side).copied().unwrap_or(0);
                    assert_eq!(nodes[node], child(1).max(child(2)));
                }
            }
        }
    }

    /// Regression: a table above 32 GiB lost its map at each start. This one has 140 GiB, and two pages in the middle level.
    #[test]
    fn map_of_a_large_table_survives_in_parts() {
        let free =
            [(0, 9), (PART_BLOCKS - 1, 8), (PART_BLOCKS, 7), (SLOTS * SLOTS - 1, 6), (SLOTS * SLOTS, 5), (18 << 20, 4)];
        let mut wanted = vec![0; (18 << 20) + 1];
        free.iter().for_each(|(block, category)| wanted[*block] = *category);
        let file = file_of(&wanted);
        // `fsm_search`: from the root through a page of the middle level to the block.
        let slot = |page: usize, slot: usize| pages(&file)[page][NODES_AT + INNER_NODES + slot];
        assert_eq!([9, 5, 0], [slot(0, 0), slot(0, 1), slot(0, 2)]);
        assert_eq!([8, 7, 6, 5], [slot(1, 1023), slot(1, 1024), slot(1, 4068), slot(4071, 0)]);
        assert_eq!([7, 5], [slot(1026, 0), slot(4072, 0)]);

        let parts: Vec<_> = (0..free_space_parts(file.len() as u64)).map(|part| part_of(&file, part)).collect();
        assert_eq!(vec![false, false, true, false, false], parts.iter().map(Vec::is_empty).collect::<Vec<_>>());
        let stored: Vec<_> = (0..).zip(parts.iter().map(Vec::as_slice)).filter(|(_, part)| !part.is_empty()).collect();
        assert!(Ok(&file) == restored(&stored, u32::MAX).as_ref());
        // Imports of earlier releases stored a whole map as its first part.
        assert!(
            Ok(&file)
                == restored(&[(0, &encode(&wanted[..PART_BLOCKS + 1])), stored[1], stored[2], stored[3]], u32::MAX)
                    .as_ref()
        );
    }

    #[test]
    fn map_ends_with_its_relation() {
        let compact = encode(&vec![200; 3 * SLOTS]);
        assert_eq!(Ok(Vec::new()), restored(&[(0, &compact)], 0));
        for blocks in [1, 5, SLOTS, SLOTS + 7] {
            let file = restored(&[(0, &compact), (1, &compact)], u32::try_from(blocks).expect("few")).expect("valid");
            assert_eq!(position(0, (blocks - 1) / SLOTS) + 1, pages(&file).len());
            assert_eq!(vec![200; blocks], decode(&part_of(&file, 0)));
        }
    }

    #[test]
    fn parts_end_within_the_first_file_of_a_map() {
        let mut joined = JoinedFreeSpace::default();
        assert_eq!(Ok(true), joined.add(0, &[1, 0xFF, 0xFF, 0xFF, 0xFF, 0x7F, 9], u32::MAX));
        assert!((130_000..=131_072).contains(&joined.file_pages()), "{}", joined.file_pages());
        assert_eq!([0, 1, FREE_SPACE_PARTS_MAX], [2 << 13, 3 << 13, 1 << 30].map(free_space_parts));
    }

    #[test]
    fn map_of_a_small_or_uniform_table_is_small() {
        assert!(part_of(&file_of(&[0, 0, 0, 0, 0, 240]), 0).len() < 10);
        assert!(part_of(&file_of(&vec![64; 1_000_000]), 0).len() < 10);
        let worst: Vec<u8> = (0..100_000).map(|block| 1 + (block % 2) as u8).collect();
        assert!(part_of(&file_of(&worst), 0).len() < 100_010);
    }

    /// The examples of `docs/formats/free-space.md`.
    #[test]
    fn compact_maps_match_the_documented_examples() {
        assert_eq!(vec![1, 0x0B, 0, 2, 200], decode_and_encode(&[1, 0x0B, 0, 3, 200], &[0, 0, 0, 0, 0, 200]));
        let mixed = [1, 4, 0, 200, 0x0D, 64];
        assert_eq!(mixed.to_vec(), decode_and_encode(&mixed, &[0, 200, 64, 64, 64, 64, 64, 64]));
    }

    fn decode_and_encode(compact: &[u8], categories: &[u8]) -> Vec<u8> {
        assert_eq!(categories, decode(compact));
        encode(categories)
    }

    #[test]
    fn damaged_map_is_refused_without_large_allocations() {
        assert_eq!(Err(FreeSpaceError::Damaged), restored(&[(0, &[])], 10));
        assert_eq!(Err(FreeSpaceError::Version(2)), restored(&[(0, &[2, 3, 1])], 10));
        for damaged in [&[1, 3][..], &[1, 0x80], &[1, 8, 1, 2], &[1, 0xFF, 0xFF, 0xFF, 0xFF, 0xFF, 1]] {
            assert_eq!(Err(FreeSpaceError::Damaged), restored(&[(0, damaged)], 10), "{damaged:?}");
        }
        let endless = [1, 0xFF, 0xFF, 0xFF, 0xFF, 0x7F, 9];
        assert_eq!(3 * PAGE_BYTES, restored(&[(0, &endless)], 100).expect("cut").len());
    }

    #[test]
    fn garbage_gives_a_valid_or_empty_map() {
        assert!(part_of(&[7; 100], 0).is_empty());
        assert!(part_of(&vec![0; 5 * PAGE_BYTES], 0).is_empty());
        assert!(restored(&[(0, &part_of(&vec![0xA5; 3 * PAGE_BYTES], 0))], 50).is_ok());
    }
}
