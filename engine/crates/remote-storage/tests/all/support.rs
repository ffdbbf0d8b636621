//! The stores that the tests run on: the S3 and Azure servers that the environment names, or else a local directory.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use layers::{HashRange, KeyRange, LayerDescription, LayerId, LayerKind, LsnRange, Manifest, ShardGeneration, ShardId};
use pgtypes::{BranchId, ClusterId, FrameSummary, LogId, Lsn, PgMajor, SystemId};
use remote_storage::{Faults, RemoteStorage, RetryPolicies, RetryPolicy};

/// A temporary directory, deleted on drop.
pub struct Scratch(PathBuf);

impl Scratch {
    pub fn new() -> Scratch {
        let path = std::env::temp_dir().join(format!("lakebase-store-{:016x}", getrandom::u64().unwrap()));
        fs::create_dir_all(&path).unwrap();
        Scratch(path)
    }

    pub fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

/// URLs of the buckets that `LAKEBASE_TEST_S3_URL` and `LAKEBASE_TEST_AZURE_URL` name.
pub fn services() -> Vec<String> {
    let mut urls = vec![];
    for (service, variable, script) in [
        ("S3", "LAKEBASE_TEST_S3_URL", "scripts/s3-server"),
        ("Azure", "LAKEBASE_TEST_AZURE_URL", "scripts/azure-server"),
    ] {
        match std::env::var(variable) {
            Ok(url) => urls.push(url),
            Err(_) => eprintln!("{service} is not tested: {variable} is not set (eval \"$({script} start)\")"),
        }
    }
    urls
}

/// URLs of empty stores: one in each of the [`services`], or without any, one in the returned temporary directory.
pub fn stores() -> (Scratch, Vec<String>) {
    let scratch = Scratch::new();
    let mut urls: Vec<_> = services().iter().map(|url| format!("{url}/{:016x}", getrandom::u64().unwrap())).collect();
    if urls.is_empty() {
        urls.push(format!("file://{}/store", scratch.path().display()));
    }
    (scratch, urls)
}

/// Pseudorandom bytes that depend on the seed.
pub fn noise(seed: u64, length: usize) -> Vec<u8> {
    // Unoptimised code needs a second to compute a large file, so this many words are repeated. The number is prime: no two
    // parts of a file begin at the same word.
    const WORDS: usize = 8191;
    let mut x = seed << 1 | 1;
    let word = |_| {
        x ^= x << 13;
        x ^= x >> 7;
        x ^= x << 17;
        x.to_le_bytes()
    };
    let words: Vec<_> = (0..WORDS).map(word).collect();
    let mut bytes = words.as_flattened().repeat(length.div_ceil(8 * WORDS));
    bytes.truncate(length);
    bytes
}

/// Environment variable that marks a process started by [`again`].
pub const CHILD: &str = "LAKEBASE_STORE_TEST_CHILD";

/// Runs one test again in a new process with these environment variables. Returns what the process printed.
pub fn again(test: &str, environment: &[(&str, &str)]) -> String {
    let output = Command::new(std::env::current_exe().unwrap())
        .args(["--exact", test, "--nocapture"])
        .envs(environment.iter().copied())
        .env(CHILD, "1")
        .output()
        .unwrap();
    let text = String::from_utf8_lossy(&output.stdout).into_owned() + &String::from_utf8_lossy(&output.stderr);
    // If no test has this name, the process runs none and still succeeds.
    assert!(output.status.success() && text.contains("1 passed"), "{text}");
    text
}

pub fn is_child() -> bool {
    std::env::var(CHILD).is_ok()
}

/// Short pauses, for tests that provoke many retries.
pub fn impatient() -> RetryPolicies {
    let policy = RetryPolicy {
        budget: Duration::from_secs(20),
        attempt_timeout: Duration::from_secs(10),
        attempts_max: 1000,
        pause_min: Duration::from_millis(1),
        pause_max: Duration::from_millis(20),
    };
    RetryPolicies { read: policy, write: policy, transfer: policy }
}

pub fn faulty(url: &str, faults: &Faults) -> RemoteStorage {
    RemoteStorage::open_faulty(url, impatient(), faults.clone()).unwrap()
}

pub const LOG: LogId = LogId { cluster: ClusterId([0x11; 16]), branch: BranchId([0x22; 16]) };
pub const SHARD: ShardId = ShardId(3);

pub fn layer_id(generation: u64, number: u64) -> LayerId {
    LayerId { branch: LOG.branch, shard: SHARD, generation: ShardGeneration(generation), number }
}

pub fn description(id: LayerId) -> LayerDescription {
    LayerDescription {
        id,
        kind: LayerKind::Delta,
        level: 0,
        keys: KeyRange::ALL,
        lsns: LsnRange { after: Lsn(1), through: Lsn(2) },
        file_bytes: 100,
        values: 1,
        chain_max: 1,
        is_cut: false,
    }
}

pub fn manifest(generation: u64, sequence: u64, layers: impl IntoIterator<Item = LayerId>) -> Manifest {
    Manifest {
        major: PgMajor::V17,
        log: LOG,
        shard: SHARD,
        generation: ShardGeneration(generation),
        sequence,
        range: HashRange::ALL,
        stripe_blocks: 2048,
        system_id: SystemId(7),
        segment_bytes: 16 << 20,
        checksums: true,
        horizon: Lsn(1),
        through: FrameSummary { record_end: Lsn(100), ..FrameSummary::default() },
        next_layer: u64::MAX,
        map_version: 0,
        knows_branches: false,
        has_length_lists: false,
        layers: layers.into_iter().map(description).collect(),
    }
}
