//! Finds the objects of the stream that continue a backup, and reads their WAL. Knows nothing about what is in WAL.

use std::collections::{BTreeMap, VecDeque};

use backup_stream::{HEADER_BYTES, Header, Kind, name_of, number_of};
use futures_util::future::join_all;
use pgtypes::Lsn;
use remote_storage::block_on;
use serde_json::json;

use crate::{
    backups::Backups,
    error::{BackupError, ask},
    record::{Record, Summary, Time},
};

/// How many runs are searched for one that continues a backup. Each gap makes a backup due, so there are few.
const RUNS_MAX: u32 = 100;
/// How many of the newest objects are listed, until the first one of a replay is among them. The last is for six days without a
/// backup; behind that, objects count as missing.
const LISTED: [usize; 3] = [1000, 20_000, 500_000];
/// Objects that are read at once, and their length. A larger object is read alone.
const READS_AT_ONCE: usize = 64;
const READ_BYTES_MAX: u64 = 64 << 20;

/// The lengths of objects, by their numbers.
pub(crate) type Lengths = BTreeMap<u64, u64>;

/// How far the stream continues a backup.
#[derive(Clone, Copy, Debug)]
pub struct Reach {
    pub backup: Summary,
    pub newest: Header,
    /// The last object of the run that continues the backup; `None` if no run does.
    pub last: Option<Header>,
    /// An object that the store lacks, so that `last` is the one before it. Only [`Backups::before_missing`] looks for one.
    pub missing: Option<u64>,
}

/// The WAL behind a backup, in order and without a gap. Ends after its first error, which names the object at fault.
#[derive(Clone, Debug)]
pub struct Replay {
    backups: Backups,
    position: Lsn,
    /// The next object to request.
    next: u64,
    last: Header,
    lengths: Lengths,
    read: VecDeque<(u64, Vec<u8>)>,
}

/// The object in which a position lies.
#[derive(Clone, Copy, Debug)]
pub(crate) enum First {
    Found(u64),
    /// It is missing or damaged. This one is, too, and comes before all that can be read.
    Lost(u64),
}

impl Backups {
    /// How far the stream continues `record`, up to object `through` or its newest. `None` if there is no stream.
    ///
    /// # Errors
    /// A header is damaged, or the store fails.
    pub fn reach(&self, record: &Record, through: Option<u64>) -> Result<Option<Reach>, BackupError> {
        let newest = through.map_or_else(|| self.stream().newest(), |number| self.stream_header(number))?;
        if newest.number == 0 {
            return Ok(None);
        }
        let (backup, log, mut run) = (record.summary(), record.snapshot.manifest.log, newest);
        for _ in 0..RUNS_MAX {
            if run.continues(log, backup.lsn) {
                return Ok(Some(Reach { backup, newest, last: Some(run), missing: None }));
            }
            run = match (run.run_first > 1).then(|| self.stream_header(run.run_first - 1)) {
                // A run that was pruned cannot be told from one that is lost. Either way the reach has a gap.
                None | Some(Err(BackupError::StreamLacks { .. })) => break,
                Some(before) => before?,
            };
        }
        Ok(Some(Reach { backup, newest, last: None, missing: None }))
    }

    /// The backup over which to replay the stream up to object `through`: `number`, or the one that has overtaken it at a seal.
    ///
    /// One backup can complete behind a seal (`create.rs`). Its pruning may remove backup `number`, and the objects that continue
    /// that one. If it is of the seal's log, it reaches at least as far. One of another log may lack commits that the seal promises.
    ///
    /// # Errors
    /// The header of that object is damaged, or the store fails.
    pub fn backup_to_replay(&self, number: u64, through: u64) -> Result<u64, BackupError> {
        let (next, last) = (number.saturating_add(1), self.stream_header(through)?);
        if !matches!(last.kind, Kind::Seal { .. }) || self.newest_number()? != Some(next) {
            return Ok(number);
        }
        match self.read(next) {
            Ok(Some(record)) if record.snapshot.manifest.log == last.log => Ok(next),
            Ok(_) | Err(BackupError::Record { .. }) => Ok(number),
            Err(error) => Err(error),
        }
    }

    /// The WAL from the end of the backup to [`Reach::lsn`]; `None` if there is none. The caller should hold the backup.
    ///
    /// # Errors
    /// The store fails.
    pub fn replay(&self, reach: &Reach) -> Result<Option<Replay>, BackupError> {
        let position = reach.backup.lsn;
        let Some(last) = reach.last.filter(|last| last.end > position) else { return Ok(None) };
        let (lengths, First::Found(next) | First::Lost(next)) = self.objects_from(&last, position)?;
        Ok(Some(Replay { backups: self.clone(), position, next, last, lengths, read: VecDeque::new() }))
    }

