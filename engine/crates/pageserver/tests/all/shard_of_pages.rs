//! A page server as its readers see it: whatever dies, is lost or is damaged, a read returns the page as of its position, or an
//! error.

use std::{
    ops::Range,
    path::PathBuf,
    sync::mpsc::{self, RecvTimeoutError},
    time::Duration,
};

use layers::{Key, KeyKind};
use pgtypes::{Lsn, Term};
use wal::{RecordSpec, rmgr};
use wire::page::{GetMetadata, MetadataJoin, NEWEST, PageErrorCode, PageMessage, ReaderRole, TakeLease};

use crate::{
    harness::{self, START, eventually},
    soak::amount,
    world::{BLOCKS, RELATION, World, check_page, some_blocks},
};

/// Reads the newest and older positions, from memory and from layers, after restarts with and without the disk.
#[test]
fn pages_are_as_of_the_requested_position() {
    let mut world = World::new("positions");
    world.server.settings.insert("freeze_bytes", "\"64MiB\"".to_owned());
    world.server.start();
    world.write(0..BLOCKS);
    let first = world.end();
    world.write(some_blocks(1, 200));
    world.check_history(START, 4);

    world.freeze();
    assert_eq!(world.end(), world.server.position("durable_lsn"));
    assert_eq!(1, world.server.status()["level0_layers"]);
    world.check_history(START, 4);

    world.write(some_blocks(2, 200));
    world.server.kill();
    world.server.start();
    world.check_history(first, 4);
    world.freeze();
    world.server.kill();
    world.server.lose_disk();
    // Limit the local disk, or the server would fetch all layers at its start and read none from object storage.
    world.server.cache_bytes = "1MiB".to_owned();
    world.server.start();
    world.check_history(START, 6);
    assert!(world.server.metric("remote_reads_total") > 0.0);
}

/// One connection has many requests, each answered as soon as it is ready. A request for WAL that is not there yet waits.
#[test]
fn requests_are_answered_out_of_order() {
    let mut world = World::new("order");
    world.server.start();
    world.write(0..BLOCKS);
    let mut reader = world.server.reader(ReaderRole::Tool);
    let (position, after) = (world.end(), Lsn(world.end().0 + 8));
    let waiting = reader.request(5, 1, NEWEST, after);
    let asked: Vec<u64> = (0..BLOCKS / 64).map(|stripe| reader.request(stripe * 64, 64, NEWEST, position)).collect();
    let mut answered = Vec::new();
    for _ in &asked {
        let (id, pages) = reader.answer();
        let stripe = (id - asked[0]) as u32;
        for (number, page) in pages.unwrap().as_chunks::<8192>().0.iter().enumerate() {
            let block = stripe * 64 + number as u32;
            check_page(block, world.history[&block].last().unwrap().1, page);
        }
        answered.push(id);
    }
    answered.sort_unstable();
    assert_eq!(asked, answered);
    world.write([5]);
    let (id, page) = reader.answer();
    assert_eq!(waiting, id);
    check_page(5, world.history[&5].last().unwrap().1, &page.unwrap());

    let code = |answer: (u64, Result<Vec<u8>, wire::page::PageFailed>)| answer.1.unwrap_err().code;
    reader.request(63, 2, NEWEST, position);
    assert_eq!(PageErrorCode::BadRequest, code(reader.answer()), "two stripes");
    reader.request(BLOCKS + 5, 1, NEWEST, position);
    assert_eq!(PageErrorCode::NoSuchBlock, code(reader.answer()));
    reader.request(5, 1, Lsn(START.0 - 8), Lsn(START.0 - 8));
    assert_eq!(PageErrorCode::BelowHorizon, code(reader.answer()));
}

