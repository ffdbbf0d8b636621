//! Takes WAL that all safekeepers have out of its files before the kernel writes it to the disk, and fetches it again for a reader.
//!
//! The files keep their names and lengths, so PostgreSQL removes and recycles them as ever. `vfs_abi::dropped_wal` has the protocol
//! with the library, and `docs/internals/write-back.md` lists the readers.

use std::{
    fs::{self, File, OpenOptions},
    io,
    ops::Range,
    os::unix::fs::{FileExt, OpenOptionsExt},
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex, PoisonError,
        atomic::Ordering::{Relaxed, SeqCst},
    },
    thread,
    time::{Duration, Instant},
};

use compute_postgres::{FileRights, Futex, REPLICAS_SLOT, SharedArea, SharedBlocks, User};
use compute_proposer::{Greeting, LinkError, ProposerView, read_tail};
use metadata::Slot;
use pgformat::{ControlFile, DatabaseState, parse_segment_file_name};
use pgtypes::Lsn;
use vfs_abi::{
    WAL_PAGE_BYTES,
    blocks::{BLOCK_BYTES, Signals},
    dropped_wal::STEP_BYTES,
};

use crate::{cache::files::punch, sparse, view::CacheView, write_behind};

/// WAL is dropped when it has grown by the first number within the second. Slower WAL costs the disk little, and stays readable for
/// programs outside PostgreSQL.
const BURST_BYTES: u64 = 2 * STEP_BYTES;
const BURST_TIME: Duration = Duration::from_secs(4);
/// How long nothing is dropped after a reader has come.
const READER_PAUSE: Duration = Duration::from_secs(600);
/// The most WAL in one request, and so in memory. It is one of the safekeepers' segments, which they remove as a whole.
const PIECE_BYTES_MAX: u64 = 16 << 20;
/// Pause between two looks: while WAL waits for the safekeepers or for replay, after a failure, and at other times, when only a new
/// slot would not call.
const BUSY_INTERVAL: Duration = Duration::from_millis(50);
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
const IDLE_INTERVAL: Duration = Duration::from_secs(5);

/// What the threads that spare the disk of one PostgreSQL need.
#[derive(Clone)]
pub struct WriteBackSetup {
    pub area: SharedArea,
    pub blocks: SharedBlocks,
    pub pgdata: PathBuf,
    pub user: Option<User>,
    pub proposer: Arc<ProposerView>,
    pub view: Arc<CacheView>,
    pub greeting: Greeting,
}

/// The running threads. Once this is dropped, they change no file, so PGDATA may be replaced.
pub struct WriteBackThreads {
    area: SharedArea,
    is_over: Arc<Mutex<bool>>,
}

struct Dropper {
    setup: WriteBackSetup,
    /// Locked during each change of a file.
    is_over: Arc<Mutex<bool>>,
    /// Where the present burst is counted from, and since when. `None` before the first position is known.
    mark: Option<(u64, Instant)>,
    /// The last two different positions of replay.
    replayed: [u64; 2],
    reader_came: Option<Instant>,
    /// Whether the file system punches dirty pages without writing them; `None` until it was tried.
    punches_freely: Option<bool>,
}

impl WriteBackSetup {
    /// Starts the threads that drop WAL and write loaded pages.
    ///
    /// # Errors
    /// A thread cannot be started.
    pub fn start(self) -> io::Result<WriteBackThreads> {
        let threads = WriteBackThreads { area: self.area.clone(), is_over: Arc::default() };
        let (setup, is_over) = (self.clone(), Arc::downgrade(&threads.is_over));
        let is_over = move || is_over.upgrade().is_none_or(|it| *it.lock().unwrap_or_else(PoisonError::into_inner));
        thread::Builder::new().name("write-behind".into()).spawn(move || write_behind::run(&setup, is_over))?;
        let is_over = threads.is_over.clone();
        let dropper =
            Dropper { setup: self, is_over, mark: None, replayed: [0; 2], reader_came: None, punches_freely: None };
        thread::Builder::new().name("dropped-wal".into()).spawn(move || dropper.run())?;
        Ok(threads)
    }
}

