//! Finds the position that belongs to a time, from the commit records that layers keep as changes of `pg_xact`.
//!
//! Layer indexes have the positions of these records. Their times are read from the records themselves, of which a binary search
//! needs few. Compaction keeps all of these records as long as the history. Times rise with positions, except for short periods
//! ([`SKEW`]), because PostgreSQL takes the time before it writes the record.

use layers::{Key, KeyKind, LayerDescription, LayerKind, Metadata, Slru, ValueKind};
use metadata::Counters;
use pgtypes::Lsn;
use shard::Rebuilt;
use wal::{Record, rmgr, xact_info};

use crate::{layer_files::LayerFault, owner::Owner, read::ReadFault, state::State};

/// Microseconds in a second.
const SECOND: i64 = 1_000_000;

/// How much earlier the time in a record can be than that in a previous record: the longest delay between taking the time and
/// writing the record. A commit waits for seconds where writes of WAL are slowed down.
const SKEW: i64 = 30 * SECOND;

/// The most records that are examined for skew. If [`SKEW`] covers more commits than this, their rate is so high that none of
/// them waited long.
const SKEWED_MAX: usize = 50_000;

/// Number of records after which other tasks of the core get their turn.
const RECORDS_PER_TURN: usize = 256;

/// 2000-01-01 UTC, in seconds since 1970.
const POSTGRES_EPOCH: i64 = 946_684_800;

/// Whether the value belongs to a record that ended a transaction.
fn is_end(key: Key, kind: ValueKind) -> bool {
    let is_status = matches!(key.kind(), Ok(KeyKind::Slru(Slru::TransactionStatus, _)));
    is_status && !matches!(kind, ValueKind::Image | ValueKind::Absent)
}

/// Commits and aborts in memory, and the layer files that have further ones above the horizon.
fn transaction_ends(state: &State) -> (Vec<(Lsn, Key)>, Vec<LayerDescription>) {
    let mut ends = Vec::new();
    for layer in std::iter::once(state.open()).chain(state.frozen().iter().map(|frozen| &frozen.layer)) {
        for key in layer.keys().filter(|key| key.hash() == 0) {
            let here = layer.values_of(key).filter(|value| is_end(key, value.kind));
            ends.extend(here.map(|value| (value.lsn, key)));
        }
    }
    let has_more = |layer: &&LayerDescription| {
        layer.kind == LayerKind::Delta && layer.keys.begin.hash() == 0 && layer.lsns.through > state.map().horizon()
    };
    (ends, state.map().layers().filter(has_more).copied().collect())
}

/// The time at which a transaction ended according to its record, in microseconds since 2000. `None` for other records.
fn time_of(lsn: Lsn, stored: &[u8]) -> Option<i64> {
    let record = Record::from_stored(Lsn::INVALID, lsn, stored).ok()?;
    let operation = record.info.info & xact_info::OPERATION_MASK;
    let ends = [xact_info::COMMIT, xact_info::COMMIT_PREPARED, xact_info::ABORT, xact_info::ABORT_PREPARED];
    let is_end = record.info.rmgr == rmgr::XACT && ends.contains(&operation);
    // `xact_time` is the first field of `xl_xact_commit` and of `xl_xact_abort`.
    let time = record.main_data().first_chunk::<8>()?;
    is_end.then(|| i64::from_le_bytes(*time))
}

impl Owner {
    /// The last position at which no transaction had ended after `timestamp` (microseconds since 2000), and the time at which the
    /// last transaction before it ended; 0 if there is none within the history. A recovery of PostgreSQL to this time stops at
    /// the same position.
    ///
    /// # Errors
    /// [`ReadFault`]: `BelowHorizon` when the history begins later.
    pub async fn find_lsn(&self, timestamp: i64) -> Result<(Lsn, i64), ReadFault> {
        let (ends, newest) = self.transaction_ends().await?;
        // Binary search: transactions below `low` ended in time, the one at `high` ended later.
        let (mut low, mut high) = (0, ends.len());
        while low < high {
            let middle = low + (high - low) / 2;
            let Some((at, time)) = self.time_at_or_behind(&ends[middle..high]).await? else {
                // None of these records has a time: they are aborts of subtransactions, or records that initialize pages of
                // `pg_xact`.
                high = middle;
                continue;
            };
            if time <= timestamp {
                low = middle + at + 1;
            } else {
                high = middle;
            }
        }
        let (low, before) = self.without_skew(&ends, low, timestamp).await?;
        match ends[..low].last() {
            Some(_) if low == ends.len() => Ok((newest, before)),
            Some((lsn, _)) => Ok((*lsn, before)),
            None => {
                let horizon = self.horizon();
                let begun = self.checkpoint_time(horizon).await?;
                if ends.is_empty() && begun.is_none_or(|begun| begun <= timestamp) {
                    return Ok((newest, 0));
                }
                match begun {
                    Some(begun) if begun > timestamp => Err(ReadFault::Before { timestamp, horizon }),
                    _ => Ok((horizon, 0)),
                }
            }
        }
    }

