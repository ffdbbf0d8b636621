//! Sums up consecutive records: the commits, and the rows that each transaction changed in each file. Touches no socket.

use std::collections::BTreeMap;

use metadata::Ending;
use pgformat::CheckPoint;
use pgtypes::{Lsn, PgTimeline};
use redo::{RowChange, changed_rows};
use serde::{Deserialize, Serialize};
use wal::{
    BlockRef, Decoder, Fork, PAGE_BYTES, RECORD_BYTES_MAX, Record, RecordHeader, RecordInfo, Scanner,
    page_header_bytes, rmgr, xlog_info,
};

use super::Outcome;

/// `XLOG_RUNNING_XACTS`, and the offset of `nextXid` in its data (`storage/standbydefs.h`).
const RUNNING_XACTS: u8 = 0x10;
const NEXT_XID_AT: usize = 12;
/// `XLOG_HEAP_INIT_PAGE` in `xl_info`: the rows are the first of their page.
const INIT_PAGE: u8 = 0x80;
/// Offsets in `xl_heap_delete`, `xl_heap_update` and `xl_heap_multi_insert` (`access/heapam_xlog.h`).
const OLD_ITEM_AT: usize = 4;
const FLAGS_AT: usize = 7;
const NEW_ITEM_AT: usize = 12;
const ITEMS_AT: usize = 4;
/// `XLH_DELETE_IS_SUPER`: the record takes back the speculative insertion of an `INSERT ON CONFLICT`.
const IS_SUPER: u8 = 1 << 3;

#[derive(Clone, Copy, Deserialize)]
pub(super) struct Wanted {
    /// The writes of other databases are left out.
    database: u32,
    /// Leaves out the commits and the writes of all other IDs.
    only_xid: Option<u32>,
    detail: Detail,
}

/// How exactly a write says where its rows are.
#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Detail {
    Files,
    Blocks,
    Items,
}

#[derive(Serialize)]
pub(super) struct Stretch {
    /// The end of the record before the first.
    begin: u64,
    /// The start of that record; 0 at the beginning of a log.
    previous: u64,
    /// No ID from this one on has a record before the stretch. `None` if no record says so.
    next_xid: Option<u32>,
    commits: Vec<Commit>,
    writes: Vec<Write>,
}

/// ID, start and length of the record, subtransactions, and the relations whose definition or file may have changed.
#[derive(Serialize)]
struct Commit(u32, u64, u32, Vec<u32>, Vec<u32>);

