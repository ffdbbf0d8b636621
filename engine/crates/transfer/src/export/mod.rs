//! Exports a lakebase, as of a given moment, to an ordinary PGDATA.
//!
//! Page servers provide pages, lengths and metadata as of a position X. The directory looks like that of a cleanly stopped server
//! whose last checkpoint is the first record in the WAL segment after X, as `pg_resetwal` would leave it. So the export needs no
//! WAL, and no page has an LSN after the checkpoint. `pg_control` is written last: without it, PostgreSQL refuses an incomplete
//! export.

mod catalogs;
mod directory;
mod fetch;
mod moment;
mod next_xid;
mod settings;
mod slrus;

use std::{
    io,
    path::{Path, PathBuf},
    pin::pin,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use backup::{Plan, PlanError, RelationPages, Source};
use futures_util::future::{Either, select};
use layers::Key;
use metadata::CountersError;
use pageclient::{ClientConfig, ForkLengths, PageClient, PageError as ServiceError, ShardMapError};
use pgtypes::{FrameSummary, Lsn, PgTimeline};
use shard::SlruPages;
use wire::page::PageProgress;

pub use self::{
    catalogs::{ExportedCatalogs, run_for_catalogs},
    moment::{Moment, ParseMomentError},
};
use self::{
    directory::{TargetDirectory, sync_tree},
    fetch::{RelationFile, fetch},
    next_xid::last_full_xid,
    settings::keep_settings,
    slrus::fetch_slrus,
};
use crate::{
    page::{PageError, PageRules},
    progress::Progress,
    relations::BLOCK_BYTES,
};

/// A page server that restarts and has to fetch its layers from object storage is back within this time.
const DEADLINE: Duration = Duration::from_secs(120);
/// A running page server answers within this time. After it, the user is told what the export waits for.
const PATIENCE: Duration = Duration::from_secs(3);
/// How often to check for a signal.
const LOOK: Duration = Duration::from_millis(200);
/// Page servers lag behind the log by at most this, as long as all is well.
const LAG_MAX: Duration = Duration::from_secs(10);
/// How long page servers shall keep the exported history, counted from each renewal. They may grant less.
const LEASE_SECONDS: u32 = 600;
/// A lease is renewed after a third of the granted time. So a renewal may take that long again and still be in time.
const RENEWALS_PER_LEASE: u32 = 3;
/// Shortest pause between renewals, even if page servers grant less than a second.
const RENEWAL_PAUSE_MIN: Duration = Duration::from_millis(100);

#[derive(Clone)]
pub struct Export {
    /// The target directory: empty or not existing.
    pub to: PathBuf,
    /// The moment to export; `None` for the newest position that all shards have.
    pub at: Option<Moment>,
    /// The page servers read only object storage and receive no further WAL.
    pub from_storage: bool,
    /// The lakebase, and the addresses of its page servers.
    pub client: ClientConfig,
    pub segment_bytes: u64,
    pub timeline: PgTimeline,
    pub has_checksums: bool,
    /// Simultaneous reads of up to 64 pages each; at least 1.
    pub requests_max: usize,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Exported {
    /// X: the export contains every WAL record that ends at or before this position.
    pub at: Lsn,
    /// Number of relation files.
    pub files: u64,
    /// Number of pages that are not all zeros.
    pub pages: u64,
}

/// Why an export failed. It leaves no directory in which PostgreSQL would start.
#[derive(Debug, thiserror::Error)]
pub enum ExportError {
    #[error("{}: not empty; export writes into an empty directory, or one that does not exist yet", .0.display())]
    NotEmpty(PathBuf),
    /// A file or directory cannot be written.
    #[error("{}: {cause}", path.display())]
    Io { path: PathBuf, cause: io::Error },
    /// The address list does not divide the hash space among the shards.
    #[error(transparent)]
    Shards(#[from] ShardMapError),
    /// A page server failed.
    #[error(transparent)]
    Service(#[from] ServiceError),
    /// The page servers cannot tell up to which position everything is committed.
    #[error("{0}; --at POSITION exports what is there")]
    Unsettled(ServiceError),
    /// Some page servers do not answer.
    #[error("not all page servers answer: {0}")]
    NotConnected(String),
    /// Page servers do not keep the history back to this position.
    #[error("{at} is before the history that page servers keep, which begins at {horizon}")]
    BeforeHorizon {
        /// The requested position.
        at: Lsn,
        /// Begin of the history.
        horizon: Lsn,
    },
    /// Page servers have not received this position yet.
    #[error("{at} is not there yet: page servers have the log up to {ingested}; --at {ingested} exports that")]
    NotYet {
        /// The requested position.
        at: Lsn,
        /// The newest position that they have.
        ingested: Lsn,
    },
    /// Object storage has no commit after the requested time, so it may also lack commits before that time.
    #[error(
        "object storage has no commit behind that time, or not of all shards, so that earlier ones may be missing; without --at \
         everything that is there is exported, up to {ingested}"
    )]
    EndsBefore {
        /// The newest position in object storage.
        ingested: Lsn,
    },
    /// Something is in a tablespace, which an exported directory cannot contain. The export fails instead of leaving it out
    /// silently.
    #[error("{0}: tablespaces are not supported; drop it, or move it to pg_default, and export a later moment")]
    Tablespace(String),
    /// The metadata and lengths do not make a valid data directory.
    #[error(transparent)]
    Plan(#[from] PlanError),
    /// An exported file cannot be read again.
    #[error(transparent)]
    Exported(#[from] crate::pgdata::PgDataError),
    /// The counters from the page servers are damaged.
    #[error("page servers: {0}")]
    Counters(#[from] CountersError),
    #[error("{0}: page servers gave a damaged page")]
    Page(#[from] PageError),
    #[error("interrupted")]
    Interrupted,
}

impl ExportError {
    pub(crate) fn io(path: &Path) -> impl FnOnce(io::Error) -> ExportError {
        let path = path.to_owned();
        move |cause| ExportError::Io { path, cause }
    }
}

/// Runs an export on a core of `driver`. If it fails, the directory is left as it was before.
///
/// # Errors
/// See [`ExportError`].
pub async fn run(export: &Export, progress: &dyn Progress) -> Result<Exported, ExportError> {
    run_with(export, progress, async |client, at| write(export, client, at, progress).await).await
}

/// Chooses the position, and holds it while `write` fills the directory.
async fn run_with<T>(
    export: &Export,
    progress: &dyn Progress,
    write: impl AsyncFnOnce(&PageClient, Lsn) -> Result<T, ExportError>,
) -> Result<T, ExportError> {
    let client = PageClient::new(export.client.clone())?;
    let service = progress_of(&client, progress).await?;
    let at = match select(pin!(position(export, &client, service, progress)), pin!(interrupted(progress))).await {
        Either::Left((at, _)) => at?,
        Either::Right((interrupted, _)) => return Err(interrupted),
    };
    let target = TargetDirectory::create(&export.to)?;
    // Take a lease on the exported position before reading anything: the task that renews the lease may run only later.
    client.take_lease(at, LEASE_SECONDS, driver::now().after(DEADLINE)).await?;
    let exported = {
        let work = pin!(write(&client, at));
        let lease = pin!(hold_lease(&client, at));
        match select(work, lease).await {
            Either::Left((exported, _)) => exported?,
            Either::Right((never, _)) => return Err(never),
        }
    };
    target.keep();
    Ok(exported)
}

/// Waits until all page servers are connected. Returns their common progress.
async fn progress_of(client: &PageClient, progress: &dyn Progress) -> Result<PageProgress, ExportError> {
    client.connect();
    let began = driver::now();
    let mut was_told = false;
    loop {
        if progress.is_interrupted() {
            return Err(ExportError::Interrupted);
        }
        // Wakes up when a shard connects. The timeout is needed to check for a signal.
        let known = client.progressed().until(|| client.progress());
        if let Some(known) = driver::timeout(LOOK, known).await {
            return Ok(known);
        }
        let waited = driver::now().since(began);
        let is_late = waited >= DEADLINE;
        if is_late || (waited >= PATIENCE && !was_told) {
            // Send a request to every shard, with enough time for connected ones to answer. The error then names a shard that
            // does not answer, and the reason.
            let asked = client.sizes(Lsn::MAX, driver::now().after(Duration::from_secs(2))).await;
            let trouble = asked.err().map_or_else(String::new, |error| error.to_string());
            if is_late {
                return Err(ExportError::NotConnected(trouble));
            }
            was_told = true;
            if !trouble.is_empty() {
                progress.wait(&format!("waiting for page servers, up to {} s: {trouble}", DEADLINE.as_secs()));
            }
        }
    }
}

/// Determines X, and waits until all page servers have it.
async fn position(
    export: &Export,
    client: &PageClient,
    service: PageProgress,
    progress: &dyn Progress,
) -> Result<Lsn, ExportError> {
    let PageProgress { ingested_lsn: ingested, horizon_lsn: horizon, .. } = service;
    let mut limit = LAG_MAX;
    let at = match export.at {
        None => ingested,
        Some(Moment::Position(at)) => at,
        Some(Moment::Time(time)) => {
            limit = DEADLINE;
            let at = find(client, time, progress).await?;
            if export.from_storage && (at > ingested || at == find(client, i64::MAX, progress).await?) {
                return Err(ExportError::EndsBefore { ingested });
            }
            at
        }
    };
    if at < horizon {
        return Err(ExportError::BeforeHorizon { at, horizon });
    }
    let ingested = || client.progress().map_or(ingested, |progress| progress.ingested_lsn);
    let arrived = client.progressed().until(|| (at <= ingested()).then_some(()));
    match driver::timeout(limit, arrived).await {
        Some(()) => Ok(at),
        None => Err(ExportError::NotYet { at, ingested: ingested() }),
    }
}

/// Finds the position for a time, in microseconds since 2000.
async fn find(client: &PageClient, time: i64, progress: &dyn Progress) -> Result<Lsn, ExportError> {
    let mut found = pin!(client.find_lsn(time, driver::now().after(DEADLINE)));
    if let Some(found) = driver::timeout(PATIENCE, found.as_mut()).await {
        return Ok(found?.0);
    }
    progress.wait(&format!("waiting until page servers have all that was committed, up to {} s", DEADLINE.as_secs()));
    found.await.map(|(at, _)| at).map_err(ExportError::Unsettled)
}

/// Returns when the user interrupts.
async fn interrupted(progress: &dyn Progress) -> ExportError {
    while !progress.is_interrupted() {
        driver::sleep(LOOK).await;
    }
    ExportError::Interrupted
}

/// Renews the lease on the exported history. Returns only if that fails.
async fn hold_lease(client: &PageClient, at: Lsn) -> ExportError {
    loop {
        let granted = match client.take_lease(at, LEASE_SECONDS, driver::now().after(DEADLINE)).await {
            Ok(lease) => Duration::from_secs(lease.seconds.into()),
            Err(error) => return error.into(),
        };
        driver::sleep((granted / RENEWALS_PER_LEASE).max(RENEWAL_PAUSE_MIN)).await;
    }
}

async fn write(
    export: &Export,
    client: &PageClient,
    at: Lsn,
    progress: &dyn Progress,
) -> Result<Exported, ExportError> {
    let metadata = client.metadata_with_slru_lists(at, driver::now().after(DEADLINE)).await?.values;
    let (mut plan, lengths) = plan_at(export, client, at, metadata).await?;
    keep_settings(&mut plan.contents.files, &plan.contents.control.settings);
    directory::write_all_but_pages(&export.to, &plan)?;
    directory::write_free_space_maps(&export.to, &plan)?;
    fetch_slrus(export, client, (&plan, at), progress).await?;
    let pages = fetch_files(export, client, (&plan, &lengths), |_| true, progress).await?;
    directory::copy_init_forks(&export.to, &plan)?;
    // `pg_control` declares the directory complete, so everything else must be durable before it is written.
    let root = export.to.clone();
    driver::unblock(move || sync_tree(&root)).await?;
    directory::write_file(&export.to, &plan.contents.control_file())?;
    let root = export.to.join("global");
    driver::unblock(move || sync_tree(&root)).await?;
    Ok(Exported { at, files: plan.contents.relations.len() as u64, pages })
}

/// Fetches the pages of the wanted relation files. Returns how many are not all zeros.
async fn fetch_files(
    export: &Export,
    client: &PageClient,
    (plan, lengths): (&Plan, &ForkLengths),
    is_wanted: impl Fn(&backup::RelationFile) -> bool,
    progress: &dyn Progress,
) -> Result<u64, ExportError> {
    let files: Vec<RelationFile> = plan
        .contents
        .relations
        .iter()
        .filter(|file| file.pages == RelationPages::Service && is_wanted(file))
        .map(|file| RelationFile {
            path: PathBuf::from(&file.path),
            relation: file.relation,
            fork: file.fork,
            first_block: file.segment * plan.contents.segment_blocks,
            blocks: file.blocks,
        })
        .collect();
    let bytes = files.iter().map(|file| u64::from(file.blocks) * BLOCK_BYTES as u64).sum();
    progress.begin("export", bytes);
    let rules = PageRules { has_checksums: export.has_checksums, end_bound: plan.begin() };
    fetch(client, &export.to, &files, lengths, rules, export.requests_max, progress).await
}

/// Plans the content of the directory.
async fn plan_at(
    export: &Export,
    client: &PageClient,
    at: Lsn,
    metadata: Vec<(Key, Vec<u8>)>,
) -> Result<(Plan, ForkLengths), ExportError> {
    let sizes = client.sizes(at, driver::now().after(DEADLINE)).await?;
    let forks: Vec<_> = sizes.forks.iter().map(|fork| (fork.relation, fork.fork, fork.blocks)).collect();
    // Ignore a clock before 1970: PostgreSQL only displays the time of a checkpoint.
    let time = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |passed| passed.as_secs() as i64);
    let source = Source {
        summary: FrameSummary {
            record_end: next_segment(at, export.segment_bytes),
            record_start: Lsn::INVALID,
            timeline: export.timeline,
            max_full_xid: last_full_xid(&metadata, &slru_pages_of(&metadata)?)?,
            commit_timestamp: 0,
        },
        metadata,
        forks: &forks,
        page_before: &[],
        histories: &[],
        time,
    };
    let plan = backup::plan(source)?;
    match plan.contents.in_tablespaces.first() {
        Some(what) => Err(ExportError::Tablespace(what.clone())),
        None => Ok((plan, sizes)),
    }
}

fn slru_pages_of(metadata: &[(Key, Vec<u8>)]) -> Result<SlruPages, PlanError> {
    SlruPages::of_values(metadata).map_err(|error| PlanError::Metadata(error.into()))
}

/// Start of the segment after the one with `at`. If a segment begins at `at`, returns `at`, except for the first segment.
fn next_segment(at: Lsn, segment_bytes: u64) -> Lsn {
    Lsn(at.0.div_ceil(segment_bytes) * segment_bytes).max(Lsn(segment_bytes))
}
