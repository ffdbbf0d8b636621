//! The relation files of a PGDATA.

use alloc::{collections::BTreeSet, format, string::String, vec::Vec};

use redo::Database;
use wal::{Fork, RelFileLocator};

/// The default tablespace (`DEFAULTTABLESPACE_OID`).
pub(crate) const DEFAULT_TABLESPACE: u32 = 1663;
/// The tablespace of relations that all databases share (`GLOBALTABLESPACE_OID`).
pub(crate) const GLOBAL_TABLESPACE: u32 = 1664;

/// One segment file of a relation.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RelationFile {
    /// Path relative to PGDATA.
    pub path: String,
    pub relation: RelFileLocator,
    pub fork: Fork,
    /// Number of the segment file within its fork. Its first block is `segment * Contents::segment_blocks`.
    pub segment: u32,
    /// Number of blocks in this file.
    pub blocks: u32,
    pub pages: RelationPages,
}

/// The source of a file's pages.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum RelationPages {
    /// The page service has them, under the file's relation and fork.
    Service,
    /// A local copy of the init fork's blocks, which is never fetched again: the main fork of an unlogged relation, which starts
    /// empty (`reinit.c`), or the init fork itself on a replica.
    CopyOfInit,
}

/// What unlogged relations get.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Unlogged {
    /// An empty main fork, copied from the init fork, because no recovery will make it.
    Begin,
    /// Only the init fork. Recovery removes all other forks, and copies the init fork at its end (`reinit.c`). That must work while
    /// page servers are away, so the fork is local from the start.
    InitOnly,
}

/// A relation has no place in the PGDATA.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum RelationError {
    /// The relation is in a tablespace. The log never contains the creation of one.
    #[error("relation {}/{}/{} is in a tablespace, which is not supported", .0.tablespace, .0.database, .0.relation)]
    Tablespace(RelFileLocator),
    /// The relation's database has no directory: metadata and lengths are not as of the same position, or a value was lost.
    #[error("relation {}/{}/{} is in a database that does not exist", .0.tablespace, .0.database, .0.relation)]
    Database(RelFileLocator),
    /// The init fork of an unlogged relation does not fit into one segment file. PostgreSQL's init forks have only a few blocks.
    #[error(
        "relation {}/{}/{} has an init fork of {blocks} blocks",
        relation.tablespace, relation.database, relation.relation
    )]
    InitFork {
        relation: RelFileLocator,
        /// Length of the relation's init fork.
        blocks: u32,
    },
}

/// Directory of a database, or of the shared relations.
pub(crate) fn directory(database: Database) -> Option<String> {
    match (database.tablespace, database.database) {
        (GLOBAL_TABLESPACE, 0) => Some(String::from("global")),
        (DEFAULT_TABLESPACE, database @ 1..) => Some(format!("base/{database}")),
        _ => None,
    }
}

/// The segment files of all forks, sorted by relation. Leaves out free-space maps, which are advisory files
/// (`free_space_files.rs`).
pub(crate) fn relation_files(
    forks: impl IntoIterator<Item = (RelFileLocator, Fork, u32)>,
    databases: &BTreeSet<Database>,
    segment_blocks: u32,
    unlogged: Unlogged,
) -> Result<Vec<RelationFile>, RelationError> {
    let mut all: Vec<_> = forks.into_iter().filter(|(_, fork, _)| *fork != Fork::FreeSpaceMap).collect();
    all.sort_unstable();
    let mut files = Vec::with_capacity(all.len());
    for forks in all.chunk_by(|(one, ..), (other, ..)| one == other) {
        let relation = forks[0].0;
        let database = Database { tablespace: relation.tablespace, database: relation.database };
        let directory = directory(database).ok_or(RelationError::Tablespace(relation))?;
        if database.tablespace != GLOBAL_TABLESPACE && !databases.contains(&database) {
            return Err(RelationError::Database(relation));
        }
        let mut add = |fork, blocks, pages| {
            segments(blocks, segment_blocks).for_each(|(segment, blocks)| {
                let path = file_path(&directory, relation.relation, fork, segment);
                files.push(RelationFile { path, relation, fork, segment, blocks, pages });
            });
        };
        match forks.iter().find(|(_, fork, _)| *fork == Fork::Init).map(|(.., blocks)| blocks) {
            Some(&blocks) if blocks > segment_blocks => return Err(RelationError::InitFork { relation, blocks }),
            Some(&blocks) if unlogged == Unlogged::InitOnly => add(Fork::Init, blocks, RelationPages::CopyOfInit),
            Some(&blocks) => {
                add(Fork::Main, blocks, RelationPages::CopyOfInit);
                add(Fork::Init, blocks, RelationPages::Service);
            }
            None => forks.iter().for_each(|(_, fork, blocks)| add(*fork, *blocks, RelationPages::Service)),
        }
    }
    Ok(files)
}

/// Number and length of each segment file of a fork: full ones, then the last. An empty fork has one file.
fn segments(blocks: u32, segment_blocks: u32) -> impl Iterator<Item = (u32, u32)> {
    let count = blocks.div_ceil(segment_blocks).max(1);
    (0..count).map(move |segment| (segment, (blocks - segment * segment_blocks).min(segment_blocks)))
}

