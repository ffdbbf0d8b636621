//! Ingest pauses while compaction is behind, but not at the expense of a compute that starts.

use wire::page::{GetSizes, PageMessage, ReaderRole};

use crate::{harness::eventually, world::World};

/// Layers that may wait for their first merge before ingest pauses (`UNMERGED_MAX` of `src/ingest.rs`).
const UNMERGED_MAX: usize = 32;

fn pauses(world: &World) -> u64 {
    world.server.metric("compaction_waits_total") as u64
}

/// Regression: during a bulk load a failover took 8 s. Ingest paused for 2 s before each layer, while the new primary waited for
/// the lengths of relations at the end of the log. Here a pause has no time limit, so only the request can end it.
#[test]
fn waiting_base_backup_ends_the_pause_of_ingest() {
    let mut world = World::new("pauses");
    world.server.settings.insert("test_stall_compaction", "true".to_owned());
    world.server.start();
    for _ in 0..=UNMERGED_MAX {
        world.write(0..4);
        world.freeze();
    }
    let paused_at = world.end();
    // Each of these writes fills a layer.
    for _ in 0..5 {
        world.write(0..64);
    }
    eventually("ingest to pause", || pauses(&world) == 1);
    assert_eq!(paused_at, world.server.position("ingested_lsn"));

    let at = world.end();
    let mut reader = world.server.reader(ReaderRole::Tool);
    reader.send(&PageMessage::GetSizes(GetSizes { id: 1, at }));

    reader.next(|answer| assert!(matches!(&answer, PageMessage::Sizes(sizes) if sizes.lsn == at), "{answer:?}"));
    assert_eq!(1, pauses(&world));
    world.freeze();
    world.write(0..4);
    eventually("ingest to pause again after the answer", || pauses(&world) == 2);
}
