//! Spare segment files, ready for any log of the process, and the watch over the free space of the data disk.
//!
//! The keeper task ([`Spares::keep`]) fills files with zeros in the background and checks the free space. Cores take a file by
//! renaming it. Writes into such a segment change no file metadata, so that a flush costs one disk write. Segments that no log
//! needs any more become spare files, too, so a steady load writes no zeros; those that no log takes soon lose their WAL. Knows nothing about what the logs write.

use std::{
    collections::VecDeque,
    ffi::CString,
    io,
    os::unix::ffi::OsStrExt,
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use admin::Notices;
use driver::{EventFd, File, OpenOptions, oneshot};
use logstore::{SEGMENT_FILE_BYTES, parse_segment_file_name, segment_file_name};
use pgtypes::{Instant, Lsn};

use crate::metrics::Metrics;

/// How often the free space is checked.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);

/// With fewer spare segments than this, the next one is filled at once, else after a pause. Filling competes with appends for the
/// disk, and many spare segments allow it to wait.
const URGENT_BELOW: usize = 2;

/// Pause between two fills while enough spare segments are ready: 64 MiB/s of zeros.
const FILL_PAUSE: Duration = Duration::from_millis(250);

/// Used segments that are kept beyond the wanted number of spare files: 1 GiB. WAL is released in bursts, at checkpoints, and
/// `max_wal_size` has that size. Further segments are removed.
const SURPLUS_MAX: usize = 64;

/// The surplus is removed when no log has taken a segment for this long.
const SURPLUS_IDLE: Duration = Duration::from_secs(600);

/// A used file keeps its WAL for this part of the erasure deadline, ten minutes.
const USED_PARTS: u32 = 144;

/// A branch's log grows only while the room that is left is this many times its size. One branch thus takes a third of the room at
/// most, and two take half, which is all that the lakebase's own log leaves them between two checkpoints. Small logs, such as that
/// of a restore, still grow beside a large one.
const ROOM_PER_BRANCH_BYTE: u64 = 2;

/// Why there is no segment for a log.
#[derive(Debug, thiserror::Error)]
pub enum TakeError {
    /// Another segment would use up the headroom. The log tries again later.
    #[error("the disk keeps its headroom")]
    DiskFull,
    #[error("take a spare segment: {0}")]
    Io(#[from] io::Error),
}

pub struct Spares {
    directory: PathBuf,
    direct: bool,
    target: usize,
    headroom: u64,
    state: Mutex<State>,
    /// Rung when a spare segment may be needed.
    wanted: EventFd,
    full: AtomicBool,
    /// Free bytes beyond the headroom, with the spare files, as the keeper task last saw them.
    room: AtomicU64,
    metrics: Metrics,
}

#[derive(Default)]
struct State {
    ready: Vec<Spare>,
    /// Cores that wait for a segment; at most one entry for each log.
    waiting: VecDeque<oneshot::Sender<Result<Spare, TakeError>>>,
    /// Number in the name of the next spare file.
    next: u64,
    /// When a log last took a segment, or the keeper task began.
    taken_at: Instant,
}

impl State {
    fn first_expired(&self, now: Instant) -> Option<usize> {
        let limit = member_files::erasure_deadline() / USED_PARTS;
        self.ready.iter().position(|spare| spare.was.is_some() && now.since(spare.since) >= limit)
    }
}

/// A file that can become a segment.
#[derive(Debug)]
struct Spare {
    path: PathBuf,
    /// `None` when the file holds only zeros. Else the start of the segment that the file was before. Its old pages carry their
    /// WAL addresses: under another start they are recognized as garbage, but under the same start they could pass for valid WAL.
    was: Option<Lsn>,
    /// When the file became a spare, or was found.
    since: Instant,
}

impl Spare {
    /// Recognizes `spare-NUMBER` and `spare-NUMBER-START` if the file has the size of a segment.
    fn parse(entry: &std::fs::DirEntry) -> io::Result<Option<(u64, Spare)>> {
        let name = entry.file_name();
        let Some(rest) = name.to_str().and_then(|name| name.strip_prefix("spare-")) else { return Ok(None) };
        let (number, was) = match rest.split_once('-') {
            None => (rest, Some(None)),
            Some((number, start)) => (number, parse_segment_file_name(start).map(Some)),
        };
        match (number.parse(), was) {
            (Ok(number), Some(was)) if entry.metadata()?.len() == SEGMENT_FILE_BYTES => {
                Ok(Some((number, Spare { path: entry.path(), was, since: driver::now() })))
            }
            _ => Ok(None),
        }
    }
}

impl Spares {
    /// Registers the spare files in `directory` and removes unfinished ones. Blocks; used at the start.
    ///
    /// # Errors
    /// The directory cannot be read or cleaned.
    pub fn open(
        directory: PathBuf,
        direct: bool,
        target: usize,
        headroom: u64,
        metrics: Metrics,
    ) -> io::Result<Arc<Self>> {
        let mut state = State::default();
        for entry in std::fs::read_dir(&directory)? {
            let entry = entry?;
            match Spare::parse(&entry)? {
                Some((number, spare)) => {
                    state.next = state.next.max(number + 1);
                    state.ready.push(spare);
                }
                None => std::fs::remove_file(entry.path())?,
            }
        }
        metrics.spare_segments.set(state.ready.len() as i64);
        Ok(Arc::new(Self {
            directory,
            direct,
            target,
            headroom,
            state: Mutex::new(state),
            wanted: EventFd::new()?,
            full: AtomicBool::new(false),
            room: AtomicU64::new(u64::MAX),
            metrics,
        }))
    }

    /// Whether logs get no new segments because the disk is full.
    pub fn is_full(&self) -> bool {
        self.full.load(Ordering::Acquire)
    }

    /// Whether the log of a branch may have this many segments.
    pub fn has_room_for_branch(&self, segments: usize) -> bool {
        segments as u64 * SEGMENT_FILE_BYTES * ROOM_PER_BRANCH_BYTE <= self.room.load(Ordering::Relaxed)
    }

    /// Moves a spare file to `destination`, durably. It becomes the segment that begins at `start`. `zeroed`: a used file will not do.
    ///
    /// # Errors
    /// [`TakeError`]; then there is no file at `destination`, or an unused one.
    pub async fn take(&self, destination: &Path, start: Lsn, zeroed: bool) -> Result<(), TakeError> {
        let next = {
            let mut state = self.lock();
            state.taken_at = driver::now();
            let fitting = state.ready.iter().rposition(|spare| spare.was.is_none_or(|was| was != start && !zeroed));
            match fitting.map(|index| state.ready.swap_remove(index)) {
                Some(spare) => Ok(spare),
                None if self.is_full() => return Err(TakeError::DiskFull),
                None => {
                    let (sender, receiver) = oneshot::channel();
                    state.waiting.push_back(sender);
                    Err(receiver)
                }
            }
        };
        self.wanted.ring();
        let Spare { path, .. } = match next {
            Ok(spare) => spare,
            // Wait for the task that creates spare segments. It drops the channel only when the process ends.
            Err(receiver) => receiver.await.unwrap_or_else(|_| Err(io::Error::other("stopping").into()))?,
        };
        self.metrics.spare_segments.set(self.lock().ready.len() as i64);
        let destination = destination.to_owned();
        let source_directory = self.directory.clone();
        let moved = driver::unblock(move || {
            std::fs::rename(&path, &destination)?;
            sync(destination.parent().unwrap_or(Path::new("/")))?;
            // Sync the directory of spares, too, or a crash could leave the file under both names, and two logs would write into
            // the same file.
            sync(&source_directory)
        });
        Ok(moved.await?)
    }

    /// Takes the segment at `path`, which begins at `start`, out of use. It becomes a spare file if it was written to its end
    /// (`complete`) and there are not too many; else it is removed. Durable on return.
    ///
    /// # Errors
    /// The file system failed; the segment may still be there.
    pub async fn give(&self, path: PathBuf, start: Lsn, complete: bool) -> io::Result<()> {
        let spare = {
            let mut state = self.lock();
            (complete && state.ready.len() < self.target + SURPLUS_MAX).then(|| {
                state.next += 1;
                let name = format!("spare-{}-{}", state.next - 1, segment_file_name(start));
                Spare { path: self.directory.join(name), was: Some(start), since: driver::now() }
            })
        };
        let to = spare.as_ref().map(|spare| spare.path.clone());
        driver::unblock(move || {
            match to {
                Some(to) => {
                    std::fs::rename(&path, &to)?;
                    sync(to.parent().unwrap_or(Path::new("/")))?;
                }
                None => std::fs::remove_file(&path)?,
            }
            sync(path.parent().unwrap_or(Path::new("/")))
        })
        .await?;
        if let Some(spare) = spare {
            self.add(spare);
        }
        self.wanted.ring();
        Ok(())
    }

    /// The keeper task: keeps spare files ready until the process ends. Only one task of the process runs it.
    ///
    /// # Errors
    /// The I/O driver cannot wait for the event counter.
    pub async fn keep(self: Arc<Self>, notices: Arc<Notices>) -> io::Result<()> {
        const FULL: &str = "disk full";
        const FAILED: &str = "spare segment";
        let waiter = self.wanted.waiter()?;
        let mut filled_once = false;
        // Set when the file system had no room for a segment although it reports enough free bytes, for example because of a
        // quota. Then only a segment that could be created shows that space has returned.
        let mut refused = false;
        let mut next_fill = Instant::default();
        self.lock().taken_at = driver::now();
        loop {
            let free = match self.free_bytes().await {
                Ok(free) => free,
                Err(error) => {
                    if notices.is_new(FAILED, driver::now()) {
                        tracing::error!(%error, "cannot ask for the free space of the data disk");
                    }
                    driver::sleep(LOOK_INTERVAL).await;
                    continue;
                }
            };
            let ready = self.lock().ready.len();
            let surplus = ready.saturating_sub(self.target);
            self.room
                .store((free + ready as u64 * SEGMENT_FILE_BYTES).saturating_sub(self.headroom), Ordering::Relaxed);
            self.metrics.disk_free_bytes.set(free + surplus as u64 * SEGMENT_FILE_BYTES);
            let room = free >= self.headroom.saturating_add(SEGMENT_FILE_BYTES);
            // The surplus counts as free space: the disk is not full while there is some.
            if let Some(spare) = self.unwanted(room && !refused, driver::now()) {
                if let Err(error) = driver::unblock(move || std::fs::remove_file(spare.path)).await
                    && notices.is_new(FAILED, driver::now())
                {
                    tracing::error!(%error, "cannot remove a spare segment");
                }
                continue;
            }
            if room == self.is_full() && !(room && refused) {
                self.set_full(!room);
                if room {
                    notices.solved(FULL);
                    tracing::info!(free_bytes = free, "space has returned: appends resume");
                }
            }
            if !room && notices.is_new(FULL, driver::now()) {
                tracing::error!(
                    free_bytes = free,
                    headroom_bytes = self.headroom,
                    "data disk is full: appends that need a new segment are refused until space returns"
                );
            }
            let (urgent, missing) = {
                let state = self.lock();
                // A waiting core makes a new spare urgent even if spares are ready: none of those fits its segment, or it would
                // not wait.
                let urgent = !state.waiting.is_empty() || state.ready.len() < self.target.min(URGENT_BELOW);
                (urgent, state.ready.len() < self.target)
            };
            filled_once |= !missing;
            let pause = next_fill.since(driver::now());
            if room && (urgent || missing && pause.is_zero()) {
                match self.create(None).await {
                    Ok(spare) => {
                        refused = false;
                        notices.solved(FAILED);
                        self.add(spare);
                        if filled_once {
                            next_fill = driver::now().after(FILL_PAUSE);
                        }
                        continue;
                    }
                    Err(error) if error.kind() == io::ErrorKind::StorageFull => {
                        refused = true;
                        self.set_full(true);
                        if notices.is_new(FULL, driver::now()) {
                            tracing::error!(
                                %error,
                                free_bytes = free,
                                "the data disk has no room for a segment: appends that need one are refused until it has"
                            );
                        }
                    }
                    Err(error) => {
                        if notices.is_new(FAILED, driver::now()) {
                            tracing::error!(%error, "cannot create a spare segment");
                        }
                        let waiting = std::mem::take(&mut self.lock().waiting);
                        for sender in waiting {
                            // The log that asked may have been closed meanwhile.
                            let _ = sender.send(Err(io::Error::new(error.kind(), error.to_string()).into()));
                        }
                    }
                }
            }
            if !(room && urgent)
                && let Some(used) = self.expired(driver::now())
            {
                // In place, since a full disk would have no room for another file.
                match self.create(Some(used.path)).await {
                    Ok(spare) => self.add(spare),
                    Err(error) => tracing::warn!(%error, "a spare segment cannot be overwritten, and is removed"),
                }
                continue;
            }
            // The free space is checked even when no log needs a segment, so that a disk that other programs fill is noticed.
            let wait = if missing && !pause.is_zero() { pause.min(LOOK_INTERVAL) } else { LOOK_INTERVAL };
            if let Some(Err(error)) = driver::timeout(wait, waiter.wait()).await {
                return Err(error);
            }
        }
    }

    /// Gives up a file of the surplus if the disk has no room, the logs are idle, or its WAL has to go.
    fn unwanted(&self, room: bool, now: Instant) -> Option<Spare> {
        let mut state = self.lock();
        let is_unwanted = state.ready.len() > self.target && (!room || now.since(state.taken_at) >= SURPLUS_IDLE);
        let expired = state.first_expired(now).filter(|_| state.ready.len() > self.target);
        let spare = state.ready.swap_remove(expired.or(is_unwanted.then_some(0))?);
        self.metrics.spare_segments.set(state.ready.len() as i64);
        Some(spare)
    }

    /// Gives up a used file whose WAL has to go.
    fn expired(&self, now: Instant) -> Option<Spare> {
        let mut state = self.lock();
        state.first_expired(now).map(|index| state.ready.swap_remove(index))
    }

    fn set_full(&self, full: bool) {
        self.full.store(full, Ordering::Release);
        self.metrics.disk_full.set(full.into());
        if full {
            let waiting = std::mem::take(&mut self.lock().waiting);
            for sender in waiting {
                // Sending fails if the log that asked for a segment was closed meanwhile.
                let _ = sender.send(Err(TakeError::DiskFull));
            }
        }
    }

    fn add(&self, spare: Spare) {
        let mut state = self.lock();
        let mut unclaimed = Ok(spare);
        while let Ok(spare) = unclaimed {
            // A used file may not fit the segment of the waiting core. The keeper task creates a new one for it.
            let waiting = if spare.was.is_none() { state.waiting.pop_front() } else { None };
            let Some(sender) = waiting else {
                state.ready.push(spare);
                break;
            };
            unclaimed = match sender.send(Ok(spare)) {
                // The log that asked for a segment was closed meanwhile: the next waiting log gets the file.
                Err(returned) => returned,
                Ok(()) => break,
            };
        }
        self.metrics.spare_segments.set(state.ready.len() as i64);
    }

    /// Makes a file of zeros, from a `used` one or anew.
    async fn create(&self, used: Option<PathBuf>) -> io::Result<Spare> {
        let number = {
            let mut state = self.lock();
            state.next += 1;
            state.next - 1
        };
        let new = used.clone().unwrap_or_else(|| self.directory.join(format!("new-{number}")));
        let spare = self.directory.join(format!("spare-{number}"));
        let result = async {
            let create_new = used.is_none();
            let file =
                File::open(&new, OpenOptions { write: true, create_new, direct: self.direct, durable: false }).await?;
            driver::fill_with_zeros(&file, SEGMENT_FILE_BYTES).await?;
            let (from, to) = (new.clone(), spare.clone());
            driver::unblock(move || std::fs::rename(from, to)).await
        };
        if let Err(error) = result.await {
            // Removing the file returns its space. If that fails, the next start removes it.
            let _ = driver::unblock(move || std::fs::remove_file(new)).await;
            return Err(error);
        }
        Ok(Spare { path: spare, was: None, since: driver::now() })
    }

    /// Bytes that this process may still use on the data disk.
    async fn free_bytes(&self) -> io::Result<u64> {
        let path = CString::new(self.directory.as_os_str().as_bytes()).map_err(io::Error::other)?;
        driver::unblock(move || {
            // SAFETY: an all-zero `statvfs` is valid, the path ends with a zero byte, and the call keeps neither pointer.
            let (result, stat) = unsafe {
                let mut stat: libc::statvfs = std::mem::zeroed();
                (libc::statvfs(path.as_ptr(), &raw mut stat), stat)
            };
            if result == 0 { Ok(stat.f_bavail * stat.f_frsize) } else { Err(io::Error::last_os_error()) }
        })
        .await
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        // Each change of the state is a single call, so that a panic of another thread cannot leave it half changed.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn sync(directory: &Path) -> io::Result<()> {
    std::fs::File::open(directory)?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;
    use prometheus_client::registry::Registry;

    /// Runs `body` with an empty directory for spare files and one for segments.
    fn with_directory<F: Future<Output = ()>>(name: &str, body: impl FnOnce(PathBuf, PathBuf) -> F) {
        let root = std::env::temp_dir().join(format!("spares-{name}-{}", std::process::id()));
        let (spares, wal) = (root.join("spares"), root.join("wal"));
        std::fs::create_dir_all(&spares).unwrap();
        std::fs::create_dir(&wal).unwrap();
        driver::run_core(body(spares, wal)).unwrap();
        std::fs::remove_dir_all(&root).unwrap();
    }

    fn open(directory: &Path, target: usize, headroom: u64) -> Arc<Spares> {
        let metrics = Metrics::register(&mut Registry::default());
        Spares::open(directory.to_owned(), true, target, headroom, metrics).unwrap()
    }

    fn names(directory: &Path) -> Vec<String> {
        let mut names: Vec<_> = std::fs::read_dir(directory)
            .unwrap()
            .map(|entry| entry.unwrap().file_name().into_string().unwrap())
            .collect();
        names.sort();
        names
    }

    #[test]
    fn spare_segments_are_created_taken_and_returned() {
        with_directory("cycle", async |directory, wal| {
            std::fs::write(directory.join("new-7"), "cut short").unwrap();
            std::fs::write(directory.join("spare-9"), "too small").unwrap();
            let spares = open(&directory, 1, 0);
            assert_eq!(Vec::<String>::new(), names(&directory));
            driver::spawn(spares.clone().keep(Arc::default()));
            let segment = |number: u64| wal.join(segment_file_name(Lsn(number << 24)));

            spares.take(&segment(1), Lsn(1 << 24), false).await.unwrap();
            spares.take(&segment(2), Lsn(2 << 24), false).await.unwrap();
            assert!(std::fs::read(segment(1)).unwrap().iter().all(|byte| *byte == 0));
            while spares.lock().ready.is_empty() {
                driver::sleep(Duration::from_millis(1)).await;
            }

            // Only a complete segment is kept.
            spares.give(segment(1), Lsn(1 << 24), false).await.unwrap();
            spares.give(segment(2), Lsn(2 << 24), true).await.unwrap();
            assert_eq!(Vec::<String>::new(), names(&wal));
            assert_eq!(vec!["spare-2", "spare-3-0000000002000000"], names(&directory));
        });
    }

    async fn give_segments(spares: &Spares, wal: &Path, count: usize) {
        for number in 0..count as u64 {
            let path = wal.join(number.to_string());
            std::fs::write(&path, "").unwrap();
            spares.give(path, Lsn(number << 24), true).await.unwrap();
        }
    }

    #[test]
    fn surplus_is_bounded_and_goes_when_the_logs_are_idle() {
        with_directory("surplus", async |directory, wal| {
            let spares = open(&directory, 2, 0);
            give_segments(&spares, &wal, SURPLUS_MAX + 5).await;
            assert_eq!((SURPLUS_MAX + 2, 0), (names(&directory).len(), names(&wal).len()));
            spares.take(&wal.join("a"), Lsn(1 << 40), false).await.unwrap();

            assert!(spares.unwanted(true, driver::now()).is_none());
            let later = driver::now().after(SURPLUS_IDLE);
            assert_eq!(SURPLUS_MAX - 1, std::iter::from_fn(|| spares.unwanted(true, later)).count());
            assert!(spares.expired(driver::now()).is_none());
            assert_eq!(2, std::iter::from_fn(|| spares.expired(later)).count());
        });
    }

    /// A full disk makes followers lose their slots, so it must not be reported while spare files take up the room.
    #[test]
    fn surplus_goes_before_the_disk_counts_as_full() {
        with_directory("room", async |directory, wal| {
            let spares = open(&directory, 2, u64::MAX);
            give_segments(&spares, &wal, 6).await;

            driver::spawn(spares.clone().keep(Arc::default()));
            while !spares.is_full() {
                driver::sleep(Duration::from_millis(1)).await;
            }

            assert_eq!(2, names(&directory).len());
        });
    }

    /// The old pages in the file carry the addresses of the segment that it was. At the same start, they could pass for current
    /// WAL.
    #[test]
    fn used_segment_is_not_reused_at_its_old_start_or_where_zeros_are_needed() {
        with_directory("reuse", async |directory, wal| {
            let used = directory.join("spare-0-0000000001000000");
            std::fs::File::create(&used).unwrap().set_len(SEGMENT_FILE_BYTES).unwrap();
            let spares = open(&directory, 1, 0);
            let same = {
                let destination = wal.join("a");
                let spares = spares.clone();
                driver::spawn(async move { spares.take(&destination, Lsn(1 << 24), false).await })
            };
            driver::sleep(Duration::from_millis(20)).await;
            assert!(used.exists());
            driver::spawn(spares.clone().keep(Arc::default()));
            same.await.unwrap();
            spares.take(&wal.join("first"), Lsn(3 << 24), true).await.unwrap();
            assert!(used.exists());
            spares.take(&wal.join("b"), Lsn(2 << 24), false).await.unwrap();
            assert!(!used.exists());
        });
    }

    /// On a full disk a log does not wait for a segment: it gets a ready one, or an error at once.
    #[test]
    fn full_disk_gives_out_only_ready_segments() {
        with_directory("full", async |directory, wal| {
            std::fs::File::create(directory.join("spare-0")).unwrap().set_len(SEGMENT_FILE_BYTES).unwrap();
            let spares = open(&directory, 2, u64::MAX);
            driver::spawn(spares.clone().keep(Arc::default()));
            while !spares.is_full() {
                driver::sleep(Duration::from_millis(1)).await;
            }
            spares.take(&wal.join("a"), Lsn(1 << 24), false).await.unwrap();
            assert!(matches!(spares.take(&wal.join("b"), Lsn(2 << 24), false).await, Err(TakeError::DiskFull)));
            assert_eq!(Vec::<String>::new(), names(&directory));
        });
    }
}
