//! Fetches the blocks that a primary has read most, a piece at a time between the reads of PostgreSQL.
//!
//! They are ordinary prefetches: a block that is local, or no longer exists, is passed over. On a replica they are filled
//! as of its own position, like any block (`fills.rs`).

use std::{collections::HashMap, rc::Rc, time::Duration};

use compute_postgres::Futex;
use pgtypes::Lsn;
use vfs_abi::{
    blocks::{FILE_BLOCKS_MAX, FileKey, FileRef, Kind, Purpose},
    buffer_sample::BlockName,
};

use super::{Cache, eviction, files::GLOBAL_TABLESPACE, warming::FIRST_NORMAL};
use crate::limits::Evict;

/// `DEFAULTTABLESPACE_OID` (pg_tablespace.dat).
const DEFAULT_TABLESPACE: u32 = 1663;
/// Most blocks that are on their way: a read of PostgreSQL waits behind 2 MiB at most.
const PIECE_BLOCKS: usize = 256;
/// A piece that takes longer has probably come from object storage, where each run of blocks is a request that all readers of the
/// page server queue behind. The next piece then has half as many runs, and after a quicker one twice as many.
const PIECE_LIMIT: Duration = Duration::from_millis(20);
const RUNS_MIN: usize = 4;
/// The fetch ends after this time, without its pauses. By then PostgreSQL has itself read the blocks that are still hot.
const FETCH_LIMIT: Duration = Duration::from_secs(120);
/// One part in this many of a list, its hottest, is fetched before the rest.
const HOTTEST_PART: usize = 32;
/// Most unlisted blocks that are fetched to join two runs. A block in a run costs a fraction of a single one.
const GAP_BLOCKS_MAX: u32 = 8;
/// How long the next piece waits for other fills to end. Without a limit, steady misses would keep the cache cold.
const YIELD_LIMIT: Duration = Duration::from_millis(2);
/// How long the next piece waits while eviction is behind, as in the checkpoint after a promotion. The reads of PostgreSQL would
/// wait until there is room for the piece.
const ROOM_LIMIT: Duration = Duration::from_secs(2);
/// How often a piece is checked if no fill ends: a prefetch may be dropped.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// A replica has caught up if it has less WAL than this to replay: from there on it skips no records (`vfs/src/skipped_replay.rs`).
const CAUGHT_UP_BYTES: u64 = 1 << 20;
/// How long a replica waits until it has caught up. After that it fetches anyway: a replica that lags has clients, too.
const CATCH_UP_LIMIT: Duration = Duration::from_secs(30);

/// A replica on which no process has waited for a block since the last piece pauses this long for each block of that piece: 1 GiB
/// then takes a minute. Replicas start after each failover and each wake, and would take most of the page servers' time from the
/// new primary.
const IDLE_PAUSE_PER_BLOCK: Duration = Duration::from_micros(400);

/// The compute that fetches.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Fetcher {
    Primary,
    Replica,
}

/// Fetches the last primary's hot blocks for a new primary.
pub async fn fetch_hot_blocks(cache: Rc<Cache>, listed: Vec<BlockName>) {
    fetch(&cache, listed, Fetcher::Primary).await;
}

/// Fetches the primary's hot blocks for a replica, once it has replayed up to about `end`. Earlier, replay would have to apply the
/// changes of these blocks instead of skipping them, and the newest tables would not exist yet. Ends at a promotion, which fetches
/// the newest list.
pub async fn fetch_hot_blocks_on_replica(cache: Rc<Cache>, listed: Vec<BlockName>, end: Lsn) {
    let began = driver::now();
    let is_behind = || end.0.saturating_sub(cache.setup.blocks.map().commit_lsn()) > CAUGHT_UP_BYTES;
    while is_behind() && driver::now().since(began) < CATCH_UP_LIMIT {
        if cache.sleep_or_end(CHECK_INTERVAL).await {
            return;
        }
    }
    fetch(&cache, listed, Fetcher::Replica).await;
}

