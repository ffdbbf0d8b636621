//! Pages of SLRUs are listed and served one by one, as of any position.

use std::ops::Range;

use layers::Slru;
use pgtypes::Lsn;
use shard::SlruPages;
use wal::{Fork, RecordSpec, rmgr};
use wire::page::{GetMetadata, GetPages, MetadataJoin, PageErrorCode, PageMessage, ReaderRole, slru_relation};

use crate::world::World;

const SLRU: Slru = Slru::CommitTimestamps;
/// The page with the last transaction id.
const LAST: u32 = u32::MAX / 819;

/// Writes the record that creates a page (`info` 0), or that removes the files before it (0x10).
fn write(world: &mut World, info: u8, page: u32) -> Lsn {
    let data = [&i64::from(page).to_le_bytes()[..], &[0; 4][..usize::from(info) / 4]].concat();
    let payload = [&[255, data.len() as u8][..], &data].concat();
    world.write_record(RecordSpec { rmgr: rmgr::COMMIT_TIMESTAMP, info, xid: 0, payload: &payload })
}

fn check(world: &World, states: &[(Lsn, Vec<Range<u32>>)]) {
    let mut reader = world.server.reader(ReaderRole::Tool);
    for (at, expected) in states {
        reader.send(&PageMessage::GetMetadata(GetMetadata { id: 1, at: *at, slrus: false }));
        let whole = reader.next(|message| match message {
            PageMessage::MetadataPart(part) => MetadataJoin::default().add(&part).unwrap(),
            other => panic!("{other:?}"),
        });
        let listed = SlruPages::of_values(&whole.unwrap().1).unwrap();
        assert_eq!(*expected, listed.runs(SLRU).collect::<Vec<_>>(), "{at}");
        for first_block in [0, 33, LAST] {
            let (relation, fork, request_lsn, not_modified_since) = (slru_relation(SLRU), Fork::Main, *at, *at);
            let get = GetPages { id: 2, relation, fork, first_block, count: 1, request_lsn, not_modified_since };
            reader.send(&PageMessage::GetPages(get));
            let exists = expected.iter().any(|run| run.contains(&first_block));
            let answer = reader.answer().1.map(|page| page.len()).map_err(|failed| failed.code);
            assert_eq!(if exists { Ok(8192) } else { Err(PageErrorCode::NoSuchBlock) }, answer, "{first_block} {at}");
        }
    }
}

/// Ingest answers for recent positions. After a restart the layers do, before and after their compaction.
#[test]
fn pages_are_listed_across_truncations_and_the_wraparound() {
    let mut world = World::new("slrus");
    world.server.start();
    let create = |world: &mut World, pages: Range<u32>| pages.map(|page| write(world, 0, page)).max().unwrap();
    let old = LAST - 2..LAST + 1;
    let mut states = vec![(create(&mut world, old.clone()), vec![old.clone()])];
    states.push((create(&mut world, 0..2), vec![0..2, old.clone()]));
    world.freeze();
    states.push((create(&mut world, 32..35), vec![0..2, 32..35, old]));
    // As in PostgreSQL, the last file stays a little longer: the numbers of its other pages reach beyond the wraparound.
    states.push((write(&mut world, 0x10, 1), vec![0..2, 32..35, LAST..LAST + 1]));
    world.freeze();
    write(&mut world, 0x10, 33);
    states.push((create(&mut world, 36..37), vec![32..35, 36..37]));
    check(&world, &states);

    world.freeze();
    for _ in 0..2 {
        world.server.kill();
        world.server.start();
        check(&world, &states);
        world.server.call("POST", "/v1/compact");
    }
}
