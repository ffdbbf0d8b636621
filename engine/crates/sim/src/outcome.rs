//! What a run of any world is checked for, and its result.

use std::panic::{UnwindSafe, catch_unwind};

use crate::world::Counts;

/// The rules that a run must keep.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Rules {
    /// Safety and progress.
    All,
    /// Only safety: nothing forbidden may happen, but progress is not required. For planted bugs, which may also stop progress.
    Safety,
}

/// The result of a run. `C` are the statistics of its world.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Outcome<C = Counts> {
    pub seed: u64,
    /// Hash of all events in order. Runs with the same seed have the same hash.
    pub trace_hash: u64,
    pub counts: C,
    /// The broken rule, if any.
    pub broken: Option<String>,
}

impl<C: Default> Outcome<C> {
    /// Plays a run. A panic, such as a failed assertion of a machine, counts as a broken rule.
    pub(crate) fn catching_panics(seed: u64, play: impl FnOnce() -> Self + UnwindSafe) -> Self {
        catch_unwind(play).unwrap_or_else(|panic| {
            let text = panic.downcast_ref::<String>().cloned();
            let text = text.or_else(|| panic.downcast_ref::<&str>().map(ToString::to_string)).unwrap_or_default();
            Outcome { seed, trace_hash: 0, counts: C::default(), broken: Some(format!("panic: {text}")) }
        })
    }
}
