//! Everything that enters the open layer: records, notes and advisory files. Also decides when that layer is frozen.
//!
//! Never waits: `ingest.rs` decides when there is room for a batch. The crate `shard` decides what a record changes.

use std::{
    cell::{Cell, Ref, RefCell},
    collections::BTreeMap,
    rc::Rc,
    sync::Arc,
};

use filter::Item;
use layers::{Key, Striping, ValueKind};
use pgtypes::{FrameSummary, Instant, Lsn};
use shard::{
    Advisory, AdvisoryError, Ingest, IngestCause, ListPart, ListRecords, NoteTaker, StripeOf, begin_lists,
    end_shared_list, weight_bytes,
};

use crate::{
    faults::Faults, ingest::IngestError, owner::Shared, positions::Positions, process::Process, state::State,
    tasks::Tasks,
};

/// An open layer without values becomes durable only after this many times `freeze_interval`, because each layer costs requests.
/// It has to at some time: the lakebase's end in object storage is that of its slowest shard.
const INTERVALS_WITHOUT_VALUES: u32 = 10;

/// Values of the open layer at which it is frozen, apart from those of the current batch: half of what a layer can have
/// ([`layers::VALUES_MAX`]).
const VALUES_MAX: usize = layers::VALUES_MAX as usize / 2;

/// Copied databases whose pages are not written yet. At this number the open layer is frozen, and ingest waits: a read of a copy
/// of a copy passes through all of them.
pub const COPIES_MAX: usize = 64;

pub struct Intake {
    process: Arc<Process>,
    striping: Striping,
    state: Rc<RefCell<State>>,
    positions: Rc<Positions>,
    tasks: Rc<Tasks>,
    faults: Rc<Faults>,
    ingest: RefCell<Ingest>,
    note_taker: RefCell<NoteTaker>,
    advisories: RefCell<BTreeMap<Key, Vec<u8>>>,
    /// Since when the open layer covers a position, with or without values.
    open_since: Cell<Option<Instant>>,
    has_frozen: Cell<bool>,
    has_length_lists: Cell<bool>,
    /// The parts of the hash space whose lists of lengths are stored.
    listed: RefCell<Vec<ListPart>>,
    /// Whether [`Intake::begin_length_lists`] has something to check: at the start, and once for each layer until there are lists.
    are_lists_due: Cell<bool>,
}

impl Intake {
    /// An intake that knows no lengths and no metadata until [`Intake::start_from`].
    pub fn new(shared: &Shared, has_length_lists: bool) -> Intake {
        let Shared { process, striping, state, positions, tasks, faults, .. } = shared.clone();
        Intake {
            ingest: RefCell::new(Ingest::new(striping, process.config.range())),
            note_taker: RefCell::new(NoteTaker::new(striping, process.config.range(), &positions.summary())),
            advisories: RefCell::default(),
            open_since: Cell::default(),
            has_frozen: Cell::default(),
            has_length_lists: Cell::new(has_length_lists),
            listed: RefCell::default(),
            are_lists_due: Cell::new(true),
            striping,
            process,
            state,
            positions,
            tasks,
            faults,
        }
    }

    /// Takes the lengths and the metadata that were loaded from the layers, and the parts whose lengths came from lists.
    pub fn start_from(&self, loaded: Ingest, listed: Vec<ListPart>) {
        self.ingest.replace(loaded);
        self.listed.replace(listed);
    }

    /// Whether the layers may have lists of lengths.
    pub fn has_length_lists(&self) -> bool {
        self.has_length_lists.get()
    }

