//! How much a test repeats: little in `make test`, more with `LAKEBASE_LONG=1`, as in `make test-all`, and most with
//! `LAKEBASE_SOAK=1`, as in `make soak`.
#![allow(dead_code, reason = "each test crate uses its own part")]

/// Returns `soak` in `make soak`, otherwise `usual`.
pub fn amount<T>(usual: T, soak: T) -> T {
    if is_set("LAKEBASE_SOAK") { soak } else { usual }
}

/// Returns `short` in `make test`, otherwise `long`.
pub fn short_or<T>(short: T, long: T) -> T {
    if is_set("LAKEBASE_LONG") || is_set("LAKEBASE_SOAK") { long } else { short }
}

fn is_set(variable: &str) -> bool {
    std::env::var_os(variable).is_some_and(|value| !value.is_empty())
}
