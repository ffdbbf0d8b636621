//! Answers `GET /v1/moment`: the position and time of a moment in the history, and what was committed since.

use std::time::Duration;

use admin::ApiError;
use axum::http::StatusCode;
use layers::LsnRange;
use pgtypes::Lsn;
use wire::page::PageErrorCode;

use crate::{
    answer::{until_caught_up, until_ingested_within},
    api::Moment,
    layer_files::LayerFault,
    owner::Owner,
    read::{
        ReadFault,
        commit_times::{POSTGRES_EPOCH, SECOND, clock},
    },
};

/// How long a request waits for WAL. The caller then asks again.
const WAIT_LIMIT: Duration = Duration::from_secs(2);

/// How far the caller's clock may be ahead of this machine's.
const CLOCK_AHEAD_MAX: i64 = 5 * SECOND;

/// The moment that a caller asks for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Wanted {
    Position(Lsn),
    /// Microseconds since 2000.
    Time(i64),
    /// Everything that was acknowledged before the request.
    Newest,
}

impl Wanted {
    /// Parses the query of the request.
    ///
    /// # Errors
    /// 400, with the forms that are allowed.
    pub fn parse(parameters: &[(String, String)]) -> Result<Wanted, ApiError> {
        let wanted = match parameters {
            [] => Some(Wanted::Newest),
            [(name, text)] if name == "lsn" => text.parse().ok().map(Wanted::Position),
            [(name, text)] if name == "time_us" => {
                text.parse().ok().map(|time: i64| Wanted::Time(time.saturating_sub(POSTGRES_EPOCH)))
            }
            _ => None,
        };
        let forms =
            "give either a position, as in lsn=0/16B3748, or microseconds since 1970, as in time_us=1797926400000000";
        wanted.ok_or_else(|| ApiError::bad_request(forms))
    }
}

impl Owner {
    /// Finds a moment.
    ///
    /// # Errors
    /// For the caller of the admin port.
    pub async fn moment(&self, wanted: Wanted) -> Result<Moment, ApiError> {
        if self.range().begin != 0 {
            let text = "the times of commits are on the shard that begins with hash 0: ask its page server";
            return Err(ApiError::conflict("no_metadata", text));
        }
        let lsn = match wanted {
            Wanted::Position(lsn) => {
                until_ingested_within(self, lsn, WAIT_LIMIT).await.map(|()| lsn).map_err(not_yet)?
            }
            Wanted::Time(time) => self.position_of(time).await?,
            Wanted::Newest => {
                until_caught_up(self, WAIT_LIMIT).await.map(|()| self.positions.ingested()).map_err(not_yet)?
            }
        };
        match self.describe(lsn).await {
            Ok(moment) => Ok(moment),
            Err(fault) => Err(self.refusal(fault).await),
        }
    }

    /// The last position at which no transaction had ended after `time`.
    pub async fn position_of(&self, time: i64) -> Result<Lsn, ApiError> {
        let now = clock();
        if time > now + CLOCK_AHEAD_MAX {
            let text = format!("{} is in the future: the page server's clock says {}", utc(time), utc(now));
            return Err(ApiError::conflict("in_future", text));
        }
        let mut located = self.lookup.locate(time).await;
        // A commit that is not ingested yet may be in time.
        if located.as_ref().is_ok_and(|located| !located.is_settled) {
            until_caught_up(self, WAIT_LIMIT).await.map_err(not_yet)?;
            located = self.lookup.locate(time).await;
        }
        match located {
            Ok(located) => Ok(located.lsn),
            Err(fault) => Err(self.refusal(fault).await),
        }
    }

    async fn describe(&self, lsn: Lsn) -> Result<Moment, ReadFault> {
        let (horizon, newest_lsn) = (self.horizon(), self.positions.ingested());
        if lsn < horizon {
            return Err(ReadFault::BelowHorizon { lsn, horizon });
        }
        Ok(Moment {
            lsn,
            commit_ms: self.lookup.commit_time_at(lsn).await?.map_or(0, unix_ms),
            newest_lsn,
            newest_commit_ms: self.lookup.commit_time_at(newest_lsn).await?.map_or(0, unix_ms),
            commits_after: self.lookup.count_commits(LsnRange { after: lsn, through: newest_lsn }).await?,
        })
    }

    async fn refusal(&self, fault: ReadFault) -> ApiError {
        let (asked, horizon) = match fault {
            ReadFault::Before { timestamp, horizon } => (utc(timestamp), horizon),
            ReadFault::BelowHorizon { lsn, horizon } => (lsn.to_string(), horizon),
            ReadFault::Layer(LayerFault::Lost { .. }) => return ApiError::conflict("lost_layers", fault.to_string()),
            ReadFault::Layer(_) => return ApiError::unavailable(fault.to_string()),
            _ => return ApiError::new(StatusCode::INTERNAL_SERVER_ERROR, "internal", fault.to_string()),
        };
        let begin = match self.lookup.history_begin().await {
            // Rounded up, so that the time in the message is one that can be asked for.
            Ok(time) => utc(time.saturating_add(SECOND - 1)),
            Err(fault) => format!("a time that cannot be read: {fault}"),
        };
        let text = format!(
            "{asked} is before the history, which begins at position {horizon} ({begin}): choose a later moment, or \
             restore a backup of that time. A longer retention.history keeps more from now on"
        );
        ApiError::conflict("before_history", text)
    }
}

fn not_yet((code, text): (PageErrorCode, String)) -> ApiError {
    match code {
        PageErrorCode::NotYetThere => ApiError::conflict("not_yet", text),
        _ => ApiError::unavailable(text),
    }
}

/// Milliseconds since 1970 for microseconds since 2000. Rounded up, so that the state as of the result includes the commit.
pub fn unix_ms(time: i64) -> u64 {
    u64::try_from(time.saturating_add(POSTGRES_EPOCH)).map_or(0, |time| time.div_ceil(1000))
}

/// `2026-12-22 07:00:00 UTC` for microseconds since 2000.
fn utc(time: i64) -> String {
    /// The calendar repeats after 400 years, and 2000 begins such a period.
    const PERIOD_DAYS: i64 = 146_097;
    let seconds = time.div_euclid(SECOND);
    let (days, of_day) = (seconds.div_euclid(86_400), seconds.rem_euclid(86_400));
    let (mut year, mut month, mut day) = (2000 + 400 * days.div_euclid(PERIOD_DAYS), 1, days.rem_euclid(PERIOD_DAYS));
    loop {
        let length = match month {
            2 => 28 + i64::from(year % 4 == 0 && (year % 100 != 0 || year % 400 == 0)),
            4 | 6 | 9 | 11 => 30,
            _ => 31,
        };
        if day < length {
            let (hour, minute, second) = (of_day / 3600, of_day / 60 % 60, of_day % 60);
            return format!("{year:04}-{month:02}-{:02} {hour:02}:{minute:02}:{second:02} UTC", day + 1);
        }
        (year, month, day) = (year + month / 12, month % 12 + 1, day - length);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_shown_in_utc() {
        for (unix_seconds, expected) in [
            (0, "1970-01-01 00:00:00 UTC"),
            (951_868_799, "2000-02-29 23:59:59 UTC"),
            (1_798_761_599, "2026-12-31 23:59:59 UTC"),
            (4_107_542_400, "2100-03-01 00:00:00 UTC"),
        ] {
            assert_eq!(expected, utc(unix_seconds * SECOND - POSTGRES_EPOCH));
        }
        assert!([i64::MIN, i64::MAX].map(utc).iter().all(|text| text.ends_with("UTC")));
    }
}
