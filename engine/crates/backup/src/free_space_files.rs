//! The names of free-space maps in the page service, and the choice of those that a new PGDATA gets.
//!
//! `pgformat` has their contents.

use alloc::{format, string::String, vec::Vec};

use layers::{Key, KeyKind, Metadata};
use pgformat::{FREE_SPACE_PARTS_MAX, JoinedFreeSpace};
use shard::Advisory;
use wal::{Fork, RelFileLocator, crc32c};

use crate::relations::{DEFAULT_TABLESPACE, GLOBAL_TABLESPACE, RelationFile, RelationPages};

/// Bytes of all maps of one PGDATA in compact form, which a compute keeps in memory. A block takes at most one byte, so this is
/// enough for 2 TiB in which hardly any block has the free space of its neighbour. Relations whose map is left out do not reuse their
/// free space until VACUUM finds it again.
pub const MAP_BYTES_MAX: usize = 256 << 20;

/// A part of a relation's free-space map, which the page service keeps as one advisory file.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct MapPart {
    pub relation: RelFileLocator,
    /// Below [`FREE_SPACE_PARTS_MAX`].
    pub number: u32,
}

/// The free-space map of a relation that exists, cut to its length.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FreeSpaceFile {
    pub relation: RelFileLocator,
    pub map: JoinedFreeSpace,
}

/// The page service's free-space maps, sorted by what becomes of them.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct FreeSpaceFiles {
    /// The maps of the PGDATA, sorted by relation.
    pub files: Vec<FreeSpaceFile>,
    /// The parts that `files` are made of, each with the CRC-32C of its contents.
    pub parts: Vec<(MapPart, u32)>,
    /// Parts that are no longer useful: their relation was dropped, is shorter or unlogged, or they are damaged. A writer hands in
    /// an empty file for each, which removes it from the page service.
    pub useless: Vec<MapPart>,
    /// The number of parts beyond [`MAP_BYTES_MAX`].
    pub left_out: usize,
}

impl MapPart {
    /// The part with this name. The first part has the path of the map's file in PGDATA. `None` for other files, such as maps of
    /// temporary relations.
    pub fn named(name: &str) -> Option<MapPart> {
        let (directory, file) = name.strip_suffix("_fsm")?.rsplit_once('/')?;
        let (relation, part) = match file.split_once('.') {
            Some((relation, part)) => (number(relation)?, number(part).filter(|part| *part < FREE_SPACE_PARTS_MAX)?),
            None => (number(file)?, 0),
        };
        let (tablespace, database) = match directory {
            "global" => (GLOBAL_TABLESPACE, 0),
            _ => (DEFAULT_TABLESPACE, number(directory.strip_prefix("base/")?)?),
        };
        Some(MapPart { relation: RelFileLocator { tablespace, database, relation }, number: part })
    }

    /// The part that a metadata value is, if any.
    pub fn of_value((key, value): &(Key, Vec<u8>)) -> Option<MapPart> {
        let is_advisory = matches!(key.kind(), Ok(KeyKind::Metadata(Metadata::Advisory(_))));
        MapPart::named(is_advisory.then(|| Advisory::name_in(value))?.ok()?)
    }

    /// Its name in the page service. All released page servers tell a map by the end of its name.
    pub fn name(self) -> String {
        let RelFileLocator { tablespace, database, relation } = self.relation;
        match (tablespace, self.number) {
            (GLOBAL_TABLESPACE, 0) => format!("global/{relation}_fsm"),
            (GLOBAL_TABLESPACE, part) => format!("global/{relation}.{part}_fsm"),
            (_, 0) => format!("base/{database}/{relation}_fsm"),
            (_, part) => format!("base/{database}/{relation}.{part}_fsm"),
        }
    }

    /// The path in PGDATA of the file that has the part.
    pub fn path(self) -> String {
        MapPart { number: 0, ..self }.name()
    }
}

impl FreeSpaceFile {
    /// Path relative to PGDATA.
    pub fn path(&self) -> String {
        MapPart { relation: self.relation, number: 0 }.path()
    }
}

/// Parses an OID as PostgreSQL writes it into a path.
fn number(text: &str) -> Option<u32> {
    let is_plain = text.bytes().all(|byte| byte.is_ascii_digit()) && !text.starts_with('0');
    text.parse().ok().filter(|_| is_plain)
}

