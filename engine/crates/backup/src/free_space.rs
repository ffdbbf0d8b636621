//! Free-space maps: the compact form in which the page service keeps them, and the files made from it for a new compute.
//!
//! A map is advisory: a backend that takes a block from it checks the block itself. So the map may be old. But it must not name
//! blocks behind the end of its relation, and PostgreSQL has to accept its pages. Therefore only the leaves' values are kept, one
//! byte for each block, as runs; upper levels and page headers are made again. This also repairs a map that was read while
//! PostgreSQL wrote it. Layout: `src/backend/storage/freespace/README`, `freespace.c`, `fsmpage.c`. Ours:
//! `docs/formats/free-space.md`.

use alloc::vec::Vec;

use pgformat::{PAGE_BYTES, set_page_checksum};
use wal::RelFileLocator;

use crate::relations::{DEFAULT_TABLESPACE, GLOBAL_TABLESPACE};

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

/// The relation whose free-space map is the file with this path in PGDATA. `None` for other files, for maps of temporary
/// relations, and for all but the first file of a map: further files describe blocks beyond 4 TB of a relation, which no compact
/// map covers.
pub fn free_space_map_of(path: &str) -> Option<RelFileLocator> {
    let (directory, file) = path.rsplit_once('/')?;
    let relation = number(file.strip_suffix("_fsm")?)?;
    match directory {
        "global" => Some(RelFileLocator { tablespace: GLOBAL_TABLESPACE, database: 0, relation }),
        _ => {
            let database = number(directory.strip_prefix("base/")?)?;
            Some(RelFileLocator { tablespace: DEFAULT_TABLESPACE, database, relation })
        }
    }
}

/// Parses an OID as PostgreSQL writes it into a path.
fn number(text: &str) -> Option<u32> {
    let is_plain = text.bytes().all(|byte| byte.is_ascii_digit()) && !text.starts_with('0');
    text.parse().ok().filter(|_| is_plain)
}

/// The compact form of a map's file; empty if no block has free space. Ignores bytes behind the last whole page.
pub fn compact_free_space(file: &[u8]) -> Vec<u8> {
    let (pages, _) = file.as_chunks::<PAGE_BYTES>();
    let mut blocks = Vec::new();
    for leaf in 0.. {
        let Some(page) = pages.get(position(0, leaf)) else { break };
        blocks.extend_from_slice(&page[NODES_AT + INNER_NODES..]);
    }
    let used = blocks.iter().rposition(|category| *category != 0).map_or(0, |last| last + 1);
    blocks.truncate(used);
    match blocks.is_empty() {
        true => Vec::new(),
        false => encode(&blocks),
    }
}

/// The file for a compact map, limited to the first `blocks` blocks of the relation; empty if none of them has free space.
///
/// # Errors
/// `compact` is not a valid compact map.
pub fn expand_free_space(compact: &[u8], blocks: u32) -> Result<Vec<u8>, FreeSpaceError> {
    let limit = usize::try_from(blocks).unwrap_or(usize::MAX);
    let mut categories = decode(compact, limit)?;
    let used = categories.iter().rposition(|category| *category != 0).map_or(0, |last| last + 1);
    categories.truncate(used);
    Ok(file_of(&categories))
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

/// The pages that describe the first blocks of a relation with these values. Pages and upper levels are the same as
/// `fsm_rebuild_page` and `fsm_set_and_search` make. Pages without free space stay zero, which PostgreSQL treats as new pages.
fn file_of(categories: &[u8]) -> Vec<u8> {
    if categories.is_empty() {
        return Vec::new();
    }
    let last = position(0, (categories.len() - 1) / SLOTS);
    let mut pages = alloc::vec![[0; PAGE_BYTES]; last + 1];
    let mut values = categories.to_vec();
    for level in 0..LEVELS {
        let mut roots = Vec::new();
        for (number, slots) in values.chunks(SLOTS).enumerate() {
            let position = position(level, number);
            roots.push(fill_page(&mut pages[position], position, slots));
        }
        values = roots;
    }
    pages.into_flattened()
}

/// Fills a page of zeros with these slots; returns the value of its root node.
fn fill_page(page: &mut [u8; PAGE_BYTES], position: usize, slots: &[u8]) -> u8 {
    let nodes = &mut page[NODES_AT..];
    nodes[INNER_NODES..][..slots.len()].copy_from_slice(slots);
    // Only the nodes above the slots change, level by level. Most maps have a few slots, and a start expands hundreds of maps.
    let (mut first, mut count) = (INNER_NODES, slots.len());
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
            put_literals(&mut out, literals);
            literals = &[];
            put_length(&mut out, run << 1 | 1);
            out.push(*first);
        }
        rest = &rest[run..];
    }
    put_literals(&mut out, literals);
    out
}

fn put_literals(out: &mut Vec<u8>, literals: &[u8]) {
    if !literals.is_empty() {
        put_length(out, literals.len() << 1);
        out.extend_from_slice(literals);
    }
}