    /// Commits and aborts above the horizon, sorted by position, and the position up to which the list is complete.
    async fn transaction_ends(&self) -> Result<(Vec<(Lsn, Key)>, Lsn), LayerFault> {
        // Read the list of commits and the ingested position at the same moment: a transaction that ends while indexes are loaded
        // is then neither in the list nor before the position.
        let look = || (transaction_ends(&self.state.borrow()), self.ingested());
        let ((mut ends, mut files), mut newest) = look();
        let horizon = self.horizon();
        while let Some(layer) = files.pop() {
            match self.need_index(layer.id).await {
                Ok(index) => {
                    for (key, values) in index.keys_from(Key::MIN).take_while(|(key, _)| key.hash() == 0) {
                        let here = values.filter(|value| is_end(key, value.kind) && value.lsn > horizon);
                        let here = here.filter(|value| layer.covers(key, value.lsn));
                        ends.extend(here.map(|value| (value.lsn, key)));
                    }
                }
                // Compaction replaced this layer: start again with the current layers.
                Err(LayerFault::Gone(_)) => ((ends, files), newest) = look(),
                Err(fault) => return Err(fault),
            }
        }
        ends.sort_unstable();
        // The end of a transaction with subtransactions can be a value of two pages.
        ends.dedup_by_key(|(lsn, _)| *lsn);
        // The list may have records of a batch that is still being ingested, so it can be complete beyond the ingested position.
        let newest = ends.last().map_or(newest, |(last, _)| newest.max(*last));
        Ok((ends, newest))
    }

    /// Corrects the result of the binary search, `low`, for skew: returns the first of `ends` after `timestamp`, and the time of
    /// the last one before it (0 if there is none).
    async fn without_skew(&self, ends: &[(Lsn, Key)], low: usize, timestamp: i64) -> Result<(usize, i64), ReadFault> {
        let (mut first, mut before) = (low, 0);
        for at in (low.saturating_sub(SKEWED_MAX)..low).rev() {
            if at.is_multiple_of(RECORDS_PER_TURN) {
                driver::yield_now().await;
            }
            let Some((_, time)) = self.time_at_or_behind(&ends[at..=at]).await? else { continue };
            if time > timestamp {
                (first, before) = (at, 0);
            } else if before == 0 {
                before = time;
            }
            if time <= timestamp - SKEW {
                break;
            }
        }
        Ok((first, before))
    }

    /// The first of `ends` whose record has a time, and this time.
    async fn time_at_or_behind(&self, ends: &[(Lsn, Key)]) -> Result<Option<(usize, i64)>, ReadFault> {
        for (at, (lsn, key)) in ends.iter().enumerate() {
            // A floor right below `lsn` makes the search find only the value at exactly this position.
            let found = self.find(*key, *lsn, Lsn(lsn.0 - 1)).await?;
            let mut time = found.values().find_map(|(lsn, _, value)| time_of(lsn, value));
            if found.values().any(|(_, kind, _)| kind == ValueKind::Image) {
                // An image layer at this position hides the record.
                time = self.hidden_record(*key, *lsn).await?.and_then(|record| time_of(*lsn, &record));
            }
            if let Some(time) = time {
                return Ok(Some((at, time)));
            }
        }
        Ok(None)
    }

    /// The value of `key` at exactly `lsn` in a delta layer.
    async fn hidden_record(&self, key: Key, lsn: Lsn) -> Result<Option<Vec<u8>>, LayerFault> {
        loop {
            let answers = |layer: &&LayerDescription| {
                let is_within = layer.lsns.after < lsn && lsn <= layer.lsns.through;
                layer.kind == LayerKind::Delta && layer.keys.contains(key) && is_within
            };
            let Some(layer) = self.state.borrow().map().layers().find(answers).map(|layer| layer.id) else {
                return Ok(None);
            };
            let read = async {
                let index = self.need_index(layer).await?;
                let Some(entry) = index.values_of(key).find(|value| value.lsn == lsn) else { return Ok(None) };
                let block = self.files.read_block(layer, &index, entry.block).await?;
                Ok(index.value(&entry, &block).map(<[u8]>::to_vec))
            };
            match read.await {
                // Compaction replaced this layer: look up the layer that has the value now.
                Err(LayerFault::Gone(_)) => {}
                record => return record,
            }
        }
    }

    /// When the last checkpoint before `lsn` began, in microseconds since 2000.
    async fn checkpoint_time(&self, lsn: Lsn) -> Result<Option<i64>, ReadFault> {
        match self.value(Key::metadata(Metadata::Checkpoint), lsn).await? {
            Rebuilt::Bytes(bytes) => {
                let counters = Counters::from_bytes(&bytes).map_err(|error| ReadFault::Internal(error.to_string()))?;
                Ok(Some((counters.checkpoint.time - POSTGRES_EPOCH).saturating_mul(SECOND)))
            }
            Rebuilt::Page(_) | Rebuilt::Absent => Ok(None),
        }
    }
}