/// ID, kind, file, block, number of rows, and the line pointers of their old and new versions.
#[derive(Serialize)]
struct Write(u32, &'static str, u32, u32, i64, Vec<u16>);

pub(super) struct StretchReader {
    wanted: Wanted,
    decoder: Decoder,
    record: Record,
    /// Runs until it has found the first record, which the decoder may not want.
    scanner: Scanner,
    first: Option<RecordInfo>,
    next_xid: Option<u32>,
    commits: Vec<Commit>,
    writes: BTreeMap<WriteKey, (i64, Vec<u16>)>,
}

/// The first four fields of a [`Write`].
type WriteKey = (u32, &'static str, u32, u32);

impl StretchReader {
    /// `begin` is the start of a segment. The rest of a record that began earlier is skipped.
    pub fn new(begin: Lsn, segment_bytes: u64, wanted: Wanted) -> StretchReader {
        let scanner = Scanner::at_segment_start(begin, segment_bytes, 0, PgTimeline::default());
        StretchReader {
            wanted,
            decoder: Decoder::new(scanner, RECORD_BYTES_MAX).wanting(is_of_interest),
            record: Record::default(),
            scanner,
            first: None,
            next_xid: None,
            commits: Vec::new(),
            writes: BTreeMap::new(),
        }
    }

    pub fn feed(&mut self, mut bytes: &[u8]) -> Outcome<()> {
        if self.first.is_none() {
            self.scanner.feed(bytes, |record| _ = self.first.get_or_insert(*record))?;
        }
        let mut record = std::mem::take(&mut self.record);
        while !bytes.is_empty() {
            bytes = &bytes[self.decoder.feed(bytes)?..];
            if self.decoder.poll_into(&mut record) {
                self.take(&record)?;
            }
        }
        self.record = record;
        Ok(())
    }

    /// Returns `None` if no record was complete.
    pub fn finish(self) -> Option<Stretch> {
        let RecordInfo { start, prev, .. } = self.first?;
        let page = start.floor(PAGE_BYTES);
        let begins_page = start.bytes_since(page) == page_header_bytes(page, self.scanner.segment_bytes()) as u64;
        let writes = self.writes.into_iter();
        Some(Stretch {
            begin: if begins_page { page.0 } else { start.0 },
            previous: prev.0,
            next_xid: self.next_xid,
            commits: self.commits,
            writes: writes.map(|((xid, kind, file, block), sum)| Write(xid, kind, file, block, sum.0, sum.1)).collect(),
        })
    }

    fn take(&mut self, record: &Record) -> Outcome<()> {
        let RecordInfo { rmgr, xid, start, total_len, .. } = record.info;
        if matches!(rmgr, rmgr::XLOG | rmgr::STANDBY) {
            self.next_xid = self.next_xid.or_else(|| next_xid(record));
        } else if self.wanted.only_xid.is_none_or(|only| only == xid) {
            if let Some((change, rows, block)) = changed_rows(record) {
                self.count(record, change, rows, block).ok_or_else(|| format!("the record at {start} is too short"))?;
            } else if let Some(ending @ Ending { committed: true, .. }) = Ending::of(record)? {
                let (parts, altered) = (ending.subtransactions().collect(), ending.invalidated_relations().collect());
                self.commits.push(Commit(ending.xid, start.0, total_len, parts, altered));
            }
        }
        Ok(())
    }

    /// `block` has the new version of an updated row, and gets the count. Returns `None` if the record is too short for its kind.
    fn count(&mut self, record: &Record, change: RowChange, rows: u16, block: &BlockRef) -> Option<()> {
        if block.relation.database != self.wanted.database {
            return Some(());
        }
        let (data, detail) = (record.main_data(), self.wanted.detail);
        let item = |at: usize| Some(u16::from_le_bytes(*data.get(at..)?.first_chunk()?));
        let mut add = |kind, number: u32, rows: i64, item: u16| {
            let number = if detail == Detail::Files { 0 } else { number };
            let sum = self.writes.entry((record.info.xid, kind, block.relation.relation, number)).or_default();
            sum.0 += rows;
            if detail == Detail::Items {
                sum.1.push(item);
            }
        };
        match change {
            RowChange::Inserted if record.info.rmgr == rmgr::HEAP => add("inserted", block.block, 1, item(0)?),
            RowChange::Inserted => {
                for index in 0..rows {
                    let is_listed = record.info.info & INIT_PAGE == 0;
                    let number = if is_listed { item(ITEMS_AT + 2 * usize::from(index))? } else { index + 1 };
                    add("inserted", block.block, 1, number);
                }
            }
            RowChange::Updated => {
                let old = record.blocks.iter().find(|it| it.id == 1 && it.fork == Fork::Main).unwrap_or(block);
                add("updated", old.block, 0, item(OLD_ITEM_AT)?);
                add("updated", block.block, 1, item(NEW_ITEM_AT)?);
            }
            RowChange::Deleted if data.get(FLAGS_AT)? & IS_SUPER != 0 => {
                add("inserted", block.block, -1, item(OLD_ITEM_AT)?);
            }
            RowChange::Deleted => add("deleted", block.block, 1, item(OLD_ITEM_AT)?),
        }
        Some(())
    }
}

/// No ID is assigned while one of the last two kinds is written. That does not hold for the checkpoint of a running server.
fn is_of_interest(header: &RecordHeader) -> bool {
    matches!(
        (header.rmgr, header.info & 0xF0),
        (rmgr::HEAP | rmgr::HEAP2 | rmgr::XACT, _)
            | (rmgr::STANDBY, RUNNING_XACTS)
            | (rmgr::XLOG, xlog_info::CHECKPOINT_SHUTDOWN)
    )
}

fn next_xid(record: &Record) -> Option<u32> {
    let data = record.main_data();
    match record.info.rmgr {
        rmgr::STANDBY => Some(u32::from_le_bytes(*data.get(NEXT_XID_AT..)?.first_chunk()?)),
        _ => Some(CheckPoint::parse(data.first_chunk()?).ok()?.next_full_xid as u32),
    }
}