/// Fetches the `listed` blocks, which begin with the hottest, into at most three quarters of the cache. Ends at the first failed
/// fill. Returns how long it has paused as an idle replica.
pub(super) async fn fetch(cache: &Cache, listed: Vec<BlockName>, fetcher: Fetcher) -> Duration {
    if cache.setup.limits.evict == Evict::Always {
        return Duration::ZERO;
    }
    let blocks = order_of_fetching(listed, (eviction::capacity_blocks(cache) / 4 * 3) as usize);
    let (began, map) = (driver::now(), cache.setup.blocks.map());
    let (failures, mut waits) = (map.counters().failures, map.counters().waits);
    let is_promoted = || fetcher == Fetcher::Replica && cache.setup.area.is_writer();
    let files = files_of(cache, &blocks);
    let (mut rest, mut runs_max, mut fetched) = (&blocks[..], RUNS_MIN, 0);
    let (mut pause, mut paused) = (Duration::ZERO, Duration::ZERO);
    while !rest.is_empty() && driver::now().since(began) < FETCH_LIMIT + paused {
        let piece;
        (piece, rest) = rest.split_at(piece_length(rest, runs_max));
        // Set for each piece: after a promotion, the replica's fetch may end and clear it while the primary's runs.
        cache.fetches_hot_blocks.set(true);
        let place = |name: &BlockName| Some((files[&file_key(name)]?, name.block % FILE_BLOCKS_MAX));
        let mut absent: Vec<_> = piece.iter().filter_map(place).collect();
        absent.retain(|(file, block)| map.kind_of(*file, *block) == Kind::Absent);
        driver::yield_now().await;
        if absent.is_empty() {
            continue;
        }
        let is_idle = std::mem::replace(&mut waits, map.counters().waits) == waits;
        if fetcher == Fetcher::Replica && is_idle {
            cache.sleep_or_end(pause).await;
            paused += pause;
        }
        pause = IDLE_PAUSE_PER_BLOCK * absent.len() as u32;
        let has_room = || (!eviction::is_over_limit(cache) || cache.ended.get()).then_some(());
        driver::timeout(ROOM_LIMIT, cache.evicted.until(has_room)).await;
        let is_quiet = || cache.queues.borrow().are_empty().then_some(());
        driver::timeout(YIELD_LIMIT, cache.filled.until(is_quiet)).await;
        if cache.ended.get() || is_promoted() || map.counters().failures != failures {
            break;
        }
        fetched += absent.len();
        let asked = driver::now();
        fetch_piece(cache, absent).await;
        let is_slow = driver::now().since(asked) > PIECE_LIMIT;
        runs_max = if is_slow { runs_max / 2 } else { runs_max * 2 }.clamp(RUNS_MIN, PIECE_BLOCKS);
    }
    cache.fetches_hot_blocks.set(false);
    let (total_ms, paused_ms) = (driver::now().since(began).as_millis(), paused.as_millis());
    let whose = if fetcher == Fetcher::Primary { "the last primary's" } else { "the primary's" };
    tracing::info!(wanted = blocks.len(), fetched, total_ms, paused_ms, "{whose} hot blocks are fetched");
    paused
}

/// How many of the first `blocks` make a piece of at most `runs_max` runs. Runs of catalogs do not count: every session waits for them.
fn piece_length(blocks: &[BlockName], runs_max: usize) -> usize {
    let blocks = &blocks[..blocks.len().min(PIECE_BLOCKS)];
    match blocks.partition_point(|name| name.relation < FIRST_NORMAL) {
        0 => blocks.chunk_by(are_neighbours).take(runs_max).map(<[_]>::len).sum(),
        catalogs => catalogs,
    }
}

fn are_neighbours(name: &BlockName, next: &BlockName) -> bool {
    BlockName { block: name.block.wrapping_add(1), ..*name } == *next
}

/// At most `room` blocks: the catalogs, the hottest blocks, and then the rest in runs, since neighbours share a request, a block of
/// a layer and a write. The runs pass over hotter blocks, which are there by then. Blocks without a neighbour come last.
fn order_of_fetching(mut listed: Vec<BlockName>, room: usize) -> Vec<BlockName> {
    listed.truncate(room);
    let mut spare = room - listed.len();
    let mut rest = listed.split_off(listed.len() / HOTTEST_PART);
    rest.sort_unstable();
    let mut blocks = Vec::new();
    for (at, name) in rest.iter().enumerate() {
        blocks.push(*name);
        let next = rest.get(at + 1).filter(|next| BlockName { block: name.block, ..**next } == *name);
        let gap = next.map_or(0, |next| (next.block - name.block).saturating_sub(1));
        if gap <= GAP_BLOCKS_MAX && gap as usize <= spare {
            spare -= gap as usize;
            blocks.extend((1..=gap).map(|step| BlockName { block: name.block + step, ..*name }));
        }
    }
    let mut runs: Vec<_> = blocks.chunk_by(are_neighbours).collect();
    runs.sort_by_key(|run| run.len() == 1);
    listed.extend(runs.concat());
    listed.sort_by_key(|name| name.relation >= FIRST_NORMAL);
    listed
}