/// Sorts the free-space maps among the advisory files. `relations` are sorted.
pub(crate) fn free_space_files(
    advisory: &[Advisory],
    relations: &[RelationFile],
    segment_blocks: u32,
    bytes_max: usize,
) -> FreeSpaceFiles {
    let mut stored: Vec<(MapPart, &[u8])> =
        advisory.iter().filter_map(|file| Some((MapPart::named(&file.name)?, &file.contents[..]))).collect();
    stored.sort_unstable_by_key(|(part, _)| *part);
    let mut sorted = FreeSpaceFiles::default();
    let mut bytes = 0;
    for parts in stored.chunk_by(|(one, _), (other, _)| one.relation == other.relation) {
        let relation = parts[0].0.relation;
        let end = relations.partition_point(|file| (file.relation, file.fork) <= (relation, Fork::Main));
        // Unlogged relations start empty, so their map is out of date.
        let is_logged = |file: &&RelationFile| file.relation == relation && file.pages == RelationPages::Service;
        let blocks =
            relations[..end].last().filter(is_logged).map_or(0, |last| last.segment * segment_blocks + last.blocks);
        let mut map = JoinedFreeSpace::default();
        for (part, compact) in parts {
            if bytes + compact.len() > bytes_max {
                sorted.left_out += 1;
            } else if map.add(part.number, compact, blocks) == Ok(true) {
                bytes += compact.len();
                sorted.parts.push((*part, crc32c(0, compact)));
            } else {
                sorted.useless.push(*part);
            }
        }
        if map.file_pages() > 0 {
            sorted.files.push(FreeSpaceFile { relation, map });
        }
    }
    sorted
}

#[cfg(test)]
mod tests {
    use alloc::{collections::BTreeSet, vec};

    use redo::Database;

    use super::*;
    use crate::relations::{Unlogged, relation_files};

    fn relation(relation: u32) -> RelFileLocator {
        RelFileLocator { tablespace: 1663, database: 5, relation }
    }

    fn map(name: &str, contents: &[u8]) -> Advisory {
        Advisory { name: name.into(), contents: contents.to_vec() }
    }

    fn sorted(advisory: &[Advisory], forks: &[(RelFileLocator, Fork, u32)], bytes_max: usize) -> FreeSpaceFiles {
        let databases = BTreeSet::from([Database { tablespace: 1663, database: 5 }]);
        let relations = relation_files(forks.iter().copied(), &databases, 131_072, Unlogged::Begin).expect("a plan");
        free_space_files(advisory, &relations, 131_072, bytes_max)
    }

    #[test]
    fn only_maps_of_permanent_relations_are_kept() {
        let shared = RelFileLocator { tablespace: 1664, database: 0, relation: 1262 };
        for (name, relation, number) in [
            ("base/5/16384_fsm", relation(16384), 0),
            ("base/5/16384.126_fsm", relation(16384), 126),
            ("global/1262_fsm", shared, 0),
            ("global/1262.1_fsm", shared, 1),
        ] {
            let part = MapPart { relation, number };
            assert_eq!((Some(part), name), (MapPart::named(name), &*part.name()));
        }
        for path in [
            "base/5/16384",
            "base/5/16384_vm",
            "base/5/16384_fsm.1",
            "base/5/16384.0_fsm",
            "base/5/16384.127_fsm",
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
            assert_eq!(None, MapPart::named(path), "{path}");
        }
    }

    #[test]
    fn maps_of_dropped_empty_or_unlogged_relations_are_useless() {
        let forks = [
            (relation(1), Fork::Main, 10),
            (relation(1), Fork::VisibilityMap, 0),
            (relation(2), Fork::Main, 0),
            (relation(3), Fork::Main, 10),
            (relation(3), Fork::Init, 1),
            (relation(5), Fork::Main, 10),
            (relation(6), Fork::Main, 2),
            (relation(7), Fork::Main, 5_000_000),
        ];
        let names = ["1", "2", "3", "4", "7.1", "7.2"].map(|name| format!("base/5/{name}_fsm"));
        let mut advisory = Vec::from(names.map(|name| map(&name, &[1, 3, 200])));
        advisory.push(map("base/5/5_fsm", b"\x01\x80"));
        // Free space in the third block only.
        advisory.push(map("base/5/6_fsm", &[1, 4, 0, 0, 3, 200]));
        advisory.push(map("postgresql.conf", b"work_mem = '1MB'"));

        let sorted = sorted(&advisory, &forks, MAP_BYTES_MAX);

        let useless: Vec<_> = sorted.useless.iter().map(|part| (part.relation.relation, part.number)).collect();
        assert_eq!(vec![(2, 0), (3, 0), (4, 0), (5, 0), (6, 0), (7, 2)], useless);
        let files: Vec<_> = sorted.files.iter().map(|file| (file.path(), file.map.file_pages())).collect();
        assert_eq!(vec![("base/5/1_fsm".into(), 3), ("base/5/7_fsm".into(), 1027)], files);
        assert_eq!((2, 0), (sorted.parts.len(), sorted.left_out));
    }

    /// Regression: the limit counted the 24 kB of each map's file, so all but 2,700 tables lost their maps.
    #[test]
    fn only_the_compact_bytes_of_maps_are_limited() {
        let forks: Vec<_> = (1..=20_000).map(|number| (relation(number), Fork::Main, 1)).collect();
        let advisory: Vec<_> = (1..=20_000).map(|number| map(&format!("base/5/{number}_fsm"), &[1, 2, 90])).collect();
        for (bytes_max, expected) in [(MAP_BYTES_MAX, (20_000, 0)), (3000, (1000, 19_000))] {
            let sorted = sorted(&advisory, &forks, bytes_max);
            assert_eq!(expected, (sorted.files.len(), sorted.left_out));
        }
    }
}
