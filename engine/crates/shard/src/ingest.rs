//! Ingest: turns each record of the shard's feed into values for the shard's keys.
//!
//! Values depend on the log alone: not on where batches end, nor on where an owner attached to the shard. The only exception is
//! the next transaction id in the checkpoint's values, see [`Ingest::end_of_batch`].

use alloc::vec::Vec;

use layers::{HashRange, Key, KeyKind, Metadata, Striping, ValueKind};
use pgtypes::{FrameSummary, Lsn};
use redo::{Event, Reason, Touch, blocks_of, events_of};
use wal::{Fork, Record, rmgr};

use crate::{
    copy::DatabaseCopy,
    error::IngestFault,
    lengths::{Lengths, StripeOf},
    metadata_state::{LoadError, MetadataState},
    stripe_size::{StripeSize, StripeSizeError},
    values::{Put, Values},
};

/// What the caller has to do after a record.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
#[must_use = "a copy of a database is pending from here on, and a fault is shown"]
pub struct Done {
    /// Pages that the record copied. Ingest puts no values for them: add them to [`crate::PendingCopies`].
    pub copy: Option<DatabaseCopy>,
    /// The part of the record that could not be followed. Values were put for everything else.
    pub fault: Option<IngestFault>,
}

/// A value from which the shard should start is damaged.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{key:?}: {cause}")]
pub struct AttachError {
    pub key: Key,
    #[source]
    pub cause: AttachCause,
}

