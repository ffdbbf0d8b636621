//! Finds the logical slots whose consumers have every change, after a clean stop. Only those can come through a major upgrade.
//!
//! The log cannot tell: PostgreSQL saves a consumer's last confirmation within its shutdown checkpoint, when no record may be
//! written any more. So the agent leaves the result with the page service, as a file (`docs/formats/slots.md`).

use std::{
    fs::{self, File},
    io,
    os::unix::fs::FileExt,
    path::Path,
};

use metadata::{Ending, Slot};
use pgformat::ControlFile;
use pgtypes::{FrameSummary, Lsn};
use wal::{Decoder, PAGE_BYTES, RECORD_BYTES_MAX, Record, Scanner, rmgr};

use crate::base::{read_control, segment_path};

/// Path of the file within PGDATA.
pub const FILE: &str = "pg_stat/lakebase_drained_slots";
/// A slot that lags by more WAL is not drained. Reading all of it would hold up every stop.
const LAG_BYTES_MAX: u64 = 64 << 20;

/// The text of [`FILE`] for a cleanly stopped PGDATA; `None` if it has no logical slot.
///
/// # Errors
/// The slots or `pg_control` cannot be read.
pub fn describe(pgdata: &Path) -> io::Result<Option<String>> {
    let mut states = Vec::new();
    for entry in fs::read_dir(pgdata.join("pg_replslot"))? {
        states.push(fs::read(entry?.path().join("state"))?);
    }
    let slots = states.iter().map(|state| Slot::parse(state).map_err(io::Error::other));
    let slots: Vec<Slot<'_>> =
        slots.filter(|slot| slot.as_ref().map_or(true, |slot| slot.is_logical)).collect::<io::Result<_>>()?;
    if slots.is_empty() {
        return Ok(None);
    }
    let control = read_control(pgdata).map_err(io::Error::other)?;
    let mut text = format!("{}\n", control.checkpoint_lsn);
    for slot in slots {
        match is_drained(pgdata, &control, &slot) {
            Ok(true) => text += &format!("{}\n", slot.name),
            Ok(false) => {}
            Err(error) => {
                tracing::info!(slot = slot.name, %error, "the slot's WAL is not here, so it does not count as drained")
            }
        }
    }
    Ok(Some(text))
}

/// Whether `text` names the slot, and is about the stop whose checkpoint record begins at `checkpoint_lsn`.
pub fn names(text: &str, checkpoint_lsn: Lsn, slot: &str) -> bool {
    let mut lines = text.lines();
    lines.next() == Some(&checkpoint_lsn.to_string()) && lines.any(|line| line == slot)
}

/// Whether no commit in the slot's database and no message follows what its consumer has confirmed. `pg_upgrade` has the same rule.
fn is_drained(pgdata: &Path, control: &ControlFile, slot: &Slot<'_>) -> io::Result<bool> {
    let (confirmed, end) = (slot.confirmed_lsn, control.checkpoint_lsn);
    if slot.restart_lsn.is_none() || end.0.saturating_sub(confirmed.0) > LAG_BYTES_MAX {
        return Ok(false);
    }
    let segment_bytes = u64::from(control.segment_bytes);
    let begin = FrameSummary { record_end: confirmed.floor(PAGE_BYTES), ..FrameSummary::default() };
    let scanner = Scanner::resume(begin, segment_bytes).with_major(control.major);
    let mut decoder =
        Decoder::new(scanner, RECORD_BYTES_MAX).wanting(|it| [rmgr::XACT, rmgr::LOGICAL_MESSAGE].contains(&it.rmgr));
    while confirmed < end && decoder.position() < end {
        let at = decoder.position();
        let mut bytes = vec![0; end.min(at.floor(segment_bytes).advance(segment_bytes)).bytes_since(at) as usize];
        let file = File::open(segment_path(pgdata, control.checkpoint.timeline, at, segment_bytes))?;
        file.read_exact_at(&mut bytes, at.offset_in(segment_bytes))?;
        let mut rest = &bytes[..];
        while !rest.is_empty() {
            rest = &rest[decoder.feed(rest).map_err(io::Error::other)?..];
            if decoder.poll_record().is_some_and(|record| record.info.start >= confirmed && is_for(slot, &record)) {
                return Ok(false);
            }
        }
    }
    Ok(true)
}

fn is_for(slot: &Slot<'_>, record: &Record) -> bool {
    match Ending::of(record) {
        // A consumer may hold a prepared transaction until it hears of the rollback.
        Ok(Some(ending)) => {
            (ending.committed || ending.prepared) && ending.database.is_none_or(|database| database == slot.database())
        }
        Ok(None) => record.info.rmgr == rmgr::LOGICAL_MESSAGE,
        Err(_) => true,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The file stays with the page service, and a writer that was killed leaves no new one.
    #[test]
    fn file_of_an_earlier_stop_names_no_slot() {
        let text = "0/3000028\ncdc\n";
        assert!(names(text, Lsn(0x300_0028), "cdc"));
        assert!(!names(text, Lsn(0x300_0028), "cd") && !names(text, Lsn(0x400_0028), "cdc"));
    }
}