/// The metadata of 300 million transactions with commit timestamps, for example, exceeds the bytes that may wait for a reader.
#[test]
fn metadata_may_exceed_the_outbox_limit() {
    const PAGES: i64 = 40_000;
    fn zeroed(payload: &[u8]) -> RecordSpec<'_> {
        RecordSpec { rmgr: rmgr::COMMIT_TIMESTAMP, info: 0, xid: 0, payload }
    }
    let mut world = World::new("metadata");
    world.server.settings.insert("freeze_bytes", "\"64MiB\"".to_owned());
    world.server.start();
    let record = |page: i64| [&[255, 8][..], &page.to_le_bytes()].concat();
    (1..PAGES).for_each(|page| world.writer.put(zeroed(&record(page))));
    let end = world.write_record(zeroed(&record(PAGES)));

    let mut reader = world.server.reader(ReaderRole::Tool);
    reader.send(&PageMessage::GetMetadata(GetMetadata { id: 1, at: end, slrus: true }));
    // Enough time for the whole answer to pile up in the server, if it allowed that.
    std::thread::sleep(Duration::from_secs(2));
    let mut join = MetadataJoin::default();
    let values = loop {
        let whole = reader.next(|message| match message {
            PageMessage::MetadataPart(part) => join.add(&part).unwrap(),
            other => panic!("{other:?}"),
        });
        if let Some((_, values)) = whole {
            break values;
        }
    };
    let is_page = |key: &Key| matches!(key.kind(), Ok(KeyKind::Slru(..)));
    assert_eq!(PAGES as usize, values.iter().filter(|(key, page)| is_page(key) && page.len() == 8192).count());

    reader.send(&PageMessage::GetMetadata(GetMetadata { id: 2, at: end, slrus: false }));
    let is_list = |key: Key| layers::Slru::ALL.map(Key::slru_list).contains(&key);
    reader.next(|message| match message {
        PageMessage::MetadataPart(part) => {
            assert!(part.last && part.pieces.iter().all(|piece| !is_page(&piece.key) || is_list(piece.key)));
        }
        other => panic!("{other:?}"),
    });
}

/// Merges, images within merged layers, and image layers: pages read the same before and after compaction, and with the next
/// owner.
#[test]
fn compaction_changes_no_page() {
    let mut world = World::new("compaction");
    world.server.start();
    world.write(0..BLOCKS);
    for round in 0..amount(5, 12) {
        world.write(some_blocks(round, 200));
    }
    world.freeze();
    world.server.call("POST", "/v1/compact");
    let status = world.server.status();
    assert!(status["level1_layers"].as_u64().unwrap() > 1 && status["image_layers"].as_u64().unwrap() > 2, "{status}");
    world.check_history(START, 8);
    world.server.kill();
    world.server.lose_disk();
    world.server.start();
    world.check_history(START, 8);
}

/// Changes all pages, and compacts the layers.
fn change_and_compact(world: &mut World) {
    world.write(0..BLOCKS);
    world.freeze();
    let is_done = || world.server.try_call("POST", "/v1/compact").is_some_and(|(status, _)| status == 200);
    eventually("compaction to come to an end", is_done);
}

/// A single lost object once stopped compaction of the whole shard: all reads became slower, and ingest waited for each layer.
/// Only the key range of the lost layer waits, and it recovers when the object is restored.
#[test]
fn compaction_goes_on_around_a_lost_layer() {
    const TROUBLE: &str = "compaction leaves out what needs a lost layer";
    let mut world = World::new("around");
    world.server.start();
    (0..2).for_each(|_| change_and_compact(&mut world));
    let dump = world.server.call("GET", "/v1/layers");
    let image = dump["layers"].as_array().unwrap().iter().rev().find(|layer| layer["kind"] == "image").unwrap();
    let (shard, name) = image["id"].as_str().unwrap().split_once('/').unwrap();
    let object = world.server.objects_of("layers").into_iter().find(|path| path.ends_with(name)).unwrap();
    let away = world.objects.join("away");
    std::fs::rename(&object, &away).unwrap();
    std::fs::remove_file(world.server.layers().join(format!("{shard}-{name}.layer"))).unwrap();

    (0..3).for_each(|_| change_and_compact(&mut world));

    let status = world.server.status();
    assert!(status["level0_layers"].as_u64().unwrap() <= 1, "{status}");
    let trouble = status["troubles"][TROUBLE].as_str().unwrap();
    assert!(trouble.contains(name), "{trouble}");
    world.check(world.end());

    world.server.kill();
    std::fs::rename(&away, &object).unwrap();
    world.server.start();
    change_and_compact(&mut world);
    let status = world.server.status();
    assert!(!status["troubles"].as_object().unwrap().contains_key(TROUBLE), "{status}");
    world.check_history(START, 5);
}

