//! Finds the position that belongs to a time, for `lakebase export --at TIME`.

use std::sync::LazyLock;

use pgtypes::Lsn;
use wal::{RecordSpec, rmgr};
use wire::page::{FindLsn, PageMessage, ReaderRole};

use crate::{
    harness::START,
    history::{HOUR, POSTGRES_EPOCH, now},
    world::{World, some_blocks},
};

/// Time of the first commit, in microseconds since 2000: an hour ago, since older commits may leave the history.
static BEGIN: LazyLock<i64> = LazyLock::new(|| now() - HOUR - POSTGRES_EPOCH);

/// End of each commit record, and the time in it.
type Ends = Vec<(Lsn, i64)>;

/// Writes commits a tenth of a second apart. Some have an earlier time than the commit before them, which PostgreSQL allows.
fn write_commits(world: &mut World, ends: &mut Ends, count: i64) {
    for _ in 0..count {
        let number = ends.len() as i64;
        let time = *BEGIN + number * 100_000 - if number % 10 == 9 { 250_000 } else { 0 };
        let payload = [&[255, 8][..], &time.to_le_bytes()].concat();
        world.writer.put(RecordSpec { rmgr: rmgr::XACT, info: 0, xid: 700 + number as u32, payload: &payload });
        ends.push((world.end(), time));
    }
    world.propose();
}

/// Compaction once replaced one in sixteen commits by an image of its page of `pg_xact`, and an image layer hid the commit at its
/// own position. Their times were lost, and an export to such a moment lacked a commit.
#[test]
fn position_of_a_time_includes_every_earlier_commit() {
    let mut world = World::new("times");
    world.server.start();
    let mut ends = Ends::new();
    for round in 0..6 {
        world.write(some_blocks(round, 50));
        // The layer ends with a commit.
        write_commits(&mut world, &mut ends, 100);
        world.freeze();
    }
    write_commits(&mut world, &mut ends, 50);
    let end = world.write([1]);
    world.server.call("POST", "/v1/compact");
    let status = world.server.status();
    assert!(status["level1_layers"].as_u64().unwrap() > 0 && status["image_layers"].as_u64().unwrap() > 1, "{status}");
    let mut reader = world.server.reader(ReaderRole::Tool);
    reader.newest(1, end).unwrap();
    for timestamp in ends.iter().flat_map(|(_, time)| [time - 1, *time]) {
        reader.send(&PageMessage::FindLsn(FindLsn { id: 1, timestamp }));
        let found = reader.next(|message| match message {
            PageMessage::LsnFound(found) => (found.lsn, found.commit_timestamp),
            other => panic!("{other:?}"),
        });
        let later = ends.iter().position(|(_, time)| *time > timestamp);
        let expected = match later {
            None => (end, ends.last().unwrap().1),
            Some(0) => (START, 0),
            Some(first) => ends[first - 1],
        };
        assert_eq!(expected, found, "{timestamp}");
    }
}

/// After a pause a page server has much WAL to ingest. It once answered with the last commit that it had ingested, so the export
/// silently lacked the later ones.
#[test]
fn position_of_a_time_waits_for_missed_commits() {
    let mut world = World::new("times-late");
    world.server.start();
    let mut ends = Ends::new();
    write_commits(&mut world, &mut ends, 10);
    world.server.kill();
    for round in 0..20 {
        world.write(some_blocks(round, 500));
        write_commits(&mut world, &mut ends, 10);
    }
    // Ingest of this much WAL waits for compaction, which runs at a low priority.
    world.server.wait_limit = "300s".to_owned();
    world.server.start();
    let mut reader = world.server.reader(ReaderRole::Tool);
    let (end, timestamp) = *ends.last().unwrap();
    reader.send(&PageMessage::FindLsn(FindLsn { id: 1, timestamp: timestamp + 1_000_000 }));
    let found = reader.next(|message| match message {
        PageMessage::LsnFound(found) => found.lsn,
        other => panic!("{other:?}"),
    });
    assert_eq!(end, found);
}
