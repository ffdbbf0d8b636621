//! What a file knows of its blocks after their chunk was reclaimed, and which chunks stay.

use super::*;

const LOGGED: WriteOutcome = WriteOutcome::Evictable { horizon: BASE };

fn kinds(map: &BlockMap, file: FileRef) -> Vec<Kind> {
    (0..2 * CHUNK_BLOCKS).map(|block| map.kind_of(file, block)).collect()
}

#[test]
fn blocks_keep_their_kind_through_a_reclaim_and_the_next_chunk() {
    type Step = fn(&BlockMap, FileRef);
    let cases: [(&str, u32, Step, core::ops::Range<u32>); 6] = [
        ("of the base backup", 200, |map, file| drop(fill(map, file, 5, 6)), 0..200),
        ("appended", 10, |map, file| (10..40).for_each(|block| write(map, file, block, LOGGED)), 0..40),
        ("behind holes", 0, |map, file| (120..128).for_each(|block| write(map, file, block, LOGGED)), 120..128),
        ("dropped", 3, |map, file| assert!(map.drop_write(file, 3, BASE, &Alone::default())), 0..4),
        (
            "skipped",
            3,
            |map, file| {
                let claim = map.claim_skip(file, 3, true, &Alone::default()).unwrap();
                map.finish_skip(claim, Some(BASE), &Alone::default());
            },
            0..4,
        ),
        (
            "cut off",
            200,
            |map, file| {
                fill(map, file, 5, 6);
                map.truncate(file, 70, &Alone::default());
            },
            0..70,
        ),
    ];
    for (name, absent_below, step, absent) in cases {
        let (region, signals) = (Region::new(2, 1), Alone::default());
        let map = region.map();
        let [file, other] = [1, 2].map(|relation| map.add_file(key(relation), absent_below, false, &signals).unwrap());
        step(&map, file);
        clock(&map, true);
        let kind = |block| if absent.contains(&block) { Kind::Absent } else { Kind::Pinned };
        let expected: Vec<Kind> = (0..2 * CHUNK_BLOCKS).map(kind).collect();

        assert!(map.reclaim(0, &signals), "{name}");
        write(&map, other, 0, LOGGED);
        assert_eq!(expected, kinds(&map, file), "{name}");
        map.remove_file(&key(2), &signals, drop);
        assert_eq!(1, fill(&map, file, absent.start, absent.start + 1).len(), "{name}");
        clock(&map, true);
        assert_eq!(expected, kinds(&map, file), "{name}");
    }
}

#[test]
fn chunk_stays_while_its_words_say_more_than_the_directory_could() {
    type Step = fn(&BlockMap, FileRef);
    fn spilled(map: &BlockMap, file: FileRef, outcome: WriteOutcome) {
        write(map, file, 5, outcome);
        spill(map, Reach::All);
    }
    let cases: [(&str, Step, Option<u32>); 8] = [
        ("present", |map, file| drop(fill(map, file, 5, 8)), Some(3)),
        (
            "stale",
            |map, file| {
                fill(map, file, 5, 6);
                map.divert_read(file, 5, &Alone::default());
            },
            Some(1),
        ),
        ("requested", |map, file| _ = map.request(file, 5, 6, Purpose::Read, &Alone::default()).unwrap(), None),
        ("being written", |map, file| _ = map.claim_write(file, 5, 6, true, &Alone::default()).unwrap(), None),
        ("a gap in the middle", |map, file| map.keep_local(file, 5, 6, &Alone::default()).unwrap(), None),
        ("unlogged", |map, file| spilled(map, file, WriteOutcome::Unlogged), None),
        ("uncommitted", |map, file| spilled(map, file, WriteOutcome::Evictable { horizon: BASE + 8 }), None),
        ("held", |map, file| spilled(map, file, WriteOutcome::Held { horizon: BASE, hold: Hold::Vacuums }), None),
    ];
    for (name, step, blocks) in cases {
        let (region, signals) = (Region::new(1, 1), Alone::default());
        let map = region.map();
        step(&map, map.add_file(key(1), 90, false, &signals).unwrap());

        assert_eq!((blocks, false), (map.blocks_before_reclaim(0), map.reclaim(0, &signals)), "{name}");
    }
}