/// A scan reads pages that are neighbours in a layer. A request for them needs a few reads, instead of one for each page.
#[test]
fn neighbouring_pages_are_read_together() {
    let mut world = World::new("neighbours");
    // One layer has the newest version of all pages, whatever compaction does with the other layers.
    world.server.settings.insert("freeze_bytes", "\"64MiB\"".to_owned());
    world.server.start();
    world.write(some_blocks(1, 200));
    world.freeze();
    world.write(0..BLOCKS);
    world.freeze();
    world.server.kill();
    world.server.start();
    let mut reader = world.server.reader(ReaderRole::Tool);
    let before = world.server.metric("local_reads_total");
    for first in (0..BLOCKS / 64 * 64).step_by(64) {
        reader.request(first, 64, NEWEST, world.end());
        let (_, pages) = reader.answer();
        for (block, page) in (first..).zip(pages.unwrap().as_chunks::<8192>().0) {
            check_page(block, world.history[&block].last().unwrap().1, page);
        }
    }
    let reads = world.server.metric("local_reads_total") - before;
    assert!(reads > 0.0 && reads < f64::from(BLOCKS) / 4.0, "{reads} reads");
}

/// A page stays in memory as it was sent, until its next change. Reads at older positions do not use it.
#[test]
fn finished_page_is_cached_until_it_changes() {
    let mut world = World::new("finished");
    world.server.start();
    world.write(0..BLOCKS);
    let mut reader = world.server.reader(ReaderRole::Tool);
    for round in 0..20 {
        let end = if round % 3 == 2 { world.write([8]) } else { world.write([7]) };
        for block in [7, 8, 7, 8] {
            check_page(block, world.history[&block].last().unwrap().1, &reader.newest(block, end).unwrap());
        }
        for (lsn, version) in &world.history[&7] {
            check_page(7, *version, &reader.page(7, *lsn, *lsn).unwrap());
        }
        if round == 10 {
            world.freeze();
        }
    }
}

/// A record that cannot be replayed on its page is found by the next reader of the page, or by compaction, which may be years
/// before the next reader. Each reports it once, and compaction stores the reason. Other pages are not affected.
#[test]
fn readers_and_compaction_report_poisoned_pages() {
    const BLOCK: u32 = 9;
    // `RM_HEAP_ID`, `XLOG_HEAP_DELETE`.
    const HEAP: u8 = 10;
    const DELETE: u8 = 0x10;
    let mut world = World::new("poison");
    world.server.start();
    world.write(0..BLOCKS);
    // The deletion of a row that the page does not have: a reference to the block, then `xl_heap_delete`.
    let mut payload = vec![0; 4];
    for number in [RELATION.tablespace, RELATION.database, RELATION.relation, BLOCK] {
        payload.extend_from_slice(&number.to_le_bytes());
    }
    payload.extend_from_slice(&[255, 8, 3, 0, 0, 0, 1, 0, 0, 0]);
    let bad = world.write_record(RecordSpec { rmgr: HEAP, info: DELETE, xid: 3, payload: &payload });

    let reason = format!("fork Main, block {BLOCK}: value of {bad}: ");
    let said = |world: &World| {
        let status = world.server.status();
        assert_eq!(1, status["faults"], "{status}");
        assert!(status["first_faults"][0].as_str().unwrap().contains(&reason), "{status}");
        world.server.log_text().matches("a page is poisoned").count()
    };
    let mut reader = world.server.reader(ReaderRole::Tool);
    for count in 1..=2 {
        assert_eq!(PageErrorCode::Poisoned, reader.newest(BLOCK, bad).unwrap_err().code);
        assert_eq!(f64::from(count), world.server.metric("poisoned_total"));
    }
    assert_eq!(1, said(&world));

    // A new process, in which compaction reads the page before any reader does.
    world.server.kill();
    world.server.start();
    for round in 0..amount(5, 12) {
        world.write(some_blocks(round, 200).filter(|block| *block != BLOCK));
    }
    world.freeze();
    world.server.call("POST", "/v1/compact");
    assert!(world.server.status()["image_layers"].as_u64().unwrap() > 2);
    assert!(world.server.metric("poisoned_total") >= 1.0);
    assert_eq!(2, said(&world));
    let failed = world.server.reader(ReaderRole::Tool).newest(BLOCK, bad).unwrap_err();
    assert!(failed.code == PageErrorCode::Poisoned && failed.text.contains(&format!("value of {bad}: ")), "{failed:?}");
    assert_eq!(2, said(&world), "the same page");

    world.write([BLOCK]);
    world.check(world.end());
}

