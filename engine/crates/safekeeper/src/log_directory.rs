//! The logs of a safekeeper come and go: recovery at the start, creation, deletion.
//!
//! Knows nothing about what a log does in between.

use std::{
    io,
    os::unix::fs::DirBuilderExt,
    path::{Path, PathBuf},
    rc::Rc,
    time::Duration,
};

use consensus::{AcceptorIdentity, Configuration};
use layers::{ShardGeneration, ShardId};
use logstore::{Log, RecoverError};
use member_files::{sync_directory, write_durably};
use pgtypes::{FrameSummary, Generation, LogId, Lsn, PgMajor, PgTimeline, SystemId};

use crate::{
    api::{CreateLog, DamagedLog, LogStatus},
    archive::ARCHIVE,
    core::Core,
    files::{LogFiles, RecoveryReader},
    process::Process,
};

/// How long a creation waits for the disk before it reports that the disk is full.
const CREATE_LIMIT: Duration = Duration::from_secs(10);
/// What is remembered for the log of a removed branch. No configuration is newer, so the log cannot be created again.
const REMOVED: Generation = Generation(u32::MAX);
/// How many logs of removed branches are remembered. They have no commits to protect: that only refuses late requests.
const REMOVED_KEPT: usize = 256;

/// The consumer that keeps the WAL from the base backup on: the next writer has to replay it.
pub const BASE_BACKUP: &str = "base_backup";

/// Why a log was not created.
#[derive(Debug, thiserror::Error)]
pub enum CreateError {
    #[error("the log exists with another beginning, system or configuration")]
    Exists,
    #[error("the log is being created or deleted")]
    Busy,
    /// The log on the disk cannot be used.
    #[error("the log exists and is damaged: {0}")]
    Damaged(String),
    #[error("the configuration does not list member {member} with disk {disk}, which this safekeeper is")]
    NotAMember { member: u32, disk: pgtypes::DiskId },
    /// This disk has held the log before, and no longer has it.
    #[error(
        "this disk has held the log before: an empty one would vote without what the lost one has promised; \
         replace the member by one with another disk"
    )]
    Lost,
    /// The request contradicts itself.
    #[error("{0}")]
    Invalid(String),
    /// The log exists, but takes part only when space returns.
    #[error("the disk is full; the creation is finished when space returns")]
    DiskFull,
    /// The file system failed.
    #[error("create the log: {0}")]
    Io(#[from] io::Error),
}

/// Opens those of `logs` that `core` owns. A log that cannot be opened is reported, and takes part in nothing. Blocks; used at
/// the start.
pub fn recover_all(core: &Rc<Core>, logs: &[LogId]) {
    for log in logs.iter().copied().filter(|log| core.cores.owner_of(*log) == core.index) {
        if let Err(message) = recover(core, log) {
            tracing::error!(%log, message, "log cannot be opened: it takes part in nothing");
            core.process.damaged().push(DamagedLog { cluster: log.cluster, branch: log.branch, message });
        }
    }
}

fn recover(core: &Rc<Core>, log: LogId) -> Result<(), String> {
    let process = &core.process;
    let directory = process.data_dir.log(log);
    let files = LogFiles::new(log, directory.clone(), process.direct_io);
    let [control_0, control_1] = files.read_control().map_err(|error| format!("read the control file: {error}"))?;
    if control_0.is_none() && control_1.is_none() {
        // If there is no WAL either, a creation or a deletion was interrupted. Otherwise the control file was lost.
        return remove_unfinished(&directory).map_err(|error| format!("there is no control file: {error}"));
    }
    let known = known_path(process, log);
    let mut reader = RecoveryReader::new(&files);
    let recovered =
        Log::recover(log, process.disk(), control_0.as_deref(), control_1.as_deref(), &mut reader, driver::now());
    let recovered = match recovered {
        Ok(recovered) => recovered,
        // The first write of a creation was interrupted, and no caller was told that the log exists. A log that has promised
        // anything has both copies.
        Err(RecoverError::Control(_))
            if (control_0.is_none() || control_1.is_none()) && matches!(known.try_exists(), Ok(false)) =>
        {
            return remove_unfinished(&directory).map_err(|error| format!("the control file is not whole: {error}"));
        }
        Err(error) => return Err(error.to_string()),
    };
    if recovered.control_repaired {
        tracing::warn!(%log, "one copy of the control file was unusable or older; it is written again");
    }
    let generation = recovered.log.acceptor().state().configuration.generation;
    remember(&known, generation).map_err(|error| format!("remember the log: {error}"))?;
    let status = recovered.log.status();
    tracing::info!(
        %log,
        flush_lsn = %status.acceptor.flush.record_end,
        commit_lsn = %status.acceptor.commit_lsn,
        ballot = %status.acceptor.ballot,
        "log opened"
    );
    core.start_log(log, recovered.log, files);
    Ok(())
}

