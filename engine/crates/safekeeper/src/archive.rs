//! The archive: sealed segments of committed WAL go to object storage, one after the other.
//!
//! The position of the log's consumer [`ARCHIVE`] says how far this safekeeper has come: WAL that is not archived stays on the
//! disk. One safekeeper uploads a segment (`archive_progress.rs` says which), and the others compare its digest with theirs. If
//! a segment differs, the safekeeper reports that, and removes no more WAL from its disk.
//!
//! Now and then each safekeeper also removes archived WAL that nothing needs any more. `remote-storage` decides which WAL that is
//! (`archive/removal.rs` there).

use std::{rc::Rc, time::Duration};

use futures_util::StreamExt;
use logstore::{Reader, SEGMENT_BYTES};
use pgtypes::Lsn;
use prometheus_client::{
    metrics::counter::Counter,
    registry::{Registry, Unit},
};
use remote_storage::{ArchiveError, RemoteStorage, Removal, SegmentDigest, StorageError, WalArchive};

use crate::{archive_reader::ArchiveReader, core::Core, files::ReadError, log::LogRunner};

const _: () = assert!(SEGMENT_BYTES == remote_storage::ARCHIVE_SEGMENT_BYTES);

/// The consumer that keeps WAL on the disk until it is archived.
pub const ARCHIVE: &str = "archive";

/// Time between two looks for sealed segments. A segment is sealed only once in a while: looking more often finds nothing.
const INTERVAL: Duration = Duration::from_secs(1);
/// Shortest and longest pause after a failure: each attempt may send or fetch a whole segment.
const RETRY_PAUSES: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(60));
/// Pauses between looks for unneeded WAL in the archive, while there is none, as parts of the erasure deadline: from a minute to
/// three hours. A look is some ten requests.
const LOOK_PAUSE_PARTS: (u32, u32) = (1440, 8);
/// Logs of a core that are archived at the same time. Each holds a segment in memory, also compressed.
const LOGS_AT_ONCE: usize = 2;
/// After so many segments of one log, the other logs have their turn.
const SEGMENTS_IN_A_ROW: usize = 8;
/// Nothing else would notice a disk or an object store that damages what it is given, since recent WAL is read from memory. One
/// segment of a log in this time is read back from both: every segment at up to 1.6 MiB/s, and a sample during a load.
const SCRUB_PAUSE: Duration = Duration::from_secs(10);
const READ_BYTES: usize = 1 << 20;

/// What the archive has done, for all cores together.
#[derive(Clone, Default)]
pub struct ArchiveMetrics {
    segments: Counter,
    bytes: Counter,
    failures: Counter,
    removed: Counter,
}

impl ArchiveMetrics {
    /// Registers everything in `registry`.
    pub fn register(registry: &mut Registry) -> Self {
        let metrics = Self::default();
        let registry = registry.sub_registry_with_prefix("lakebase_safekeeper");
        registry.register("archived_segments", "Segments that are in the archive", metrics.segments.clone());
        registry.register_with_unit("archived", "WAL that is in the archive", Unit::Bytes, metrics.bytes.clone());
        registry.register("archive_failures", "Segments that could not be archived yet", metrics.failures.clone());
        registry.register(
            "archive_removed_segments",
            "Segments that nobody needed any more, removed from the archive",
            metrics.removed.clone(),
        );
        metrics
    }
}

/// The archive of this process.
#[derive(Clone)]
pub struct Archive {
    storage: RemoteStorage,
    metrics: ArchiveMetrics,
}

