//! Fetches the pages that every session needs, before the first session connects: a replica may have to take over while page
//! servers are away.
//!
//! A primary and a page server may run on the same machine and be lost together. The replica is then promoted, but no client
//! could even log in before the page server is replaced: the pages of roles, databases and the catalogs for the first statement
//! were never read here, nor was the status of the old transactions that wrote their rows.

use std::{cmp::Reverse, ops::Range, rc::Rc, time::Duration};

use compute_postgres::Futex;
use vfs_abi::{
    blocks::{BLOCK_BYTES, FileKey, FileRef, Purpose},
    slru,
};

use super::Cache;
use crate::limits::Evict;

/// Most blocks that are fetched of relations, and as many of `pg_xact`: 64 MiB, the catalogs of half a dozen databases, and more
/// transactions than the default `autovacuum_freeze_max_age`.
const BLOCKS_MAX: u64 = 8192;
/// Each of the two may take at most one part in this many of a limited cache.
const CACHE_PART: u64 = 8;
/// Most blocks that are fetched of one catalog; no session reads all catalogs of a large schema.
const CATALOG_BLOCKS: u32 = 256;
/// Blocks that are requested at once, and the pause between requests, in which the page servers answer other computes.
const PIECE_BLOCKS: u32 = 64;
const PAUSE: Duration = Duration::from_millis(2);

/// `FirstNormalObjectId` (transam.h): files with lower numbers belong to catalogs, except catalogs that were rewritten.
pub(super) const FIRST_NORMAL: u32 = 16384;
/// `Template1DbOid` and `Template0DbOid` (pg_database.dat): clients do not work in these databases.
const TEMPLATES: [u32; 2] = [1, 4];
const MAIN_FORK: u32 = 0;

/// Prefetches transaction status, the catalogs and the first block of every other file. Returns when that is done, or when this PostgreSQL becomes
/// the writer, whose own reads matter more.
pub(super) async fn warm(cache: Rc<Cache>) {
    let (blocks, limits) = (&cache.setup.blocks, &cache.setup.limits);
    if limits.evict == Evict::Always {
        return;
    }
    let blocks_max = match limits.cache_bytes {
        0 => BLOCKS_MAX,
        bytes => BLOCKS_MAX.min(bytes / BLOCK_BYTES / CACHE_PART),
    };
    let mut asked = 0;
    let status = wanted_status(blocks.map().files(), blocks_max);
    for (file, range) in status.into_iter().chain(wanted(blocks.map().files(), blocks_max)) {
        for first in range.clone().step_by(PIECE_BLOCKS as usize) {
            if asked >= PIECE_BLOCKS {
                asked = 0;
                let is_over = || cache.ended.get() || cache.setup.area.is_writer();
                let is_quiet = || (is_over() || cache.queues.borrow().are_empty()).then_some(());
                driver::sleep(PAUSE).await;
                cache.filled.until(is_quiet).await;
                if is_over() {
                    return;
                }
            }
            let end = range.end.min(first + PIECE_BLOCKS);
            match blocks.map().request(file, first, end, Purpose::Prefetch, &Futex) {
                Ok(requested) if requested.ring => blocks.doorbell().ring(),
                Ok(_) => {}
                // A process that reads these blocks later gets the same error, so a debug line is enough here.
                Err(error) => return tracing::debug!(%error, "nothing more is fetched before it is read"),
            }
            asked += end - first;
        }
    }
}

/// The files of `pg_xact`, at most `blocks_max` blocks together. The oldest come first: they are about the rows of catalogs. A row
/// that lacks its hint bits cannot be read without them, and page servers have only those hints that were logged.
fn wanted_status(files: impl Iterator<Item = (FileRef, FileKey, u32)>, blocks_max: u64) -> Vec<(FileRef, Range<u32>)> {
    let mut files: Vec<_> =
        files.filter(|(_, key, _)| *key == slru::key(slru::TRANSACTION_STATUS, key.segment)).collect();
    files.sort_by_key(|(_, key, _)| key.segment);
    let count = (blocks_max / u64::from(slru::FILE_PAGES)) as usize;
    files.into_iter().take(count).map(|(file, _, blocks)| (file, 0..blocks)).collect()
}

/// The most useful ranges of files with these lengths, at most `blocks_max` blocks together. First come the catalogs, without
/// which no client can log in: the first block of each, then the rest. Then the first block of every other file, where an index
/// begins (`BTREE_METAPAGE`, nbtree.h).
fn wanted(files: impl Iterator<Item = (FileRef, FileKey, u32)>, blocks_max: u64) -> Vec<(FileRef, Range<u32>)> {
    let mut files: Vec<_> = files
        .filter(|(_, key, _)| slru::directory(key).is_none())
        .filter(|(_, key, blocks)| *blocks > 0 && key.segment == 0 && !TEMPLATES.contains(&key.database))
        .map(|(file, key, blocks)| (file, key.relation < FIRST_NORMAL, key.fork, blocks.min(CATALOG_BLOCKS)))
        .collect();
    files.sort_by_key(|(_, is_catalog, _, blocks)| (Reverse(*is_catalog), *blocks));
    let (catalogs, others) = files.split_at(files.partition_point(|(_, is_catalog, ..)| *is_catalog));
    let first = |(file, ..): &(FileRef, bool, u32, u32)| (*file, 0..1);
    let whole = catalogs.iter().filter(|(.., fork, blocks)| *fork == MAIN_FORK && *blocks > 1);
    let rests = whole.map(|(file, .., blocks)| (*file, 1..*blocks));
    let mut left = blocks_max;
    let fits = |range: &(FileRef, Range<u32>)| {
        let count = u64::from(range.1.end - range.1.start);
        let fits = count <= left;
        left = left.saturating_sub(count);
        fits
    };
    catalogs.iter().map(first).chain(rests).chain(others.iter().map(first)).take_while(fits).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(files: &[(u32, u32, u32, u32, u32)], blocks_max: u64) -> Vec<(u32, Range<u32>)> {
        let files = (0..).zip(files).map(|(slot, &(database, relation, fork, segment, blocks))| {
            let key = FileKey { tablespace: 1663, database, relation, fork, segment };
            (FileRef { slot, incarnation: 1 }, key, blocks)
        });
        wanted(files, blocks_max).into_iter().map(|(file, range)| (file.slot, range)).collect()
    }

    #[test]
    fn catalogs_are_fetched_before_tables() {
        let files = [
            (5, 20000, 0, 0, 9000),
            (5, 20000, 0, 1, 9000),
            (5, 1259, 0, 0, 20),
            (5, 1259, 2, 0, 2),
            (1, 1259, 0, 0, 20),
            (5, 1249, 0, 0, 9000),
            (5, 1248, 0, 0, 0),
        ];
        let expected = [(3, 0..1), (2, 0..1), (5, 0..1), (2, 1..20), (5, 1..CATALOG_BLOCKS), (0, 0..1)];
        assert_eq!(expected[..], found(&files, BLOCKS_MAX));
        assert_eq!(expected[..4], found(&files, 30));
        assert_eq!(expected[..2], found(&files, 2));
    }
}
