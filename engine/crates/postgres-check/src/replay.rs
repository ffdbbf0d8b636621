//! Replays the scratch database's WAL, and compares each page with the image that `wal_consistency_checking` added to the record.
//!
//! A page is followed from the first record that carries or initializes it, so no relation file is read.

use std::{collections::HashMap, fs, path::Path};

use compute_postgres::segment_path;
use metadata::{Counters, changes_of};
use pgformat::ControlFile;
use redo::{BlockTag, Context, Event, Page, Reason, apply, blocks_of, events_of, mask::mask};
use wal::{BlockRef, Decoder, Fork, RECORD_BYTES_MAX, Record, Scanner, restore_image, rmgr, rmgr_name};

use crate::{CheckError, io_error};

/// The resource managers of which the workload changes pages. A PostgreSQL that gave nothing to compare must not pass.
const COMPARED: std::ops::RangeInclusive<u8> = rmgr::HEAP2..=rmgr::BRIN;

/// See [`crate::Passed`].
pub(crate) struct Compared {
    pub(crate) records: u64,
    pub(crate) pages: u64,
}

pub(crate) fn control_file(pgdata: &Path) -> Result<ControlFile, CheckError> {
    let path = pgdata.join("global/pg_control");
    let bytes = fs::read(&path).map_err(io_error(path.display()))?;
    ControlFile::parse(&bytes).map_err(|error| CheckError::Differs(format!("its pg_control cannot be read: {error}")))
}

/// Checks the WAL from the checkpoint of `before` to the database's last one.
pub(crate) fn check(pgdata: &Path, before: &ControlFile) -> Result<Compared, CheckError> {
    let (last, timeline) = (control_file(pgdata)?.checkpoint_lsn, before.checkpoint.timeline);
    let segment_bytes = u64::from(before.segment_bytes);
    let max_full_xid = before.checkpoint.next_full_xid.saturating_sub(1);
    let scanner =
        Scanner::at_segment_start(before.checkpoint_lsn.floor(segment_bytes), segment_bytes, max_full_xid, timeline);
    let (mut decoder, mut record) = (Decoder::new(scanner, RECORD_BYTES_MAX), Record::default());
    let mut replay =
        Replay { counters: Counters::from_control(before), pages: HashMap::new(), compared: HashMap::new() };
    let mut records = 0;
    loop {
        let path = segment_path(pgdata, timeline, decoder.position(), segment_bytes);
        let segment = fs::read(&path).map_err(io_error(path.display()))?;
        if segment.len() as u64 != segment_bytes {
            return Err(CheckError::Differs(format!("it wrote a WAL segment of {} bytes", segment.len())));
        }
        let mut rest = &segment[..];
        while !rest.is_empty() {
            let taken =
                decoder.feed(rest).map_err(|error| CheckError::Differs(format!("its WAL cannot be read: {error}")))?;
            rest = &rest[taken..];
            if !decoder.poll_into(&mut record) || record.info.start <= before.checkpoint_lsn {
                continue;
            }
            if let Some(reason) = record.unsupported() {
                return Err(CheckError::Differs(format!("it wrote a {reason}")));
            }
            replay.record(&record, decoder.summary().max_full_xid).map_err(|why| {
                let (name, kind) = (rmgr_name(record.info.rmgr).unwrap_or_default(), record.info.info & 0xF0);
                CheckError::Differs(format!("a record of {name}, kind {kind:#04x}, is not replayed correctly: {why}"))
            })?;
            records += 1;
            if record.info.start >= last {
                return replay.finish(records);
            }
        }
    }
}

struct Replay {
    counters: Counters,
    pages: HashMap<BlockTag, Box<Page>>,
    /// Number of comparisons, by resource manager.
    compared: HashMap<u8, u64>,
}

impl Replay {
    fn record(&mut self, record: &Record, max_full_xid: u64) -> Result<(), String> {
        changes_of(record, &self.counters.context()).map_err(|error| error.to_string())?;
        self.counters.replay(record, max_full_xid).map_err(|error| error.to_string())?;
        for touch in blocks_of(record) {
            let block = record.blocks.iter().find(|block| touch.reason == Reason::Registered(block.id));
            let is_restored = block.and_then(|block| record.block_image(block)).is_some_and(|image| image.apply);
            if is_restored && touch.tag.fork == Fork::VisibilityMap {
                // PostgreSQL may log a map's page as if its bits were unused space, and then has more bits than the image.
                self.pages.remove(&touch.tag);
            } else if is_restored || block.is_some_and(|block| block.will_init) {
                self.pages.entry(touch.tag).or_insert_with(|| Box::new(Page::ZERO));
            }
            if let Some(page) = self.pages.get_mut(&touch.tag) {
                apply(record, &touch, page, &Context { hint_bits_logged: true }).map_err(|error| error.to_string())?;
            }
        }
        record.blocks.iter().try_for_each(|block| self.compare(record, block))?;
        for event in events_of(record) {
            match event {
                // A relation may grow again, by pages that no record initializes.
                Event::Truncate(it) => self.pages.retain(|tag, _| tag.relation != it.relation),
                Event::DropRelation(relation) => self.pages.retain(|tag, _| tag.relation != relation),
                _ => {}
            }
        }
        Ok(())
    }

    /// Compares as `verifyBackupPageConsistency` does. A page that is not followed yet is followed from this image on.
    fn compare(&mut self, record: &Record, block: &BlockRef) -> Result<(), String> {
        let Some(image) = record.block_image(block).filter(|image| !image.apply) else { return Ok(()) };
        let mut theirs = Page(restore_image(&image).map_err(|error| error.to_string())?);
        let tag = BlockTag { relation: block.relation, fork: block.fork, block: block.block };
        let Some(ours) = self.pages.get(&tag) else {
            self.pages.insert(tag, Box::new(theirs));
            return Ok(());
        };
        let mut ours = Page::clone(ours);
        for page in [&mut ours, &mut theirs] {
            mask(record.info.rmgr, tag.fork, tag.block, page).map_err(|error| error.to_string())?;
        }
        *self.compared.entry(record.info.rmgr).or_default() += 1;
        if ours.0 == theirs.0 {
            return Ok(());
        }
        let same = ours.0.iter().zip(&theirs.0).take_while(|(ours, theirs)| ours == theirs).count();
        Err(format!("the page differs from PostgreSQL's at byte {same}"))
    }

    fn finish(&self, records: u64) -> Result<Compared, CheckError> {
        match COMPARED.into_iter().find(|rmgr| !self.compared.contains_key(rmgr)).and_then(rmgr_name) {
            Some(name) => Err(CheckError::Differs(format!("it wrote no record of {name} with a page to compare"))),
            None => Ok(Compared { records, pages: self.compared.values().sum() }),
        }
    }
}