/// Why a segment is not archived now.
#[derive(Debug, thiserror::Error)]
enum NotArchived {
    #[error(transparent)]
    Archive(#[from] ArchiveError),
    #[error(transparent)]
    Storage(#[from] StorageError),
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error("the position of the archive cannot be kept: {0}")]
    Consumer(#[from] logstore::ConsumerError),
    #[error("segment {0} is damaged here, and no other safekeeper has archived it yet")]
    Damaged(Lsn),
}

/// What to do with a log's next segment.
enum Next {
    /// The segment is not sealed yet.
    Nothing,
    /// The segment has to be in the archive.
    Archive { start: Lsn },
    /// Nothing needs the segment any more, or this safekeeper lacks its beginning: the safekeepers that have the beginning
    /// archive it.
    Skip { start: Lsn },
    /// The segment failed its checksum.
    Damaged { start: Lsn },
}

impl Archive {
    pub fn new(storage: RemoteStorage, metrics: ArchiveMetrics) -> Self {
        Self { storage, metrics }
    }

    pub fn reader(&self) -> ArchiveReader {
        ArchiveReader::new(self.storage.clone())
    }

    /// Archives the sealed segments of a core's logs until the process is ending.
    pub async fn keep(self, core: Rc<Core>) {
        let stopping = std::pin::pin!(core.until_stopping());
        let rounds = std::pin::pin!(async {
            loop {
                let more = futures_util::stream::iter(core.logs())
                    .map(async |log| self.archive_some(&log).await)
                    .buffer_unordered(LOGS_AT_ONCE)
                    .fold(false, async |more, of_log| more || of_log)
                    .await;
                if !more {
                    driver::sleep(INTERVAL).await;
                }
            }
        });
        futures_util::future::select(stopping, rounds).await;
    }

    /// Archives some segments of a log; returns whether there may be more.
    async fn archive_some(&self, log: &Rc<LogRunner>) -> bool {
        let progress = log.archiving();
        // Look for unneeded WAL first, since it is not archived.
        if progress.begin_look(log.with(|machine| machine.acceptor().flush().record_end), driver::now()) {
            self.remove_unneeded(log).await;
        }
        if !progress.retry.is_over(driver::now()) {
            return false;
        }
        for _ in 0..SEGMENTS_IN_A_ROW {
            match self.archive_next(log).await {
                Ok(true) => progress.retry.end(),
                Ok(false) => return false,
                Err(error) => {
                    progress.retry.lengthen(driver::now(), RETRY_PAUSES.0, RETRY_PAUSES.1);
                    // The next attempt verifies everything, so that damage which was seen once is not passed over.
                    progress.scrub.end();
                    self.metrics.failures.inc();
                    if log.process().notices.is_new(&format!("archive of {}", log.id()), driver::now()) {
                        tracing::error!(log = %log.id(), %error, "WAL is not archived, and stays on the disk until it is");
                    }
                    return false;
                }
            }
        }
        true
    }

    /// Removes archived segments that nothing needs any more.
    async fn remove_unneeded(&self, log: &LogRunner) {
        if log.is_closed() {
            return;
        }
        let (progress, notices) = (log.archiving(), &log.process().notices);
        let problem = format!("unneeded WAL of {}", log.id());
        let archive = WalArchive::new(self.storage.clone(), log.id());
        match archive.remove_unneeded().await {
            Ok(None) => {}
            Ok(Some(Removal { needed_from, segments, may_go_on })) => {
                notices.solved(&problem);
                progress.needed_from.set(needed_from);
                self.metrics.removed.inc_by(segments as u64);
                if segments > 0 {
                    tracing::info!(log = %log.id(), segments, %needed_from, "removed archived WAL that nobody needs");
                    progress.look.end();
                }
                if may_go_on {
                    return;
                }
            }
            Err(error) => {
                if notices.is_new(&problem, driver::now()) {
                    tracing::warn!(log = %log.id(), %error, "archived WAL that nobody needs any more stays for now");
                }
            }
        }
        let deadline = member_files::erasure_deadline();
        progress.look.lengthen(driver::now(), deadline / LOOK_PAUSE_PARTS.0, deadline / LOOK_PAUSE_PARTS.1);
    }

    /// Archives the next segment of a log; returns whether there was one.
    async fn archive_next(&self, log: &Rc<LogRunner>) -> Result<bool, NotArchived> {
        if log.is_closed() {
            return Ok(false);
        }
        let archive = WalArchive::new(self.storage.clone(), log.id());
        let mut was_uploaded_here = false;
        let start = match next(log)? {
            Next::Nothing => return Ok(false),
            Next::Skip { start } => start,
            // Skip a damaged segment if another safekeeper has archived it already.
            Next::Damaged { start } if archive.contains(start).await? => start,
            Next::Damaged { start } => return Err(NotArchived::Damaged(start)),
            Next::Archive { start } => {
                let Some(uploaded) = store_or_compare(log, &archive, start).await? else { return Ok(false) };
                was_uploaded_here = uploaded;
                log.archiving().since_look.update(|segments| segments + 1);
                self.metrics.segments.inc();
                self.metrics.bytes.inc_by(SEGMENT_BYTES);
                start
            }
        };
        log.archiving().handle_done(was_uploaded_here);
        if !log.is_closed() {
            log.set_consumer(ARCHIVE, start.advance(SEGMENT_BYTES))?;
        }
        Ok(true)
    }
}

/// Looks for the next segment. If the archive is no consumer of the log yet, it becomes one, and WAL is kept for it from now on.
fn next(log: &LogRunner) -> Result<Next, logstore::ConsumerError> {
    let (known, oldest, log_start) = log.with(|machine| {
        let known = machine.consumers().iter().find(|consumer| consumer.name == ARCHIVE);
        let identity = machine.acceptor().identity();
        (known.map(|consumer| consumer.confirmed_lsn), machine.oldest_lsn(), identity.start.record_end)
    });
    if known.is_none() {
        log.set_consumer(ARCHIVE, oldest)?;
    }
    // If the log restarted while a segment was being archived, the position that was confirmed then is before its beginning.
    let start = known.unwrap_or(oldest).max(oldest).floor(SEGMENT_BYTES);
    let end = start.advance(SEGMENT_BYTES);
    let is_needed = end > log.archiving().needed_from.get();
    Ok(log.with(|machine| match machine.segment(start) {
        Some(segment) if !is_needed && (segment.sealed || segment.damaged) => Next::Skip { start },
        Some(segment) if segment.damaged => Next::Damaged { start },
        Some(segment) if segment.sealed => {
            let data_begin = start.max(log_start);
            if oldest > data_begin {
                return Next::Skip { start };
            }
            // Archive a sealed segment only once it is known to be committed, which a safekeeper learns only some time after its
            // start.
            match machine.readable(data_begin, Reader::Anyone) {
                Ok(readable) if readable >= end => Next::Archive { start },
                _ => Next::Nothing,
            }
        }
        _ => Next::Nothing,
    }))
}

/// Sees to it that the archive has this safekeeper's segment at `start`. Returns whether it was uploaded here, or `None` while that
/// is left to another member.
async fn store_or_compare(log: &LogRunner, archive: &WalArchive, start: Lsn) -> Result<Option<bool>, NotArchived> {
    let scrub = &log.archiving().scrub;
    let verify = scrub.is_over(driver::now());
    let trailer = log.read_trailer(start, verify).await?;
    let digest = SegmentDigest { skipped_bytes: trailer.data_begin.bytes_since(start) as u32, crc: trailer.data_crc };
    let uploaded = if archive.has_segment(start, digest).await? {
        false
    } else if is_to_upload(log, start) {
        archive.put_segment(start, read_segment(log, start, digest).await?, digest).await?
    } else {
        return Ok(None);
    };
    if verify {
        if !uploaded {
            // The header says nothing about damage behind it.
            archive.get_segment(start).await?;
        }
        scrub.lengthen(driver::now(), SCRUB_PAUSE, SCRUB_PAUSE);
    }
    Ok(Some(uploaded))
}

/// Whether it is this safekeeper's turn to upload the segment at `start`, which the archive lacks.
fn is_to_upload(log: &LogRunner, start: Lsn) -> bool {
    let members = log.status().configuration.members;
    let rank = members.iter().take_while(|each| each.member != log.process().member()).count() as u32;
    let waiting_bytes = log.with(|machine| machine.acceptor().commit_lsn()).bytes_since(start);
    log.archiving().handle_missing(rank, waiting_bytes, driver::now())
}

/// Reads the bytes of a sealed segment, with zeros before the beginning of the log.
async fn read_segment(log: &LogRunner, start: Lsn, digest: SegmentDigest) -> Result<Vec<u8>, ReadError> {
    let mut segment = Vec::with_capacity(SEGMENT_BYTES as usize);
    segment.resize(digest.skipped_bytes as usize, 0);
    while (segment.len() as u64) < SEGMENT_BYTES {
        let bytes = log.read_wal(start.advance(segment.len() as u64), READ_BYTES).await?;
        let missing = SEGMENT_BYTES as usize - segment.len();
        segment.extend_from_slice(&bytes[..bytes.len().min(missing)]);
    }
    Ok(segment)
}
