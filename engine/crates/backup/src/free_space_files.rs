//! Chooses the free-space maps that a new PGDATA gets.

use alloc::{collections::BTreeMap, string::String, vec::Vec};

use layers::{Key, KeyKind, Metadata};
use shard::Advisory;
use wal::{Fork, RelFileLocator};

use crate::{
    free_space::{expand_free_space, free_space_map_of},
    plan::SmallFile,
};

/// Bytes of all maps in one PGDATA: enough for 256 GiB of relations. The limit keeps the time of a start independent of the
/// database's size. Relations whose map is left out grow a little before VACUUM finds their free space again.
pub const MAP_BYTES_MAX: usize = 64 << 20;

/// The page service's free-space maps, sorted by what becomes of them.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct FreeSpaceFiles {
    /// Files of maps whose relation exists, cut to the relation's length.
    pub files: Vec<SmallFile>,
    /// Paths of maps that are no longer useful: their relation was dropped, is empty or unlogged, or the map is damaged.
    pub useless: Vec<String>,
    /// Paths of maps that exceed [`MAP_BYTES_MAX`].
    pub left_out: Vec<String>,
}

/// Whether a metadata value is a free-space map.
pub fn is_free_space_map((key, value): &(Key, Vec<u8>)) -> bool {
    matches!(key.kind(), Ok(KeyKind::Metadata(Metadata::Advisory(_))))
        && Advisory::from_bytes(value).is_ok_and(|file| free_space_map_of(&file.name).is_some())
}

/// Sorts the free-space maps among the advisory files.
pub fn free_space_files(advisory: &[Advisory], forks: &[(RelFileLocator, Fork, u32)]) -> FreeSpaceFiles {
    let mut lengths: BTreeMap<RelFileLocator, u32> = forks
        .iter()
        .filter(|(_, fork, _)| *fork == Fork::Main)
        .map(|(relation, _, blocks)| (*relation, *blocks))
        .collect();
    // Unlogged relations start empty, so their map is out of date.
    for (relation, ..) in forks.iter().filter(|(_, fork, _)| *fork == Fork::Init) {
        lengths.remove(relation);
    }
    let mut sorted = FreeSpaceFiles::default();
    let mut bytes = 0;
    for file in advisory {
        let Some(relation) = free_space_map_of(&file.name) else { continue };
        let blocks = lengths.get(&relation).copied().unwrap_or(0);
        let contents = expand_free_space(&file.contents, blocks).unwrap_or_default();
        if contents.is_empty() {
            sorted.useless.push(file.name.clone());
        } else if bytes + contents.len() > MAP_BYTES_MAX {
            sorted.left_out.push(file.name.clone());
        } else {
            bytes += contents.len();
            sorted.files.push(SmallFile { path: file.name.clone(), contents });
        }
    }
    sorted
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use super::*;

    fn map(name: &str, contents: &[u8]) -> Advisory {
        Advisory { name: name.into(), contents: contents.to_vec() }
    }

    #[test]
    fn maps_of_dropped_empty_or_unlogged_relations_are_useless() {
        let relation = |relation| RelFileLocator { tablespace: 1663, database: 5, relation };
        let forks = [
            (relation(1), Fork::Main, 10),
            (relation(2), Fork::Main, 0),
            (relation(3), Fork::Main, 10),
            (relation(3), Fork::Init, 1),
            (relation(5), Fork::Main, 10),
            (relation(6), Fork::Main, 2),
        ];
        // Free space in the third block only.
        let late = [1, 4, 0, 0, 3, 200];
        let names = |range: core::ops::RangeInclusive<u32>| -> Vec<String> {
            range.map(|number| alloc::format!("base/5/{number}_fsm")).collect()
        };
        let mut advisory: Vec<Advisory> = names(1..=4).iter().map(|name| map(name, &[1, 3, 200])).collect();
        advisory.push(map("base/5/5_fsm", b"\x01\x80"));
        advisory.push(map("base/5/6_fsm", &late));
        advisory.push(map("postgresql.conf", b"work_mem = '1MB'"));

        let sorted = free_space_files(&advisory, &forks);

        assert_eq!(names(2..=6), sorted.useless);
        assert_eq!(vec!["base/5/1_fsm"], sorted.files.iter().map(|file| &*file.path).collect::<Vec<_>>());
        assert!(sorted.left_out.is_empty());
    }

    #[test]
    fn maps_are_limited_to_bytes_max() {
        let relation = |relation| RelFileLocator { tablespace: 1663, database: 5, relation };
        let forks: Vec<_> = (1..=4).map(|number| (relation(number), Fork::Main, u32::MAX)).collect();
        // 12 million blocks with the same free space: 25 MB of pages.
        let advisory: Vec<_> = (1..=4)
            .map(|number| map(&alloc::format!("base/5/{number}_fsm"), &[1, 0x81, 0xEC, 0xB7, 0x0B, 90]))
            .collect();
        let sorted = free_space_files(&advisory, &forks);
        assert_eq!((2, 2), (sorted.files.len(), sorted.left_out.len()));
    }
}
