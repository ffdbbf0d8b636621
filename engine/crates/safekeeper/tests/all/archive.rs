//! The WAL archive with real safekeepers: each sealed segment gets into the object store once, and stays on the disks until then.

use std::{
    fs,
    io::Write,
    os::unix::fs::FileExt,
    path::PathBuf,
    time::{Duration, Instant},
};

use layers::{HashRange, Manifest, ShardGeneration, ShardId};
use pgtypes::{FrameSummary, Lsn, PgMajor, PgTimeline};
use remote_storage::{ClusterDescription, RemoteStorage, SegmentDigest, ShardRange, ShardStore, WalArchive, block_on};
use serde_json::{Value, json};

use crate::harness::{Cluster, SEGMENT_BYTES, START, SYSTEM, Safekeeper, Variant, Writer, log, log_path};

/// The start of the log's segment `number`, counted from 0.
fn segment_start(number: u64) -> Lsn {
    START.advance(number * SEGMENT_BYTES)
}

/// The object store of a cluster, which is a directory here.
struct Store(PathBuf);

impl Store {
    /// Restarts all safekeepers with this object store in their configuration.
    fn of(cluster: &mut Cluster) -> Store {
        let directory = cluster.safekeepers[0].directory.parent().unwrap().join("store");
        for safekeeper in &mut cluster.safekeepers {
            safekeeper.kill();
            let path = safekeeper.directory.join("safekeeper.toml");
            let mut config = fs::File::options().append(true).open(path).unwrap();
            writeln!(config, "[archive]\nobject_storage = \"file://{}\"", directory.display()).unwrap();
            safekeeper.start();
        }
        Store(directory)
    }

    fn storage(&self) -> RemoteStorage {
        RemoteStorage::open(&format!("file://{}", self.0.display())).unwrap()
    }

    fn archive(&self) -> WalArchive {
        WalArchive::new(self.storage(), log())
    }

    /// Writes the description of a page service with two shards into the object store.
    fn describe(&self) {
        let middle = 1 << 31;
        let description = ClusterDescription {
            version: 1,
            cluster: log().cluster,
            branch: log().branch,
            system_id: SYSTEM,
            postgres_version: 170_011,
            segment_bytes: SEGMENT_BYTES as u32,
            start_lsn: START,
            timeline: PgTimeline(1),
            next_full_xid: 3,
            stripe_blocks: 2048,
            checksums: true,
            shards: vec![
                ShardRange { shard: 0, begin: 0, end: middle },
                ShardRange { shard: 1, begin: middle, end: HashRange::ALL.end },
            ],
        };
        block_on(description.put(&self.storage())).unwrap();
    }

    /// Writes the manifest of a shard that needs the history from `horizon` on.
    fn keep_from(&self, shard: u32, horizon: Lsn) {
        let shard = ShardId(shard);
        let owner = block_on(ShardStore::new(self.storage(), log(), shard).claim(ShardGeneration(1))).unwrap();
        let manifest = Manifest {
            major: PgMajor::V17,
            log: log(),
            shard,
            generation: ShardGeneration(1),
            sequence: 1,
            range: HashRange::ALL,
            stripe_blocks: 2048,
            system_id: SYSTEM,
            segment_bytes: SEGMENT_BYTES as u32,
            checksums: true,
            horizon,
            through: FrameSummary { record_end: horizon.advance(8), ..FrameSummary::default() },
            next_layer: 1,
            map_version: 0,
            knows_branches: false,
            has_length_lists: false,
            layers: Vec::new(),
        };
        block_on(owner.put_manifest(&manifest)).unwrap();
    }

    fn segments(&self) -> Vec<Lsn> {
        block_on(self.archive().list()).unwrap()
    }
}

/// The position up to which a safekeeper has archived a log; `None` when the log has no consumer for the archive.
fn archived(safekeeper: &Safekeeper, path: &str) -> Option<Lsn> {
    let status = safekeeper.call("GET", path, None);
    let consumers = status["consumers"].as_array().unwrap().clone();
    let archive = consumers.into_iter().find(|consumer| consumer["name"] == "archive")?;
    Some(archive["confirmed_lsn"].as_str().unwrap().parse().unwrap())
}

/// Waits until a safekeeper has archived everything before `end`. Meanwhile the writer runs, so that the safekeeper learns commit
/// positions.
fn until_archived(writer: &mut Writer, safekeeper: &Safekeeper, end: Lsn) {
    writer.run(|_| archived(safekeeper, &log_path()) == Some(end));
}

