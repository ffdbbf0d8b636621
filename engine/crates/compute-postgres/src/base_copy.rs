//! Makes PGDATA from a base backup. Only the deprecated mode without page servers starts in this way.

use std::{
    fs::{self, Permissions},
    os::unix::fs::{DirBuilderExt, PermissionsExt},
    path::{Path, PathBuf},
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    time::{Duration, Instant},
};

use consensus::TimelineHistory;
use pgtypes::Lsn;

use crate::{
    base::{Base, segment_path},
    restore::{RestoreError, at, discard_pgdata, set_owner, write_as_user, write_timeline_histories},
    settings,
    user::User,
};

/// Files in the top directory of the base backup that only mattered for its former server.
const SKIPPED_FILES: &[&str] = &[
    "backup_label",
    "backup_label.old",
    "backup_manifest",
    "current_logfiles",
    "postmaster.opts",
    "postmaster.pid",
    "recovery.signal",
    "standby.signal",
    "tablespace_map",
    settings::FILE,
    vfs_abi::TRUST_FILE,
];

/// Directories that a start fills again: those of `excludeDirContents` in PostgreSQL's basebackup.c, and `pg_wal`, of which only
/// the segments of the checkpoint are copied.
const EMPTIED_DIRECTORIES: &[&str] =
    &["pg_dynshmem", "pg_notify", "pg_replslot", "pg_serial", "pg_snapshots", "pg_stat_tmp", "pg_subtrans", "pg_wal"];

/// How often a long restore logs its progress.
const REPORT_INTERVAL: Duration = Duration::from_secs(10);

/// Replaces `pgdata` by a copy of the base backup at `source`. The copies share their blocks with the originals if the file
/// system can do that (reflinks). Nothing is synced: after a crash of the machine PGDATA is made again.
///
/// # Errors
/// A file cannot be copied, or `interrupted` was set.
pub fn restore(
    source: &Path,
    base: &Base,
    pgdata: &Path,
    user: Option<&User>,
    interrupted: &AtomicBool,
) -> Result<(), RestoreError> {
    discard_pgdata(pgdata)?;
    let began = Instant::now();
    let mut copy = Copy { user, interrupted, source, source_bytes: None, copied_bytes: 0, began, reported: began };
    copy.directory(source, pgdata, true)?;
    copy.wal(source, base, pgdata)
}

/// Makes the next start replay the log: enables standby mode, and writes the history of every timeline. So replay follows the
/// newest timeline from the start, and a promotion chooses a higher number (`findNewestTimeLine`, timeline.c).
///
/// # Errors
/// A file cannot be written.
pub fn prepare_replay(pgdata: &Path, timelines: &TimelineHistory, user: Option<&User>) -> Result<(), RestoreError> {
    write_timeline_histories(pgdata, timelines, user)?;
    write_as_user(&pgdata.join("standby.signal"), b"", user)
}

struct Copy<'a> {
    user: Option<&'a User>,
    interrupted: &'a AtomicBool,
    source: &'a Path,
    /// Total size, counted when the first report is due.
    source_bytes: Option<u64>,
    copied_bytes: u64,
    began: Instant,
    reported: Instant,
}

impl Copy<'_> {
    fn directory(&mut self, from: &Path, to: &Path, top: bool) -> Result<(), RestoreError> {
        self.make_directory(to)?;
        for entry in fs::read_dir(from).map_err(at(from))? {
            if self.interrupted.load(Relaxed) {
                return Err(RestoreError::Interrupted);
            }
            let entry = entry.map_err(at(from))?;
            let name = entry.file_name();
            let text = name.to_string_lossy();
            let (source, target) = (entry.path(), to.join(&name));
            // `fs::metadata` follows links: `pg_wal` and configuration files may be links.
            let kind = fs::metadata(&source).map_err(at(&source))?;
            if kind.is_dir() {
                if top && EMPTIED_DIRECTORIES.contains(&text.as_ref()) {
                    self.make_directory(&target)?;
                } else if !text.starts_with("pgsql_tmp") {
                    self.directory(&source, &target, false)?;
                }
            } else if kind.is_file() && !(top && SKIPPED_FILES.contains(&text.as_ref())) {
                self.file(&source, &target)?;
            }
        }
        Ok(())
    }

    /// Copies the segments from the checkpoint's redo position to its end, and the history files.
    fn wal(&mut self, source: &Path, base: &Base, pgdata: &Path) -> Result<(), RestoreError> {
        for name in ["archive_status", "summaries"] {
            self.make_directory(&pgdata.join("pg_wal").join(name))?;
        }
        let segment_bytes = base.segment_bytes();
        let mut segment = base.control.checkpoint.redo.min(base.control.checkpoint_lsn).floor(segment_bytes);
        while segment < base.end.record_end {
            let path = |pgdata| segment_path(pgdata, base.timeline(), segment, segment_bytes);
            self.file(&path(source), &path(pgdata))?;
            segment = Lsn(segment.0 + segment_bytes);
        }
        let wal = source.join("pg_wal");
        for entry in fs::read_dir(&wal).map_err(at(&wal))? {
            let entry = entry.map_err(at(&wal))?;
            if entry.file_name().to_string_lossy().ends_with(".history") {
                self.file(&entry.path(), &pgdata.join("pg_wal").join(entry.file_name()))?;
            }
        }
        Ok(())
    }

    fn make_directory(&self, path: &Path) -> Result<(), RestoreError> {
        fs::DirBuilder::new().mode(0o700).create(path).map_err(at(path))?;
        set_owner(path, self.user)
    }

    fn file(&mut self, from: &Path, to: &Path) -> Result<(), RestoreError> {
        self.copied_bytes += fs::copy(from, to).map_err(at(from))?;
        self.report();
        fs::set_permissions(to, Permissions::from_mode(0o600)).map_err(at(to))?;
        set_owner(to, self.user)
    }

    /// Logs the progress now and then, for people who wait for a large copy.
    fn report(&mut self) {
        if self.reported.elapsed() < REPORT_INTERVAL {
            return;
        }
        self.reported = Instant::now();
        let (copied, total) = (self.copied_bytes, *self.source_bytes.get_or_insert_with(|| bytes_below(self.source)));
        let seconds_for_each = self.began.elapsed().as_secs_f64() / copied.max(1) as f64;
        let seconds_left = (total.saturating_sub(copied) as f64 * seconds_for_each).round();
        tracing::info!(copied_bytes = copied, total_bytes = total, seconds_left, "the base backup is being copied");
    }
}

/// Bytes of all files below `directory`. Unreadable ones count as empty: the copy itself reports the error.
fn bytes_below(directory: &Path) -> u64 {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    let bytes_of = |path: PathBuf| match fs::metadata(&path) {
        Ok(found) if found.is_dir() => bytes_below(&path),
        Ok(found) => found.len(),
        Err(_) => 0,
    };
    entries.map(|entry| bytes_of(entry.path())).sum()
}
