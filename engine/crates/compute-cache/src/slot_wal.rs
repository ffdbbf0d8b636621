//! Fetches the WAL that logical slots need from before this writer's start, while PostgreSQL already takes commits.
//!
//! The WAL is fetched slot by slot, the newest first, so that a slot that is far behind delays no other. The library lets a slot
//! wait until all its WAL is there, since an early change may need the mapping of a later rewrite of a catalog.

use std::{
    collections::BTreeMap,
    fs::{self, File, OpenOptions},
    io,
    os::unix::fs::{FileExt, OpenOptionsExt},
    path::PathBuf,
    sync::{Arc, Mutex, PoisonError},
    time::{Duration, Instant},
};

use backup::WalLayout;
use compute_postgres::{FileRights, SharedArea, User};
use compute_proposer::{Greeting, read_tail};
use metadata::RewriteMapping;
use pgtypes::{FrameSummary, Lsn};
use wal::{Decoder, LONG_PAGE_HEADER_BYTES, PAGE_BYTES, PageHeader, RECORD_BYTES_MAX, Scanner, page_header_bytes};

use crate::sparse::reserve;

/// The most WAL in one request, and so in memory.
const PIECE_BYTES_MAX: u64 = 16 << 20;
/// A slot that needs more than one piece waits this long after the start. Until then PostgreSQL ends its recovery and clients
/// reconnect, and a long fetch would take the processors and the safekeeper's disk from their first commits.
const HEAD_START: Duration = Duration::from_millis(500);
/// Pauses after a failure: the first one, which doubles, and the longest. The attempts end only with the writer.
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(5);

/// What to fetch, from where, and where to put it.
pub struct SlotWal {
    /// [`backup::Slots::restarts`].
    pub restarts: Vec<Lsn>,
    /// X, the end of the log at the writer's start.
    pub end: Lsn,
    /// `pg_wal` has the log from this page on. PostgreSQL may be writing there.
    pub local_from: Lsn,
    pub layout: WalLayout,
    pub pgdata: PathBuf,
    pub user: Option<User>,
    /// Append addresses of the safekeepers.
    pub safekeepers: Vec<String>,
    pub greeting: Greeting,
}

/// A fetch in progress. Once this is dropped, nothing more is written, so PGDATA may be replaced.
pub struct SlotWalFetch(Arc<Mutex<bool>>);

impl Drop for SlotWalFetch {
    fn drop(&mut self) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = true;
    }
}

struct Fetcher {
    wal: SlotWal,
    /// Locked during each write.
    is_over: Arc<Mutex<bool>>,
    /// Mapping files that may lack their first part, with the positions at which their rewrites began.
    drafts: BTreeMap<String, Lsn>,
    /// The pause after the next failure.
    pause: Duration,
}

impl SlotWal {
    /// Makes the slots wait, and starts a thread that fetches their WAL. Call this before any client can use them.
    ///
    /// # Errors
    /// The thread cannot be started.
    pub fn start(self, area: SharedArea) -> io::Result<SlotWalFetch> {
        let is_over = Arc::new(Mutex::new(false));
        area.hold_slots_below(if self.restarts.is_empty() { 0 } else { self.end.0 });
        if !self.restarts.is_empty() {
            let fetcher = Fetcher { wal: self, is_over: is_over.clone(), drafts: BTreeMap::new(), pause: PAUSE_MIN };
            driver::start_core("slot-wal", move || fetcher.run(area))?;
        }
        Ok(SlotWalFetch(is_over))
    }
}

impl Fetcher {
    async fn run(mut self, area: SharedArea) {
        let (began, mut until) = (Instant::now(), self.wal.end);
        for restart in std::mem::take(&mut self.wal.restarts) {
            if until.bytes_since(restart) > PIECE_BYTES_MAX {
                driver::sleep(HEAD_START.saturating_sub(began.elapsed())).await;
            }
            while let Err(error) = self.fetch(restart, until).await {
                if !self.pause_after(&error).await {
                    return;
                }
            }
            self.wal.local_from = self.wal.local_from.min(restart.floor(PAGE_BYTES));
            area.hold_slots_below(restart.0);
            (until, self.pause) = (restart, PAUSE_MIN);
        }
        area.hold_slots_below(0);
        let (bytes, total_ms) = (self.wal.end.bytes_since(until), began.elapsed().as_millis());
        tracing::info!(bytes, total_ms, "all logical slots have their WAL");
    }

    /// Fetches the records from `restart` up to `until`, and makes the mapping files of the rewrites that began there.
    async fn fetch(&mut self, restart: Lsn, until: Lsn) -> io::Result<()> {
        let segment_bytes = self.wal.layout.segment_bytes;
        let scanner = Scanner::resume(FrameSummary { record_end: restart, ..FrameSummary::default() }, segment_bytes);
        let mut decoder = Decoder::new(scanner, RECORD_BYTES_MAX).wanting(RewriteMapping::is_in);
        let (mut at, piece_bytes) = (restart.floor(PAGE_BYTES), segment_bytes.min(PIECE_BYTES_MAX));
        while at < until {
            let end = until.min(at.floor(piece_bytes).advance(piece_bytes));
            let piece = loop {
                match self.read(at, end).await {
                    Ok(piece) => break piece,
                    Err(error) if !self.pause_after(&error).await => return Err(error),
                    Err(_) => {}
                }
            };
            self.in_pgdata(|fetcher| {
                fetcher.write_segment(at, &piece, at <= restart)?;
                let decoded = decoder.position().bytes_since(at) as usize;
                fetcher.write_mappings(&mut decoder, &piece[decoded..])
            })?;
            at = end;
        }
        self.in_pgdata(|fetcher| fetcher.publish_mappings(restart))
    }

