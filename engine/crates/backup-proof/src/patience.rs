//! Limits how long a step of the temporary lakebase's start may stand still. A step that makes progress may take any time.

use std::{
    io::{self, Read, Write},
    net::TcpStream,
    time::{Duration, Instant},
};

/// A step without progress for this long fails the verification.
pub(crate) const STANDSTILL_MAX: Duration = Duration::from_secs(15 * 60);
/// How often the progress is looked at, and how long the page server has to show it.
const LOOK_INTERVAL: Duration = Duration::from_secs(5);
const METRIC: &str = "lakebase_pageserver_layer_loads_total ";

/// Follows a count that grows while a step makes progress.
pub(crate) struct Patience {
    count: u64,
    grown_at: Instant,
    looked_at: Instant,
}

impl Patience {
    pub(crate) fn new(now: Instant) -> Patience {
        Patience { count: 0, grown_at: now, looked_at: now }
    }

    /// Whether to go on waiting.
    pub(crate) fn lasts(&mut self, now: Instant, count: impl FnOnce() -> u64) -> bool {
        if now - self.looked_at >= LOOK_INTERVAL {
            self.looked_at = now;
            let count = count();
            if count > self.count {
                (self.count, self.grown_at) = (count, now);
            }
        }
        now - self.grown_at < STANDSTILL_MAX
    }
}

/// How much the page server with this metrics port has loaded; 0 if it does not say, as before its start.
pub(crate) fn layer_loads(address: &str) -> u64 {
    let metrics = || -> io::Result<String> {
        let (mut stream, mut text) = (TcpStream::connect(address)?, String::new());
        stream.set_read_timeout(Some(LOOK_INTERVAL))?;
        stream.write_all(b"GET /metrics HTTP/1.0\r\n\r\n")?;
        stream.read_to_string(&mut text).map(|_| text)
    };
    metrics().ok().and_then(|text| text.lines().find_map(|line| line.strip_prefix(METRIC)?.parse().ok())).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn step_may_take_hours_but_not_stand_still() {
        let (began, hours) = (Instant::now(), 5);
        let mut patience = Patience::new(began);
        // A page server that misses every other look has made no progress by answering again.
        let count = |minute: u64| if minute % 2 == 1 { 0 } else { minute.min(60 * hours) };
        let end = (0..).find(|minute| !patience.lasts(began + Duration::from_secs(60 * minute), || count(*minute)));
        assert_eq!(Some(60 * hours + 15), end);
    }
}
