//! Keeps track of the writes that have not ended, so that a member can report a failing store long before a write gives up.

use std::{
    collections::BTreeMap,
    sync::{Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

/// One entry for each running write, of which `OPERATIONS_MAX` in `storage.rs` is the bound.
#[derive(Default)]
pub(crate) struct WritesUnderWay(Mutex<BTreeMap<u64, Write>>);

struct Write {
    began: Instant,
    /// After this time without an answer, the write counts as failing.
    patience: Duration,
    /// When it began, or when another write last succeeded: a store that takes some writes is slow, not away.
    waits_since: Instant,
    last_failure: Option<String>,
}

/// A running write. Dropping it ends the write.
pub(crate) struct UnderWay<'a> {
    all: &'a WritesUnderWay,
    number: u64,
}

impl WritesUnderWay {
    pub(crate) fn begin(&self, now: Instant, patience: Duration) -> UnderWay<'_> {
        let mut writes = self.writes();
        let number = writes.last_key_value().map_or(0, |(last, _)| last + 1);
        writes.insert(number, Write { began: now, patience, waits_since: now, last_failure: None });
        UnderWay { all: self, number }
    }

    /// Age and cause of the oldest write that has had a failed attempt, or whose answer is overdue.
    pub(crate) fn failing(&self, now: Instant) -> Option<(Duration, String)> {
        self.writes().values().find_map(|write| {
            let age = now.saturating_duration_since(write.began);
            let is_overdue = now.saturating_duration_since(write.waits_since) > write.patience;
            let overdue = || is_overdue.then(|| format!("no answer in {} s", age.as_secs()));
            Some((age, write.last_failure.clone().or_else(overdue)?))
        })
    }

    fn writes(&self) -> MutexGuard<'_, BTreeMap<u64, Write>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl UnderWay<'_> {
    pub(crate) fn succeeded(self, now: Instant) {
        for write in self.all.writes().values_mut() {
            write.waits_since = now;
        }
    }

    pub(crate) fn failed(&self, cause: &str) {
        if let Some(write) = self.all.writes().get_mut(&self.number) {
            write.last_failure = Some(cause.to_owned());
        }
    }
}

impl Drop for UnderWay<'_> {
    fn drop(&mut self) {
        self.all.writes().remove(&self.number);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn write_fails_from_its_first_failure_or_while_the_store_is_silent() {
        let (writes, began, seconds) = (WritesUnderWay::default(), Instant::now(), Duration::from_secs);
        let silent = writes.begin(began, seconds(5));
        let refused = writes.begin(began + seconds(1), seconds(5));
        assert_eq!(None, writes.failing(began + seconds(2)));
        refused.failed("refused");
        assert_eq!(Some((seconds(1), "refused".to_owned())), writes.failing(began + seconds(2)));
        assert_eq!(Some((seconds(6), "no answer in 6 s".to_owned())), writes.failing(began + seconds(6)));
        refused.succeeded(began + seconds(6));
        assert_eq!(None, writes.failing(began + seconds(11)));
        assert!(writes.failing(began + seconds(12)).is_some());
        drop(silent);
        assert_eq!(None, writes.failing(began + seconds(12)));
    }
}
