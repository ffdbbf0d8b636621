//! A page server's directory stays within `cache_bytes`, with a database that is many times as large.

use std::{
    collections::BTreeMap,
    ffi::CString,
    os::unix::{ffi::OsStrExt, fs::MetadataExt},
    path::Path,
    sync::mpsc::{self, RecvTimeoutError},
    time::Duration,
};

use crate::{
    harness::{eventually, within},
    soak::amount,
    world::World,
};

const VOLUME_BYTES: u64 = 4 << 20;

/// Pages of the model, half of which does not compress, that fill the volume.
const VOLUME_BLOCKS: u32 = (VOLUME_BYTES / 4096) as u32;

/// Adds the room of each file and directory below `directory` to `found`, by inode and name up to the first dot.
fn list(directory: &Path, found: &mut BTreeMap<(u64, String), u64>) {
    for entry in std::fs::read_dir(directory).unwrap().map(Result::unwrap) {
        // The file may be gone by now.
        let Ok(metadata) = entry.metadata() else { continue };
        let name = entry.file_name().to_str().unwrap().split('.').next().unwrap().to_owned();
        found.insert((metadata.ino(), name), metadata.len().next_multiple_of(4096));
        if metadata.is_dir() {
            list(&entry.path(), found);
        }
    }
}

/// Room that the files in `directory` took at one moment. A single listing could count a file and the one that replaced it.
fn used_bytes(directory: &Path) -> u64 {
    let (mut first, mut second) = (BTreeMap::new(), BTreeMap::new());
    list(directory, &mut first);
    list(directory, &mut second);
    first.iter().filter_map(|(file, bytes)| second.get(file).map(|later| *bytes.min(later))).sum()
}

/// Returns the most room that `directory` took during `work`.
fn peak_bytes(directory: &Path, work: impl FnOnce()) -> u64 {
    std::thread::scope(|scope| {
        let (sender, receiver) = mpsc::channel::<()>();
        let watcher = scope.spawn(move || {
            let mut peak = 0;
            while receiver.recv_timeout(Duration::from_millis(10)) == Err(RecvTimeoutError::Timeout) {
                peak = peak.max(used_bytes(directory));
            }
            peak
        });
        work();
        drop(sender);
        watcher.join().unwrap()
    })
}

/// Exchanges two paths at once. In between, objects would count as lost.
fn exchange(one: &Path, other: &Path) {
    let [one, other] = [one, other].map(|path| CString::new(path.as_os_str().as_bytes()).unwrap());
    // SAFETY: both paths are zero-terminated, and the call keeps no pointer.
    let result =
        unsafe { libc::renameat2(libc::AT_FDCWD, one.as_ptr(), libc::AT_FDCWD, other.as_ptr(), libc::RENAME_EXCHANGE) };
    assert_eq!(0, result, "{}", std::io::Error::last_os_error());
}

/// Writes pages in small commits, and lets the page server ingest each: a layer ends only between two batches of WAL.
fn load(world: &mut World, blocks: std::ops::Range<u32>) {
    for first in blocks.clone().step_by(64) {
        let end = world.write(first..(first + 64).min(blocks.end));
        within(Duration::from_secs(300), "the pages to be ingested", || world.server.position("ingested_lsn") >= end);
    }
}

/// Regression: a compaction wrote all its layers before it uploaded one, and layers waited for object storage up to 4 GiB.
#[test]
fn directory_stays_within_the_limit_through_load_outage_and_reads() {
    let blocks = VOLUME_BLOCKS * amount(4, 10);
    let mut world = World::new("volume");
    // The page server's defaults, which it has to lower by itself.
    world.server.settings.clear();
    world.server.cache_bytes = format!("{VOLUME_BYTES}B");
    world.server.start();
    let data = world.server.directory.join("data");

    let peak = peak_bytes(&data, || {
        load(&mut world, 0..blocks);
        world.freeze();
        let is_compacted =
            |world: &World| world.server.try_call("POST", "/v1/compact").is_some_and(|(status, _)| status == 200);
        within(Duration::from_secs(300), "compaction to come to an end", || is_compacted(&world));

        let away = world.objects.with_extension("away");
        std::fs::write(&away, "not a directory").unwrap();
        exchange(&world.objects, &away);
        world.write(0..VOLUME_BLOCKS * 5 / 4);
        eventually("the backlog to be full", || {
            world.server.status()["backlog_bytes"].as_u64().unwrap() >= VOLUME_BYTES / 2
        });
        assert!(world.server.position("ingested_lsn") < world.end());
        exchange(&world.objects, &away);

        within(Duration::from_secs(300), "ingest to go on", || world.server.position("ingested_lsn") >= world.end());
        world.freeze();
        within(Duration::from_secs(300), "compaction to come to an end", || is_compacted(&world));
        world.check(world.end());
    });

    println!("peak: {peak} of {VOLUME_BYTES} bytes");
    assert!((VOLUME_BYTES * 3 / 4..=VOLUME_BYTES).contains(&peak), "{peak}");
    assert!(
        world.server.status()["image_layers"].as_u64().unwrap() > 8 && world.server.metric("remote_reads_total") > 0.0
    );
}
