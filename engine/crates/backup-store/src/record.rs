//! The record of a backup: the state that it has, where its layers are, and which older backups are kept. Does no I/O.

use std::{fmt, str::FromStr, time::Duration};

use base64::{Engine, engine::general_purpose::STANDARD};
use chrono::{DateTime, SecondsFormat, Utc};
use layers::Manifest;
use pgtypes::Lsn;
use remote_storage::{ClusterDescription, StoredCopy, text};
use serde::{Deserialize, Serialize};
use shard::KeptFiles;

use crate::snapshot::Snapshot;

/// Version of the format that is written. Format 1 has no checksums of copies, no `sources` and no `kept_until`.
const FORMAT: u32 = 2;

/// The last line has the CRC-32C of all bytes before it: eight hexadecimal digits and a line feed.
const CHECKSUM_BYTES: usize = 9;

/// 2000-01-01 UTC, in microseconds since 1970.
const POSTGRES_EPOCH: i64 = 946_684_800_000_000;

/// A time in whole microseconds, so that the text of a commit's time names exactly that commit.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct Time(pub(crate) DateTime<Utc>);

/// A backup in brief.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Summary {
    /// Counts the backups of a lakebase, from 1.
    pub number: u64,
    pub created: Time,
    /// When a restore in place made its log; `None` for the first log. Different logs use the same positions and times for
    /// different states.
    pub branched: Option<Time>,
    /// Every position from `oldest_lsn` to `lsn` can be restored.
    #[serde(with = "text")]
    pub oldest_lsn: Lsn,
    #[serde(with = "text")]
    pub lsn: Lsn,
    /// The backup has every commit that was acknowledged before this time, by the primary's clock. `None`: its log has no commit.
    pub newest_commit: Option<Time>,
    /// Length of its layers, most of which it shares with other backups.
    pub bytes: u64,
    /// Until then the backup stays, whatever the policy says.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kept_until: Option<Time>,
}

/// A backup.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Record {
    /// The lakebase's name, for people; may be empty.
    pub name: String,
    /// The backups that stay, oldest first; the last is this one. Only the list of the newest record counts.
    pub kept: Vec<Summary>,
    pub snapshot: Snapshot,
    /// One for each layer of the snapshot, in the order of the layers' identities.
    pub(crate) copies: Vec<StoredCopy>,
    /// For each copy, the version of the lakebase's object that was found to have the same bytes. Empty in format 1.
    pub(crate) sources: Vec<String>,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Json {
    format: u32,
    name: String,
    kept: Vec<Summary>,
    description: ClusterDescription,
    copies: Vec<StoredCopy>,
    #[serde(default)]
    sources: Vec<String>,
    manifest: String,
    files: String,
}

impl Record {
    pub fn summary(&self) -> Summary {
        *self.kept.last().expect("a record lists itself")
    }

    pub fn copies(&self) -> impl Iterator<Item = StoredCopy> + '_ {
        self.copies.iter().copied()
    }

    pub(crate) fn encode(&self) -> Result<Vec<u8>, String> {
        let Record { name, kept, snapshot: Snapshot { description, manifest, files }, copies, sources } = self.clone();
        let manifest = STANDARD.encode(manifest.encode().map_err(words)?);
        let files = STANDARD.encode(files.encode().map_err(words)?);
        let json = Json { format: FORMAT, name, kept, description, copies, sources, manifest, files };
        let mut bytes = serde_json::to_vec(&json).map_err(words)?;
        bytes.push(b'\n');
        bytes.extend(checksum_line(&bytes));
        Ok(bytes)
    }

    pub(crate) fn decode(bytes: &[u8], number: u64) -> Result<Record, String> {
        let (line, checksum) = bytes.split_at(bytes.len().saturating_sub(CHECKSUM_BYTES));
        if checksum != checksum_line(line) {
            return Err("checksum mismatch".to_owned());
        }
        let json: serde_json::Value = serde_json::from_slice(line).map_err(words)?;
        if (1..=FORMAT).all(|known| json["format"] != known) {
            return Err(format!(
                "format {} is not known: this engine reads 1 to {FORMAT}; use a newer one",
                json["format"]
            ));
        }
        let Json { name, kept, description, copies, sources, manifest, files, .. } =
            serde_json::from_value(json).map_err(words)?;
        let manifest = Manifest::decode(&STANDARD.decode(manifest).map_err(words)?).map_err(words)?;
        let files = KeptFiles::decode(&STANDARD.decode(files).map_err(words)?).map_err(words)?;
        let snapshot = Snapshot { description, manifest, files };
        if kept.last().map(|own| own.number) != Some(number) {
            return Err("it is the record of another backup".to_owned());
        }
        if !copies.iter().map(|copy| (copy.name.layer, copy.bytes)).eq(snapshot.layers()) {
            return Err("its copies are not those of its manifest".to_owned());
        }
        Ok(Record { name, kept, snapshot, copies, sources })
    }
}

