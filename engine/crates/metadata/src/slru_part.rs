//! Cuts a commit or abort record down to the part that one page of an SLRU needs.
//!
//! A transaction may have a million subtransactions. Its commit record of 4 MB concerns a thousand pages of `pg_commit_ts`: each
//! page stores only its own subtransactions, and no dropped relations or invalidations.

use alloc::vec::Vec;

use wal::{Record, xact_info};

use crate::{
    MetadataError,
    slru::Slru,
    transaction::{Ending, HAS_SUBXACTS},
};

/// A record with less main data is stored as it is: cutting it down would save nothing.
const WHOLE_BYTES: usize = 96;

/// Ids of the data parts that follow a record's header (`access/xlogrecord.h`).
const DATA_LONG: u8 = 254;
const ORIGIN: u8 = 253;

/// A stored record ([`wal::Record::to_stored`]) that changes page `number` of `slru` as `record` does; `None` when `record` is
/// short enough itself, or ends no transaction.
///
/// # Errors
/// The record's data do not have the layout of its kind.
pub fn slru_part(record: &Record, slru: Slru, number: u32) -> Result<Option<Vec<u8>>, MetadataError> {
    if record.main_data().len() < WHOLE_BYTES {
        return Ok(None);
    }
    let Some(ending) = Ending::of(record)? else { return Ok(None) };
    let operation = if ending.committed { xact_info::COMMIT } else { xact_info::ABORT };
    let mut part = Vec::new();
    part.extend_from_slice(&ending.xid.to_le_bytes());
    // It names no major: all of them read these fields alike.
    part.extend_from_slice(&[operation | xact_info::HAS_INFO, record.info.rmgr, 0, 0]);
    if ending.origin != 0 {
        part.push(ORIGIN);
        part.extend_from_slice(&ending.origin.to_le_bytes());
    }
    let subtransactions = || ending.subtransactions().filter(|xid| slru.page_of(*xid) == number);
    let count = subtransactions().count() as u32;
    part.push(DATA_LONG);
    part.extend_from_slice(&(16 + 4 * count).to_le_bytes());
    // For `pg_xact`, store this server's commit time, by which exports find the position of a moment. `pg_commit_ts` gets the
    // replication origin's time, which on a subscriber is earlier.
    let time = if slru == Slru::CommitTimestamps { ending.time } else { ending.ended_at };
    part.extend_from_slice(&time.to_le_bytes());
    part.extend_from_slice(&HAS_SUBXACTS.to_le_bytes());
    part.extend_from_slice(&count.to_le_bytes());
    for xid in subtransactions() {
        part.extend_from_slice(&xid.to_le_bytes());
    }
    Ok(Some(part))
}
