//! `sim`: simulates many seeds, and reports those that break a rule.

use std::{
    fmt::Debug,
    process::ExitCode,
    sync::atomic::{AtomicU64, Ordering},
    time::{Duration, Instant},
};

use clap::{Parser, ValueEnum};
use layers::Limits;
use sim::{Counts, Outcome, Rules, large_shard::LargeShard, pages::Cases, stream, uploads::Load};

/// This many seeds of the page side have to reach each of its cases.
const SEEDS_FOR_ALL_CASES: u64 = 2000;
/// The time of a read's plan is the mean of so many.
const READS: u32 = 1000;

/// Plays the log, the page side and the stream of a lakebase over simulated disks, networks, clocks and object storage with faults.
#[derive(Parser)]
struct Arguments {
    /// Play this world only, instead of all.
    #[arg(long)]
    world: Option<WorldName>,
    /// Play this seed only and print its trace hash.
    #[arg(long, conflicts_with_all = ["seeds", "first", "jobs"])]
    seed: Option<u64>,
    /// Print every event of --seed.
    #[arg(long, requires = "seed")]
    trace: bool,
    /// How many seeds to play.
    #[arg(long, default_value_t = 1000)]
    seeds: u64,
    /// The first seed to play.
    #[arg(long, default_value_t = 1)]
    first: u64,
    /// Check safety only: a lack of progress is no failure.
    #[arg(long)]
    safety: bool,
    /// A mistake that the machines make: `src/planted.rs` of the crates `consensus`, `shardstore` and `backup-stream`.
    #[cfg(feature = "planted-bugs")]
    #[arg(long, value_parser = plant)]
    planted: Option<String>,
    /// Instead of playing seeds, count what scattered writes to 1 and 10 TB upload. Takes some minutes.
    #[arg(long, exclusive = true)]
    uploads: bool,
    /// Instead of playing seeds, measure the layer map of a shard of 1, 10 and 100 TB. Takes 8 GB of memory.
    #[arg(long, exclusive = true)]
    layer_map: bool,
    /// Threads.
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u64).range(1..=256))]
    jobs: u64,
}

impl Arguments {
    fn rules(&self) -> Rules {
        if self.safety { Rules::Safety } else { Rules::All }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum WorldName {
    /// Writers and safekeepers.
    Log,
    /// Page servers and object storage.
    Pages,
    /// Shippers, pruning and promotions.
    Stream,
}

/// A simulated world with the statistics `C`.
struct World<C> {
    name: &'static str,
    run: fn(u64, Rules, bool) -> Outcome<C>,
    add: fn(&mut C, &C),
}

const LOG: World<Counts> = World { name: "log", run: sim::run, add: Counts::add };
const PAGES: World<Cases> = World { name: "pages", run: sim::pages::run, add: Cases::add };
const STREAM: World<stream::Cases> = World { name: "stream", run: stream::run, add: stream::Cases::add };

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    if arguments.uploads {
        print_uploads();
        return ExitCode::SUCCESS;
    }
    if arguments.layer_map {
        print_layer_maps();
        return ExitCode::SUCCESS;
    }
    let plays = |world| arguments.world.is_none_or(|named| named == world);
    let mut passed = 0;
    if plays(WorldName::Log) {
        if LOG.play(&arguments).is_none() {
            return ExitCode::FAILURE;
        }
        passed += arguments.seeds;
    }
    if plays(WorldName::Pages) {
        let Some(cases) = PAGES.play(&arguments) else { return ExitCode::FAILURE };
        let missed = cases.rarer_than(1);
        if arguments.seed.is_none() && arguments.seeds >= SEEDS_FOR_ALL_CASES && !arguments.safety && !missed.is_empty()
        {
            println!("pages: no seed has reached {missed:?}");
            return ExitCode::FAILURE;
        }
        passed += arguments.seeds;
    }
    if plays(WorldName::Stream) {
        if STREAM.play(&arguments).is_none() {
            return ExitCode::FAILURE;
        }
        passed += arguments.seeds;
    }
    if arguments.seed.is_none() {
        println!("{passed} passed, 0 failed");
    }
    ExitCode::SUCCESS
}

/// Prints what one shard's layer map costs. A backup, and a branch with one shard, have the map of all the data.
fn print_layer_maps() {
    let resident_bytes = || {
        let status = std::fs::read_to_string("/proc/self/status").expect("Linux has this file");
        let kib = status.lines().find_map(|line| line.strip_prefix("VmRSS:")?.strip_suffix("kB")?.trim().parse().ok());
        1024.0 * kib.unwrap_or(f64::NAN)
    };
    // All are built before any is used, so that none grows into memory that another has freed.
    let shards = [(1, 4), (10, 64), (100, 64), (1, 1), (10, 1), (100, 1)].map(|(terabytes, shards): (u64, u64)| {
        let before = resident_bytes();
        let shard = LargeShard::new(terabytes * 1_000_000_000_000 / shards);
        (terabytes, shards, shard, resident_bytes() - before)
    });
    println!(
        "| data | shards | layers of each | memory | manifest | encoding it | an edit | planning a compaction | a read |"
    );
    for (terabytes, shards, mut shard, memory_bytes) in shards {
        let manifest = shard
            .manifest_bytes()
            .map_or_else(|error| error.to_string(), |bytes| format!("{:.1} MB", bytes as f64 / 1e6));
        println!(
            "| {terabytes} TB | {shards} | {} | {:.0} MB | {manifest} | {:.1?} | {:.1?} | {:.1?} | {:.1?} |",
            shard.layer_count(),
            memory_bytes / 1e6,
            least_time(|| shard.manifest_bytes()),
            least_time(|| shard.edit()),
            least_time(|| shard.plan_compaction()),
            least_time(|| shard.plan_reads(READS)) / READS,
        );
    }
}

/// The shortest of three runs, which is the one that other processes have disturbed least.
fn least_time<T>(mut work: impl FnMut() -> T) -> Duration {
    let once = |_| {
        let began = Instant::now();
        std::hint::black_box(work());
        began.elapsed()
    };
    (0..3).map(once).min().unwrap_or_default()
}

/// Prints the rows of the table in `docs/internals/scaling.md`.
fn print_uploads() {
    println!("| data | records a second | level 0 | uploads a month | TB a month | layers of a read: mean, most |");
    // Slow writes get more time, so that level 0 is cut into bands more than once.
    for (terabytes, shards, records_per_second, hours) in [(1, 4, 10_000, 12), (10, 32, 100_000, 12), (1, 4, 1000, 48)]
    {
        let load = Load {
            shard_bytes: terabytes * 1_000_000_000_000 / shards,
            records_per_minute: records_per_second * 60 / shards,
            minutes: hours * 60,
        };
        for (policy, band_bytes_min) in [("cut at once", 0), ("gathered", Limits::DEFAULT.band_bytes_min)] {
            let costs = sim::uploads::run(load, &Limits { band_bytes_min, ..Limits::DEFAULT });
            let monthly = |count: u64| (count * shards * 30 * 24) as f64 / hours as f64;
            println!(
                "| {terabytes} TB, {shards} shards | {records_per_second} | {policy} | {:.1} million | {:.1} | {:.1}, {} |",
                monthly(costs.uploads) / 1e6,
                monthly(costs.uploaded_bytes) / 1e12,
                costs.read_layers_sum as f64 / load.minutes as f64,
                costs.read_layers_max
            );
        }
    }
}

#[cfg(feature = "planted-bugs")]
fn plant(name: &str) -> Result<String, &'static str> {
    let is_known = consensus::Bug::plant(name).is_some()
        || shardstore::Bug::plant(name).is_some()
        || backup_stream::Bug::plant(name).is_some();
    is_known.then(|| name.to_owned()).ok_or("there is no such bug")
}