impl Drop for WriteBackThreads {
    fn drop(&mut self) {
        *self.is_over.lock().unwrap_or_else(PoisonError::into_inner) = true;
        for futex in [&self.area.dropped_wal.futex, &self.area.write_behind.futex] {
            futex.fetch_add(1, SeqCst);
            Futex.wake_all(futex);
        }
    }
}

impl Dropper {
    fn run(mut self) {
        let (area, mut has_failed) = (self.setup.area.clone(), false);
        loop {
            let seen = area.dropped_wal.futex.load(SeqCst);
            if self.is_over() {
                return;
            }
            let result = self.look();
            // PGDATA is removed after PostgreSQL's end, and a checkpoint may be recycling a segment.
            if let Err(error) = &result
                && !has_failed
                && !matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::Interrupted)
            {
                tracing::warn!(%error, "WAL cannot be dropped from the disk, or fetched again for a reader");
            }
            has_failed = result.is_err();
            thread::sleep(if has_failed { RETRY_INTERVAL } else { BUSY_INTERVAL });
            if self.mark.is_none_or(|(lsn, _)| area.written().written_lsn < lsn + 2 * BURST_BYTES) {
                Futex::wait_at_most(&area.dropped_wal.futex, seen, IDLE_INTERVAL);
            }
        }
    }

    fn is_over(&self) -> bool {
        *self.is_over.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn rights(&self) -> io::Result<FileRights> {
        FileRights::of(self.setup.user.as_ref())
    }

    fn look(&mut self) -> io::Result<()> {
        let area = self.setup.area.clone();
        let wanted = area.dropped_wal.take_wanted();
        if wanted.is_some() {
            self.reader_came = Some(Instant::now());
        }
        let burst_end = self.burst_end();
        if burst_end.is_none() && area.dropped_wal.missing().is_empty() {
            return Ok(());
        }
        let of_slots = self.rights().and_then(|_rights| oldest_of_slots(&self.setup.pgdata))?;
        // The reader of a physical slot begins at the start of a segment.
        let of_slots = of_slots.map(|lsn| Lsn(lsn).floor(area.segment_bytes.load(Relaxed)).0);
        if let Some(lsn) = wanted.into_iter().chain(of_slots).min() {
            return self.fetch_from(lsn);
        }
        let has_reader = self.reader_came.is_some_and(|came| came.elapsed() < READER_PAUSE);
        match burst_end {
            Some(end_lsn) if !has_reader && area.dropped_wal.is_allowed() => self.drop_up_to(end_lsn),
            _ => Ok(()),
        }
    }

    /// The position up to which WAL is spare, if that has risen quickly.
    fn burst_end(&mut self) -> Option<u64> {
        let spare_lsn = Some(self.spare_lsn()).filter(|lsn| *lsn != 0)?;
        let Some((lsn, since)) = self.mark else {
            // What lies before this run's WAL may be missing on the safekeepers, too.
            self.setup.area.dropped_wal.begin_at(spare_lsn.next_multiple_of(WAL_PAGE_BYTES));
            self.mark = Some((spare_lsn, Instant::now()));
            return None;
        };
        let is_burst = spare_lsn >= lsn + BURST_BYTES;
        if is_burst || since.elapsed() > BURST_TIME {
            self.mark = Some((spare_lsn.max(lsn), Instant::now()));
        }
        // The proposer reads the last page again.
        is_burst.then(|| Lsn(spare_lsn - WAL_PAGE_BYTES).floor(STEP_BYTES).0)
    }

    /// The position below which neither the proposer nor replay reads WAL again; 0 if there is none yet.
    fn spare_lsn(&mut self) -> u64 {
        let WriteBackSetup { area, blocks, proposer, .. } = &self.setup;
        // Read the position first: it is that of replay only as long as the role is that of a replica.
        let replayed = blocks.map().commit_lsn();
        if area.is_writer() {
            let flushed = proposer.members().iter().map(|member| member.flush_lsn.0).min();
            return flushed.unwrap_or(0).min(area.commit_lsn.load(SeqCst));
        }
        // A promotion reads the last record again (`FinishWalRecovery`), which begins at or behind any earlier position of replay.
        if replayed > self.replayed[1] {
            self.replayed = [self.replayed[1], replayed];
        }
        self.replayed[0]
    }

    fn drop_up_to(&mut self, end_lsn: u64) -> io::Result<()> {
        let area = self.setup.area.clone();
        // The state of a prepared transaction is read from WAL, also by checkpoints and by a promotion, which must not wait.
        let is_spare = |control: ControlFile| {
            control.settings.max_prepared_transactions == 0
                && (!area.is_writer() || control.state == DatabaseState::InProduction)
        };
        if !self.control()?.is_some_and(is_spare) {
            return Ok(());
        }
        let segment_bytes = area.segment_bytes.load(Relaxed);
        let in_pieces = *self.punches_freely.get_or_insert_with(|| punches_freely(&self.setup));
        let end_lsn = if in_pieces { end_lsn } else { Lsn(end_lsn).floor(segment_bytes).0 };
        let Some(wal) = area.dropped_wal.extend(end_lsn) else { return Ok(()) };
        let begin_lsn = area.dropped_wal.missing().start;
        self.change_files(&wal, |file, start_lsn, part| {
            let offsets = (part.start - start_lsn).max(WAL_PAGE_BYTES)..part.end - start_lsn;
            if in_pieces {
                // Otherwise the punch would wait for pages that are being written, and PostgreSQL's writes for the punch.
                write_behind::sync_range(file, &offsets, libc::SYNC_FILE_RANGE_WAIT_BEFORE)?;
                let [first, end] = [offsets.start, offsets.end].map(|offset| (offset / BLOCK_BYTES) as u32);
                punch(file, first, end - first)?;
            } else {
                file.set_len(begin_lsn.saturating_sub(start_lsn).max(WAL_PAGE_BYTES))?;
                file.set_len(segment_bytes)?;
            }
            // PostgreSQL will recycle the segment, and ends if the disk has no room for its WAL by then.
            sparse::reserve(file, segment_bytes);
            Ok(())
        })?;
        self.setup.view.dropped_wal_bytes.fetch_add(wal.end.saturating_sub(wal.start), Relaxed);
        Ok(())
    }

    /// Puts the missing WAL from `lsn` on back, the newest first.
    fn fetch_from(&self, lsn: u64) -> io::Result<()> {
        let (area, dropped) = (&self.setup.area, &self.setup.area.dropped_wal);
        while !self.is_over() {
            let missing = dropped.missing();
            let begin_lsn = Lsn(missing.end.saturating_sub(1)).floor(PIECE_BYTES_MAX).0;
            let piece = begin_lsn.max(missing.start).max(Lsn(lsn).floor(WAL_PAGE_BYTES).0)..missing.end;
            if piece.is_empty() || dropped.has_lost(&piece) {
                break;
            }
            let was_writing = self.control()?.is_some_and(|control| control.state == DatabaseState::InProduction);
            let Some(bytes) = self.read(&piece)? else {
                let below = Lsn(piece.end);
                tracing::warn!(%below, "a reader or a slot needs WAL that the safekeepers have already removed");
                dropped.note_lost(piece.end);
                break;
            };
            self.change_files(&piece, |file, start_lsn, part| {
                let within = (part.start - piece.start) as usize..(part.end - piece.start) as usize;
                file.write_all_at(&bytes[within], part.start - start_lsn)
            })?;
            // A promotion copies the last segment, perhaps with its holes. The reader asks again.
            if !was_writing && area.is_writer() {
                break;
            }
            dropped.note_returned(piece.start);
            self.setup.view.fetched_wal_bytes.fetch_add(piece.end - piece.start, Relaxed);
        }
        Ok(())
    }

    /// Reads from the first safekeeper that has the WAL. `None` if all have removed it.
    fn read(&self, wal: &Range<u64>) -> io::Result<Option<Vec<u8>>> {
        let (safekeepers, greeting) = (self.setup.view.safekeepers(), self.setup.greeting.clone());
        let (begin, end) = (Lsn(wal.start), Lsn(wal.end));
        let read = move || async move {
            let mut failure = None;
            for address in safekeepers {
                match read_tail(&address, &greeting, begin, end).await {
                    Ok(bytes) => return Ok(Some(bytes)),
                    Err(LinkError::WalRemoved(_)) => {}
                    Err(error) => failure = Some(io::Error::other(format!("{address}: {error}"))),
                }
            }
            failure.map_or(Ok(None), Err)
        };
        driver::start_core("wal-fetch", read)?.join().map_err(|_| io::Error::other("the fetch has panicked"))??
    }

    /// Calls `change` for each file with a part of this WAL, with the start of its segment and that part.
    fn change_files(
        &self,
        wal: &Range<u64>,
        change: impl Fn(&File, u64, Range<u64>) -> io::Result<()>,
    ) -> io::Result<()> {
        let (area, _rights) = (&self.setup.area, self.rights()?);
        let segment_bytes = area.segment_bytes.load(Relaxed);
        for entry in fs::read_dir(self.setup.pgdata.join("pg_wal"))? {
            let entry = entry?;
            let segment = entry.file_name().to_str().and_then(|name| parse_segment_file_name(name, segment_bytes));
            let Some(start_lsn) = segment.map(|(_, number)| number * segment_bytes) else { continue };
            let part = wal.start.max(start_lsn)..wal.end.min(start_lsn + segment_bytes);
            let is_over = self.is_over.lock().unwrap_or_else(PoisonError::into_inner);
            if part.is_empty() || *is_over {
                continue;
            }
            let open_and_change = || match OpenOptions::new().write(true).open(entry.path()) {
                // A checkpoint has removed it.
                Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
                file => change(&file?, start_lsn, part),
            };
            area.dropped_wal.hold(start_lsn + segment_bytes, open_and_change).ok_or(io::ErrorKind::Interrupted)??;
        }
        Ok(())
    }

    /// `None` while PostgreSQL writes `pg_control`.
    fn control(&self) -> io::Result<Option<ControlFile>> {
        let _rights = self.rights()?;
        Ok(ControlFile::parse(&fs::read(self.setup.pgdata.join("global/pg_control"))?).ok())
    }
}