/// The earlier owner stops, whatever it was doing, and its late writes do no harm.
#[test]
fn new_owner_stops_the_previous_one() {
    let mut world = World::new("owners");
    world.server.start();
    world.write(0..BLOCKS);
    world.freeze();
    let mut second = world.server.another("b");
    second.start();
    world.write(some_blocks(1, 300));
    assert_eq!((Some(3), None), world.server.wait_end());
    assert!(world.server.log_text().contains("another owner"), "{}", world.server.log_text());
    std::mem::swap(&mut world.server, &mut second);
    world.freeze();
    world.check_history(START, 5);

    second.spawn();
    assert_eq!((Some(3), None), second.wait_end(), "an older generation starts");
    world.check(world.end());
}

/// Object storage fails half of the time, sometimes does not answer, and is away for a while. Ingest goes on, and everything
/// becomes durable in the end.
#[test]
fn ingest_survives_failing_object_storage() {
    let mut world = World::new("storage");
    let faults = "seed:7,fail:20,after:20,outage:1500+2000";
    world.server.environment.insert("LAKEBASE_STORAGE_FAULTS", faults.to_owned());
    world.server.start();
    world.write(0..BLOCKS);
    for round in 0..amount(8, 20) {
        world.write(some_blocks(round, 50));
        world.check(world.end());
    }
    world.freeze();
    let attempts = r#"storage_attempts_total{operation="put_new"}"#;
    // On a busy machine the outage can pass before the first upload, and few uploads have failed by now.
    let mut round = 20;
    eventually("uploads to be repeated", || {
        round += 1;
        world.write(some_blocks(round, 50));
        world.freeze();
        world.server.metric(attempts) > 5.0
    });
    world.server.kill();
    world.server.environment.clear();
    world.server.lose_disk();
    world.server.start();
    world.check_history(START, 5);
}

fn files(directory: PathBuf) -> Vec<PathBuf> {
    let mut files: Vec<_> = std::fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path()).collect();
    files.sort();
    files
}

fn flip_bits(path: &PathBuf) {
    let mut bytes = std::fs::read(path).unwrap();
    let end = bytes.len();
    // Damages every block, but neither the index nor header and trailer.
    for at in (100..end * 3 / 4).step_by(1000) {
        bytes[at] ^= 4;
    }
    std::fs::write(path, bytes).unwrap();
}

/// Range of the index in a layer file (`docs/formats/layers.md`, Trailer).
fn index_of(file: &[u8]) -> Range<usize> {
    let end = file.len() - layers::TRAILER_BYTES;
    u64::from_le_bytes(file[end + 24..end + 32].try_into().unwrap()) as usize..end
}

/// Changes a single bit, in the index.
fn flip_bit_of_index(path: &PathBuf) {
    let mut bytes = std::fs::read(path).unwrap();
    let index = index_of(&bytes);
    bytes[(index.start + index.end) / 2] ^= 4;
    std::fs::write(path, bytes).unwrap();
}

