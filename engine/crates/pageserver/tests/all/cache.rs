//! Which layer files a page server fetches from object storage, when its disk has room for them and when it has not.

use wire::page::ReaderRole;

use crate::{
    harness::eventually,
    world::{World, check_page},
};

/// A page server that has lost its disk, and is not started yet. Its shard has `layers` layers with `blocks` other blocks each.
/// Also returns the bytes of the layers.
fn cold_world(name: &str, layers: u32, blocks: u32) -> (World, u64) {
    let mut world = World::new(name);
    world.server.settings.insert("freeze_bytes", "\"64MiB\"".to_owned());
    world.server.settings.insert("test_stall_compaction", "true".to_owned());
    world.server.block_cache_bytes = "1MiB".to_owned();
    world.server.start();
    for layer in 0..layers {
        world.write(layer * blocks..(layer + 1) * blocks);
        world.freeze();
    }
    let bytes = world.server.metric("uploaded_bytes_total") as u64;
    world.server.kill();
    world.server.lose_disk();
    (world, bytes)
}

/// Reads the blocks one by one. Returns the bytes from object storage for each byte of pages, and the share of the reads that
/// went there.
fn read(world: &World, blocks: impl Iterator<Item = u32>) -> (f64, f64) {
    let metric = |name: &str| world.server.metric(name);
    let figures = || {
        // The figures of object storage are updated twice a second.
        let calls = || metric(r#"storage_calls_total{operation="get"}"#);
        let bytes = |operation: &str| metric(&format!(r#"storage_bytes_total{{operation="{operation}"}}"#));
        [calls(), bytes("get") + bytes("download"), metric("remote_reads_total"), metric("pages_total")]
    };
    let before = figures();
    let mut reader = world.server.reader(ReaderRole::Tool);
    for block in blocks {
        check_page(block, world.history[&block][0].1, &reader.newest(block, world.end()).unwrap());
    }
    let mut added = [0.0; 4];
    eventually("the figures of object storage", || {
        let now = figures();
        added = std::array::from_fn(|at| now[at] - before[at]);
        added[0] >= added[2]
    });
    let [_, bytes, remote_reads, pages] = added;
    (bytes / (pages * 8192.0), remote_reads / pages)
}

/// Regression: every miss fetched a whole file, which displaced one that the next read needed.
#[test]
fn full_cache_fetches_only_what_reads_are_worth() {
    const LAYERS: u32 = 8;
    const BLOCKS: u32 = 256;
    let (mut world, bytes) = cold_world("full-cache", LAYERS, BLOCKS);
    // Room for two layers, and for the directory.
    let cache_bytes = bytes / 4 * 33 / 32;
    world.server.cache_bytes = format!("{cache_bytes}B");
    world.server.start();
    eventually("the first figures of object storage", || {
        world.server.try_metric(r#"storage_calls_total{operation="get"}"#).is_some()
    });

    let (even, missed) = read(&world, (0..1000).map(|number| number * 797 % (LAYERS * BLOCKS)));
    println!("even reads: {even:.2} bytes fetched for each byte served, {missed:.2} missed");
    assert!(even <= 1.0 && missed > 0.5, "{even} {missed}");

    // A scan comes back to each layer for every stripe that lies there.
    let stripes = (0..4).flat_map(|round| (0..LAYERS).map(move |layer| layer * BLOCKS + round * 20));
    let (scan, missed) = read(&world, stripes.flat_map(|first| first..first + 20));
    println!("scan: {scan:.2} bytes fetched for each byte served, {missed:.2} missed");
    assert!(scan <= 4.0 && missed > 0.5, "{scan} {missed}");

    for hot in [2, 5] {
        eventually("the hot layer to be read from the disk", || {
            read(&world, hot * BLOCKS..(hot + 1) * BLOCKS).1 == 0.0
        });
    }
    assert!(world.server.metric("local_bytes") <= cache_bytes as f64);
}

/// Readers of a replaced page server would otherwise wait for object storage at their first reads of every layer.
#[test]
fn layers_are_fetched_after_a_start_without_any_read() {
    const LAYERS: u32 = 20;
    let (mut world, bytes) = cold_world("warm", LAYERS, 16);
    // The start itself fills half of the cache with small files, and the warm-up goes on to three quarters.
    world.server.cache_bytes = format!("{}B", bytes * 3 / 2);
    // This seed gives no delay in the first 177 requests that is as short as an answer of quick object storage.
    world.server.environment.insert("LAKEBASE_STORAGE_FAULTS", "seed:1837414,delay:300".to_owned());
    world.server.start();

    eventually("all layers to be on the disk", || world.server.metric("local_bytes") >= bytes as f64);

    assert_eq!(0.0, read(&world, 0..LAYERS * 16).1);
}
