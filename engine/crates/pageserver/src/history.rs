//! The history by time: finds the position from which `retention.history` keeps everything, the one before which
//! `retention.history_bytes` keeps nothing, and what the history costs.
//!
//! Only the shard with hash 0 has the times of commits. Every other shard follows the horizon in that shard's newest manifest,
//! which is never later than needed. Until a position is found, everything is kept; so nothing has to be stored.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeSet,
    rc::Rc,
    time::Duration,
};

use layers::{LayerDescription, LayerFacts, LayerMap, LeaseRefused, Leases, Limits, collect};
use member_files::erasure_deadline;
use pgtypes::Lsn;
use remote_storage::{BranchLists, ShardRange};
use shardstore::{ERASURE_STEPS, ShardMachine, Tending, Work};

use crate::{
    config::Config,
    moment::unix_ms,
    owner::Owner,
    read::{ReadFault, commit_records::Floor, commit_times::clock},
};

/// The position is searched this many times within the length of the history, which so grows by this fraction at most.
const SEARCHES: u32 = 64;
const SEARCH_PAUSE_MIN: Duration = Duration::from_secs(1);
const SEARCH_PAUSE_MAX: Duration = Duration::from_secs(600);

/// The age at which WAL leaves the history although `history_bytes` covers it. In a database that is hardly written to, deleted
/// data is so erased within a month.
const AGE_BY_BYTES_MAX: Duration = Duration::from_hours(28 * 24);

/// Least time between two updates of the figures, which follow the manifests.
const FIGURES_PAUSE: Duration = Duration::from_secs(1);
/// Pause after the figures could not be updated.
const FAILURE_PAUSE: Duration = Duration::from_secs(60);

/// What the status shows of the history.
#[derive(Clone, Copy, Default, Debug)]
pub struct HistoryFigures {
    /// The earliest time that can be asked for, in milliseconds since 1970; 0 if it is unknown.
    pub begins_ms: u64,
    /// Bytes of the layer files that no read of the newest position needs.
    pub bytes: u64,
    /// About the memory of the indexes of the other layers.
    pub index_bytes: u64,
}

/// Which older positions stay readable: those within the retention, and those that readers have leased.
pub struct History {
    tending: RefCell<Tending>,
    figures: Cell<HistoryFigures>,
}

impl History {
    pub fn new(config: &Config, machine: &ShardMachine) -> History {
        let retention = config.retention;
        let leases = Leases::new(driver::now(), retention.lease_period);
        let mut tending = Tending::new(leases, retention.history_bytes, erasure_deadline(), machine);
        if !retention.history.is_zero() {
            // Everything stays until `keep_by_time` has found the position of the time.
            tending.keep_from(Lsn::INVALID, Lsn::INVALID);
        }
        History { tending: RefCell::new(tending), figures: Cell::default() }
    }

    /// Keeps `lsn` readable for one lease period.
    pub fn lease(&self, reader: u64, lsn: Lsn, horizon: Lsn) -> Result<(), LeaseRefused> {
        self.tending.borrow_mut().leases.handle_lease(reader, lsn, horizon, driver::now())
    }

    /// The next compaction or removal that keeps this history.
    pub fn next_work(&self, machine: &ShardMachine, limits: &Limits, facts: &LayerFacts) -> Work {
        self.tending.borrow_mut().next_work(machine, limits, facts, driver::now())
    }

    /// [`Tending::erased`].
    pub fn erased(&self) -> Lsn {
        self.tending.borrow().erased()
    }

    pub fn figures(&self) -> HistoryFigures {
        self.figures.get()
    }
}

/// The longest pause of any work on which erasure waits: an hour.
pub fn erasure_step() -> Duration {
    erasure_deadline() / ERASURE_STEPS
}

/// Tells garbage collection how much history the time allows it to give up, until the process stops.
pub async fn keep_by_time(owner: Rc<Owner>) {
    const TROUBLE: &str = "no history is given up, because its beginning cannot be found";
    let retention = owner.process.config.retention;
    let pause_max = SEARCH_PAUSE_MAX.min(erasure_step());
    let pause = (retention.history / SEARCHES).max(SEARCH_PAUSE_MIN).min(pause_max);
    // While `history_bytes` keeps everything anyway, a shard seldom asks object storage.
    let has_excess = || owner.storage.durable().bytes_since(owner.horizon()) > retention.history_bytes;
    // An export or a new primary needs the layers first. Nothing is removed in the first lease period anyway.
    driver::timeout(pause_max.min(retention.lease_period / 2), owner.tasks.until(has_excess)).await;
    while !owner.tasks.is_stopping() {
        match bounds_by_time(&owner).await {
            Ok((kept_from, given_up_before)) => {
                owner.troubles.solved(TROUBLE);
                owner.history.tending.borrow_mut().keep_from(kept_from, given_up_before);
            }
            Err(text) => owner.troubles.report(TROUBLE, &text),
        }
        owner.tasks.pause(pause).await;
        driver::timeout(pause_max - pause, owner.tasks.until(has_excess)).await;
    }
}