fn checksum_line(bytes: &[u8]) -> Vec<u8> {
    format!("{:08x}\n", wal::crc32c(0, bytes)).into_bytes()
}

fn words(error: impl fmt::Display) -> String {
    error.to_string()
}

impl Time {
    pub fn now() -> Time {
        Time::of_postgres(Utc::now().timestamp_micros() - POSTGRES_EPOCH)
    }

    /// From microseconds since 2000.
    pub fn of_postgres(time: i64) -> Time {
        Time(DateTime::from_timestamp_micros(time.saturating_add(POSTGRES_EPOCH)).unwrap_or(DateTime::<Utc>::MAX_UTC))
    }

    /// From a time in the branch list, where 0 is none.
    pub fn of_unix_ms(time: u64) -> Option<Time> {
        DateTime::from_timestamp_millis(time.try_into().ok()?).filter(|_| time != 0).map(Time)
    }

    pub(crate) fn after(self, duration: Duration) -> Time {
        Time(self.0 + duration)
    }

    /// 0 for a time before 1970.
    pub fn unix_ms(self) -> u64 {
        self.0.timestamp_millis().try_into().unwrap_or(0)
    }

    pub(crate) fn unix_seconds(self) -> i64 {
        self.0.timestamp()
    }
}

impl fmt::Display for Time {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0.to_rfc3339_opts(SecondsFormat::Micros, true))
    }
}

impl From<Time> for String {
    fn from(time: Time) -> String {
        time.to_string()
    }
}

impl TryFrom<String> for Time {
    type Error = chrono::ParseError;

    fn try_from(text: String) -> Result<Time, chrono::ParseError> {
        DateTime::from_str(&text).map(Time)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FIXTURE: &[u8] = include_bytes!("../../../../tests/compat/backup/v2.record");

    #[test]
    fn version_2_is_read_and_written() {
        assert_eq!(FIXTURE, Record::decode(FIXTURE, 1).unwrap().encode().unwrap());
    }

    #[test]
    fn version_1_is_read_and_vouches_for_no_copy() {
        let first = Record::decode(include_bytes!("../../../../tests/compat/backup/v1.record"), 1);
        let second = Record::decode(include_bytes!("../../../../tests/compat/backup/v1-85773778.record"), 2);
        for record in [first.unwrap(), second.unwrap()] {
            assert!(record.sources.is_empty() && record.copies().all(|copy| copy.name.checksum.is_none()));
            assert_eq!(record, Record::decode(&record.encode().unwrap(), record.summary().number).unwrap());
        }
    }

    #[test]
    fn damaged_misplaced_and_later_records_are_refused() {
        for at in 0..FIXTURE.len() {
            let mut flipped = FIXTURE.to_vec();
            flipped[at] ^= 1 << (at % 8);
            assert!(Record::decode(&flipped, 1).is_err() && Record::decode(&FIXTURE[..at], 1).is_err(), "{at}");
        }
        assert!(Record::decode(FIXTURE, 2).unwrap_err().contains("another backup"));
        let later = b"{\"format\":99}\n";
        assert!(Record::decode(&[later, &checksum_line(later)[..]].concat(), 1).unwrap_err().contains("format 99"));
    }
}
