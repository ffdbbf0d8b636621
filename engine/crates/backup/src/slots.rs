//! What a new writer needs for its logical slots: their files, and the places in `pg_wal` of the WAL from before its start.

use alloc::{collections::BTreeMap, format, string::String, vec::Vec};

use layers::Key;
use metadata::{MetadataError, Slot};
use pgformat::{HistoryFile, segment_file_name};
use pgtypes::{Lsn, PgTimeline, SystemId};
use wal::{LONG_PAGE_HEADER_BYTES, PageHeader};

use crate::{
    plan::{PlanError, SmallFile, listing_of},
    synthetic_checkpoint::{WalFacts, first_header},
};

/// The logical slots that outlive a server.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Slots {
    /// The file `state` of each slot, by the slot's name.
    states: BTreeMap<String, Vec<u8>>,
    /// Snapshots by their file names. Slots may share one.
    snapshots: BTreeMap<String, Vec<u8>>,
    /// The positions at which valid slots begin to decode: descending, without duplicates.
    pub restarts: Vec<Lsn>,
}

impl Slots {
    /// The slots among the metadata values.
    ///
    /// # Errors
    /// A value is damaged.
    pub fn of_metadata(metadata: Vec<(Key, Vec<u8>)>) -> Result<Slots, PlanError> {
        Slots::of_values(&listing_of(metadata)?.slots).map_err(PlanError::Slot)
    }

    pub(crate) fn of_values(values: &[Vec<u8>]) -> Result<Slots, MetadataError> {
        let mut slots = Slots::default();
        for value in values {
            let slot = Slot::parse(value)?;
            if slot.is_persistent {
                slots.states.insert(slot.name.into(), slot.state().to_vec());
                slots.snapshots.extend(slot.snapshot().map(|(name, contents)| (name, contents.to_vec())));
                slots.restarts.extend(slot.restart_lsn);
            }
        }
        slots.restarts.sort_unstable_by(|a, b| b.cmp(a));
        slots.restarts.dedup();
        Ok(slots)
    }

    pub fn count(&self) -> usize {
        self.states.len()
    }

    /// The directory of each slot, and all files. `suffix` is appended to the names `pg_replslot` and `pg_logical/snapshots`.
    pub fn files(&self, suffix: &str) -> (Vec<String>, Vec<SmallFile>) {
        let directories: Vec<String> = self.states.keys().map(|name| format!("pg_replslot{suffix}/{name}")).collect();
        let states = directories.iter().map(|path| format!("{path}/state")).zip(self.states.values());
        let snapshots =
            self.snapshots.iter().map(|(name, file)| (format!("pg_logical/snapshots{suffix}/{name}"), file));
        let files = states.chain(snapshots).map(|(path, contents)| SmallFile { path, contents: contents.clone() });
        let files = files.collect();
        (directories, files)
    }
}

/// How PostgreSQL keeps the log in `pg_wal`.
#[derive(Clone, Debug)]
pub struct WalLayout {
    pub system_id: SystemId,
    pub segment_bytes: u64,
    /// The timeline of the end of the log.
    pub timeline: PgTimeline,
    /// Its history as PostgreSQL reads it, which may lack the oldest ancestors. `None` for the first timeline.
    pub history: Option<HistoryFile>,
}

impl WalLayout {
    /// Path of the segment with `lsn`. Decoding reads a segment under the timeline of its last byte
    /// (`XLogReadDetermineTimeline`, xlogutils.c).
    pub fn path(&self, lsn: Lsn) -> String {
        let last = lsn.floor(self.segment_bytes).advance(self.segment_bytes - 1);
        let timeline = self.history.as_ref().and_then(|history| history.ancestor_at(last)).unwrap_or(self.timeline);
        format!("pg_wal/{}", segment_file_name(timeline, lsn.0 / self.segment_bytes, self.segment_bytes))
    }

    /// The header that a segment needs at its start so that `page`, a later page of it, can be read. `None` if the `present`
    /// one will do.
    pub fn header_for(&self, page: &PageHeader, present: &[u8; LONG_PAGE_HEADER_BYTES]) -> Option<Vec<u8>> {
        let segment = page.address.floor(self.segment_bytes);
        let will_do = |header: PageHeader| header.address == segment && header.timeline <= page.timeline;
        let facts = WalFacts { major: page.major()?, system_id: self.system_id, segment_bytes: self.segment_bytes };
        (!PageHeader::parse(present).is_some_and(will_do)).then(|| first_header(segment, page.timeline, facts))
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use super::*;

    const SEGMENT: u64 = 16 << 20;

    fn layout() -> WalLayout {
        let history = HistoryFile::parse(PgTimeline(4), b"1\t0/2000050\ta\n2\t0/2000320\tb\n3\t0/4000000\tc\n").ok();
        WalLayout { system_id: SystemId(7), segment_bytes: SEGMENT, timeline: PgTimeline(4), history }
    }

    #[test]
    fn segment_is_named_by_the_timeline_of_its_end() {
        let timelines = [1, 2, 3, 4].map(|segment| layout().path(Lsn(segment * SEGMENT + 40))[7..15].parse::<u32>());
        assert_eq!([Ok(1), Ok(3), Ok(3), Ok(4)], timelines);
    }

    /// PostgreSQL refuses a page whose timeline is below that of the segment's header.
    #[test]
    fn header_is_replaced_only_if_it_is_missing_or_of_a_later_timeline() {
        let facts = WalFacts { major: pgtypes::PgMajor::V18, system_id: SystemId(7), segment_bytes: SEGMENT };
        let header = |timeline| first_header(Lsn(SEGMENT), PgTimeline(timeline), facts);
        let page = PageHeader { address: Lsn(SEGMENT + 8192), ..PageHeader::parse(&header(2)).expect("a header") };
        for (present, expected) in [(vec![0; 40], Some(header(2))), (header(3), Some(header(2))), (header(1), None)] {
            assert_eq!(expected, layout().header_for(&page, &present.try_into().expect("a long header")));
        }
    }
}