/// A damaged local copy is fetched again. If the object is damaged, the reads that need it fail and name it; all others succeed.
#[test]
fn damaged_layers_are_found_and_named() {
    let mut world = World::new("damage");
    world.server.settings.insert("freeze_bytes", "\"64MiB\"".to_owned());
    world.server.start();
    world.write(0..BLOCKS);
    world.freeze();
    let old = world.end();
    world.write(0..BLOCKS / 2);
    world.freeze();
    world.server.kill();
    files(world.server.layers()).iter().for_each(flip_bits);
    world.server.start();
    world.check_history(START, 3);
    assert!(world.server.metric("damaged_files_total") > 0.0);

    world.server.kill();
    world.server.lose_disk();
    let objects = world.objects.join(format!("{}/shards/00000007/layers", harness::log()));
    let first =
        files(objects).into_iter().find(|path| path.to_str().unwrap().ends_with("0000000000000001-0000000000000001"));
    flip_bits(&first.unwrap());
    world.server.start();
    let mut reader = world.server.reader(ReaderRole::Tool);
    let mut failures = 0;
    for block in BLOCKS / 2..BLOCKS {
        match reader.page(block, NEWEST, old) {
            Ok(page) => check_page(block, world.history[&block].last().unwrap().1, &page),
            Err(failed) => {
                failures += 1;
                assert_eq!(PageErrorCode::LayerLost, failed.code, "{failed:?}");
                assert!(failed.text.contains("0000000000000001-0000000000000001"), "{failed:?}");
            }
        }
    }
    assert!(failures > BLOCKS / 4, "{failures}");
    check_page(3, world.history[&3].last().unwrap().1, &reader.newest(3, old).unwrap());
    assert_eq!(1, world.server.status()["lost_layers"].as_object().unwrap().len());
    let end = world.write([3]);
    check_page(3, world.history[&3].last().unwrap().1, &reader.newest(3, end).unwrap());
}

/// A bad sector, or a removed file: a layer that waits for its upload can no longer be read. The upload was once tried for ever,
/// so nothing became durable, and safekeepers kept all WAL.
#[test]
fn layer_lost_before_its_upload_is_made_again() {
    let mut world = World::new("gone");
    world.server.start();
    let objects = world.objects.join(format!("{}/shards/00000007/layers", harness::log()));
    let away = objects.with_file_name("away");
    std::fs::rename(&objects, &away).unwrap();
    std::fs::write(&objects, "not a directory").unwrap();
    world.write(0..BLOCKS);
    let waiting = world.server.layers().join("00000007-0000000000000001-0000000000000001.layer");
    eventually("a layer that waits", || waiting.exists());
    std::fs::remove_file(&waiting).unwrap();
    std::fs::remove_file(&objects).unwrap();

    assert_eq!((Some(3), None), world.server.wait_end());
    assert!(world.server.log_text().contains("damaged on its way to object storage"), "{}", world.server.log_text());
    // The server may have created the directory again.
    if objects.exists() {
        std::fs::remove_dir_all(&objects).unwrap();
    }
    std::fs::rename(&away, &objects).unwrap();
    world.server.start();
    world.freeze();
    world.check_history(START, 3);
}

