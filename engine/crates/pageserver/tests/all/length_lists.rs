//! Lists of lengths: they say what the log says at every position, also where shards have shared a list's part.

use std::collections::BTreeMap;

use pgtypes::Lsn;
use wire::page::{GetSizes, PageMessage, ReaderRole};

use crate::{
    resharding::{begin, finish, start_ready, switch},
    world::{PageServer, SHARD, STRIPING, World},
};

/// Enough for each of the 64 lists to have some.
const STRIPES: u32 = 200;

/// The end of the log after each round. Round n, from 1, gives every stripe the length n.
#[derive(Default)]
struct Rounds(Vec<Lsn>);

impl Rounds {
    fn write(&mut self, world: &mut World) {
        let block = self.0.len() as u32;
        self.0.push(world.write((0..STRIPES).map(|stripe| stripe * STRIPING.stripe_blocks + block)));
    }

    fn check(&self, servers: &[PageServer]) {
        for (lsn, length) in self.0.iter().zip(1..) {
            let found: BTreeMap<u32, u32> = servers.iter().flat_map(|server| lengths(server, *lsn)).collect();
            assert_eq!((0..STRIPES).map(|stripe| (stripe, length)).collect::<BTreeMap<_, _>>(), found, "at {lsn}");
        }
    }
}

fn lengths(server: &PageServer, at: Lsn) -> Vec<(u32, u32)> {
    let mut reader = server.reader(ReaderRole::Tool);
    reader.send(&PageMessage::GetSizes(GetSizes { id: 1, at }));
    reader.next(|message| match message {
        PageMessage::Sizes(sizes) if sizes.last => {
            sizes.entries.iter().map(|each| (each.stripe, each.length)).collect()
        }
        other => panic!("{other:?}"),
    })
}

fn manifest_version(server: &PageServer) -> u8 {
    let manifests = server.objects_of("manifests");
    manifests.iter().filter_map(|path| std::fs::read(path).ok()).map(|bytes| bytes[8]).max().unwrap()
}

/// Three shards share the parts of two lists. Such a list misses the changes of one of them, and must not count after the merge.
#[test]
fn lengths_are_right_before_the_lists_begin_and_through_splits_and_merges() {
    let mut world = World::new("length-lists");
    world.describe();
    world.server.start();
    let mut rounds = Rounds::default();
    rounds.write(&mut world);
    world.freeze();
    assert_eq!(1, manifest_version(&world.server), "a small shard stays readable for earlier engines");

    world.server.kill();
    world.server.settings.insert("length_lists_from_bytes", "\"1MiB\"".to_owned());
    world.server.start();
    rounds.write(&mut world);
    world.freeze();
    assert_eq!(5, manifest_version(&world.server));

    // The heirs have the default size, which they do not reach. They have to continue the lists all the same.
    let mut serving = vec![world.take_server()];
    let (mut version, mut next_shard) = (0, SHARD.0 + 1);
    for count in [3, 1] {
        let mut heirs = begin(&serving, version, next_shard, count);
        start_ready(&mut heirs);
        switch(&heirs, version + 1);
        serving = heirs;
        finish(&serving[0], version + 2);
        rounds.write(&mut world);
        rounds.check(&serving);
        rounds.write(&mut world);
        rounds.check(&serving);
        serving[0].call("POST", "/v1/freeze");
        serving[0].call("POST", "/v1/compact");
        serving[0].kill();
        serving[0].lose_disk();
        serving[0].start();
        rounds.check(&serving);
        (version, next_shard) = (version + 3, next_shard + count);
    }
}