fn put_length(out: &mut Vec<u8>, mut value: usize) {
    while value >= 0x80 {
        out.push((value & 0x7F) as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}

/// Decodes the first `limit` values.
fn decode(compact: &[u8], limit: usize) -> Result<Vec<u8>, FreeSpaceError> {
    let (version, mut rest) = compact.split_first().ok_or(FreeSpaceError::Damaged)?;
    if *version != VERSION {
        return Err(FreeSpaceError::Version(*version));
    }
    let mut categories = Vec::new();
    while !rest.is_empty() && categories.len() < limit {
        let token = take_length(&mut rest).ok_or(FreeSpaceError::Damaged)?;
        let length = token >> 1;
        let wanted = length.min(limit - categories.len());
        match token & 1 {
            1 => {
                let (category, behind) = rest.split_first().ok_or(FreeSpaceError::Damaged)?;
                categories.resize(categories.len() + wanted, *category);
                rest = behind;
            }
            _ => {
                let (literals, behind) = rest.split_at_checked(length).ok_or(FreeSpaceError::Damaged)?;
                categories.extend_from_slice(&literals[..wanted]);
                rest = behind;
            }
        }
    }
    Ok(categories)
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

    #[test]
    fn only_maps_of_permanent_relations_are_kept() {
        let table = RelFileLocator { tablespace: 1663, database: 5, relation: 16384 };
        let shared = RelFileLocator { tablespace: 1664, database: 0, relation: 1262 };
        assert_eq!(Some(table), free_space_map_of("base/5/16384_fsm"));
        assert_eq!(Some(shared), free_space_map_of("global/1262_fsm"));
        for path in [
            "base/5/16384",
            "base/5/16384_vm",
            "base/5/16384_fsm.1",
            "base/5/t3_16384_fsm",
            "base/05/16384_fsm",
            "base/5/016384_fsm",
            "base/5/0_fsm",
            "base/5/+1_fsm",
            "base/5/_fsm",
            "base/5/99999999999_fsm",
            "base//16384_fsm",
            "base/../5/1_fsm",
            "base/5/../1_fsm",
            "base/16384_fsm",
            "global/5/1_fsm",
            "16384_fsm",
            "/global/1_fsm",
            "",
        ] {
            assert_eq!(None, free_space_map_of(path), "{path}");
        }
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
            let compact = compact_free_space(&file);
            if wanted.is_empty() {
                assert!(file.is_empty() && compact.is_empty());
                continue;
            }
            assert_eq!(Ok(file.clone()), expand_free_space(&compact, u32::MAX), "{blocks}");
            assert_eq!(wanted, decode(&compact, usize::MAX).expect("valid"), "{blocks}");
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

    #[test]
    fn map_ends_with_its_relation() {
        let compact = compact_free_space(&file_of(&vec![200; 3 * SLOTS]));
        assert_eq!(Ok(Vec::new()), expand_free_space(&compact, 0));
        for blocks in [1, 5, SLOTS, SLOTS + 7] {
            let file = expand_free_space(&compact, u32::try_from(blocks).expect("few")).expect("valid");
            assert_eq!(position(0, (blocks - 1) / SLOTS) + 1, pages(&file).len());
            assert_eq!(vec![200; blocks], decode(&compact_free_space(&file), usize::MAX).expect("valid"));
        }
    }

    #[test]
    fn map_of_a_small_or_uniform_table_is_small() {
        assert!(compact_free_space(&file_of(&[0, 0, 0, 0, 0, 240])).len() < 10);
        assert!(compact_free_space(&file_of(&vec![64; 1_000_000])).len() < 10);
        let worst: Vec<u8> = (0..100_000).map(|block| 1 + (block % 2) as u8).collect();
        assert!(compact_free_space(&file_of(&worst)).len() < 100_010);
    }

    /// The examples of `docs/formats/free-space.md`.
    #[test]
    fn compact_maps_match_the_documented_examples() {
        assert_eq!(vec![1, 0x0B, 0, 2, 200], decode_and_encode(&[1, 0x0B, 0, 3, 200], &[0, 0, 0, 0, 0, 200]));
        let mixed = [1, 4, 0, 200, 0x0D, 64];
        assert_eq!(mixed.to_vec(), decode_and_encode(&mixed, &[0, 200, 64, 64, 64, 64, 64, 64]));
    }

    fn decode_and_encode(compact: &[u8], categories: &[u8]) -> Vec<u8> {
        assert_eq!(Ok(categories.to_vec()), decode(compact, usize::MAX));
        encode(categories)
    }

    #[test]
    fn damaged_map_is_refused_without_large_allocations() {
        assert_eq!(Err(FreeSpaceError::Damaged), expand_free_space(&[], 10));
        assert_eq!(Err(FreeSpaceError::Version(2)), expand_free_space(&[2, 3, 1], 10));
        for damaged in [&[1, 3][..], &[1, 0x80], &[1, 8, 1, 2], &[1, 0xFF, 0xFF, 0xFF, 0xFF, 0xFF, 1]] {
            assert_eq!(Err(FreeSpaceError::Damaged), expand_free_space(damaged, 10), "{damaged:?}");
        }
        let endless = [1, 0xFF, 0xFF, 0xFF, 0xFF, 0x7F, 9];
        assert_eq!(3 * PAGE_BYTES, expand_free_space(&endless, 100).expect("cut").len());
    }

    #[test]
    fn garbage_gives_a_valid_or_empty_map() {
        assert!(compact_free_space(&[7; 100]).is_empty());
        assert!(compact_free_space(&vec![0; 5 * PAGE_BYTES]).is_empty());
        let wild = compact_free_space(&vec![0xA5; 3 * PAGE_BYTES]);
        assert!(expand_free_space(&wild, 50).is_ok());
    }
}
