//! Moments of the history (`GET /v1/moment`), and the history by time (`retention.history`).

use std::time::{Duration, SystemTime};

use pgtypes::Lsn;
use serde_json::{Value, json};
use wal::{RecordSpec, rmgr};

use crate::{
    harness::{START, eventually},
    resharding::{begin, finish, start_ready, switch},
    world::{BLOCKS, PageServer, SHARD, World, some_blocks},
};

const SECOND: i64 = 1_000_000;
pub const HOUR: i64 = 3600 * SECOND;
/// 2000-01-01 UTC, in microseconds since 1970.
pub const POSTGRES_EPOCH: i64 = 946_684_800 * SECOND;

/// End of each commit record, and its time in microseconds since 1970.
type Commits = Vec<(Lsn, i64)>;

/// The start of the present second, in microseconds since 1970.
pub fn now() -> i64 {
    SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap().as_secs() as i64 * SECOND
}

fn commit(world: &mut World, commits: &mut Commits, times: impl IntoIterator<Item = i64>) {
    for time in times {
        let payload = [&[255, 8][..], &(time - POSTGRES_EPOCH).to_le_bytes()].concat();
        world.writer.put(RecordSpec { rmgr: rmgr::XACT, info: 0, xid: 700 + commits.len() as u32, payload: &payload });
        commits.push((world.end(), time));
    }
    world.propose();
}

/// Writes a layer of pages for each time, with a commit at that time in its middle.
fn write_rounds(world: &mut World, commits: &mut Commits, times: impl IntoIterator<Item = i64>) {
    for time in times {
        world.write(some_blocks(commits.len() as u32, 30));
        commit(world, commits, [time]);
        world.write(some_blocks(commits.len() as u32 + 100, 20));
    }
}

fn moment(server: &PageServer, query: &str) -> (u16, Value) {
    let mut found = (0, Value::Null);
    // The server waits only 2 s for safekeepers and WAL. Only a position may lie in the future for good.
    eventually("the page server to catch up", || {
        found = server.try_call("GET", &format!("/v1/moment{query}")).unwrap();
        query.starts_with("?lsn=") || found.1["error"] != "not_yet"
    });
    found
}

/// The position of a time, or the word of the error.
fn position_at(server: &PageServer, time: i64) -> Result<Lsn, String> {
    match moment(server, &format!("?time_us={time}")) {
        (200, answer) => Ok(answer["lsn"].as_str().unwrap().parse().unwrap()),
        (_, answer) => Err(answer["error"].as_str().unwrap().to_owned()),
    }
}

fn with_history(server: &mut PageServer, history: &'static str) {
    (server.history_bytes, server.lease_period) = ("64KiB".to_owned(), "1s".to_owned());
    server.rewrite =
        Box::new(move |config| config.replace("[retention]", &format!("[retention]\nhistory = {history:?}")));
}

/// Compacts until the horizon has passed `lsn`.
fn give_up_through(server: &PageServer, lsn: Lsn) {
    eventually("the horizon to rise", || {
        std::thread::sleep(Duration::from_millis(50));
        server.call("POST", "/v1/freeze");
        server.call("POST", "/v1/compact");
        server.position("horizon_lsn") > lsn
    });
}