/// Requests blocks, and returns when none of them is on its way any more.
async fn fetch_piece(cache: &Cache, mut piece: Vec<(FileRef, u32)>) {
    let (blocks, map) = (&cache.setup.blocks, cache.setup.blocks.map());
    for &(file, block) in &piece {
        // A process that reads the block later reports a full map.
        if map.request(file, block, block + 1, Purpose::Prefetch, &Futex).is_ok_and(|requested| requested.ring) {
            blocks.doorbell().ring();
        }
        // In the full cache of a former replica, other blocks must leave first.
        map.mark_read(file, block, block + 1);
    }
    while !piece.is_empty() && !cache.ended.get() {
        let answers = cache.answers.get();
        driver::timeout(CHECK_INTERVAL, cache.filled.until(|| (cache.answers.get() != answers).then_some(()))).await;
        while piece.pop_if(|(file, block)| map.kind_of(*file, *block) != Kind::Filling).is_some() {}
    }
}

/// The file of each block, if it exists. Looking each one up would take the map's lock, for which the agent must not wait.
fn files_of(cache: &Cache, blocks: &[BlockName]) -> HashMap<FileKey, Option<FileRef>> {
    let mut files = HashMap::new();
    for name in blocks {
        files.insert(file_key(name), None);
    }
    for (file, key, _) in cache.setup.blocks.map().files() {
        files.entry(key).and_modify(|found| *found = Some(file));
    }
    files
}

fn file_key(name: &BlockName) -> FileKey {
    let BlockName { database, relation, fork, block } = *name;
    let tablespace = if database == 0 { GLOBAL_TABLESPACE } else { DEFAULT_TABLESPACE };
    FileKey { tablespace, database, relation, fork: fork.into(), segment: block / FILE_BLOCKS_MAX }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name(relation: u32, block: u32) -> BlockName {
        BlockName { database: 5, relation, fork: 0, block }
    }

    #[test]
    fn small_gaps_within_a_relation_are_fetched_while_there_is_room() {
        let table = |blocks: &[u32]| blocks.iter().map(|block| name(20_000, *block)).collect::<Vec<_>>();
        let listed = [table(&[7, 1, 30, 4]), vec![name(20_001, 32)]].concat();
        for (room, expected) in [(100, &[1, 2, 3, 4, 5, 6, 7, 30][..]), (8, &[1, 2, 3, 4, 7, 30])] {
            assert_eq!([table(expected), vec![name(20_001, 32)]].concat(), order_of_fetching(listed.clone(), room));
        }
    }

    #[test]
    fn single_blocks_come_after_runs() {
        let listed = vec![name(20_000, 5), name(20_001, 1), name(20_001, 0)];
        assert_eq!(vec![name(20_001, 0), name(20_001, 1), name(20_000, 5)], order_of_fetching(listed, 100));
    }

    #[test]
    fn piece_has_few_runs_of_tables_but_all_of_catalogs() {
        let pairs = |relation| (0..100).flat_map(move |at| [name(relation, 10 * at), name(relation, 10 * at + 1)]);
        let blocks: Vec<_> = pairs(1259).chain(pairs(20_000)).collect();
        assert_eq!([200, 8], [&blocks[..], &blocks[200..]].map(|blocks| piece_length(blocks, 4)));
    }

    #[test]
    fn catalogs_and_the_hottest_blocks_come_first() {
        let listed = (0..63).rev().map(|block| name(20_000, block)).chain([name(1259, 0)]).collect();
        let expected = [name(1259, 0), name(20_000, 62), name(20_000, 61), name(20_000, 0)];
        assert_eq!(expected, order_of_fetching(listed, 100)[..4]);
    }
}