    /// Stores the lists of lengths that a large shard lacks, unless lengths are unknown because a layer is lost. Call it before the
    /// records of a batch that advances the shard.
    pub fn begin_length_lists(&self, knows_all_lengths: bool) -> Result<(), IngestError> {
        if !self.positions.is_between_batches() || !self.are_lists_due.take() {
            return Ok(());
        }
        let (ingest, config) = (self.ingest.borrow(), &self.process.config);
        let bytes = weight_bytes(ingest.sizes().map(|(_, size)| size.length));
        if !self.has_length_lists() && bytes < config.ingest.length_lists_from_bytes {
            return Ok(());
        }
        self.has_length_lists.set(true);
        // No record ends here, so this position has the lengths of the last record, and is before every change of the next one.
        let lsn = self.positions.ingested().advance(1);
        // The batch has begun: the open layer must not be frozen at this position.
        self.positions.set_applied(lsn);
        let mut refused = None;
        {
            let mut state = self.state.borrow_mut();
            let mut put = putter(&mut state, &mut refused);
            end_shared_list(config.range(), lsn, &mut put);
            let is_missing = |part: &ListPart| part.is_within(config.range()) && !self.listed.borrow().contains(part);
            let missing: Vec<ListPart> = ListPart::overlapping(config.range()).filter(is_missing).collect();
            if knows_all_lengths && !missing.is_empty() {
                let key = |of: StripeOf| self.striping.stripe_size(of.relation, of.fork, of.stripe);
                begin_lists(&missing, ingest.sizes().map(|(of, size)| (key(of), size)), lsn, &mut put);
            }
        }
        refused.map_or(Ok(()), Err)
    }