#[test]
fn moment_tells_position_time_and_what_came_later() {
    let mut world = World::new("moment");
    world.server.start();
    let (mut commits, first) = (Commits::new(), now() - HOUR);
    write_rounds(&mut world, &mut commits, (0..5).map(|number| first + number * SECOND));
    let (end, (lsn, time)) = (world.end(), commits[1]);
    let expected = |lsn: Lsn, time: i64, commits_after: u64| {
        let answer = json!({"lsn": lsn.to_string(), "commit_ms": time / 1000, "newest_lsn": end.to_string(),
            "newest_commit_ms": commits[4].1 / 1000, "commits_after": commits_after});
        (200, answer)
    };
    for (query, expected) in [
        (String::new(), expected(end, commits[4].1, 0)),
        (format!("?time_us={}", now()), expected(end, commits[4].1, 0)),
        (format!("?time_us={}", time + SECOND - 1), expected(lsn, time, 3)),
        (format!("?time_us={}", first - 1), expected(START, 0, 5)),
        (format!("?lsn={lsn}"), expected(lsn, time, 3)),
        (format!("?lsn={}", Lsn(lsn.0 - 8)).replace('/', "%2F"), expected(Lsn(lsn.0 - 8), first, 4)),
    ] {
        assert_eq!(expected, moment(&world.server, &query), "{query}");
    }
    for (query, status, word, text) in [
        (format!("?time_us={}", now() + 60 * SECOND), 409, "in_future", "UTC"),
        (format!("?time_us={}", i64::MIN), 409, "before_history", "begins at position 0/1000000"),
        ("?lsn=0/8".to_owned(), 409, "before_history", "begins at position 0/1000000"),
        (format!("?lsn={}", end.advance(8)), 409, "not_yet", "was not ingested"),
        ("?lsn=yesterday".to_owned(), 400, "bad_request", "lsn=0/"),
        (format!("?lsn={lsn}&time_us={time}"), 400, "bad_request", "either"),
    ] {
        let (found, answer) = moment(&world.server, &query);
        assert_eq!((status, &json!(word)), (found, &answer["error"]), "{query}");
        assert!(answer["message"].as_str().unwrap().contains(text), "{query}: {answer}");
    }
}

/// A search holds 16,384 commits at a time, and counts those of 16 layers.
#[test]
fn times_are_found_among_more_commits_than_a_search_holds() {
    let mut world = World::new("moment-dense");
    world
        .server
        .settings
        .extend([("freeze_bytes", "\"64MiB\"".to_owned()), ("test_stall_compaction", "true".to_owned())]);
    world.server.start();
    let (mut commits, first) = (Commits::new(), now() - 1000 * HOUR);
    for count in [vec![20; 9], vec![40_000], vec![20; 10]].concat() {
        let numbers = commits.len() as i64..commits.len() as i64 + count;
        commit(&mut world, &mut commits, numbers.map(|number| first + number * 10 * SECOND));
        world.freeze();
    }
    let edges = [0, 179, 180, 180 + 16_383, 180 + 16_384, 40_179, 40_180];
    for at in (0..commits.len() - 1).step_by(5003).chain(edges) {
        assert_eq!(Ok(commits[at].0), position_at(&world.server, commits[at + 1].1 - 1), "commit {at}");
    }
    let counted =
        |at: usize| moment(&world.server, &format!("?lsn={}", commits[at].0)).1["commits_after"].as_u64().unwrap();
    assert_eq!(commits.len() as u64 - 201, counted(200));
    assert!(counted(0).abs_diff(commits.len() as u64) < 2000, "{}", counted(0));
}

/// Regression: a time between the last checkpoint and the horizon was answered with the horizon, which has later commits.
#[test]
fn time_before_the_history_is_refused() {
    let mut world = World::new("moment-gone");
    with_history(&mut world.server, "0s");
    world.server.history_bytes = "1MiB".to_owned();
    world.server.start();
    let (mut commits, first) = (Commits::new(), now() - HOUR);
    for round in 0..3 {
        write_rounds(&mut world, &mut commits, (0..4).map(|number| first + (round * 4 + number) * 60 * SECOND));
        world.freeze();
        world.server.call("POST", "/v1/compact");
    }
    give_up_through(&world.server, commits[7].0);
    let horizon = world.server.position("horizon_lsn");
    for pair in commits.windows(2) {
        let found = position_at(&world.server, pair[1].1 - 1);
        let refused = Err("before_history".to_owned());
        match (pair[0].0 > horizon, pair[1].0 > horizon) {
            (true, _) => assert_eq!(Ok(pair[0].0), found),
            // The record of the last commit below the horizon may be gone.
            (false, true) => assert!(found == Ok(horizon) || found == refused, "{found:?}"),
            (false, false) => assert_eq!(refused, found),
        }
    }
    eventually("the status to name the earliest time", || {
        let begin = world.server.status()["history_begins_ms"].as_i64().unwrap() * 1000;
        position_at(&world.server, begin).is_ok() && position_at(&world.server, begin - 1).is_err()
    });
}

