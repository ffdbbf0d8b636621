//! A thread that measures the disk while PostgreSQL runs, and tells the library how far WAL and temporary files may grow. Also
//! starts the threads that spare the disk.

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::{
        atomic::Ordering::Relaxed,
        mpsc::{RecvTimeoutError, Sender, channel},
    },
    thread,
    time::Duration,
};

use compute_cache::{WriteBackSetup, WriteBackThreads, available_bytes};
use compute_postgres::SharedArea;
use pgformat::ControlFile;

use super::{Agent, Prepared};
use crate::disk_budgets::{DiskBudgets, Usage};

/// Pause between two looks while a process may be waiting for the limits, and at other times.
const INTERVAL_NEAR_LIMIT: Duration = Duration::from_millis(50);
const INTERVAL: Duration = Duration::from_millis(500);

/// Ends the thread when it is dropped.
pub(super) struct DiskWatch {
    _running: Sender<()>,
}

impl Agent {
    /// Starts the threads that drop WAL and write loaded pages, if PGDATA is only a cache.
    pub(super) fn spare_disk(&self, prepared: &Prepared, area: &SharedArea) -> io::Result<Option<WriteBackThreads>> {
        let Some((blocks, _)) = &prepared.cache else { return Ok(None) };
        self.publish_safekeepers();
        let setup = WriteBackSetup {
            area: area.clone(),
            blocks: blocks.clone(),
            pgdata: self.data_dir.pgdata(),
            user: self.settings.user.clone(),
            proposer: self.status.proposer().clone(),
            view: self.status.cache().clone(),
            greeting: self.greeting(),
        };
        setup.start().map(Some)
    }

    /// Tells those threads where WAL can be fetched again.
    pub(super) fn publish_safekeepers(&self) {
        self.status.cache().set_safekeepers(self.holders_first(&[]).map(|one| one.append.to_string()).collect());
    }
}

impl DiskWatch {
    /// Starts the thread, if there are budgets. PGDATA must be complete.
    pub(super) fn start(budgets: Option<DiskBudgets>, pgdata: PathBuf, area: SharedArea) -> io::Result<Option<Self>> {
        let Some(budgets) = budgets else { return Ok(None) };
        area.budgets.set_temporary_bytes_max(budgets.temporary_bytes);
        let (sender, running) = channel();
        let watch = move || {
            let mut has_failed = false;
            loop {
                let usage = look(&pgdata, &area);
                match &usage {
                    Ok(Some(usage)) => {
                        let (wal, temporary_bytes) = budgets.limits(*usage);
                        area.budgets.set_wal_limits(wal);
                        area.budgets.set_temporary_bytes_max(temporary_bytes);
                    }
                    // PGDATA is removed after PostgreSQL's end.
                    Err(error) if !has_failed && error.kind() != io::ErrorKind::NotFound => {
                        tracing::warn!(%error, "the disk cannot be measured: its limits stay as they are");
                    }
                    Ok(None) | Err(_) => {}
                }
                has_failed = usage.is_err();
                let wal = area.budgets.wal_limits();
                let is_near = area.written().written_lsn >= wal.checkpoint_lsn.min(wal.bulk_lsn);
                let interval = if is_near { INTERVAL_NEAR_LIMIT } else { INTERVAL };
                if running.recv_timeout(interval) != Err(RecvTimeoutError::Timeout) {
                    return;
                }
            }
        };
        thread::Builder::new().name("disk-watch".into()).spawn(watch)?;
        Ok(Some(Self { _running: sender }))
    }
}

/// `None` while PostgreSQL writes `pg_control`.
fn look(pgdata: &Path, area: &SharedArea) -> io::Result<Option<Usage>> {
    let Ok(control) = ControlFile::parse(&fs::read(pgdata.join("global/pg_control"))?) else { return Ok(None) };
    let (redo_lsn, segment_bytes) = (control.checkpoint.redo.0, area.segment_bytes.load(Relaxed));
    let (mut oldest_lsn, mut wal_bytes) = (redo_lsn - redo_lsn % segment_bytes, 0);
    for entry in fs::read_dir(pgdata.join("pg_wal"))? {
        if let Some(start_lsn) = entry?.file_name().to_str().and_then(|name| segment_start(name, segment_bytes)) {
            oldest_lsn = oldest_lsn.min(start_lsn);
            wal_bytes += segment_bytes;
        }
    }
    Ok(Some(Usage {
        oldest_lsn,
        redo_lsn,
        segment_bytes,
        wal_bytes,
        temporary_bytes: area.budgets.temporary_bytes(),
        available_bytes: available_bytes(pgdata)?,
        is_writer: area.is_writer(),
    }))
}

/// The first position of the segment with this name (`XLogFileName`); `None` for other files.
fn segment_start(name: &str, segment_bytes: u64) -> Option<u64> {
    let part = |begin: usize| u64::from_str_radix(name.get(begin..begin + 8)?, 16).ok();
    (part(8).filter(|_| name.len() == 24)? << 32).checked_add(part(16)? * segment_bytes)
}