/// The arguments of [`Tending::keep_from`].
async fn bounds_by_time(owner: &Owner) -> Result<(Lsn, Lsn), String> {
    let history = owner.process.config.retention.history;
    let before = async |age| position_before(owner, age).await.map_err(|fault| fault.to_string());
    Ok(match (owner.range().begin, history.is_zero()) {
        (0, true) => (Lsn::MAX, before(AGE_BY_BYTES_MAX).await?),
        (0, false) => (before(history).await?, before(AGE_BY_BYTES_MAX).await?),
        (_, true) => (Lsn::MAX, horizon_of_metadata(owner).await?),
        (_, false) => horizon_of_metadata(owner).await.map(|horizon| (horizon, horizon))?,
    })
}

/// Updates the figures after each manifest, until the process stops.
pub async fn show_figures(owner: Rc<Owner>) {
    let mut searched = None;
    loop {
        let sequence = owner.storage.manifest().sequence;
        let mut figures =
            HistoryFigures { begins_ms: owner.history.figures().begins_ms, ..sizes_of(owner.state.borrow().map()) };
        let bounds = Some((owner.horizon(), Floor::of(owner.state.borrow().map())));
        let mut pause = FIGURES_PAUSE;
        if owner.range().begin == 0 && searched != bounds {
            match owner.lookup.history_begin().await {
                Ok(time) => (figures.begins_ms, searched) = (unix_ms(time), bounds),
                Err(fault) => {
                    // The status has the cause already: a lost layer, or object storage that does not answer.
                    tracing::debug!(%fault, "the time at which the history begins is unknown");
                    (figures.begins_ms, pause) = (0, FAILURE_PAUSE);
                }
            }
        }
        owner.history.figures.set(figures);
        owner.process.metrics.history_bytes.set(figures.bytes);
        owner.process.metrics.history_begins_seconds.set(figures.begins_ms.div_ceil(1000));
        let is_due = || pause == FAILURE_PAUSE || owner.storage.manifest().sequence != sequence;
        if !owner.tasks.pause(pause).await || !owner.tasks.until(is_due).await {
            return;
        }
    }
}

/// The figures without the time. The history consists of the files that would go if the horizon were at the end of the layers.
pub fn sizes_of(map: &LayerMap) -> HistoryFigures {
    let mut newest = map.clone();
    newest.raise_horizon(map.through());
    let removed: BTreeSet<_> = collect(&newest).remove.into_iter().collect();
    let is_first = |layer: &&LayerDescription| map.layer(layer.id) == Some(*layer);
    let goes = |layer: &&LayerDescription| map.pieces_of(layer.id).all(|piece| removed.contains(&piece.piece()));
    let (history, needed): (Vec<&LayerDescription>, Vec<_>) = map.layers().filter(is_first).partition(goes);
    HistoryFigures {
        begins_ms: 0,
        bytes: history.iter().map(|layer| layer.file_bytes).sum(),
        index_bytes: needed.into_iter().map(layers::index_bytes_of).sum(),
    }
}

/// The position from which the state as of `history` ago can be found and read.
async fn position_before(owner: &Owner, history: Duration) -> Result<Lsn, ReadFault> {
    let time = clock().saturating_sub(i64::try_from(history.as_micros()).unwrap_or(i64::MAX));
    match owner.lookup.locate(time).await {
        // The record itself stays above the horizon, since only it says from when on this state holds. Records are aligned to
        // 8 bytes.
        Ok(located) => Ok(located.last.map_or(Lsn::INVALID, |last| Lsn(last.lsn.0 - 8))),
        Err(ReadFault::Before { .. }) => Ok(Lsn::INVALID),
        Err(fault) => Err(fault),
    }
}

/// The horizon in the newest manifest of the serving shard with hash 0.
async fn horizon_of_metadata(owner: &Owner) -> Result<Lsn, String> {
    let newest = owner.store.shard_maps().newest().await.map_err(|error| error.to_string())?;
    let serving = match newest {
        Some(map) => map.serving,
        None => {
            let log = owner.log();
            let lists = BranchLists::new(owner.store.storage().clone(), log.cluster);
            let description = lists.description(Some(log.branch)).await.map_err(|error| error.to_string())?;
            description.shards.iter().map(ShardRange::span).collect()
        }
    };
    let first = serving.iter().find(|span| span.range.begin == 0).ok_or("no serving shard begins with hash 0")?;
    let store = owner.store.of_shard(first.shard);
    let manifest = store.newest_manifest().await.map_err(|error| error.to_string())?;
    // A shard that was retired meanwhile has no manifest. The next search asks its heir.
    Ok(manifest.map_or(Lsn::INVALID, |manifest| manifest.horizon))
}
