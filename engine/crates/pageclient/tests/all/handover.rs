//! Shard maps with other shards: parents hand their ranges over to heirs.

use std::{
    cell::{Cell, RefCell},
    rc::Rc,
    time::Duration,
};

use futures_util::{
    FutureExt,
    future::{join, join3},
};
use layers::HashRange;
use pageclient::{Cause, PageClient};
use pgtypes::{Lsn, Term};
use wire::page::{NEWEST, PageErrorCode, PageMessage, ReaderRole};

use crate::support::{
    After, FakeServer, STRIPING, Shard, blocks, check, client, only_shard, put, put_failure, run, soon, within,
};

/// Half of the time for which a parent may stay connected: what ends within it has not waited for that limit.
const PROMPT: Duration = Duration::from_secs(5);
/// A read of this many blocks has stripes of every shard.
const MANY: u32 = 400;

/// The shard with number `id` and part `index` of `count` parts of the hash space.
fn part(id: u32, index: u32, count: u32) -> Shard {
    Shard { id, range: HashRange::even_part(index, count) }
}

/// A server that refuses readers, as a joining shard does, until the returned flag is set.
fn joining(shard: Shard) -> (FakeServer, Rc<Cell<bool>>) {
    let serves = Rc::new(Cell::new(false));
    let flag = Rc::clone(&serves);
    let server = FakeServer::with(shard, move |_, message, out| {
        match flag.get() {
            true => shard.answer(message, out),
            false => put_failure(0, PageErrorCode::WrongShardOwner, "joining", out),
        }
        After::GoOn
    });
    (server, serves)
}

/// A server that welcomes readers and answers nothing else. Counts the requests in the returned cell.
fn frozen(shard: Shard) -> (FakeServer, Rc<Cell<u32>>) {
    let requests = Rc::new(Cell::new(0));
    let count = Rc::clone(&requests);
    let server = FakeServer::with(shard, move |_, message, out| {
        match message {
            PageMessage::PageHello(_) => shard.answer(message, out),
            _ => count.set(count.get() + 1),
        }
        After::GoOn
    });
    (server, requests)
}

async fn connected(servers: &[&FakeServer]) -> PageClient {
    let client = client(servers);
    client.connect();
    client.progressed().until(|| client.progress()).await;
    client
}

fn replace(client: &PageClient, servers: &[&FakeServer]) {
    client.replace_shards(servers.iter().map(|server| server.place()).collect()).expect("a sound map");
}

/// Reads [`MANY`] blocks; returns the numbers of the shards that have answered.
async fn answering(client: &PageClient) -> Vec<usize> {
    let pages = client.get_pages(&blocks(0, MANY), within(PROMPT)).await.expect("pages");
    let of_shard = check(&pages.bytes, 0, MANY);
    (0..of_shard.len()).filter(|shard| of_shard[*shard] > 0).collect()
}

async fn promptly<T>(future: impl Future<Output = T>) -> T {
    driver::timeout(PROMPT, future).await.expect("no wait for the limit of a handover")
}

/// Waits until a condition holds; `run` limits the time.
async fn until(condition: impl Fn() -> bool) {
    while !condition() {
        driver::sleep(Duration::from_millis(2)).await;
    }
}

#[test]
fn parent_answers_until_each_heir_has_welcomed() {
    run(async {
        let parent = FakeServer::start(only_shard());
        let ((left, left_serves), (right, right_serves)) = (joining(part(2, 0, 2)), joining(part(3, 1, 2)));
        let client = connected(&[&parent]).await;

        replace(&client, &[&left, &right]);
        assert_eq!(vec![1], answering(&client).await);
        left_serves.set(true);
        client.progressed().until(|| (client.metadata_connections() == 2).then_some(())).await;
        assert_eq!(vec![1, 2], answering(&client).await);
        assert!(client.handed_over().now_or_never().is_none(), "the parent is still needed");

        right_serves.set(true);
        promptly(join(client.handed_over(), parent.ended(1))).await;
        assert_eq!(vec![2, 3], answering(&client).await);
        assert_eq!(1, parent.connections());
    });
}