/// Without the index it is unknown which pages a layer has. The index is then read from the object. If that is damaged, too, no
/// page that the layer may have is taken for empty.
#[test]
fn damaged_index_is_found_and_named() {
    const LAYER: &str = "0000000000000001-0000000000000001";
    let mut world = World::new("index");
    world.server.settings.insert("freeze_bytes", "\"64MiB\"".to_owned());
    world.server.start();
    world.write(0..BLOCKS);
    world.freeze();
    world.server.kill();
    files(world.server.layers()).iter().for_each(flip_bit_of_index);
    world.server.start();
    assert!(world.server.metric("damaged_files_total") > 0.0);
    world.check_history(START, 3);

    world.server.kill();
    world.server.lose_disk();
    let object = world.server.objects_of("layers").into_iter().find(|path| path.to_str().unwrap().ends_with(LAYER));
    let object = object.unwrap();
    let sound = std::fs::read(&object).unwrap();
    flip_bit_of_index(&object);
    world.server.start();
    let mut reader = world.server.reader(ReaderRole::Tool);
    for block in 0..BLOCKS {
        let failed = reader.newest(block, world.end()).unwrap_err();
        assert_eq!(PageErrorCode::LayerLost, failed.code, "block {block}: {failed:?}");
        assert!(failed.text.contains(LAYER) && failed.text.contains("its object is damaged"), "{failed:?}");
    }
    let status = world.server.status();
    let lost = status["lost_layers"].as_object().unwrap();
    assert!(lost.len() == 1 && lost.keys().all(|layer| layer.ends_with(LAYER)), "{status}");
    assert!(status["troubles"].as_object().unwrap().contains_key("nothing is made durable"), "{status}");

    std::fs::write(&object, sound).unwrap();
    world.server.kill();
    world.server.start();
    world.check_history(START, 3);
}

/// An interrupted copy of the bucket can leave a truncated object. The server once took it for object storage that does not
/// answer, and waited for ever at its start, although all other layers were intact.
#[test]
fn truncated_object_is_lost_and_named() {
    const LAYER: &str = "0000000000000001-0000000000000001";
    let mut world = World::new("cut");
    world.server.settings.insert("freeze_bytes", "\"64MiB\"".to_owned());
    world.server.start();
    world.write(0..BLOCKS);
    world.freeze();
    world.server.kill();
    world.server.lose_disk();
    let object = world.server.objects_of("layers").into_iter().find(|path| path.to_str().unwrap().ends_with(LAYER));
    let object = object.unwrap();
    let sound = std::fs::read(&object).unwrap();
    for length in [sound.len() / 2, 0] {
        std::fs::write(&object, &sound[..length]).unwrap();
        world.server.start();
        let failed = world.server.reader(ReaderRole::Tool).newest(0, world.end()).unwrap_err();
        assert_eq!(PageErrorCode::LayerLost, failed.code, "{failed:?}");
        assert!(failed.text.contains(LAYER) && failed.text.contains("its object is damaged"), "{failed:?}");
        world.server.kill();
    }

    std::fs::write(&object, sound).unwrap();
    world.server.start();
    world.check_history(START, 3);
}

/// Once safekeepers report the next term, a replaced writer can no longer read.
#[test]
fn writer_of_an_earlier_term_is_refused() {
    let mut world = World::new("term");
    world.server.start();
    let end = world.write(0..BLOCKS);
    let mut reader = world.server.reader(ReaderRole::Writer { term: Term(1) });
    assert!(reader.newest(1, end).is_ok());
    world.cluster.fence(2, pgtypes::WriterId([2; 16]));
    eventually("the page server to hear of term 2", || world.server.status()["term"] == "2");
    assert_eq!(PageErrorCode::StaleTerm, reader.newest(1, end).unwrap_err().code);
    let mut late = world.server.reader(ReaderRole::Writer { term: Term(1) });
    assert_eq!(PageErrorCode::StaleTerm, late.answer().1.unwrap_err().code);
    assert!(world.server.reader(ReaderRole::Replica).newest(1, end).is_ok());
}

/// After the death of a safekeeper, the next one sends the remaining WAL.
#[test]
fn wal_comes_from_another_safekeeper() {
    let mut world = World::new("switch");
    world.server.start();
    world.write(0..BLOCKS);
    world.check(world.end());
    let source = world.server.status()["source"].as_str().unwrap().to_owned();
    let victim = world.cluster.safekeepers.iter_mut().find(|s| source.ends_with(&format!(":{}", s.append))).unwrap();
    victim.kill();
    world.write(some_blocks(1, 100));
    world.check(world.end());
    assert_ne!(source, world.server.status()["source"].as_str().unwrap());
}

