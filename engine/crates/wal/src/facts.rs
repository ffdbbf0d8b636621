//! Reads the facts for the frame summary from inside records, while their bytes stream by.
//!
//! Looks only into the few kinds of records that contain such facts; none of them has block references. A record may arrive in
//! slices of any length, so the state is one word and a few counters.

use pgtypes::{Lsn, PgTimeline};

use crate::{
    RecordFault, RecordHeader,
    format::{rmgr, xact_info, xlog_info},
};

/// Ids of the parts of a record that are not block references (`access/xlogrecord.h`).
pub(crate) mod part_id {
    pub const BLOCK_MAX: u8 = 32;
    pub const TOPLEVEL_XID: u8 = 252;
    pub const ORIGIN: u8 = 253;
    pub const DATA_LONG: u8 = 254;
    pub const DATA_SHORT: u8 = 255;
}

/// Kinds of records: `xl_info & 0x70` for resource managers that use the highest bit otherwise, `xl_info & 0xF0` for the others.
const STANDBY_RUNNING_XACTS: u8 = 0x10;
const MULTIXACT_CREATE_ID: u8 = 0x20;
const TABLESPACE_CREATE: u8 = 0x00;

/// Flags of `xl_xact_xinfo`: which arrays are in a commit or abort record.
mod xinfo {
    pub const DBINFO: u32 = 1 << 0;
    pub const SUBXACTS: u32 = 1 << 1;
}

/// The first transaction id that PostgreSQL assigns (`FirstNormalTransactionId`). Smaller ones have fixed meanings.
const FIRST_NORMAL_XID: u32 = 3;

/// Extends `xid` to 64 bits, with the epoch that puts it closest to `max_full_xid`, and returns the larger of the two.
///
/// Same rule as `AdvanceNextFullTransactionIdPastXid` (`access/transam/varsup.c`).
pub(crate) fn widen_xid(max_full_xid: u64, xid: u32) -> u64 {
    if xid < FIRST_NORMAL_XID {
        return max_full_xid;
    }
    let mut next = max_full_xid.wrapping_add(1);
    if (next as u32) < FIRST_NORMAL_XID {
        next = next & !0xFFFF_FFFF | u64::from(FIRST_NORMAL_XID);
    }
    let distance = xid.wrapping_sub(next as u32);
    if distance as i32 >= 0 { next.saturating_add(u64::from(distance)) } else { max_full_xid }
}

/// Meaning of the next word in the record.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Step {
    /// The rest of the record is of no interest.
    Done,
    /// Id of a part before the main data.
    PartId,
    /// Length of the main data. The value is not needed, but the main data begins after it.
    DataLength,
    XactTime,
    XactFlags,
    SubxactCount,
    PrepareSubxactCount,
    PrepareGidLength,
    AssignmentTop,
    AssignmentCount,
    CheckpointTimeline,
    CheckpointNextXid,
    RecoveryTimeline,
    RunningNextXid,
    MemberCount,
    /// A transaction id in an array; `items` are left, including this one.
    Xid,
    OverwrittenLsn,
    TablespacePath,
}

/// The first word of interest in the main data; `Done` if there is none.
fn main_step(header: &RecordHeader) -> Step {
    match header.rmgr {
        rmgr::XLOG => match header.info & 0xF0 {
            xlog_info::CHECKPOINT_SHUTDOWN | xlog_info::CHECKPOINT_ONLINE => Step::CheckpointTimeline,
            xlog_info::END_OF_RECOVERY => Step::RecoveryTimeline,
            xlog_info::OVERWRITE_CONTRECORD => Step::OverwrittenLsn,
            _ => Step::Done,
        },
        rmgr::XACT => match header.info & xact_info::OPERATION_MASK {
            xact_info::COMMIT | xact_info::COMMIT_PREPARED | xact_info::ABORT | xact_info::ABORT_PREPARED => {
                Step::XactTime
            }
            xact_info::PREPARE => Step::PrepareSubxactCount,
            xact_info::ASSIGNMENT => Step::AssignmentTop,
            _ => Step::Done,
        },
        rmgr::STANDBY if header.info & 0xF0 == STANDBY_RUNNING_XACTS => Step::RunningNextXid,
        rmgr::MULTIXACT if header.info & 0xF0 == MULTIXACT_CREATE_ID => Step::MemberCount,
        rmgr::TABLESPACE if header.info & 0xF0 == TABLESPACE_CREATE => Step::TablespacePath,
        _ => Step::Done,
    }
}

