//! Tests the fetch of hot blocks, on a primary and on a replica.

use vfs_abi::buffer_sample::BlockName;

use super::*;
use crate::cache::hot_fetch::{Fetcher, fetch};

fn hot(block: u32) -> BlockName {
    BlockName { database: KEY.database, relation: KEY.relation, fork: 0, block }
}

/// The list begins with blocks of a dropped relation, of a segment that does not exist, and behind the end of the file.
#[test]
fn hot_blocks_fill_at_most_three_quarters_of_the_cache() {
    on_core(async {
        let (_server, address) = Server::start(|_| Say::Pages);
        let fixture = Fixture::new(&address, 4096, 16 << 20, Duration::from_secs(60));
        let stale = [BlockName { relation: 20_000, ..hot(0) }, hot(u32::MAX), hot(4096)];
        fetch_hot_blocks(fixture.cache.clone(), stale.into_iter().chain((0..4096).rev().map(hot)).collect()).await;
        let first = 4096 - (1536 - 3);
        assert!(fixture.kinds(first..4096).iter().all(|kind| *kind == Kind::Present));
        assert_eq!(1536 - 3, fixture.cache.setup.blocks.map().counters().fills);
        assert_eq!(first as u8, fixture.first_byte(first));
    });
}

/// Fetches 400 single blocks on a replica, which takes many pieces. Returns the sum of its pauses.
async fn pauses_of_replica(has_waiting_reader: bool) -> Duration {
    let reader: Rc<RefCell<Option<SharedBlocks>>> = Rc::default();
    let waiting = reader.clone();
    let (_server, address) = Server::start(move |_| {
        waiting.borrow().iter().for_each(|blocks| blocks.map().note_wait());
        Say::Pages
    });
    let shards = [(HashRange::ALL, address.as_str())];
    let fixture = Fixture::with_role(vfs_abi::ROLE_REPLICA, &shards, 4096, 0, Duration::from_secs(60));
    *reader.borrow_mut() = has_waiting_reader.then(|| fixture.cache.setup.blocks.clone());
    let (listed, began) = ((0..4000).step_by(10), driver::now());

    let paused = fetch(&fixture.cache, listed.clone().map(hot).collect(), Fetcher::Replica).await;

    assert!(fixture.kinds(listed).iter().all(|kind| *kind == Kind::Present));
    assert!(driver::now().since(began) >= paused);
    paused
}

/// A block of 8 KiB takes 0.4 ms at 20 MB/s. No pause follows the last piece, which has up to 256 blocks.
#[test]
fn idle_replica_fetches_20_mb_a_second_however_small_its_pieces_are() {
    on_core(async {
        let paused = pauses_of_replica(false).await;
        assert!(((400 - 256) * 400..400 * 400).contains(&paused.as_micros()), "{paused:?}");
    });
}

#[test]
fn replica_with_a_waiting_reader_does_not_pause() {
    on_core(async { assert_eq!(Duration::ZERO, pauses_of_replica(true).await) });
}

/// Page servers answer no prefetch here. Only one piece is on its way, and no second one follows its failure.
#[test]
fn reads_do_not_wait_behind_hot_blocks() {
    on_core(async {
        let (server, address) = Server::start(|get| if get.first_block == 4000 { Say::Pages } else { Say::Nothing });
        let fixture = Fixture::new(&address, 4096, 0, Duration::from_secs(2));
        driver::spawn(fetch_hot_blocks(fixture.cache.clone(), (0..3000).map(hot).collect()));
        wait_for("the first piece", || !server.asked.borrow().is_empty()).await;
        fixture.request(4000, 4001);
        wait_for("the read", || fixture.kinds([4000]) == [Kind::Present]).await;
        wait_for("the end of the fetch", || !fixture.cache.fetches_hot_blocks.get()).await;
        assert_eq!(256, fixture.cache.setup.blocks.map().counters().prefetches);
    });
}