/// The parent has the page almost ready, while the heir would have to fetch a layer first.
#[test]
fn read_under_way_ends_at_the_parent() {
    run(async {
        let (shard, held) = (only_shard(), Rc::new(RefCell::new(Vec::new())));
        let holding = Rc::clone(&held);
        // Sends the answer to a read of block 1 only with the next answer.
        let parent = FakeServer::with(shard, move |_, message, out| {
            match message {
                PageMessage::GetPages(get) if get.first_block == 1 => shard.answer(message, &mut holding.borrow_mut()),
                _ => {
                    out.append(&mut holding.borrow_mut());
                    shard.answer(message, out);
                }
            }
            After::GoOn
        });
        let (heir, _) = joining(part(2, 0, 1));
        let client = connected(&[&parent]).await;
        let (slow, next) = (blocks(1, 1), blocks(2, 1));
        let switch = async {
            until(|| !held.borrow().is_empty()).await;
            replace(&client, &[&heir]);
            // This read is sent before the first one could be repeated, whose second answer the parent would never send.
            client.get_pages(&next, soon()).await.expect("a page");
        };
        let (pages, ()) = join(client.get_pages(&slow, within(PROMPT)), switch).await;
        assert_eq!(1, check(&pages.expect("pages").bytes, 1, 1)[1]);
    });
}

#[test]
fn parent_stays_connected_while_it_has_a_read() {
    run(async {
        let ((parent, at_parent), (heir, at_heir)) = (frozen(only_shard()), frozen(part(2, 0, 1)));
        let client = connected(&[&parent]).await;
        let switch = async {
            until(|| at_parent.get() == 1).await;
            replace(&client, &[&heir]);
            until(|| at_heir.get() == 1).await;
            assert!(client.handed_over().now_or_never().is_none());
        };
        let wanted = blocks(0, 1);
        futures_util::future::select(Box::pin(client.get_pages(&wanted, soon())), Box::pin(switch)).await;
        assert_eq!(1, at_heir.get());
        promptly(join(client.handed_over(), parent.ended(1))).await;
    });
}

#[test]
fn frozen_parents_delay_no_read() {
    run(async {
        let ((left, requests), (right, _)) = (frozen(part(1, 0, 2)), frozen(part(2, 1, 2)));
        let heir = FakeServer::start(part(3, 0, 1));
        let client = connected(&[&left, &right]).await;
        let merge = async {
            until(|| requests.get() > 0).await;
            replace(&client, &[&heir]);
        };
        assert_eq!(vec![3], join(answering(&client), merge).await.0);
        promptly(join3(client.handed_over(), left.ended(1), right.ended(1))).await;
    });
}

#[test]
fn parent_that_dies_is_not_waited_for() {
    run(async {
        let parent = FakeServer::start(only_shard());
        let (heir, serves) = joining(part(2, 0, 1));
        let client = connected(&[&parent]).await;
        replace(&client, &[&heir]);
        parent.break_connections();
        promptly(client.handed_over()).await;
        serves.set(true);
        assert_eq!(vec![2], answering(&client).await);
        assert_eq!(1, parent.connections());
    });
}

#[test]
fn parent_is_given_up_if_an_heir_never_answers() {
    run(async {
        let parent = FakeServer::start(only_shard());
        let (heir, _) = joining(part(2, 0, 1));
        let client = connected(&[&parent]).await;
        replace(&client, &[&heir]);
        join(client.handed_over(), parent.ended(1)).await;
        let error = client.get_pages(&blocks(0, 1), within(Duration::from_millis(50))).await.expect_err("no shard");
        assert!(matches!(error.cause, Cause::Deadline { .. }) && error.shard.0 == 2, "{error}");
    });
}

#[test]
fn later_map_supersedes_heirs_that_have_not_answered() {
    run(async {
        let parent = FakeServer::start(only_shard());
        let ((skipped, _), (last, serves)) = (joining(part(2, 0, 1)), joining(part(3, 0, 1)));
        let client = connected(&[&parent]).await;
        replace(&client, &[&skipped]);
        replace(&client, &[&last]);
        assert_eq!(vec![1], answering(&client).await);
        assert!(client.handed_over().now_or_never().is_none(), "the parent of the first map is still needed");
        serves.set(true);
        promptly(join(client.handed_over(), parent.ended(1))).await;
        assert_eq!(vec![3], answering(&client).await);
    });
}