#[test]
fn only_sealed_segments_are_archived() {
    let mut cluster = Cluster::new("archive", Variant::default());
    let store = Store::of(&mut cluster);
    let mut writer = Writer::elect(&cluster, 1);
    writer.commit(35 << 20);
    for safekeeper in &cluster.safekeepers {
        until_archived(&mut writer, safekeeper, segment_start(2));
    }
    assert_eq!(vec![segment_start(0), segment_start(1)], store.segments());
    for (number, wal) in writer.wal.as_chunks::<{ SEGMENT_BYTES as usize }>().0.iter().enumerate() {
        assert!(*wal == *block_on(store.archive().get_segment(segment_start(number as u64))).unwrap(), "{number}");
    }
    // A safekeeper that was down archives the segments that it has missed. A restarted one continues where it was.
    // The first member is the one that uploads, so the second has to stand in.
    cluster.safekeepers[0].kill();
    writer.commit(20 << 20);
    until_archived(&mut writer, &cluster.safekeepers[1], segment_start(3));
    cluster.safekeepers[0].start();
    cluster.safekeepers[1].kill();
    cluster.safekeepers[1].start();
    for safekeeper in &cluster.safekeepers {
        until_archived(&mut writer, safekeeper, segment_start(3));
    }
    assert_eq!(3, store.segments().len());
    for safekeeper in &cluster.safekeepers {
        assert!(!safekeeper.log_text().contains("is not archived"));
    }
}

/// If the archive has other bytes under a segment's name, the segment must stay on the disk, or its WAL would be lost.
#[test]
fn differing_archived_segment_is_reported_and_kept() {
    let mut cluster = Cluster::new("archive-differs", Variant::default());
    let store = Store::of(&mut cluster);
    let mut writer = Writer::elect(&cluster, 1);
    // A segment of another history, under the name of this log's first segment.
    let foreign = vec![0xEE; SEGMENT_BYTES as usize];
    block_on(store.archive().put_segment(START, foreign.clone(), SegmentDigest::of(&foreign))).unwrap();
    writer.commit(20 << 20);
    let safekeeper = &cluster.safekeepers[0];
    safekeeper.call("DELETE", &format!("{}/consumers/base_backup", log_path()), None);
    writer.run(|_| {
        let text = safekeeper.log_text();
        text.contains("WAL is not archived") && text.contains("is there with other bytes")
    });
    // An attempt may transfer a whole segment. Therefore the pause between attempts grows.
    let failures = || safekeeper.metric("lakebase_safekeeper_archive_failures_total");
    let (begun, before) = (Instant::now(), failures());
    writer.run(|_| begun.elapsed() > Duration::from_secs(5));
    let (failures, seconds) = (failures() - before, begun.elapsed().as_secs());
    // The pause doubles, from one second.
    assert!(failures <= u64::from((seconds + 2).ilog2()), "{failures} in {seconds} s");
    assert_eq!(Some(START), archived(safekeeper, &log_path()));
    assert_eq!(START, safekeeper.position("oldest_lsn"));
    assert!(foreign == block_on(store.archive().get_segment(START)).unwrap());

    // An operator has found out that the archived segment is the wrong one, and removes it.
    let wrong = store.0.join(format!("{}/wal/{:016x}.lz4", log(), START.0));
    fs::remove_file(wrong).unwrap();
    until_archived(&mut writer, safekeeper, segment_start(1));
    assert!(writer.wal[..SEGMENT_BYTES as usize] == *block_on(store.archive().get_segment(START)).unwrap());
    writer.run(|_| safekeeper.position("oldest_lsn") == segment_start(1));
}

/// The header of this object is right, so only a safekeeper that unpacks it notices.
#[test]
fn damaged_archived_segment_keeps_the_wal_on_the_disks() {
    let mut cluster = Cluster::new("archive-cut-short", Variant::default());
    let mut writer = Writer::elect(&cluster, 1);
    writer.commit(17 << 20);
    let store = Store(cluster.root().join("store"));
    let wal = writer.wal[..SEGMENT_BYTES as usize].to_vec();
    block_on(store.archive().put_segment(START, wal.clone(), SegmentDigest::of(&wal))).unwrap();
    let object = store.0.join(format!("{}/wal/{:016x}.lz4", log(), START.0));
    fs::File::options().write(true).open(object).unwrap().set_len(1000).unwrap();

    Store::of(&mut cluster);

    for safekeeper in &cluster.safekeepers {
        writer.run(|_| safekeeper.log_text().contains(".lz4: it is damaged"));
        assert_eq!(Some(START), archived(safekeeper, &log_path()));
    }
}

