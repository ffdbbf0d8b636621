//! The deadline by which deleted data is gone, from which every member derives its timers for that: `docs/internals/erasure.md`.

use std::time::Duration;

/// How long deleted data may stay in objects and on disks after the history has passed its deletion: a day.
pub fn erasure_deadline() -> Duration {
    // For tests of lakebases whose configuration the operator writes. A release ignores the variable.
    let of_test = std::env::var("LAKEBASE_TEST_ERASURE_SECONDS").ok().filter(|_| cfg!(debug_assertions));
    Duration::from_secs(of_test.and_then(|seconds| seconds.parse().ok()).unwrap_or(86_400))
}