/// Over its connection as a replica, a writer would not learn that its term is over.
#[test]
fn change_of_role_and_end_of_the_client_end_a_handover() {
    run(async {
        for is_dropped in [false, true] {
            let parent = FakeServer::start(only_shard());
            let (heir, _) = joining(part(2, 0, 1));
            let client = connected(&[&parent]).await;
            replace(&client, &[&heir]);
            let handed_over = client.handed_over();
            let kept = (!is_dropped).then_some(client);
            kept.iter().for_each(|client| client.change_role(ReaderRole::Writer { term: Term(5) }));
            promptly(join(handed_over, parent.ended(1))).await;
        }
    });
}

/// Backpressure needs a progress at all times. The check for a log that ends too early needs the highest position ever seen.
#[test]
fn progress_is_that_of_the_parent_until_the_heir_reports() {
    const AHEAD: Lsn = Lsn(0x9000);
    run(async {
        let (shard, next) = (part(5, 0, 1), part(2, 0, 1));
        let parent = FakeServer::with(shard, move |_, message, out| {
            if let PageMessage::GetPages(_) = message {
                put(&shard.progress(AHEAD), out);
            }
            shard.answer(message, out);
            After::GoOn
        });
        let (heir, serves) = joining(next);
        let client = connected(&[&parent]).await;
        let before = client.progress();

        replace(&client, &[&heir]);
        assert_eq!(before, client.progress());
        answering(&client).await;
        assert_eq!(Some(AHEAD), client.progress().map(|progress| progress.ingested_lsn));

        serves.set(true);
        promptly(client.handed_over()).await;
        let (own, found) = (next.welcome(), client.progress().expect("known"));
        assert_eq!(
            (own.ingested_lsn, own.durable_lsn, own.horizon_lsn),
            (found.ingested_lsn, found.durable_lsn, found.horizon_lsn),
            "all three move backwards"
        );
        assert_eq!(AHEAD, client.most_ingested());
    });
}

/// Regression: connections were counted for each link, so the first one to a new owner looked like the old one.
#[test]
fn refused_file_reaches_the_heir_over_a_counted_connection() {
    run(async {
        let (shard, refusals) = (only_shard(), Rc::new(Cell::new(0)));
        let count = Rc::clone(&refusals);
        let parent = FakeServer::with(shard, move |_, message, out| {
            match message {
                PageMessage::PutAdvisory(file) => {
                    count.set(count.get() + 1);
                    put_failure(file.id, PageErrorCode::WrongShardOwner, "leaving", out);
                }
                _ => shard.answer(message, out),
            }
            After::GoOn
        });
        let (left, right) = (FakeServer::start(part(2, 0, 2)), FakeServer::start(part(3, 1, 2)));
        let client = connected(&[&parent]).await;
        assert_eq!(1, client.metadata_connections());
        let split = async {
            until(|| refusals.get() > 1).await;
            replace(&client, &[&left, &right]);
        };
        assert_eq!(Ok(Lsn(3)), join(client.put_advisory("pg_hba.conf", b"new", soon()), split).await.0);
        promptly(client.handed_over()).await;
        assert_eq!(2, client.metadata_connections());
    });
}

/// A cold start that took the lengths of half of the stripes for all would read zeros in place of the other half.
#[test]
fn lengths_metadata_and_leases_come_from_the_new_map_alone() {
    run(async {
        let (parent, requests) = frozen(only_shard());
        let (left, right) = (FakeServer::start(part(2, 0, 2)), FakeServer::start(part(3, 1, 2)));
        let client = connected(&[&parent]).await;
        let split = async {
            until(|| requests.get() == 3).await;
            replace(&client, &[&left, &right]);
        };
        let deadline = within(PROMPT);
        let asked = join3(
            client.sizes(Lsn(0x800), deadline),
            client.metadata(NEWEST, deadline),
            client.take_lease(Lsn(0x800), 60, deadline),
        );
        let ((sizes, metadata, lease), ()) = join(asked, split).await;
        let sizes = sizes.expect("lengths");
        assert_eq!((19 * STRIPING.stripe_blocks + 3, vec![]), (sizes.forks[0].blocks, sizes.gaps));
        assert_eq!(left.shard.lsn(), metadata.expect("metadata").lsn);
        assert_eq!(57, lease.expect("a lease").seconds, "shard 3 grants the shortest");
        assert_eq!(3, requests.get(), "the parent is not asked again");
    });
}
