//! Lists of lengths: they say what the log says at every position, also where shards have shared a list's part.

use std::collections::BTreeMap;

use pgtypes::Lsn;
use serde_json::Value;
use wire::page::{GetSizes, PageMessage, ReaderRole};

use crate::{
    harness::eventually,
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

/// Such an heir starts without looking into most layers. If it took over, their only copies would go with its parent's disk.
#[test]
fn heir_with_lists_is_not_ready_if_object_storage_lacks_a_layer() {
    let mut world = World::new("length-lists-lost");
    world.describe();
    world.server.settings.insert("length_lists_from_bytes", "\"0B\"".to_owned());
    world.server.settings.insert("layer_bytes_target", "\"64KiB\"".to_owned());
    world.server.start();
    for _ in 0..2 {
        world.write((0..1500).map(|stripe| stripe * STRIPING.stripe_blocks));
        world.freeze();
        world.server.call("POST", "/v1/compact");
    }
    let parents = [world.take_server()];
    let mut heirs = begin(&parents, 0, SHARD.0 + 1, 1);
    let dump = parents[0].call("GET", "/v1/layers");
    // A list lies at the beginning of its part, so a layer that begins later and ends in the same part has none.
    let hash = |key: &Value| u32::from_str_radix(&key.as_str().unwrap()[..8], 16).unwrap();
    let has_no_list =
        |it: &&Value| hash(&it["begin"]).saturating_sub(1) >> 26 == hash(&it["end"]) >> 26 && hash(&it["begin"]) > 0;
    let without_list = dump["layers"].as_array().unwrap().iter().filter(|it| it["kind"] == "image").filter(has_no_list);
    let names: Vec<_> = without_list.map(|layer| layer["id"].as_str().unwrap().split_once('/').unwrap().1).collect();
    assert!(!names.is_empty());
    for object in parents[0].objects_of("layers").iter().filter(|path| names.iter().any(|name| path.ends_with(name))) {
        std::fs::remove_file(object).unwrap();
    }

    heirs[0].start();

    eventually("the heir to miss layers", || {
        let status = heirs[0].status();
        assert_eq!(false, status["is_ready"], "{status}");
        !status["lost_layers"].as_object().unwrap().is_empty()
    });
}