/// Otherwise one large transaction would leave its chunks in the map for ever.
#[test]
fn spilled_block_comes_from_page_servers_with_its_horizon_after_a_reclaim() {
    let (region, signals) = (Region::new(1, 1), Alone::default());
    let map = region.map();
    let file = map.add_file(key(1), 90, false, &signals).unwrap();
    write(&map, file, 50, WriteOutcome::Held { horizon: BASE + 8, hold: Hold::Transactions });
    spill(&map, Reach::All);
    map.set_commit_lsn(BASE + 16);
    map.set_ended_lsn(Hold::Transactions, BASE + 16);

    assert!(map.reclaim(0, &signals));

    assert_eq!(BASE + 8, map.horizon_of(file, 50));
    let request = fill(&map, file, 50, 51)[0];
    assert_eq!((BASE + 8, false), (request.horizon, request.claim.is_spilled()));
}

#[test]
fn reclaimed_blocks_end_with_a_truncation_and_with_their_file() {
    let (region, signals) = (Region::new(1, 2), Alone::default());
    let map = region.map();
    map.set_commit_lsn(BASE + 8);
    let file = map.add_file(key(1), 0, false, &signals).unwrap();
    (0..256).for_each(|block| write(&map, file, block, WriteOutcome::Evictable { horizon: BASE + 8 }));
    clock(&map, true);
    assert!(map.reclaim(0, &signals) && map.reclaim(1, &signals));

    map.truncate(file, 100, &signals);
    assert_eq!([[Kind::Absent; 100].as_slice(), &[Kind::Pinned; 156]].concat(), kinds(&map, file));

    let successor = map.open_file(&key(1), true, || true, &signals).unwrap().unwrap();
    assert_eq!([Kind::Pinned; 256][..], kinds(&map, successor));
    assert_eq!(BASE, map.horizon_of(successor, 0));
}

/// Regression: the truncation of a file that was unlinked made holes of the absent blocks of the file that had its slot by then.
#[test]
fn truncation_of_a_removed_file_leaves_its_successor_alone() {
    let (region, signals) = (Region::new(1, 1), Alone::default());
    let map = region.map();
    let removed = map.add_file(key(1), 10, false, &signals).unwrap();
    map.remove_file(&key(1), &signals, drop);
    let successor = map.add_file(key(2), 10, false, &signals).unwrap();
    fill(&map, successor, 0, 1);

    map.truncate(removed, 0, &signals);

    assert_eq!([Kind::Present, Kind::Absent], [0, 1].map(|block| map.kind_of(successor, block)));
}

/// The words of the second chunk begin at version 0, as those of the first did.
#[test]
fn stamps_and_pages_in_transit_do_not_outlast_a_reclaim() {
    let (region, signals) = (Region::new(2, 2), Alone::default());
    let map = region.map();
    let [file, other] = [1, 2].map(|relation| map.add_file(key(relation), 10, false, &signals).unwrap());
    let first = fill(&map, file, 5, 6)[0];
    let stamp = map.stamp(file, 5, 6).unwrap();
    clock(&map, true);
    assert!(map.reclaim(0, &signals));
    fill(&map, other, 0, 1);

    let second = fill(&map, file, 5, 6)[0];

    assert_eq!(first.claim, second.claim);
    assert!(first.version != second.version && !map.is_unchanged(file, 5, 6, stamp));
    assert_eq!(second.version, map.word_and_version_of(file, 5).1);
}

#[test]
fn long_gap_takes_no_chunk() {
    let (region, signals) = (Region::new(1, 1), Alone::default());
    let map = region.map();
    let file = map.add_file(key(1), 5000, false, &signals).unwrap();

    map.keep_local(file, 100, 4000, &signals).unwrap();

    let kinds = [99, 100, 2000, 3999, 4000].map(|block| map.kind_of(file, block));
    assert_eq!([Kind::Absent, Kind::Pinned, Kind::Pinned, Kind::Pinned, Kind::Absent], kinds);
    assert_eq!(0, map.chunks_in_use());
}

#[test]
fn writes_of_further_blocks_wait_for_a_reclaim() {
    let (region, signals) = (Region::new(1, 2), Alone::default());
    let map = region.map();
    let file = map.add_file(key(1), 1000, false, &signals).unwrap();
    map.set_chunk_limit(1);
    fill(&map, file, 0, 1);
    let waits = || [0, 500].map(|block| map.lacks_room(file, block, block + 1).is_some());
    assert_eq!([false, true], waits());
    clock(&map, true);
    assert!(map.reclaim(0, &signals));
    assert_eq!([false, false], waits());
}

#[test]
fn every_entry_of_every_directory_has_a_word_of_its_own() {
    let layout = Layout::new(3, 1).unwrap();
    let of_slot = |slot| (0..1024).map(move |ordinal| layout.directory_entry(slot, ordinal));
    let mut words: Vec<usize> = (0..3).flat_map(of_slot).collect();
    words.sort_unstable();
    assert_eq!((layout.directories()..layout.chunk_heads()).collect::<Vec<_>>(), words);
}