/// The facts in one record, and the state of reading them.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Facts {
    /// Largest transaction id up to and including this record.
    pub max_full_xid: u64,
    pub commit_timestamp: Option<i64>,
    /// The timeline that begins with this record.
    pub timeline: Option<PgTimeline>,
    /// Start of the broken-off record that this record names.
    pub overwritten: Option<Lsn>,
    /// Whether the record creates a tablespace outside PGDATA.
    pub tablespace_location: bool,
    fault: Option<RecordFault>,
    main: Step,
    step: Step,
    /// Bytes to skip before the next word.
    skip: u64,
    word: u64,
    word_filled: u8,
    word_bytes: u8,
    items: u32,
    /// Bytes between two transaction ids of an array.
    items_gap: u8,
    prepare_subxacts: u32,
    /// Without the flag word, a commit or abort record contains only its time.
    has_xact_flags: bool,
}

impl Facts {
    /// Begins a record and counts its `xl_xid`. Returns `None` for records without further facts, which are most.
    #[inline]
    pub fn begin(header: &RecordHeader, max_full_xid: u64) -> Option<Facts> {
        match main_step(header) {
            Step::Done => None,
            main => Some(Facts::expecting(main, header, max_full_xid)),
        }
    }

    fn expecting(main: Step, header: &RecordHeader, max_full_xid: u64) -> Facts {
        let mut facts = Facts {
            max_full_xid: widen_xid(max_full_xid, header.xid),
            commit_timestamp: None,
            timeline: None,
            overwritten: None,
            tablespace_location: false,
            fault: None,
            main,
            step: Step::Done,
            skip: 0,
            word: 0,
            word_filled: 0,
            word_bytes: 0,
            items: 0,
            items_gap: 0,
            prepare_subxacts: 0,
            has_xact_flags: header.info & xact_info::HAS_INFO != 0,
        };
        facts.expect(Step::PartId, 0, 1);
        facts
    }

    /// Whether the rest of the record is of no interest.
    #[inline]
    pub fn is_done(&self) -> bool {
        self.step == Step::Done
    }

    /// Reads the next bytes of the payload, which begins after the record header.
    pub fn payload(&mut self, mut bytes: &[u8]) {
        while self.step != Step::Done && !bytes.is_empty() {
            if self.skip > 0 {
                let skipped = self.skip.min(bytes.len() as u64);
                self.skip -= skipped;
                bytes = &bytes[skipped as usize..];
                continue;
            }
            let missing = usize::from(self.word_bytes - self.word_filled).min(bytes.len());
            for byte in &bytes[..missing] {
                self.word |= u64::from(*byte) << (8 * self.word_filled);
                self.word_filled += 1;
            }
            bytes = &bytes[missing..];
            if self.word_filled == self.word_bytes {
                self.take_word(self.word);
            }
        }
    }

    /// Ends a record whose checksum is correct.
    ///
    /// # Errors
    /// If the record is too short for its kind, or has parts that its kind does not have.
    pub fn finish(&self) -> Result<(), RecordFault> {
        match (self.fault, self.step) {
            (Some(fault), _) => Err(fault),
            (None, Step::Done) => Ok(()),
            (None, _) => Err(RecordFault::Length),
        }
    }

    fn expect(&mut self, step: Step, skip: u64, word_bytes: u8) {
        self.step = step;
        self.skip = skip;
        self.word = 0;
        self.word_filled = 0;
        self.word_bytes = word_bytes;
    }

    fn expect_xids(&mut self, count: u32, skip: u64, gap: u8) {
        self.items = count;
        self.items_gap = gap;
        self.expect(Step::Xid, skip, 4);
    }

    fn observe_xid(&mut self, xid: u32) {
        self.max_full_xid = widen_xid(self.max_full_xid, xid);
    }