/// Regression: a machine failed that ran a page server and the first safekeeper in the list. The next page server tried that
/// safekeeper first, and got no WAL for a second.
#[test]
fn new_page_server_starts_with_a_live_safekeeper() {
    let mut world = World::new("answers");
    world.cluster.safekeepers[0].kill();
    world.server.start();
    world.write(0..BLOCKS);
    world.check(world.end());
    assert_eq!("", world.server.status()["source_error"].as_str().unwrap());
}

/// Layers whose local copies were evicted are read from object storage.
#[test]
fn local_files_stay_within_their_limit() {
    let mut world = World::new("cache");
    world.server.start();
    world.server.kill();
    world.server.cache_bytes = "1MiB".to_owned();
    world.server.start();
    world.write(0..BLOCKS);
    for round in 0..8 {
        world.write(some_blocks(round, 100));
    }
    // Ingest waits for room that compaction has, which runs at a low priority.
    let is_ingested = || world.server.position("ingested_lsn") >= world.end();
    crate::harness::within(std::time::Duration::from_secs(300), "ingest", is_ingested);
    world.freeze();
    eventually("files to go", || world.server.status()["local_bytes"].as_u64().unwrap() <= 1 << 20);
    assert!(world.server.metric("evictions_total") > 0.0);
    world.check_history(START, 5);
    assert!(world.server.metric("remote_reads_total") > 0.0);
}

/// Only one safekeeper feeds a shard, but all of them keep WAL for it. Each gets the durable position, also after it was down.
#[test]
fn every_safekeeper_gets_the_durable_position() {
    let mut world = World::new("progress");
    world.server.start();
    world.write(0..BLOCKS);
    world.freeze();
    let told = |world: &World, end: Lsn| {
        world.cluster.safekeepers.iter().filter(|safekeeper| safekeeper.child.is_some()).all(|safekeeper| {
            safekeeper.call("GET", &harness::log_path(), None)["shards"][0]["durable_lsn"] == end.to_string()
        })
    };
    eventually("all safekeepers to hear", || told(&world, world.end()));

    let source = world.server.status()["source"].as_str().unwrap().to_owned();
    let away = world.cluster.safekeepers.iter().position(|s| !source.ends_with(&format!(":{}", s.append))).unwrap();
    world.cluster.safekeepers[away].kill();
    world.write(some_blocks(1, 100));
    world.freeze();
    eventually("the two others to hear", || told(&world, world.end()));
    world.cluster.safekeepers[away].start();
    eventually("the one that was away to hear", || told(&world, world.end()));
}

/// Older layers are removed from disk and object storage unless a reader has a lease. The history that is kept reads the same,
/// also with the next owner.
#[test]
fn history_is_removed_unless_leased() {
    let mut world = World::new("garbage");
    world.server.history_bytes = "256KiB".to_owned();
    world.server.start();
    world.write(0..BLOCKS);
    let held = world.end();
    let mut reader = world.server.reader(ReaderRole::Tool);
    let mut hold = |lsn| {
        reader.send(&PageMessage::TakeLease(TakeLease { id: 1, lsn, seconds: 600 }));
        reader.next(|message| match message {
            PageMessage::LeaseGranted(granted) => assert_eq!((lsn, 5), (granted.lsn, granted.seconds)),
            other => panic!("{other:?}"),
        });
    };
    hold(held);
    std::thread::scope(|scope| {
        // A thread renews the lease, because on a busy machine one freeze or compaction may outlast it. The thread ends when the
        // sender is dropped, also after a failed assertion.
        let (_sender, receiver) = mpsc::channel::<()>();
        scope.spawn(move || {
            while receiver.recv_timeout(Duration::from_millis(500)) == Err(RecvTimeoutError::Timeout) {
                hold(held);
            }
        });
        for round in 0..amount(6, 10) {
            world.write(some_blocks(round, 150));
            world.freeze();
            world.server.call("POST", "/v1/compact");
        }
        world.check(held);
        assert!(world.server.position("horizon_lsn") <= held);
    });

    // The lease ends after five seconds, and then the history that only this lease needed is removed.
    eventually("history to be given up", || world.server.position("horizon_lsn") > held);
    assert!(world.server.metric("collected_total") > 0.0);
    eventually("layers to go", || {
        world.server.call("POST", "/v1/compact");
        let status = world.server.status();
        let objects = files(world.objects.join(format!("{}/shards/00000007/layers", harness::log()))).len() as u64;
        let layers = ["image_layers", "level0_layers", "level1_layers"].map(|key| status[key].as_u64().unwrap());
        objects == layers.iter().sum::<u64>()
    });
    let mut reader = world.server.reader(ReaderRole::Tool);
    assert_eq!(PageErrorCode::BelowHorizon, reader.page(1, held, held).unwrap_err().code);
    let horizon = world.server.position("horizon_lsn");
    world.check_history(horizon, 5);
    world.server.kill();
    world.server.lose_disk();
    world.server.start();
    assert!(world.server.position("horizon_lsn") >= horizon);
    world.check_history(world.server.position("horizon_lsn"), 5);
}