    /// Waits before the next attempt. Returns whether the writer still runs.
    async fn pause_after(&mut self, error: &io::Error) -> bool {
        if *self.is_over.lock().unwrap_or_else(PoisonError::into_inner) {
            return false;
        }
        if self.pause < PAUSE_MAX {
            tracing::warn!(%error, "a logical slot waits for its WAL");
        }
        driver::sleep(self.pause).await;
        self.pause = (self.pause * 2).min(PAUSE_MAX);
        true
    }

    /// Reads from the first safekeeper that has the WAL, which is then asked first.
    async fn read(&mut self, begin: Lsn, end: Lsn) -> io::Result<Vec<u8>> {
        let mut reasons = Vec::new();
        for _ in 0..self.wal.safekeepers.len() {
            let address = &self.wal.safekeepers[0];
            match read_tail(address, &self.wal.greeting, begin, end).await {
                Ok(bytes) => return Ok(bytes),
                Err(error) => reasons.push(format!("{address}: {error}")),
            }
            self.wal.safekeepers.rotate_left(1);
        }
        Err(io::Error::other(reasons.join("; ")))
    }

    /// Writes with the rights of PostgreSQL's user, unless the writer has ended.
    fn in_pgdata(&mut self, write: impl FnOnce(&mut Self) -> io::Result<()>) -> io::Result<()> {
        let is_over = self.is_over.clone();
        let is_over = is_over.lock().unwrap_or_else(PoisonError::into_inner);
        if *is_over {
            return Err(io::ErrorKind::Interrupted.into());
        }
        let _rights = FileRights::of(self.wal.user.as_ref())?;
        write(self)
    }

    fn open(&self, path: &str) -> io::Result<File> {
        let mut options = OpenOptions::new();
        options.read(true).write(true).create(true).truncate(false).mode(0o600).open(self.wal.pgdata.join(path))
    }

    /// Writes what `pg_wal` lacks of `piece`, which begins with a page and lies in one segment. The segment's start is missing
    /// before the first piece of a slot, so it gets a header.
    fn write_segment(&self, at: Lsn, piece: &[u8], is_first: bool) -> io::Result<()> {
        if at >= self.wal.local_from {
            return Ok(());
        }
        let (layout, missing) = (&self.wal.layout, self.wal.local_from.bytes_since(at).min(piece.len() as u64));
        let file = self.open(&layout.path(at))?;
        file.set_len(layout.segment_bytes)?;
        // PostgreSQL may recycle the file later, and ends if it then finds no room in a hole.
        reserve(&file, layout.segment_bytes);
        file.write_all_at(&piece[..missing as usize], at.offset_in(layout.segment_bytes))?;
        if !is_first {
            return Ok(());
        }
        let mut present = [0; LONG_PAGE_HEADER_BYTES];
        file.read_exact_at(&mut present, 0)?;
        let page = piece.get(..page_header_bytes(at, layout.segment_bytes)).and_then(PageHeader::parse);
        let page = page.ok_or_else(|| io::Error::other(format!("{at} has no page header")))?;
        layout.header_for(&page, &present).map_or(Ok(()), |header| file.write_all_at(&header, 0))
    }

    fn write_mappings(&mut self, decoder: &mut Decoder, mut wal: &[u8]) -> io::Result<()> {
        while !wal.is_empty() {
            wal = &wal[decoder.feed(wal).map_err(io::Error::other)?..];
            let Some(record) = decoder.poll_record() else { continue };
            let mapping = RewriteMapping::of(&record).map_err(io::Error::other)?;
            self.open(&draft_of(&mapping.file_name))?.write_all_at(mapping.entries, mapping.offset)?;
            self.drafts.insert(mapping.file_name, mapping.begin);
        }
        Ok(())
    }

    /// Gives their names to the mapping files of all rewrites that began at `restart` or later, which are complete.
    fn publish_mappings(&mut self, restart: Lsn) -> io::Result<()> {
        let complete: Vec<String> =
            self.drafts.iter().filter(|(_, begin)| **begin >= restart).map(|(name, _)| name.clone()).collect();
        for name in complete {
            let pgdata = &self.wal.pgdata;
            fs::rename(pgdata.join(draft_of(&name)), pgdata.join("pg_logical/mappings").join(&name))?;
            self.drafts.remove(&name);
        }
        Ok(())
    }
}

/// PostgreSQL ignores files whose names do not begin with `map-`.
fn draft_of(name: &str) -> String {
    format!("pg_logical/mappings/draft-{name}")
}
