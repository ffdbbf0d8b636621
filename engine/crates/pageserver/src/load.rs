//! How busy this process has been lately. The operator splits and merges shards by it.

use std::{collections::VecDeque, time::Duration};

use pgtypes::Instant;

/// The time over which the load is averaged.
const WINDOW: Duration = Duration::from_secs(10);

/// The processor time of the process at the moments of the last [`WINDOW`], oldest first.
#[derive(Debug, Default)]
pub struct Load(VecDeque<(Instant, Duration)>);

impl Load {
    /// Notes the processor time that all threads of the process have used up to `now`.
    pub fn sample(&mut self, now: Instant) {
        let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
        // SAFETY: the call writes only `time`. It cannot fail for this clock.
        unsafe { libc::clock_gettime(libc::CLOCK_PROCESS_CPUTIME_ID, &raw mut time) };
        self.add(now, Duration::new(time.tv_sec.unsigned_abs(), time.tv_nsec as u32));
    }

    fn add(&mut self, now: Instant, used: Duration) {
        self.0.push_back((now, used));
        // Keeps one sample from before the window, so that a core that was too busy to take samples still has a figure.
        while self.0.get(1).is_some_and(|(at, _)| now.since(*at) >= WINDOW) {
            self.0.pop_front();
        }
    }

    /// Processor time for each unit of elapsed time; 1000 is one core. 0 until there are two samples.
    pub fn busy_permille(&self) -> u32 {
        let (Some((begin, first)), Some((end, last))) = (self.0.front(), self.0.back()) else { return 0 };
        let permille = (last.saturating_sub(*first).as_nanos() * 1000).checked_div(end.since(*begin).as_nanos());
        permille.map_or(0, |permille| u32::try_from(permille).unwrap_or(u32::MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_last_ten_seconds_count() {
        let mut load = Load::default();
        let mut add = |second: u64, used_ms: u64| {
            load.add(Instant(second * 1_000_000_000), Duration::from_millis(used_ms));
            load.busy_permille()
        };
        assert_eq!([0, 1000, 500, 50, 1000], [add(0, 0), add(5, 5000), add(10, 5000), add(20, 5500), add(50, 35_500)]);
    }
}
