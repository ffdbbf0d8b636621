//! Limits the mean rate of a copy by spacing the starts of its layers.

use std::{
    num::NonZeroU64,
    sync::{Mutex, PoisonError},
    thread,
    time::{Duration, Instant},
};

use transfer::Progress;

use crate::error::BackupError;

/// How soon a waiting copy notices that it is interrupted.
const SLEEP_MAX: Duration = Duration::from_millis(100);

/// The limit that all threads of a copy share.
pub(crate) struct Pace {
    bytes_per_second: NonZeroU64,
    next_turn: Mutex<Instant>,
}

impl Pace {
    pub(crate) fn new(bytes_per_second: NonZeroU64) -> Pace {
        Pace { bytes_per_second, next_turn: Mutex::new(Instant::now()) }
    }

    /// Waits until a layer of this size may be copied.
    pub(crate) fn wait(&self, bytes: u64, progress: &dyn Progress) -> Result<(), BackupError> {
        let turn = self.take_turn(bytes, Instant::now());
        while let Some(left) = turn.checked_duration_since(Instant::now()) {
            if progress.is_interrupted() {
                return Err(BackupError::Interrupted);
            }
            thread::sleep(left.min(SLEEP_MAX));
        }
        Ok(())
    }

    fn take_turn(&self, bytes: u64, now: Instant) -> Instant {
        let mut next_turn = self.next_turn.lock().unwrap_or_else(PoisonError::into_inner);
        let turn = now.max(*next_turn);
        *next_turn = turn + Duration::from_secs_f64(bytes as f64 / self.bytes_per_second.get() as f64);
        turn
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn layers_are_spaced_by_their_size_and_a_stall_earns_no_burst() {
        let pace = Pace::new(NonZeroU64::new(100).unwrap());
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        for (bytes, now, turn) in [(300, 0, 0), (100, 0, 3), (100, 1, 4), (200, 60, 60), (100, 60, 62)] {
            assert_eq!(at(turn), pace.take_turn(bytes, at(now)));
        }
    }
}