    /// Lengths and metadata as of the last ingested record.
    pub fn ingest(&self) -> Ref<'_, Ingest> {
        self.ingest.borrow()
    }

    /// Ingests one record.
    pub fn take_item(&self, item: Item) -> Result<(), IngestError> {
        let end = item.end;
        let mut refused = None;
        let done = {
            let mut state = self.state.borrow_mut();
            let mut put = putter(&mut state, &mut refused);
            let mut ingest = self.ingest.borrow_mut();
            let (mut records, has_lists) = (ListRecords::default(), self.has_length_lists());
            let done = ingest.item(item.start, end, item.stored, &mut |key, lsn, kind, value| {
                if has_lists {
                    records.note(key, &value);
                }
                put(key, lsn, kind, value);
            });
            records
                .take(self.process.config.range())
                .for_each(|(key, record)| put(key, end, ValueKind::Record, record));
            // A record with a tolerated fault may have stored values, and notes must not be stored before their position.
            if !done.fault.as_ref().is_some_and(|fault| matches!(fault.cause, IngestCause::Undecodable(_))) {
                self.note_taker.borrow_mut().record(ingest.last_record(), &mut put);
            }
            done
        };
        refused.map_or(Ok(()), Err)?;
        if let Some(fault) = done.fault {
            if let IngestCause::Undecodable(_) = fault.cause {
                return Err(IngestError::Undecodable(fault.to_string()));
            }
            self.faults.count(&fault);
        }
        self.positions.set_applied(end);
        self.process.metrics.items.inc();
        if let Some(copy) = done.copy {
            tracing::info!(lsn = %copy.lsn, blocks = copy.block_count(), "a database is copied");
            self.state.borrow_mut().add_copy(copy);
        }
        Ok(())
    }

    /// Makes the records since the last batch readable.
    pub fn end_batch(&self, through: Lsn, summary: FrameSummary) -> Result<(), IngestError> {
        let mut refused = None;
        {
            let mut state = self.state.borrow_mut();
            let mut put = putter(&mut state, &mut refused);
            self.note_taker.borrow_mut().end_of_batch(&summary, &mut put);
            self.ingest.borrow_mut().end_of_batch(&summary, &mut put);
        }
        refused.map_or(Ok(()), Err)?;
        self.state.borrow_mut().advance(through);
        self.put_advisories(through)?;
        if summary.record_end > self.positions.ingested() {
            self.start_freeze_timer();
        }
        self.positions.set_ingested(summary);
        self.tasks.wake();
        self.freeze_if_due();
        Ok(())
    }

    /// Adds a file to the values that readers see.
    ///
    /// # Errors
    /// The file is too long.
    pub fn put_file(&self, file: &Advisory) -> Result<(), AdvisoryError> {
        let value = match file.contents.is_empty() {
            true => Vec::new(),
            false => file.to_bytes()?,
        };
        let (key, lsn) = (file.key(), self.positions.ingested());
        let kind = if value.is_empty() { ValueKind::Absent } else { ValueKind::Image };
        let is_put =
            self.positions.is_between_batches() && self.state.borrow_mut().put(key, lsn, kind, value.clone()).is_ok();
        if is_put {
            // Drop a version of the file that still waits for a position: it is older than the one just stored.
            self.advisories.borrow_mut().remove(&key);
            // Start the timer that freezes the open layer by age. Otherwise a layer that has only this file would stay in memory
            // until WAL arrives.
            self.start_freeze_timer();
        } else {
            // The file cannot be stored at the current position, which belongs to a frozen layer or has a value of this file
            // already. It waits, and gets the end of the next batch as its position.
            self.put_with_next_batch(key, value);
        }
        Ok(())
    }

    /// Stores the value of an advisory file at the end of the next batch.
    pub fn put_with_next_batch(&self, key: Key, value: Vec<u8>) {
        self.advisories.borrow_mut().insert(key, value);
    }

    /// Advisory files that wait for a position at which they can be stored.
    pub fn waiting_advisories(&self) -> BTreeMap<Key, Vec<u8>> {
        self.advisories.borrow().clone()
    }

    /// Freezes the open layer if it is large or old.
    pub fn freeze_if_due(&self) {
        let config = &self.process.config.ingest;
        let is_large = {
            let state = self.state.borrow();
            state.open().bytes() >= config.freeze_bytes || state.open().value_count() >= VALUES_MAX
        };
        let is_empty = self.state.borrow().open().is_empty();
        let interval = config.freeze_interval * if is_empty { INTERVALS_WITHOUT_VALUES } else { 1 };
        let is_old = self.open_since.get().is_some_and(|since| driver::now().since(since) >= interval);
        // An empty layer may span much WAL, which safekeepers keep until the layer is durable.
        let span = self.positions.ingested().bytes_since(self.state.borrow().open().lsns().after);
        let is_long = is_empty && span >= config.freeze_bytes;
        let has_copies = self.state.borrow().copies().len() >= COPIES_MAX;
        if is_large || is_old || is_long || has_copies {
            self.freeze();
        }
    }

    /// Freezes the open layer now, unless it covers no position, or a batch is being ingested.
    pub fn freeze(&self) {
        if self.positions.is_between_batches() && self.state.borrow_mut().freeze(self.positions.summary()) {
            self.open_since.set(None);
            self.has_frozen.set(true);
            self.are_lists_due.set(self.are_lists_due.get() || !self.has_length_lists());
            self.tasks.wake();
        }
    }

    /// Whether a layer was frozen since the last call.
    pub fn take_has_frozen(&self) -> bool {
        self.has_frozen.take()
    }

    fn start_freeze_timer(&self) {
        self.open_since.set(self.open_since.get().or_else(|| Some(driver::now())));
    }

    /// Stores advisory files that wait for a position at the end of the batch. No frozen layer has this position yet.
    fn put_advisories(&self, lsn: Lsn) -> Result<(), IngestError> {
        let waiting = std::mem::take(&mut *self.advisories.borrow_mut());
        for (key, value) in waiting {
            let kind = if value.is_empty() { ValueKind::Absent } else { ValueKind::Image };
            let result = self.state.borrow_mut().put(key, lsn, kind, value);
            result.map_err(|cause| IngestError::Put { key, lsn, cause })?;
        }
        Ok(())
    }
}

/// A function that adds values to the open layer, and remembers the first refused one.
fn putter<'a>(
    state: &'a mut State,
    refused: &'a mut Option<IngestError>,
) -> impl FnMut(Key, Lsn, ValueKind, Vec<u8>) + 'a {
    move |key, lsn, kind, value| {
        if let Err(cause) = state.put(key, lsn, kind, value) {
            refused.get_or_insert(IngestError::Put { key, lsn, cause });
        }
    }
}