#[test]
fn history_by_time_outlasts_splits_and_replaced_servers() {
    let mut world = World::new("history");
    world.describe();
    with_history(&mut world.server, "1min");
    world.server.start();
    world.write(0..BLOCKS);
    // The database was idle a minute ago, in the state of the fourth commit. The later commits never grow old in this test.
    let (mut commits, start) = (Commits::new(), now());
    write_rounds(&mut world, &mut commits, (0..4).map(|number| start - (9 - number) * HOUR));
    write_rounds(&mut world, &mut commits, (0..4).map(|number| start + HOUR + number));
    world.freeze();
    let parents = [world.take_server()];
    let mut heirs = begin(&parents, 0, SHARD.0 + 1, 2);
    heirs.iter_mut().for_each(|heir| with_history(heir, "1min"));
    start_ready(&mut heirs);
    switch(&heirs, 1);
    finish(&heirs[0], 2);
    for heir in &mut heirs {
        heir.kill();
        heir.lose_disk();
        heir.start();
    }
    write_rounds(&mut world, &mut commits, (4..8).map(|number| start + HOUR + number));

    for heir in &heirs {
        give_up_through(heir, commits[2].0);
    }

    let kept = commits[3].0;
    assert_eq!(Ok(kept), position_at(&heirs[0], now() - 60 * SECOND));
    assert_eq!(Err("before_history".to_owned()), position_at(&heirs[0], commits[3].1 - SECOND - 2 * HOUR));
    assert_eq!(Err("no_metadata".to_owned()), position_at(&heirs[1], start));
    world.check_shards(&heirs, kept, 3);
    eventually("the figures of the history", || {
        let begin = heirs[0].status()["history_begins_ms"].as_i64().unwrap() * 1000;
        let cost = |heir: &PageServer| heir.status()["history_bytes"].as_f64().unwrap();
        (commits[2].1..=commits[3].1).contains(&begin)
            && heirs[0].metric("history_begins_seconds") as i64 == begin / SECOND
            && heirs.iter().all(|heir| cost(heir) > 0.0 && cost(heir) == heir.metric("history_bytes"))
    });
    assert!(heirs.iter().all(|heir| heir.status()["history_bytes"].as_u64() < heir.status()["layer_bytes"].as_u64()));
}

/// Regression: replaced pages stayed in the bucket for as long as little else was written, and a GiB of history never ended.
#[test]
fn idle_shards_erase_what_is_older_than_four_weeks() {
    let mut world = World::new("erasure");
    world.describe();
    world.server.start();
    let (mut commits, start) = (Commits::new(), now());
    for _ in 0..3 {
        world.write(0..BLOCKS);
    }
    commit(&mut world, &mut commits, [start - 29 * 24 * HOUR]);
    world.write([1]);
    commit(&mut world, &mut commits, [start - 27 * 24 * HOUR]);
    world.freeze();
    let parents = [world.take_server()];
    let mut heirs = begin(&parents, 0, SHARD.0 + 1, 2);
    for heir in &mut heirs {
        with_history(heir, "1d");
        heir.history_bytes = "1GiB".to_owned();
        heir.environment.insert("LAKEBASE_TEST_ERASURE_SECONDS", "2".to_owned());
    }
    start_ready(&mut heirs);
    switch(&heirs, 1);
    finish(&heirs[0], 2);

    let kept = Lsn(commits[0].0.0 - 8);
    eventually("both shards to erase", || heirs.iter().all(|heir| heir.position("erased_lsn") == kept));

    // Half of each page compresses.
    let needed = u64::from(BLOCKS) * 4096;
    eventually("the bucket to shrink", || {
        let objects = parents.iter().chain(&heirs).flat_map(|server| server.objects_of("layers"));
        objects.filter_map(|object| Some(object.metadata().ok()?.len())).sum::<u64>() < needed * 5 / 4
    });
    world.check_shards(&heirs, commits[0].0, 3);
    assert_eq!(Ok(commits[0].0), position_at(&heirs[0], start - 28 * 24 * HOUR));
}