    /// The numbers and lengths of the objects that a replay from `position` to `last` reads, among others, and the first one.
    pub(crate) fn objects_from(&self, last: &Header, position: Lsn) -> Result<(Lengths, First), BackupError> {
        let (mut lengths, mut first) = (Lengths::new(), First::Found(last.number));
        for count in LISTED.into_iter().filter(|_| last.begin > position) {
            let has_more;
            (lengths, has_more) = self.objects_below(last.number + 1, count)?;
            first = self.first_object(&lengths, last, position)?;
            if matches!(first, First::Found(_)) || !has_more {
                break;
            }
        }
        Ok((lengths, first))
    }

    /// The newest `count` objects with numbers below `end`, and whether there may be older ones.
    pub(crate) fn objects_below(&self, end: u64, count: usize) -> Result<(Lengths, bool), BackupError> {
        let (directory, after) = (self.stream_directory(), name_of(end));
        let objects = ask(&self.storage, |storage| storage.list_after(&directory, &after, count))?;
        let number = |key: &str| number_of(key.strip_prefix(&directory)?.strip_prefix('/')?);
        let lengths = objects.iter().filter_map(|object| Some((number(&object.key)?, object.bytes))).collect();
        Ok((lengths, objects.len() == count))
    }

    /// Searches the run that ends with `last` for the last of the `listed` objects that begins at or before `lsn`.
    fn first_object(&self, listed: &Lengths, last: &Header, lsn: Lsn) -> Result<First, BackupError> {
        let numbers: Vec<u64> = listed.range(last.run_first..last.number).map(|(number, _)| *number).collect();
        // A row of strays among pruned numbers can begin behind `lsn`, and would mislead the search. So those behind the last
        // hole come first.
        let unbroken = numbers.iter().rev().zip((0..last.number).rev()).take_while(|(it, due)| *it == due).count();
        if unbroken < numbers.len()
            && let found @ First::Found(_) = self.search(numbers[numbers.len() - unbroken..].to_vec(), last, lsn)?
        {
            return Ok(found);
        }
        self.search(numbers, last, lsn)
    }

    fn search(&self, mut numbers: Vec<u64>, last: &Header, lsn: Lsn) -> Result<First, BackupError> {
        let (mut low, mut high, mut found) = (0, numbers.len(), None);
        while low < high {
            let middle = low.midpoint(high);
            match self.stream_header(numbers[middle]) {
                Ok(header) if header.run_first == last.run_first && header.begin > lsn => high = middle,
                Ok(header) if header.run_first == last.run_first => (low, found) = (middle + 1, Some(header.number)),
                // A stray object, or a fault that the replay reports if it needs the object.
                Ok(_) | Err(BackupError::StreamLacks { .. } | BackupError::StreamDamaged { .. }) => {
                    numbers.remove(middle);
                    high -= 1;
                }
                Err(error) => return Err(error),
            }
        }
        let lost = || First::Lost((numbers.first().unwrap_or(&last.number) - 1).max(last.run_first));
        Ok(found.map_or_else(lost, First::Found))
    }
}

impl Reach {
    /// A restore has all whole records up to here.
    pub fn lsn(&self) -> Lsn {
        self.last.map_or(Lsn::INVALID, |last| last.end).max(self.backup.lsn)
    }

    /// A restore has every commit that was acknowledged before this time.
    pub fn complete_at(&self) -> Option<Time> {
        self.last.and_then(|last| Time::of_unix_ms(last.complete_ms)).max(self.backup.newest_commit)
    }

    /// Whether the newest objects cannot be restored before the next backup: WAL is missing before them, or they have another log.
    pub fn has_gap(&self) -> bool {
        self.last != Some(self.newest)
    }

    /// For programs (`docs/formats/stream.md`).
    pub fn json(&self) -> serde_json::Value {
        let (state, sealed_by, is_ended) = match self.newest.kind {
            Kind::Wal | Kind::Cancel => ("open", None, false),
            Kind::End => ("ended", None, true),
            Kind::Seal { by, is_planned } => ("sealed", Some(by.to_string()), is_planned),
        };
        json!({
            "state": state,
            "object": self.newest.number,
            "written_at": Time::of_unix_ms(self.newest.written_ms),
            "backup": self.backup.number,
            "lsn": self.lsn().to_string(),
            "complete_at": self.complete_at(),
            "has_gap": self.has_gap(),
            "is_ended": is_ended,
            "handover": self.newest.handover,
            "sealed_by": sealed_by,
            "is_provisional": self.newest.is_provisional_seal(),
            "missing": self.missing,
            "max_loss_ms": self.newest.max_loss_ms,
        })
    }
}