/// Removes the directory of a log without any WAL. If there is WAL, fails and leaves everything.
fn remove_unfinished(directory: &Path) -> io::Result<()> {
    match std::fs::remove_dir(directory.join("wal")) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => std::fs::remove_dir_all(directory),
    }
}

/// Creates a log, durably; returns `true` when it is new.
///
/// # Errors
/// [`CreateError`].
pub async fn create(core: &Rc<Core>, log: LogId, body: CreateLog) -> Result<(bool, LogStatus), CreateError> {
    let process = &core.process;
    let damaged =
        process.damaged().iter().find(|known| (known.cluster, known.branch) == (log.cluster, log.branch)).cloned();
    if let Some(damaged) = damaged {
        return Err(CreateError::Damaged(damaged.message));
    }
    let identity = AcceptorIdentity {
        log,
        system: SystemId(body.system_id),
        major: PgMajor::of_stated(body.postgres_major).map_err(|error| CreateError::Invalid(error.to_string()))?,
        member: process.member(),
        disk: process.disk(),
        segment_bytes: body.segment_bytes,
        start: FrameSummary {
            record_end: body.start_lsn,
            record_start: Lsn::INVALID,
            timeline: PgTimeline(body.timeline),
            max_full_xid: body.max_full_xid,
            commit_timestamp: 0,
        },
    };
    let configuration = Configuration::from(body.configuration);
    let known = known_path(process, log);
    if let Some(existing) = core.log(log) {
        let same = existing.with(|machine| {
            let known = &machine.acceptor().state().configuration;
            let created = machine.acceptor().identity();
            // A log that was created at the requested position may have restarted since, further on.
            let restarted = created.start.record_end > identity.start.record_end;
            let start = if restarted { created.start } else { identity.start };
            *created == AcceptorIdentity { start, ..identity.clone() }
                && (known.generation > configuration.generation || *known == configuration)
        });
        if !same {
            return Err(CreateError::Exists);
        }
        // The process that created the log may have ended before it remembered the log.
        let generation = existing.with(|machine| machine.acceptor().state().configuration.generation);
        driver::unblock(move || remember(&known, generation)).await?;
        return Ok((false, existing.api_status()));
    }
    check(&identity, &configuration)?;
    if !configuration.contains(identity.member, identity.disk) {
        return Err(CreateError::NotAMember { member: identity.member.0, disk: identity.disk });
    }
    // A disk that has held this log before may create it again only as a joining member of a later configuration. Its earlier
    // promises then counted only in older configurations.
    let joins = configuration.members.iter().all(|member| member.disk != identity.disk);
    let looked_up = known.clone();
    let held = driver::unblock(move || remembered(&looked_up)).await?;
    if held.is_some_and(|held| !joins || configuration.generation <= held) {
        return Err(CreateError::Lost);
    }
    let generation = configuration.generation;
    let machine = with_consumers(identity, configuration, &body.shards, process.config.archive.is_some())?;
    let Some(_busy) = core.begin(log) else { return Err(CreateError::Busy) };
    let directory = process.data_dir.log(log);
    make_directories(&directory).await?;
    let created = core.start_log(log, machine, LogFiles::new(log, directory, process.direct_io));
    let version = created.with(|machine| machine.consumers_version());
    let durable = created.until(|machine| {
        let durable = machine.is_ready() && machine.consumers_durable(version);
        (durable || machine.is_failed()).then_some(durable)
    });
    match driver::timeout(CREATE_LIMIT, durable).await {
        Some(true) => {
            driver::unblock(move || remember(&known, generation)).await?;
            tracing::info!(%log, start_lsn = %body.start_lsn, "log created");
            Ok((true, created.api_status()))
        }
        Some(false) => Err(io::Error::other("a disk operation failed; see the log").into()),
        None => Err(CreateError::DiskFull),
    }
}