/// Damaged blocks of objects include the last checkpoint, on which records build. Values that were made without it must not
/// become durable.
#[test]
fn nothing_becomes_durable_without_the_last_checkpoint() {
    let mut world = World::new("checkpoint");
    world.server.start();
    world.write(0..BLOCKS);
    world.freeze();
    let durable = world.server.position("durable_lsn");
    world.server.kill();
    world.server.lose_disk();
    let objects = world.server.objects_of("layers");
    let sound: Vec<_> = objects.iter().map(|path| std::fs::read(path).unwrap()).collect();
    for (path, sound) in objects.iter().zip(&sound) {
        let mut bytes = sound.clone();
        let index = index_of(&bytes);
        bytes[layers::HEADER_BYTES..index.start].iter_mut().step_by(100).for_each(|byte| *byte ^= 4);
        std::fs::write(path, bytes).unwrap();
    }
    world.server.start();
    let end = world.write(0..BLOCKS / 2);
    eventually("ingest to go on", || world.server.position("ingested_lsn") >= end);
    assert!(world.server.status()["troubles"].as_object().unwrap().contains_key("nothing is made durable"));
    assert_eq!(durable, world.server.position("durable_lsn"));

    objects.iter().zip(&sound).for_each(|(path, sound)| std::fs::write(path, sound).unwrap());
    world.server.kill();
    world.server.start();
    world.freeze();
    world.check_history(START, 4);
}

/// With an object its lengths are lost, too. Reads that need it fail and name it, and nothing that was made without it becomes
/// durable. Once the object is restored, everything is as before.
#[test]
fn nothing_becomes_durable_without_the_lengths_of_a_lost_layer() {
    let mut world = World::new("lost");
    world.server.settings.insert("freeze_bytes", "\"64MiB\"".to_owned());
    world.server.start();
    world.write(0..BLOCKS);
    world.freeze();
    let durable = world.server.position("durable_lsn");
    world.server.kill();
    world.server.lose_disk();
    let objects = files(world.objects.join(format!("{}/shards/00000007/layers", harness::log())));
    let object = objects.iter().find(|path| path.to_str().unwrap().ends_with("0000000000000001-0000000000000001"));
    let (object, away) = (object.unwrap(), world.objects.join("away"));
    std::fs::rename(object, &away).unwrap();
    world.server.start();
    let end = world.write(0..BLOCKS / 2);
    let mut reader = world.server.reader(ReaderRole::Tool);
    for block in 0..BLOCKS {
        let failed = reader.page(block, NEWEST, end).unwrap_err();
        assert_eq!(PageErrorCode::LayerLost, failed.code, "block {block}: {failed:?}");
    }
    assert!(world.server.status()["troubles"].as_object().unwrap().contains_key("nothing is made durable"));
    assert_eq!(durable, world.server.position("durable_lsn"));

    std::fs::rename(&away, object).unwrap();
    world.server.kill();
    world.server.start();
    world.freeze();
    world.check_history(START, 4);
}