impl<C: Default + Debug + Send> World<C> {
    /// Plays the seeds, and returns their statistics; `None` if a seed breaks a rule.
    fn play(&self, arguments: &Arguments) -> Option<C> {
        match arguments.seed {
            Some(seed) => self.play_one(seed, arguments),
            None => self.play_many(arguments),
        }
    }

    fn play_one(&self, seed: u64, arguments: &Arguments) -> Option<C> {
        let outcome = (self.run)(seed, arguments.rules(), arguments.trace);
        println!("seed {seed}: trace {:016x}, {:?} ({})", outcome.trace_hash, outcome.counts, self.name);
        let Some(rule) = outcome.broken else { return Some(outcome.counts) };
        println!("seed {seed}: {rule}");
        None
    }

    fn play_many(&self, arguments: &Arguments) -> Option<C> {
        let began = Instant::now();
        let next = AtomicU64::new(arguments.first);
        let end = arguments.first.saturating_add(arguments.seeds);
        // Always report the lowest broken seed, so that the result does not depend on the speed of the threads.
        let lowest = AtomicU64::new(u64::MAX);
        let play = || {
            let mut totals = C::default();
            let mut broken: Option<Outcome<C>> = None;
            loop {
                let seed = next.fetch_add(1, Ordering::Relaxed);
                if seed >= end || seed > lowest.load(Ordering::Relaxed) {
                    return (totals, broken);
                }
                let outcome = (self.run)(seed, arguments.rules(), false);
                (self.add)(&mut totals, &outcome.counts);
                if outcome.broken.is_some() {
                    lowest.fetch_min(seed, Ordering::Relaxed);
                    broken = Some(outcome);
                }
            }
        };
        let results: Vec<(C, Option<Outcome<C>>)> = std::thread::scope(|scope| {
            let threads: Vec<_> = (0..arguments.jobs).map(|_| scope.spawn(play)).collect();
            threads.into_iter().filter_map(|thread| thread.join().ok()).collect()
        });
        let mut totals = C::default();
        results.iter().for_each(|(counts, _)| (self.add)(&mut totals, counts));
        let broken = results.into_iter().filter_map(|(_, broken)| broken).min_by_key(|outcome| outcome.seed);
        let (name, seconds) = (self.name, began.elapsed().as_secs_f64());
        if let Some(outcome) = broken {
            println!("seed {}: {}", outcome.seed, outcome.broken.unwrap_or_default());
            println!("replay: make sim SEED={} WORLD={name}", outcome.seed);
            return None;
        }
        let (seeds, first) = (arguments.seeds, arguments.first);
        println!("{seeds} seeds clean ({first} to {}) in {seconds:.1} s: {totals:?} ({name})", end - 1);
        Some(totals)
    }
}