/// An empty log that keeps its WAL for all that need it. Its first control file has these consumers: without them, the log might
/// remove WAL that the next writer has to replay.
fn with_consumers(
    identity: AcceptorIdentity,
    configuration: Configuration,
    shards: &[u32],
    is_archived: bool,
) -> Result<Log, CreateError> {
    fn invalid(error: impl std::error::Error) -> CreateError {
        CreateError::Invalid(error.to_string())
    }
    let (now, start_lsn) = (driver::now(), identity.start.record_end);
    let mut machine = Log::create(identity, configuration, now).map_err(invalid)?;
    for shard in shards {
        machine.register_shard(ShardId(*shard), ShardGeneration(0), now).map_err(invalid)?;
    }
    if shards.is_empty() {
        machine.set_consumer(BASE_BACKUP, start_lsn, now).map_err(invalid)?;
    }
    if is_archived {
        // The archive is registered before any WAL can be removed, so it has no gap.
        machine.set_consumer(ARCHIVE, start_lsn, now).map_err(invalid)?;
    }
    Ok(machine)
}

fn check(identity: &AcceptorIdentity, configuration: &Configuration) -> Result<(), CreateError> {
    let invalid = |message: String| Err(CreateError::Invalid(message));
    configuration.check().map_err(|error| CreateError::Invalid(error.to_string()))?;
    if !wal::segment_bytes_valid(identity.segment_bytes) {
        return invalid(format!(
            "segment_bytes {}: must be a power of two from 1 MiB to 1 GiB",
            identity.segment_bytes
        ));
    }
    let start = identity.start.record_end;
    if !start.is_valid() || start.offset_in(identity.segment_bytes) != 0 || start.0 >= 1 << 62 {
        return invalid(format!("start_lsn {start}: must be the start of a WAL segment"));
    }
    if identity.start.timeline.0 == 0 {
        return invalid("timeline 0 does not exist".to_owned());
    }
    if identity.system.0 == 0 {
        return invalid("system_id 0 does not exist".to_owned());
    }
    Ok(())
}

/// The file by which the disk remembers that it has held `log`. It outlives the log: a log that was lost or deleted has voted
/// under this disk's identity, and an empty one in its place could help to elect a log without the WAL that the old one had
/// acknowledged.
fn known_path(process: &Process, log: LogId) -> PathBuf {
    process.data_dir.root().join("known").join(format!("{}.{}", log.cluster, log.branch))
}

/// Generation of the newest configuration that the log is known to have had on this disk; `None` when the log was never here.
/// Blocks.
fn remembered(path: &Path) -> io::Result<Option<Generation>> {
    let text = match std::fs::read_to_string(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        text => text?,
    };
    // Earlier versions left the file empty.
    let generation = if text.is_empty() { Ok(0) } else { text.trim_end().parse() };
    let invalid = |_| io::Error::other(format!("{}: {text:?} is no generation", path.display()));
    generation.map(|generation| Some(Generation(generation))).map_err(invalid)
}

/// Writes `generation` to `path`, durably, unless a later one is there. Blocks.
fn remember(path: &Path, generation: Generation) -> io::Result<()> {
    if remembered(path)?.is_some_and(|known| known >= generation) {
        return Ok(());
    }
    let (Some(directory), Some(name)) = (path.parent(), path.file_name()) else {
        return Err(io::ErrorKind::InvalidInput.into());
    };
    std::fs::DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
    write_durably(directory, &name.to_string_lossy(), &format!("{}\n", generation.0))?;
    directory.parent().map_or(Ok(()), sync_directory)
}

/// Marks the log of `path` as removed, and forgets the removed logs beyond the newest `kept`. Blocks.
fn remember_removed(path: &Path, kept: usize) -> io::Result<()> {
    remember(path, REMOVED)?;
    let mut removed = Vec::new();
    for entry in std::fs::read_dir(path.parent().unwrap_or(path))? {
        let other = entry?.path();
        // Other cores write and remove files here meanwhile. A file that cannot be read stays.
        if let (Ok(Some(REMOVED)), Ok(time)) = (remembered(&other), other.metadata().and_then(|it| it.modified())) {
            removed.push((other == path, time, other));
        }
    }
    removed.sort_unstable();
    for (.., old) in &removed[..removed.len().saturating_sub(kept)] {
        match std::fs::remove_file(old) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
    }
    Ok(())
}