impl std::fmt::Display for Reach {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "the stream continues backup {} to {}", self.backup.number, self.lsn())?;
        if let Some(time) = self.complete_at() {
            write!(f, ", with all commits before {time}")?;
        }
        if let Some(missing) = self.missing {
            write!(f, "; object {missing} of the stream is missing, so later commits need a new backup")?;
        } else if self.has_gap() {
            let after = self.last.map_or(self.newest.run_first, |last| last.number + 1);
            write!(f, "; it has a gap or another log before object {after}, so later commits need a new backup")?;
        }
        match self.newest.kind {
            Kind::Wal | Kind::Cancel => Ok(()),
            Kind::End => write!(f, "; the log has ended for planned move {}", self.newest.handover),
            Kind::Seal { by, .. } if self.newest.is_provisional_seal() => {
                write!(f, "; it is sealed: lakebase {by} is taking over with object {}", self.newest.number)
            }
            Kind::Seal { by, .. } => {
                write!(f, "; it is sealed: lakebase {by} has taken over with object {}", self.newest.number)
            }
        }
    }
}

impl Replay {
    /// The WAL that is left.
    pub fn bytes(&self) -> u64 {
        self.last.end.bytes_since(self.position)
    }

    fn next_wal(&mut self) -> Result<Vec<u8>, BackupError> {
        if self.read.is_empty() {
            self.read_some()?;
        }
        let (number, object) = self.read.pop_front().expect("a read returns an object or fails");
        let (header, mut wal) = Header::unpack(&object, self.backups.cluster, number)
            .map_err(|cause| self.backups.bad_object(number, cause))?;
        if (header.log, header.run_first) != (self.last.log, self.last.run_first) || header.begin > self.position {
            return Err(self
                .backups
                .bad_object(number, format_args!("it does not continue the log at {}", self.position)));
        }
        // A stray object may reach further than the stream does.
        let end = header.end.min(self.last.end);
        wal.truncate(end.bytes_since(header.begin) as usize);
        wal.drain(..wal.len().min(self.position.bytes_since(header.begin) as usize));
        self.position = self.position.max(end);
        Ok(wal)
    }

    /// Reads the next objects up to the first that fails. That failure is returned only when the object has its turn.
    fn read_some(&mut self) -> Result<(), BackupError> {
        let (backups, first, mut bytes) = (&self.backups, self.next, 0);
        let numbers = (first..=self.last.number.max(first)).take(READS_AT_ONCE).take_while(|number| {
            bytes += self.lengths.get(number).copied().unwrap_or(HEADER_BYTES as u64);
            *number == first || bytes <= READ_BYTES_MAX
        });
        let reads = numbers.map(async |number| (number, backups.storage.get_large(&backups.stream_key(number)).await));
        for (number, object) in block_on(join_all(reads)) {
            match object {
                Ok(object) => self.read.push_back((number, object.into())),
                Err(_) if number > first => break,
                Err(source) => {
                    let url = backups.storage.url().to_owned();
                    return Err(backups.unread(number, BackupError::Storage { url, source }));
                }
            }
            self.next = number + 1;
        }
        Ok(())
    }
}

impl Iterator for Replay {
    type Item = Result<Vec<u8>, BackupError>;

    fn next(&mut self) -> Option<Self::Item> {
        (self.position < self.last.end).then(|| self.next_wal().inspect_err(|_| self.position = self.last.end))
    }
}

#[cfg(test)]
mod tests {
    use pgtypes::ClusterId;
    use remote_storage::RemoteStorage;

    use super::*;

    /// A shipper that goes on without a list can leave a row of strays, with other ends than the objects that were pruned.
    #[test]
    fn row_of_strays_neither_hides_the_stream_nor_makes_it_longer() {
        let apart = [(1, 0, 30), (2, 30, 31), (3, 31, 32), (4, 32, 33), (7, 10, 20), (8, 20, 25)];
        let adjacent = [(4, 0, 30), (5, 30, 31), (6, 31, 32), (7, 10, 20), (8, 20, 25)];
        for objects in [&apart[..], &adjacent] {
            let directory = std::env::temp_dir().join(format!("lakebase-strays-{}", uuid::Uuid::new_v4()));
            let storage = RemoteStorage::open(&format!("file://{}", directory.display())).unwrap();
            let (backups, position) = (Backups::new(storage, ClusterId([1; 16])), Lsn(12));
            let mut last = Header::before_first(backups.cluster);
            for &(number, begin, end) in objects {
                last = Header { number, begin: Lsn(begin), end: Lsn(end), ..last };
                let wal: Vec<u8> = (begin..end).map(|lsn| lsn as u8).collect();
                block_on(backups.storage.put_new(&backups.stream_key(number), last.encode(&wal))).unwrap();
            }

            let (lengths, First::Found(next) | First::Lost(next)) = backups.objects_from(&last, position).unwrap();

            assert!((next..last.number).all(|number| lengths.contains_key(&number)), "a takeover would be refused");
            let replay = Replay { backups, position, next, last, lengths, read: VecDeque::new() };
            assert_eq!(Vec::from_iter(12..25), replay.flat_map(Result::unwrap).collect::<Vec<u8>>());
            std::fs::remove_dir_all(directory).unwrap();
        }
    }
}