/// Archived segments that are never removed fill the object store, and then the whole lakebase stands still.
#[test]
fn unneeded_archived_wal_is_removed_for_good() {
    let mut cluster = Cluster::new("archive-removal", Variant::default());
    let store = Store::of(&mut cluster);
    let mut writer = Writer::elect(&cluster, 1);
    cluster.safekeepers[2].kill();
    writer.commit(50 << 20);
    for safekeeper in &cluster.safekeepers[..2] {
        until_archived(&mut writer, safekeeper, segment_start(3));
    }
    assert_eq!(3, store.segments().len());
    store.keep_from(0, segment_start(3));
    store.keep_from(1, segment_start(2));
    store.describe();
    // A safekeeper looks for unneeded segments in the archive when it starts, and then only at long intervals.
    cluster.safekeepers[0].kill();
    cluster.safekeepers[0].start();
    writer.run(|_| store.segments() == [segment_start(2)]);
    // The safekeeper that was down has archived none of its segments. It must not upload removed segments again.
    cluster.safekeepers[2].start();
    until_archived(&mut writer, &cluster.safekeepers[2], segment_start(3));
    assert_eq!(vec![segment_start(2)], store.segments());
    let removed = |safekeeper: &Safekeeper| safekeeper.metric("lakebase_safekeeper_archive_removed_segments_total");
    assert!(cluster.safekeepers.iter().map(removed).sum::<u64>() >= 2);
    for safekeeper in &cluster.safekeepers {
        assert!(!safekeeper.log_text().contains("stays for now"), "{}", safekeeper.log_text());
    }
}

/// The archive is a consumer of a new log from its first byte on: otherwise the safekeepers could remove WAL before the first
/// look of the archive. A log that begins within a segment is archived with zeros before its beginning.
#[test]
fn new_log_keeps_all_wal_for_the_archive() {
    let mut cluster = Cluster::new("archive-new", Variant::default());
    let store = Store::of(&mut cluster);
    let other = format!("/v1/logs/{}/33333333-3333-3333-3333-333333333333", log().cluster);
    let members: Vec<Value> = cluster
        .configuration
        .members
        .iter()
        .map(|member| json!({"member": member.member.0, "disk": member.disk.to_string(), "address": member.address}))
        .collect();
    let begin = START.advance(1 << 20);
    let body = json!({"system_id": SYSTEM.0.to_string(), "segment_bytes": 1 << 20, "start_lsn": begin.to_string(),
        "timeline": 1, "max_full_xid": "3", "configuration": {"generation": 1, "members": members}});
    for safekeeper in &cluster.safekeepers {
        safekeeper.call("PUT", &other, Some(&body));
        assert_eq!(Some(begin), archived(safekeeper, &other));
    }
    assert!(store.segments().is_empty());
}

/// Readers get recent WAL from memory, but a disk that damages it still has to be noticed while other copies exist.
#[test]
fn damage_is_found_although_the_wal_is_in_memory() {
    let mut cluster = Cluster::new("archive-scrub", Variant::default());
    Store::of(&mut cluster);
    let mut writer = Writer::elect(&cluster, 1);
    let safekeeper = &cluster.safekeepers[1];
    let end = writer.commit(1 << 20);
    writer.run(|_| safekeeper.position("flush_lsn") == end);
    let file = fs::File::options().write(true).open(safekeeper.segment(START)).unwrap();
    file.write_all_at(b"not this WAL", 5000).unwrap();
    file.sync_all().unwrap();

    writer.commit(16 << 20);

    until_archived(&mut writer, safekeeper, segment_start(1));
    assert_eq!(1, safekeeper.metric("lakebase_safekeeper_damaged_segments_total"));
}

/// A flipped bit on one disk does not keep the log there for ever: the other safekeepers have archived the intact segment.
#[test]
fn damaged_segment_is_archived_by_other_safekeepers() {
    let mut cluster = Cluster::new("archive-damage", Variant::default());
    let mut writer = Writer::elect(&cluster, 1);
    writer.commit(18 << 20);
    let sealed = |path: PathBuf| fs::read(path).is_ok_and(|file| file[SEGMENT_BYTES as usize..][..8] != [0; 8]);
    writer.run(|_| cluster.safekeepers.iter().all(|safekeeper| sealed(safekeeper.segment(START))));
    let path = cluster.safekeepers[0].segment(START);
    let mut file = fs::read(&path).unwrap();
    file[9_000_000] ^= 0x10;
    fs::write(&path, file).unwrap();
    let store = Store::of(&mut cluster);
    for safekeeper in &cluster.safekeepers {
        until_archived(&mut writer, safekeeper, segment_start(1));
    }
    assert!(cluster.safekeepers[0].log_text().contains("is damaged"));
    assert!(writer.wal[..SEGMENT_BYTES as usize] == *block_on(store.archive().get_segment(START)).unwrap());
}