async fn make_directories(directory: &Path) -> io::Result<()> {
    let directory = directory.to_owned();
    driver::unblock(move || {
        std::fs::create_dir_all(directory.join("wal"))?;
        // From the inside out: the directory of the log, that of its cluster, and that of all clusters.
        for path in directory.ancestors().take(3) {
            std::fs::File::open(path)?.sync_all()?;
        }
        Ok(())
    })
    .await
}

/// Deletes a log, damaged or not; returns `false` when it does not exist. `is_removed`: its branch is gone for good.
///
/// # Errors
/// The file system failed. Call this again to delete what is left.
pub async fn delete(core: &Rc<Core>, log: LogId, is_removed: bool) -> io::Result<bool> {
    let process = &core.process;
    let Some(_busy) = core.begin(log) else { return Err(io::Error::other("the log is being created or deleted")) };
    let open = core.remove(log);
    if let Some(open) = &open {
        open.close(wire::append::ErrorCode::UnknownLog, "the log was deleted").await;
        open.files().close_all();
    }
    core.followers.forget(log);
    let directory = process.data_dir.log(log);
    let existed = driver::unblock({
        let (directory, process) = (directory.clone(), process.clone());
        move || -> io::Result<bool> {
            if !directory.exists() {
                return Ok(false);
            }
            if is_removed {
                remember_removed(&known_path(&process, log), REMOVED_KEPT)?;
            }
            // Remove the control files last: an interrupted deletion then leaves a damaged log, which can be deleted again.
            let wal = directory.join("wal");
            if wal.exists() {
                std::fs::remove_dir_all(&wal)?;
                std::fs::File::open(&directory)?.sync_all()?;
            }
            std::fs::remove_dir_all(&directory)?;
            let cluster = directory.parent().unwrap_or(Path::new("/"));
            std::fs::File::open(cluster)?.sync_all()?;
            process.data_dir.change_default_log(|default| default.filter(|default| *default != log))?;
            Ok(true)
        }
    })
    .await?;
    process.damaged().retain(|known| (known.cluster, known.branch) != (log.cluster, log.branch));
    if existed {
        tracing::info!(%log, "log deleted");
    }
    Ok(existed)
}

#[cfg(test)]
mod tests {
    use consensus::Member;
    use pgtypes::{BranchId, ClusterId, DiskId, MemberId};

    use super::*;

    /// Regression: each branch left a file on each safekeeper for ever. That of a lost log still protects commits.
    #[test]
    fn only_the_oldest_removed_logs_are_forgotten() {
        let directory = std::env::temp_dir().join(format!("lakebase-known-{}", std::process::id()));
        remember(&directory.join("lost"), Generation(7)).unwrap();

        for name in ["a", "b", "c", "d"] {
            remember_removed(&directory.join(name), 2).unwrap();
        }

        let known = ["lost", "a", "b", "c", "d"].map(|name| remembered(&directory.join(name)).unwrap());
        std::fs::remove_dir_all(&directory).unwrap();
        assert_eq!([Some(Generation(7)), None, None, Some(REMOVED), Some(REMOVED)], known);
    }

    /// If they were registered later, the consumers could be missing after a crash, and the log would remove WAL that the next
    /// writer has to replay.
    #[test]
    fn new_log_has_its_consumers_from_the_start() {
        let (member, disk, start_lsn) = (MemberId(1), DiskId([1; 16]), Lsn(16 << 20));
        let identity = AcceptorIdentity {
            log: LogId { cluster: ClusterId([1; 16]), branch: BranchId([2; 16]) },
            system: SystemId(7),
            major: PgMajor::V17,
            member,
            disk,
            segment_bytes: 16 << 20,
            start: FrameSummary { record_end: start_lsn, timeline: PgTimeline(1), ..FrameSummary::default() },
        };
        let members = vec![Member { member, disk, address: "sk-1:1".to_owned() }];
        let configuration = Configuration { generation: Generation(1), members, new_members: None };
        let known_by = |shards: &[u32], is_archived| {
            let log = with_consumers(identity.clone(), configuration.clone(), shards, is_archived).expect("created");
            let names: Vec<String> = log.consumers().iter().map(|consumer| consumer.name.clone()).collect();
            (names, log.shards().len())
        };

        assert_eq!((vec![BASE_BACKUP.to_owned()], 0), known_by(&[], false));
        assert_eq!((vec![ARCHIVE.to_owned()], 2), known_by(&[0, 1], true));
    }
}