/// The oldest position that a slot keeps, as PostgreSQL has last saved it; `None` without slots. Safekeepers know nothing of physical
/// slots.
///
/// A slot without a saved position counts as `u64::MAX`: nothing is fetched for it, but it may have a position in memory.
fn oldest_of_slots(pgdata: &Path) -> io::Result<Option<u64>> {
    let slots = fs::read_dir(pgdata.join("pg_replslot"))?.flatten().filter(|entry| entry.file_name() != REPLICAS_SLOT);
    let saved = |slot: fs::DirEntry| Slot::parse(&fs::read(slot.path().join("state")).ok()?).ok()?.restart_lsn;
    Ok(slots.map(|slot| saved(slot).map_or(u64::MAX, |lsn| lsn.0)).min())
}

/// Whether a punch discards dirty pages in PGDATA. If the file system writes them first, a punch saves nothing, and holds up
/// commits meanwhile. A truncation always discards them.
fn punches_freely(setup: &WriteBackSetup) -> bool {
    let discarded_bytes = || {
        let counts = fs::read_to_string("/proc/thread-self/io").ok()?;
        counts.lines().find_map(|line| line.strip_prefix("cancelled_write_bytes: ")?.parse::<u64>().ok())
    };
    let attempt = || {
        let open = || OpenOptions::new().write(true).custom_flags(libc::O_TMPFILE).mode(0o600).open(&setup.pgdata);
        // Only the agent's own user may read the counts.
        let file = FileRights::of(setup.user.as_ref()).and_then(|_rights| open()).ok()?;
        file.write_all_at(&vec![1; 8 * BLOCK_BYTES as usize], 0).ok()?;
        let before = discarded_bytes()?;
        punch(&file, 0, 8).ok()?;
        Some(discarded_bytes()? > before)
    };
    attempt() == Some(true)
}