/// `GetRelationPath` and `_mdfd_segpath`.
fn file_path(directory: &str, relation: u32, fork: Fork, segment: u32) -> String {
    let fork = match fork {
        Fork::Main => "",
        Fork::FreeSpaceMap => "_fsm",
        Fork::VisibilityMap => "_vm",
        Fork::Init => "_init",
    };
    match segment {
        0 => format!("{directory}/{relation}{fork}"),
        _ => format!("{directory}/{relation}{fork}.{segment}"),
    }
}

#[cfg(test)]
mod tests {
    use alloc::{vec, vec::Vec};

    use super::*;

    const SEGMENT_BLOCKS: u32 = 131_072;
    const TABLE: RelFileLocator = RelFileLocator { tablespace: 1663, database: 5, relation: 16384 };
    const SHARED: RelFileLocator = RelFileLocator { tablespace: 1664, database: 0, relation: 1262 };

    fn files(forks: &[(RelFileLocator, Fork, u32)]) -> Result<Vec<RelationFile>, RelationError> {
        let databases = BTreeSet::from([Database { tablespace: 1663, database: 5 }]);
        relation_files(forks.iter().copied(), &databases, SEGMENT_BLOCKS, Unlogged::Begin)
    }

    fn paths(forks: &[(RelFileLocator, Fork, u32)]) -> Vec<(String, u32)> {
        files(forks).expect("a plan").into_iter().map(|file| (file.path, file.blocks)).collect()
    }

    #[test]
    fn forks_are_divided_into_files_of_one_gibibyte() {
        let table = [
            (0, vec![("base/5/16384", 0)]),
            (1, vec![("base/5/16384", 1)]),
            (SEGMENT_BLOCKS, vec![("base/5/16384", SEGMENT_BLOCKS)]),
            (SEGMENT_BLOCKS + 1, vec![("base/5/16384", SEGMENT_BLOCKS), ("base/5/16384.1", 1)]),
            (
                3 * SEGMENT_BLOCKS,
                vec![
                    ("base/5/16384", SEGMENT_BLOCKS),
                    ("base/5/16384.1", SEGMENT_BLOCKS),
                    ("base/5/16384.2", SEGMENT_BLOCKS),
                ],
            ),
        ];
        for (blocks, expected) in table {
            let expected: Vec<_> = expected.into_iter().map(|(path, blocks)| (String::from(path), blocks)).collect();
            assert_eq!(expected, paths(&[(TABLE, Fork::Main, blocks)]));
        }
        let last = paths(&[(TABLE, Fork::Main, u32::MAX)]).pop().expect("files");
        assert_eq!((String::from("base/5/16384.32767"), SEGMENT_BLOCKS - 1), last);
    }

    #[test]
    fn forks_have_postgresqls_names_without_free_space_maps() {
        let forks = [
            (SHARED, Fork::Main, 1),
            (TABLE, Fork::VisibilityMap, 2),
            (TABLE, Fork::FreeSpaceMap, 3),
            (TABLE, Fork::Main, 4),
        ];
        let expected = [("base/5/16384", 4), ("base/5/16384_vm", 2), ("global/1262", 1)];
        assert_eq!(expected.map(|(path, blocks)| (String::from(path), blocks)).to_vec(), paths(&forks));
    }

    /// Without a main fork every access fails. A main fork of an earlier time would bring deleted rows back.
    #[test]
    fn unlogged_relation_starts_as_a_copy_of_its_init_fork() {
        let forks = [(TABLE, Fork::Main, 70), (TABLE, Fork::VisibilityMap, 1), (TABLE, Fork::Init, 1)];
        let files = files(&forks).expect("a plan");
        let [main, init] = &files[..] else { panic!("{files:?}") };
        assert_eq!(("base/5/16384", Fork::Main, 1), (&*main.path, main.fork, main.blocks));
        assert_eq!(RelationPages::CopyOfInit, main.pages);
        assert_eq!(("base/5/16384_init", Fork::Init, 1), (&*init.path, init.fork, init.blocks));
        assert_eq!(RelationPages::Service, init.pages);
    }

    /// Recovery removes any main fork. One that was fetched from the page service would bring back rows of a crashed server.
    #[test]
    fn replica_gets_only_init_forks_of_unlogged_relations() {
        let forks = [(TABLE, Fork::Main, 70), (TABLE, Fork::Init, 1), (SHARED, Fork::Main, 1)];
        let databases = BTreeSet::from([Database { tablespace: 1663, database: 5 }]);
        let files = relation_files(forks, &databases, SEGMENT_BLOCKS, Unlogged::InitOnly).expect("a plan");
        let paths: Vec<_> = files.iter().map(|file| &*file.path).collect();
        assert_eq!(vec!["base/5/16384_init", "global/1262"], paths);
        assert_eq!(RelationPages::CopyOfInit, files[0].pages);
    }

    #[test]
    fn relations_without_a_directory_are_refused() {
        let elsewhere = RelFileLocator { tablespace: 20_000, ..TABLE };
        let lost = RelFileLocator { database: 6, ..TABLE };
        assert_eq!(Err(RelationError::Tablespace(elsewhere)), files(&[(elsewhere, Fork::Main, 1)]));
        assert_eq!(Err(RelationError::Database(lost)), files(&[(lost, Fork::Main, 1)]));
        let huge = SEGMENT_BLOCKS + 1;
        assert_eq!(Err(RelationError::InitFork { relation: TABLE, blocks: huge }), files(&[(TABLE, Fork::Init, huge)]));
    }
}