    fn take_word(&mut self, word: u64) {
        let low = word as u32;
        match self.step {
            Step::Done => {}
            Step::PartId => match word as u8 {
                part_id::ORIGIN => self.expect(Step::PartId, 2, 1),
                part_id::TOPLEVEL_XID => self.expect(Step::PartId, 4, 1),
                part_id::DATA_SHORT => self.expect(Step::DataLength, 0, 1),
                part_id::DATA_LONG => self.expect(Step::DataLength, 0, 4),
                other => {
                    self.fault = Some(RecordFault::Id(other));
                    self.step = Step::Done;
                }
            },
            Step::DataLength => match self.main {
                Step::XactTime => self.expect(Step::XactTime, 0, 8),
                // Offsets in xl_xact_prepare: nsubxacts 28, gidlen 54, 72 bytes in all.
                Step::PrepareSubxactCount => self.expect(Step::PrepareSubxactCount, 28, 4),
                Step::AssignmentTop => self.expect(Step::AssignmentTop, 0, 4),
                // Offsets in CheckPoint: ThisTimeLineID 8, nextXid 24.
                Step::CheckpointTimeline => self.expect(Step::CheckpointTimeline, 8, 4),
                Step::RecoveryTimeline => self.expect(Step::RecoveryTimeline, 8, 4),
                // Offset of nextXid in xl_running_xacts: 12.
                Step::RunningNextXid => self.expect(Step::RunningNextXid, 12, 4),
                // Offset of nmembers in xl_multixact_create: 8; each member is an xid and a status word.
                Step::MemberCount => self.expect(Step::MemberCount, 8, 4),
                Step::OverwrittenLsn => self.expect(Step::OverwrittenLsn, 0, 8),
                // Offset of ts_path in xl_tblspc_create_rec: 4. A tablespace in place has an empty path.
                Step::TablespacePath => self.expect(Step::TablespacePath, 4, 1),
                _ => self.step = Step::Done,
            },
            Step::XactTime => {
                self.commit_timestamp = Some(word as i64);
                if self.has_xact_flags {
                    self.expect(Step::XactFlags, 0, 4);
                } else {
                    self.step = Step::Done;
                }
            }
            // Nothing behind the subtransactions matters: the id of a prepared transaction was counted with its PREPARE. So
            // this code need not know the arrays in between, which differ among majors.
            Step::XactFlags if low & xinfo::SUBXACTS == 0 => self.step = Step::Done,
            Step::XactFlags => self.expect(Step::SubxactCount, if low & xinfo::DBINFO != 0 { 8 } else { 0 }, 4),
            Step::SubxactCount if low == 0 => self.step = Step::Done,
            Step::SubxactCount => self.expect_xids(low, 0, 0),
            Step::PrepareSubxactCount => {
                self.prepare_subxacts = low;
                self.expect(Step::PrepareGidLength, 22, 2);
            }
            Step::PrepareGidLength if self.prepare_subxacts == 0 => self.step = Step::Done,
            Step::PrepareGidLength => self.expect_xids(self.prepare_subxacts, 16 + ((word + 7) & !7), 0),
            Step::AssignmentTop => {
                self.observe_xid(low);
                self.expect(Step::AssignmentCount, 0, 4);
            }
            Step::AssignmentCount if low == 0 => self.step = Step::Done,
            Step::AssignmentCount => self.expect_xids(low, 0, 0),
            Step::CheckpointTimeline => {
                self.timeline = Some(PgTimeline(low));
                self.expect(Step::CheckpointNextXid, 12, 8);
            }
            Step::CheckpointNextXid => {
                self.max_full_xid = self.max_full_xid.max(word.saturating_sub(1));
                self.step = Step::Done;
            }
            Step::RecoveryTimeline => {
                self.timeline = Some(PgTimeline(low));
                self.step = Step::Done;
            }
            Step::RunningNextXid => {
                // Same rule as `ProcArrayApplyRecoveryInfo`: the id before the next one is assigned, even if no record contains
                // it.
                match low {
                    0..FIRST_NORMAL_XID => {}
                    FIRST_NORMAL_XID => self.observe_xid(u32::MAX),
                    next => self.observe_xid(next - 1),
                }
                self.step = Step::Done;
            }
            Step::MemberCount if low == 0 => self.step = Step::Done,
            Step::MemberCount => self.expect_xids(low, 0, 4),
            Step::Xid => {
                self.observe_xid(low);
                self.items -= 1;
                if self.items > 0 {
                    let gap = u64::from(self.items_gap);
                    self.expect(Step::Xid, gap, 4);
                } else {
                    self.step = Step::Done;
                }
            }
            Step::OverwrittenLsn => {
                self.overwritten = Some(Lsn(word));
                self.step = Step::Done;
            }
            Step::TablespacePath => {
                self.tablespace_location = word != 0;
                self.step = Step::Done;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn xid_takes_the_epoch_of_its_neighbourhood() {
        for (max, xid, expected) in [
            (0, 0, 0),
            (700, 2, 700),
            (0, 3, 3),
            (700, 699, 700),
            (700, 701, 701),
            (700, 0xFFFF_FFF0, 700),
            (0xFFFF_FFF0, 5, 0x1_0000_0005),
            (0xFFFF_FFFF, 3, 0x1_0000_0003),
            (0x1_0000_0005, 0xFFFF_FFF0, 0x1_0000_0005),
            (0x7_FFFF_FFFE, 0xFFFF_FFFF, 0x7_FFFF_FFFF),
        ] {
            assert_eq!(expected, widen_xid(max, xid), "{max:x} {xid:x}");
        }
    }
}
