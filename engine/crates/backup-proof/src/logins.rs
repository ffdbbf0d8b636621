//! Finds the names with which to log in, by reading `pg_authid` and `pg_database` from a page server.
//!
//! No role and no database exists in every PostgreSQL, and SQL cannot be asked before a login. Rows are read without regard to
//! their visibility, so the names are only candidates.

use std::time::Duration;

use layers::{Key, Metadata};
use pageclient::{BlockRead, ClientConfig, PageClient};
use wal::{Fork, RelFileLocator};
use wire::page::NEWEST;

use crate::Failure;

/// A page server that takes longer for one read, without sending a part of its answer, fails the verification.
const READ_TIME_MAX: Duration = Duration::from_secs(300);
const GLOBAL_TABLESPACE: u32 = 1664;
const PG_AUTHID: u32 = 1260;
const PG_DATABASE: u32 = 1262;
/// Where rows of both catalogs have the name (`pg_authid.h`, `pg_database.h`).
const NAME: std::ops::Range<usize> = 4..68;
/// Offsets of boolean columns in those rows.
const ROLSUPER: usize = 68;
const ROLCANLOGIN: usize = 72;
const DATALLOWCONN: usize = 78;

/// Names that allow a login, or once did.
pub(crate) struct Candidates {
    pub(crate) superusers: Vec<Vec<u8>>,
    pub(crate) databases: Vec<Vec<u8>>,
}

/// Reads the candidates as of the page server's newest position.
pub(crate) async fn read(config: ClientConfig) -> Result<Candidates, Failure> {
    let client = PageClient::new(config)?;
    let deadline = || driver::now().after(READ_TIME_MAX);
    let metadata = client.metadata_without_slrus(NEWEST, deadline()).await?;
    let lsn = metadata.lsn;
    let map_key = Key::metadata(Metadata::RelationMap { tablespace: GLOBAL_TABLESPACE, database: 0 });
    let (_, map) =
        metadata.values.iter().find(|(key, _)| *key == map_key).ok_or("global/pg_filenode.map is missing")?;
    let forks = client.sizes(lsn, deadline()).await?.forks;
    let read_names = async |catalog: u32, flags: &[usize]| -> Result<Vec<Vec<u8>>, Failure> {
        let missing = || format!("the catalog with OID {catalog} is missing");
        let (_, file) = pgformat::mapped_files(map).find(|(oid, _)| *oid == catalog).ok_or_else(missing)?;
        let (relation, fork) =
            (RelFileLocator { tablespace: GLOBAL_TABLESPACE, database: 0, relation: file }, Fork::Main);
        let length =
            forks.iter().find(|length| (length.relation, length.fork) == (relation, fork)).ok_or_else(missing)?;
        let mut names = Vec::new();
        for first_block in 0..length.blocks {
            let read = BlockRead { relation, fork, first_block, count: 1, request_lsn: lsn, not_modified_since: lsn };
            names.extend(names_in(&client.get_pages(&read, deadline()).await?.bytes, flags));
        }
        names.sort();
        names.dedup();
        Ok(names)
    };
    Ok(Candidates {
        superusers: read_names(PG_AUTHID, &[ROLSUPER, ROLCANLOGIN]).await?,
        databases: read_names(PG_DATABASE, &[DATALLOWCONN]).await?,
    })
}

/// The names in those rows of a heap page in which the columns at the offsets `flags` are all true.
fn names_in(page: &[u8], flags: &[usize]) -> Vec<Vec<u8>> {
    let name = |row: &[u8]| {
        let name = row.get(NAME)?.split(|byte| *byte == 0).next()?;
        flags.iter().all(|flag| row.get(*flag) == Some(&1)).then(|| name.to_vec())
    };
    pgformat::heap_rows(page).filter_map(name).collect()
}