/// What is wrong with a value from which the shard should start.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum AttachCause {
    /// The stored length of a stripe cannot be decoded.
    #[error(transparent)]
    StripeSize(#[from] StripeSizeError),
    /// A metadata value cannot be decoded.
    #[error(transparent)]
    Metadata(#[from] LoadError),
    /// The value belongs to another shard.
    #[error("the key lies outside of the shard")]
    OtherShard,
}

/// The state of one shard as of the last record.
#[derive(Debug)]
pub struct Ingest {
    striping: Striping,
    range: HashRange,
    lengths: Lengths,
    /// Present on the shard of hash 0.
    metadata: Option<MetadataState>,
    /// The current record, its values, and its blocks. They are fields only to reuse their memory.
    record: Record,
    values: Values,
    touched: Vec<Touched>,
}

/// A block that the current record touches.
#[derive(Clone, Copy, Debug)]
struct Touched {
    key: Key,
    kind: ValueKind,
}

impl Ingest {
    /// State of a shard that has no values yet.
    pub fn new(striping: Striping, range: HashRange) -> Ingest {
        let metadata = (range.begin == 0).then(MetadataState::default);
        let lengths = Lengths::new(striping, range);
        let (record, values) = (Record::default(), Values::default());
        Ingest { striping, range, lengths, metadata, record, values, touched: Vec::new() }
    }

    /// Loads the value of a key as of the position from which ingest continues. Pass the newest value of each key, unless it is
    /// `Absent`.
    ///
    /// Needed are all `StripeSize` values and, on the shard of hash 0, all values of that hash. For SLRU pages only the key
    /// matters, and `value` may be empty. Blocks are ignored.
    ///
    /// # Errors
    /// The value is damaged, or belongs to another shard.
    pub fn load(&mut self, key: Key, value: &[u8]) -> Result<(), AttachError> {
        let error = |cause| AttachError { key, cause };
        if !self.range.contains(key) {
            return Err(error(AttachCause::OtherShard));
        }
        match (key.kind(), &mut self.metadata) {
            (Ok(KeyKind::StripeSize { relation, fork, stripe }), _) => {
                let size = StripeSize::from_bytes(value).map_err(|cause| error(cause.into()))?;
                self.lengths.load(StripeOf { relation, fork, stripe }, size);
            }
            (Ok(KeyKind::Slru(slru, page)), Some(metadata)) => metadata.load_slru(slru, page),
            (Ok(KeyKind::Metadata(what)), Some(metadata)) => {
                metadata.load(what, value).map_err(|cause| error(cause.into()))?;
            }
            _ => {}
        }
        Ok(())
    }

    /// Loads all SLRU pages at once. `known_from` is their position, or [`Lsn::MAX`] if some may be missing.
    pub fn load_slru_pages(&mut self, pages: crate::SlruPages, known_from: Lsn) {
        if let Some(metadata) = &mut self.metadata {
            (metadata.slrus.pages, metadata.slrus.known_from) = (pages, known_from);
        }
    }

    /// The SLRU pages as of `lsn`, which is ingested; `None` if only the layers know them.
    pub fn slru_pages_at(&self, lsn: Lsn) -> Option<crate::SlruPages> {
        self.metadata.as_ref()?.slrus.at(lsn)
    }

    /// Loads a key whose value cannot be read. Returns `false` if later records build on this value. What ingest makes without it
    /// then must not become durable, since it would remain wrong when the lost value can be read again.
    pub fn load_unknown(&mut self, key: Key) -> bool {
        match key.kind() {
            Ok(KeyKind::StripeSize { relation, fork, stripe }) => {
                self.lengths.load_unknown(StripeOf { relation, fork, stripe });
                false
            }
            Ok(KeyKind::Metadata(what)) => !matches!(
                what,
                Metadata::Checkpoint | Metadata::RelationMap { .. } | Metadata::Origin(_) | Metadata::Slot(_)
            ),
            _ => true,
        }
    }

    /// Ingests a record of the feed: it lies from `start` to `end` in the log, and `stored` is [`Record::to_stored`] with the
    /// data of this shard's blocks. Pass records in order, each once.
    ///
    /// A faulty record does not stop ingest. A record that cannot be replayed on its page is stored all the same; the error shows
    /// when the page is rebuilt.
    pub fn item(&mut self, start: Lsn, end: Lsn, stored: Vec<u8>, put: Put<'_>) -> Done {
        let mut record = core::mem::take(&mut self.record);
        let done = match record.set_stored(start, end, &stored) {
            Ok(()) => self.record(&record, stored, put),
            Err(fault) => Done { copy: None, fault: Some(IngestFault { lsn: end, cause: fault.into() }) },
        };
        self.record = record;
        done
    }

    /// The record of the last [`Ingest::item`], unless that could not be decoded.
    pub fn last_record(&self) -> &Record {
        &self.record
    }

    fn record(&mut self, record: &Record, stored: Vec<u8>, put: Put<'_>) -> Done {
        let end = record.info.end;
        let fault = self.metadata.as_mut().and_then(|metadata| {
            let done = metadata.record(record, &stored, &mut self.values);
            done.err().map(|cause| IngestFault { lsn: end, cause })
        });
        let copy = self.events_before_blocks(record);
        self.blocks(record, stored);
        for event in events_of(record) {
            // Apply a truncation only now, after the record's own change of the visibility map's last page.
            if let Event::Truncate(truncation) = event {
                self.lengths.truncate(&truncation, end, &mut self.values);
            }
        }
        self.values.put_all(end, put);
        Done { copy, fault }
    }

    fn events_before_blocks(&mut self, record: &Record) -> Option<DatabaseCopy> {
        let (lsn, mut copy) = (record.info.end, None);
        let Ingest { lengths, values, .. } = self;
        for event in events_of(record) {
            match event {
                // Free-space maps are advisory, and are not followed here.
                Event::CreateFork(_, Fork::FreeSpaceMap) | Event::Truncate(_) => {}
                Event::CreateFork(relation, fork) => lengths.create_fork(relation, fork, lsn, values),
                Event::DropRelation(relation) => lengths.drop_relation(relation, values),
                Event::CopyDatabase { to, from } => {
                    let stripes = lengths.copy_database(from, to, lsn, values);
                    copy = Some(DatabaseCopy::new(lsn, (from, to), self.striping, stripes));
                }
                Event::CreateDatabase(database) | Event::DropDatabase(database) => {
                    lengths.drop_database(database, values);
                }
            }
        }
        copy.filter(|copy| copy.block_count() > 0)
    }

    /// Adds the record as a value of each block that it touches.
    fn blocks(&mut self, record: &Record, stored: Vec<u8>) {
        self.touched.clear();
        if is_hint_without_image(record) {
            return;
        }
        for touch in blocks_of(record) {
            self.touch(record, &touch);
        }
        let key_of = |block: &wal::BlockRef| self.striping.block(block.relation, block.fork, block.block);
        match self.touched[..] {
            [] => {}
            [Touched { key, kind }] => self.values.push(key, kind, stored),
            _ => {
                for Touched { key, kind } in &self.touched {
                    self.values.push(*key, *kind, record.to_stored(|block| key_of(block) == *key));
                }
            }
        }
    }

    fn touch(&mut self, record: &Record, touch: &Touch) {
        let tag = touch.tag;
        // `InvalidBlockNumber` stands for no block.
        if tag.fork == Fork::FreeSpaceMap || tag.block == u32::MAX {
            return;
        }
        let key = self.striping.block(tag.relation, tag.fork, tag.block);
        if !self.range.contains(key) {
            return;
        }
        let kind = match touch.reason {
            Reason::Registered(id) if makes_page(record, id) => ValueKind::InitRecord,
            // If the visibility map has no such page, the record must not create it.
            Reason::TruncateVisibility { .. } if !self.lengths.has_block(tag.relation, tag.fork, tag.block) => return,
            _ => ValueKind::Record,
        };
        // The first touch of a block decides whether the page needs older values. Further touches build on its result.
        if self.touched.iter().all(|touched| touched.key != key) {
            self.touched.push(Touched { key, kind });
        }
        self.lengths.touch(tag.relation, tag.fork, tag.block, record.info.end, &mut self.values);
    }

    /// Ends a batch at the position of `summary`, which describes the whole log up to there.
    ///
    /// On the shard of hash 0 this stores the checkpoint's value if the next transaction id has moved and the last such value is
    /// 64 KiB of WAL or more behind. Records of transactions in progress can lie on other shards, and this shard learns of their
    /// ids only here. So the ends of batches decide which of the checkpoint's values include them.
    pub fn end_of_batch(&mut self, summary: &FrameSummary, put: Put<'_>) {
        if let Some(metadata) = &mut self.metadata {
            metadata.end_of_batch(summary, &mut self.values);
            self.values.put_all(summary.record_end, put);
        }
    }

    /// All existing stripes of the shard, as of the last record.
    pub fn sizes(&self) -> impl Iterator<Item = (StripeOf, StripeSize)> + '_ {
        self.lengths.iter()
    }

    /// The stripe that has the block of `key`, as of the last record; `None` if there is none, or if `key` is not that of a
    /// block. The block exists if [`StripeSize::has_block`] says so, and its values are those above the floor.
    pub fn stripe_of(&self, key: Key) -> Option<StripeSize> {
        self.stripe_since(key, Lsn::MAX)
    }

    /// Like [`Ingest::stripe_of`], but as of `lsn`: also `None` if a record behind `lsn` has changed the stripe. Not for
    /// positions before the one at which ingest was loaded.
    pub fn stripe_since(&self, key: Key, lsn: Lsn) -> Option<StripeSize> {
        match key.kind() {
            Ok(KeyKind::Block { relation, fork, block }) => {
                self.lengths.get_since(&StripeOf { relation, fork, stripe: self.striping.stripe_of(block) }, lsn)
            }
            _ => None,
        }
    }

    /// Values of `key` at or before this position do not belong to its current page, as of the last record; [`Lsn::INVALID`] if
    /// there are none.
    pub fn floor(&self, key: Key) -> Lsn {
        self.stripe_of(key).map_or(Lsn::INVALID, |size| size.floor)
    }

    /// The counters of `pg_control` as of the last record; `None` except on the shard of hash 0.
    pub fn counters(&self) -> Option<&metadata::Counters> {
        self.metadata.as_ref()?.counters()
    }

    /// The oldest position that a logical slot needs, as of the last record; `None` except on the shard of hash 0.
    pub fn oldest_slot_restart(&self) -> Option<Lsn> {
        self.metadata.as_ref()?.oldest_slot_restart()
    }
}

/// Whether the record only says that a hint bit was set. A server without full page writes logs this once for each page and
/// checkpoint. The record changes nothing, and would only make the page's chain longer.
fn is_hint_without_image(record: &Record) -> bool {
    /// `XLOG_FPI_FOR_HINT` (`catalog/pg_control.h`).
    const FPI_FOR_HINT: u8 = 0xA0;
    record.info.rmgr == rmgr::XLOG
        && record.info.info & 0xF0 == FPI_FOR_HINT
        && record.blocks.iter().all(|block| record.block_image(block).is_none())
}

/// Whether the record initializes this block or has its image, so that no older value is needed.
fn makes_page(record: &Record, id: u8) -> bool {
    record
        .blocks
        .iter()
        .filter(|block| block.id == id)
        .any(|block| block.will_init || record.block_image(block).is_some_and(|image| image.apply))
}
