//! Page servers that die between two steps of their work. A seed decides at which step, when, and under which load.
//!
//! `LAKEBASE_SEED` repeats the history of a printed seed; `make soak` plays many seeds. The steps: `src/fault_point.rs`.

use std::{
    collections::BTreeMap,
    time::{SystemTime, UNIX_EPOCH},
};

use pgtypes::Lsn;
use wire::page::{PageMessage, PutAdvisory};

use crate::{
    files_outside_wal::{WRITER, files, put},
    harness::{START, eventually},
    soak::{amount, short_or},
    world::{BLOCKS, World, some_blocks},
};

/// Number of neighbouring seeds that together cover every step. `make test-all` plays this many, and `make test` one.
const HISTORIES: u64 = 4;

/// Bytes of history that stay readable: what one process writes in its life. So the next process can still read these positions,
/// and every test run is long enough to produce garbage.
fn history_bytes() -> u64 {
    amount(1 << 20, 4 << 20)
}

const UPLOADED: &str = "frozen layer uploaded";
const ORPHANS: &str = "orphans removed";
const FILES: &str = "files outside WAL written";

/// The fault points at which a page server is killed. Each comes with the most passes of that point that the test may wait for,
/// to keep the test short.
const STEPS: [(&str, u64); 12] = [
    ("frozen layer written", 3),
    (UPLOADED, 3),
    ("manifest written", 5),
    ("frozen layer in the manifest", 3),
    ("compacted layers written", 2),
    ("compacted layer uploaded", 3),
    ("compaction in the manifest", 2),
    ("objects removed", 2),
    ("garbage out of the manifest", 1),
    ("objects of garbage removed", 1),
    (ORPHANS, 1),
    (FILES, 3),
];

/// A pseudorandom generator (Knuth's MMIX).
struct Random(u64);

impl Random {
    fn below(&mut self, bound: u64) -> u64 {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) % bound
    }

    fn write(&mut self, world: &mut World) {
        let (seed, count) = (self.below(1 << 20) as u32, 20 + self.below(amount(40, 80)) as u32);
        world.write(some_blocks(seed, count));
    }
}

/// The steps of a seed. Neighbouring seeds share one random order of all steps, and each takes its part of it.
fn steps_of(seed: u64) -> impl Iterator<Item = (&'static str, u64)> {
    let (mut steps, mut random) = (STEPS, Random(seed / HISTORIES));
    for last in (1..steps.len()).rev() {
        steps.swap(last, random.below(last as u64 + 1) as usize);
    }
    steps.into_iter().skip((seed % HISTORIES) as usize).step_by(HISTORIES as usize)
}

/// Starts the server and runs it until it dies at `step`, on pass number `pass`.
fn die_at(world: &mut World, random: &mut Random, step: &str, pass: u64) {
    world.server.environment.insert("LAKEBASE_DIE_AT", step.to_owned());
    world.server.environment.insert("LAKEBASE_DIE_AFTER", pass.to_string());
    // Does not wait for the server to answer: leftovers of its earlier life may bring it to the step before that.
    world.server.spawn();
    for _ in 0..random.below(amount(4, 16)) {
        random.write(world);
    }
    // Layers become garbage only when newer images are older than the history, and none is removed in the first lease period.
    eventually(step, || {
        random.write(world);
        let _ = world.server.try_call("POST", "/v1/compact");
        world.server.has_ended()
    });
    assert_eq!((None, Some(9)), world.server.wait_end(), "{step} was not reached");
    world.server.environment.clear();
}

/// Like [`die_at`], for the step that only a changed file reaches. Returns the file's contents in object storage.
fn die_at_a_file(world: &mut World, random: &mut Random, pass: u64) -> String {
    world.server.environment.insert("LAKEBASE_DIE_AT", FILES.to_owned());
    world.server.environment.insert("LAKEBASE_DIE_AFTER", pass.to_string());
    world.server.start();
    let mut reader = world.server.reader(WRITER);
    let contents = |pass: u64| format!("{pass} of {}", world.end());
    for pass in 1..pass {
        put(&mut reader, "pg_hba.conf", &contents(pass));
    }
    let last = contents(pass);
    let change = PutAdvisory { id: 6, name: "pg_hba.conf", contents: last.as_bytes() };
    reader.send(&PageMessage::PutAdvisory(change));
    assert_eq!((None, Some(9)), world.server.wait_end(), "{FILES} was not reached");
    world.server.environment.clear();
    // Write more WAL, so that the next page server process has something to ingest.
    random.write(world);
    last
}

fn play(seed: u64) {
    let mut random = Random(seed);
    let mut world = World::new(&format!("crash-{seed}"));
    world.server.history_bytes = format!("{}B", history_bytes());
    world.server.lease_period = "1s".to_owned();
    world.server.start();
    world.write(0..BLOCKS);
    let mut expected = BTreeMap::new();
    for (step, passes) in steps_of(seed) {
        let (pass, is_lost) = (1 + random.below(passes), random.below(2) == 1);
        println!("{step}, pass {pass}{}", if is_lost { ", and the disk is lost" } else { "" });
        world.server.kill();
        if step == FILES {
            expected.insert("pg_hba.conf".to_owned(), die_at_a_file(&mut world, &mut random, pass));
        } else {
            if step == ORPHANS {
                // Leaves an orphan for the next generation to find.
                die_at(&mut world, &mut random, UPLOADED, 1);
                world.server.lose_disk();
            }
            die_at(&mut world, &mut random, step, pass);
        }
        if is_lost {
            world.server.lose_disk();
        }
        world.server.start();
        world.check(world.end());
        assert_eq!(expected, files(&world.server));
    }
    world.freeze();
    let kept = Lsn(world.end().0 - history_bytes()).max(START);
    eventually("the rest of the history to be given up", || {
        world.server.call("POST", "/v1/compact");
        kept.bytes_since(world.server.position("horizon_lsn")) <= history_bytes() / 16
    });
    world.check_history(kept, 4);
}

/// A process dies again and again between two steps of flush, upload, compaction, garbage collection or removal. Each time its
/// successor continues from the durable state, and no reader sees a half-done step.
#[test]
fn crash_between_any_two_steps_loses_nothing() {
    let seeds = match std::env::var("LAKEBASE_SEED") {
        Ok(seed) => {
            let seed: u64 = seed.parse().unwrap();
            seed..seed + 1
        }
        Err(_) => {
            let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis() as u64;
            let first = now / HISTORIES * HISTORIES;
            let count = short_or(1, amount(HISTORIES, 10 * HISTORIES));
            first..first + count
        }
    };
    for seed in seeds {
        println!("{}LAKEBASE_SEED={seed}", amount("", "LAKEBASE_SOAK=1 "));
        play(seed);
    }
}
