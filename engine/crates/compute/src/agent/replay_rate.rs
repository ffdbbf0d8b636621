//! Chooses between replay and a cold start when an agent is granted a term while its replica is behind, as after a bulk load.
//!
//! A replica replays the rest of the log record by record. A cold start replays nothing, but needs page servers that have
//! ingested the whole log. It is not known beforehand which one is quicker: both go on, and the agent compares them.

use std::time::{Duration, Instant};

use pgtypes::Lsn;

/// Time of a cold start once page servers have the whole log: ending the replica's PostgreSQL, another election, a new PGDATA and
/// the start. Measured with 200 MB to 5 GB: 0.3 to 0.7 s.
const COLD_START_TIME: Duration = Duration::from_secs(1);

/// With less WAL than this left, the replica's warm cache and read sessions are worth a longer measurement.
const SMALL_REST_BYTES: u64 = 16 << 20;

/// How long replay is measured before its rate is trusted. Nearly all promotions have replayed everything by then.
const MEASURE_TIME: Duration = Duration::from_millis(500);

/// The same for a small rest. If the WAL does not arrive, another WAL receiver is tried within this time.
const SMALL_REST_MEASURE_TIME: Duration = Duration::from_secs(2);

/// Replay of the remaining log, measured since its end is known.
pub(super) struct ReplayRate {
    /// When the end became known.
    pub(super) began: Instant,
    /// The position up to which the log was replayed then.
    pub(super) begin: Lsn,
}

impl ReplayRate {
    /// Whether a cold start would be ready before replay reaches `end`. `ingested` is the position up to which all page servers
    /// have the log. `standstill` is how long the replay has stood still although it has WAL and the agent has tried to free it.
    pub(super) fn is_slower_than_cold_start(
        &self,
        now: Instant,
        replayed: Lsn,
        end: Lsn,
        ingested: Option<Lsn>,
        standstill: Duration,
    ) -> bool {
        let spent = now.duration_since(self.began);
        if ingested.is_none_or(|ingested| ingested < end) {
            return false;
        }
        let (done, left) = (replayed.bytes_since(self.begin), end.bytes_since(replayed));
        let is_measured = spent >= if left < SMALL_REST_BYTES { SMALL_REST_MEASURE_TIME } else { MEASURE_TIME };
        let is_slow = u128::from(left) * spent.as_nanos() > u128::from(done) * COLD_START_TIME.as_nanos();
        standstill >= COLD_START_TIME || is_measured && is_slow
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    /// 50 MiB were replayed in the half second since the election, so 100 MiB take a second.
    #[test]
    fn cold_start_is_chosen_when_replay_takes_longer() {
        let began = Instant::now();
        let replay = ReplayRate { began, begin: Lsn(1000 * MIB) };
        let (half, now) = (began + Duration::from_millis(400), began + Duration::from_millis(500));
        for (what, now, end_mib, ingested_mib, expected) in [
            ("much is left", now, 1200, Some(1200), true),
            ("page servers are ahead of nothing", now, 1200, Some(1199), false),
            ("page servers have not answered", now, 1200, None, false),
            ("little is left", now, 1149, Some(1149), false),
            ("the rate is not known yet", half, 9000, Some(9000), false),
        ] {
            let (end, ingested) = (Lsn(end_mib * MIB), ingested_mib.map(|mib| Lsn(mib * MIB)));
            let chosen = replay.is_slower_than_cold_start(now, Lsn(1050 * MIB), end, ingested, Duration::ZERO);
            assert_eq!(expected, chosen, "{what}");
        }
    }

    /// Regression: with less than 16 MiB left, a replay that stood still or crept was awaited for 5 s or longer.
    #[test]
    fn small_rest_is_given_up_when_its_replay_stands_still_or_creeps() {
        let began = Instant::now();
        let replay = ReplayRate { began, begin: Lsn(MIB) };
        let end = Lsn(9 * MIB);
        for (what, spent_ms, replayed_mib, standstill_ms, ingested, expected) in [
            ("it stands still after a quick beginning", 1100, 8, 1000, end, true),
            ("it has only just stopped", 1100, 8, 900, end, false),
            ("a cold start would wait for a page server", 3000, 1, 3000, Lsn(8 * MIB), false),
            ("another WAL receiver may still help", 1900, 1, 0, end, false),
            ("the WAL does not arrive", 2000, 1, 0, end, true),
            ("it creeps", 2000, 3, 0, end, true),
            ("it is nearly done", 2000, 8, 0, end, false),
        ] {
            let (now, standstill) = (began + Duration::from_millis(spent_ms), Duration::from_millis(standstill_ms));
            let chosen =
                replay.is_slower_than_cold_start(now, Lsn(replayed_mib * MIB), end, Some(ingested), standstill);
            assert_eq!(expected, chosen, "{what}");
        }
    }
}
