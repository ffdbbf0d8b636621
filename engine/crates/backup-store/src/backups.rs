//! The backups of one lakebase in their store: finds them, and reads and writes their records.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
    str::FromStr,
};

use pgtypes::ClusterId;
use remote_storage::{ClusterDescription, CopyName, Obstacle, PutNew, RemoteStorage, StoredCopy};

use crate::{
    archived::ADVICE,
    error::{BackupError, Damage, ask},
    layer_copy::Download,
    record::Record,
};

/// The directories below that of the lakebase.
pub(crate) const RECORDS: &str = "backups";
pub(crate) const COPIES: &str = "copies";
pub(crate) const MARKS: &str = "damaged";
pub(crate) const HOLDS: &str = "holds";
pub(crate) const OUTLINES: &str = "outlines";
pub(crate) const PROBES: &str = "probes";
pub(crate) const QUIET: &str = "quiet";
pub(crate) const STREAM: &str = "stream";

/// Ends the name of an empty object beside a record: that backup is given up, although the newest record lists it. Such an object
/// fits into a full store, and takes no number from a backup under way.
pub(crate) const FORGOTTEN: &str = "_forgotten";

/// How often the newest record may be replaced and removed while it is looked for.
const READS_MAX: u32 = 10;

/// The backups of one lakebase.
#[derive(Clone, Debug)]
pub struct Backups {
    pub(crate) storage: RemoteStorage,
    pub(crate) cluster: ClusterId,
}

impl Backups {
    /// Reads nothing from the store yet.
    pub fn new(storage: RemoteStorage, cluster: ClusterId) -> Backups {
        Backups { storage, cluster }
    }

    /// Opens the backups of lakebase `of`, or of the only lakebase that has any at `url`.
    ///
    /// # Errors
    /// There is none, or there are several; or the store fails, as in all methods here.
    pub fn open(url: &str, of: Option<ClusterId>) -> Result<Backups, BackupError> {
        let all = Backups::open_all(url, of)?;
        if let [only] = &all[..] {
            return Ok(only.clone());
        }
        let describe = |backups: &Backups| match backups.record(None) {
            Ok(record) => format!("{} ({:?}, last at {})", backups.cluster, record.name, record.summary().created),
            Err(error) => format!("{} ({error})", backups.cluster),
        };
        let list = all.iter().map(describe).collect::<Vec<_>>().join(", ");
        Err(BackupError::Refused(format!(
            "{url} has backups of several lakebases: choose a UUID with --of, or with `of` in a manifest: {list}"
        )))
    }

    /// Opens the backups of lakebase `of`, or of each lakebase at `url`.
    ///
    /// # Errors
    /// There is none.
    pub fn open_all(url: &str, of: Option<ClusterId>) -> Result<Vec<Backups>, BackupError> {
        let storage = RemoteStorage::open_existing_backups(url)?;
        let mut all = Vec::new();
        for cluster in of.map_or_else(|| ask(&storage, ClusterDescription::list), |of| Ok(vec![of]))? {
            let backups = Backups::new(storage.clone(), cluster);
            if !backups.numbers()?.is_empty() {
                all.push(backups);
            }
        }
        if all.is_empty() {
            let whose = of.map_or_else(String::new, |of| format!(" of lakebase {of}"));
            return Err(BackupError::NoBackup(format!(
                "{url} has no backup{whose}: give the URL that backups were made to"
            )));
        }
        Ok(all)
    }

    /// The lakebase that was backed up.
    pub fn cluster(&self) -> ClusterId {
        self.cluster
    }

    /// Reads a backup, by default the newest.
    ///
    /// # Errors
    /// There is no such backup, or its record is damaged.
    pub fn record(&self, number: Option<u64>) -> Result<Record, BackupError> {
        number.map_or_else(|| self.newest(), |number| self.read(number))?.ok_or_else(|| self.lacks(number))
    }

    /// The number of the newest backup, for the price of one list; `None` before the first.
    ///
    /// # Errors
    /// The store fails.
    pub fn newest_number(&self) -> Result<Option<u64>, BackupError> {
        Ok(self.numbers()?.pop())
    }

    /// The newest record that can be read, with the backups that are still there, and the faults of the newer records.
    ///
    /// # Errors
    /// The store fails.
    pub fn newest_sound(&self) -> Result<(Option<Record>, Vec<BackupError>), BackupError> {
        let mut faults = match self.newest() {
            Err(fault @ BackupError::Record { .. }) => vec![fault],
            newest => return Ok((newest?, Vec::new())),
        };
        let numbers = self.numbers()?;
        for number in numbers.iter().rev().skip(1) {
            match self.read(*number) {
                Ok(Some(mut record)) => {
                    record.kept.retain(|backup| numbers.contains(&backup.number));
                    return Ok((Some(record), faults));
                }
                Ok(None) => {}
                Err(fault @ BackupError::Record { .. }) => faults.push(fault),
                Err(error) => return Err(error),
            }
        }
        Ok((None, faults))
    }

    /// Reads a copy whole, and returns its damage if it has any.
    ///
    /// # Errors
    /// `scratch` has no room for the copy.
    pub fn check(&self, copy: &StoredCopy, scratch: &Path) -> Result<Option<Damage>, BackupError> {
        let key = copy.name.key(self.cluster);
        let unreadable =
            |cause, is_archived| Damage { object: self.storage.url_of(&key), cause, keys: Vec::new(), is_archived };
        match Download::fetch(&self.storage, &key, copy, scratch).and_then(|download| download.check()) {
            Err(BackupError::Damaged(damage)) => Ok(Some(damage)),
            Err(error) if error.is_not_found() => Ok(Some(unreadable("it is missing".to_owned(), false))),
            Err(error) if error.is_blocked_by(Obstacle::Archived) => Ok(Some(unreadable(ADVICE.to_owned(), true))),
            checked => checked.map(|_| None),
        }
    }

    /// Tells the next backup to repair a copy.
    ///
    /// # Errors
    /// The keys may not write.
    pub fn mark_damaged(&self, copy: &StoredCopy) -> Result<(), BackupError> {
        self.put_empty(&self.key(MARKS, copy.name))
    }

    /// The copies of `record` that are missing, have another length, or are marked as damaged. Reads only lists.
    ///
    /// # Errors
    /// The store fails.
    pub fn suspects(&self, record: &Record) -> Result<BTreeSet<StoredCopy>, BackupError> {
        let (stored, marked) = (self.list::<CopyName>(COPIES)?, self.list::<CopyName>(MARKS)?);
        let is_suspect =
            |copy: &StoredCopy| stored.get(&copy.name) != Some(&copy.bytes) || marked.contains_key(&copy.name);
        Ok(record.copies().filter(is_suspect).collect())
    }

    /// The URLs of the copies that are marked as damaged.
    ///
    /// # Errors
    /// The store fails.
    pub fn marked(&self) -> Result<Vec<String>, BackupError> {
        Ok(self.list::<CopyName>(MARKS)?.keys().map(|name| self.storage.url_of(&name.key(self.cluster))).collect())
    }

    /// The record with the highest number, without the backups that were forgotten since; `None` before the first backup.
    pub(crate) fn newest(&self) -> Result<Option<Record>, BackupError> {
        for _ in 0..READS_MAX {
            let Some(number) = self.numbers()?.pop() else { return Ok(None) };
            let record = self.read(number).map_err(|error| match error {
                BackupError::Record { object, cause } => {
                    let cause = format!("{cause}; restore and export can still take an older backup by its number");
                    BackupError::Record { object, cause }
                }
                error => error,
            })?;
            let names = self.list(RECORDS)?;
            let forgotten = numbers_among(&names, FORGOTTEN);
            // A slow process may have written this number again after its removal. Then there is a higher one.
            if let Some(mut record) = record
                && numbers_among(&names, "").pop() == Some(number)
            {
                record.kept.retain(|backup| backup.number == number || !forgotten.contains(&backup.number));
                return Ok(Some(record));
            }
        }
        Err(BackupError::Unsettled("backups come and go faster than they can be read".to_owned()))
    }

    pub(crate) fn read(&self, number: u64) -> Result<Option<Record>, BackupError> {
        let key = self.record_key(number);
        match ask(&self.storage, |storage| storage.get_large(&key)) {
            Err(error) if error.is_not_found() => Ok(None),
            bytes => Record::decode(&bytes?, number).map(Some).map_err(|cause| self.bad_record(&key, cause)),
        }
    }

    /// Writes the next record.
    ///
    /// # Errors
    /// `Unsettled` if another process has taken the number.
    pub(crate) fn commit(&self, record: &Record) -> Result<(), BackupError> {
        let summary = record.summary();
        let key = self.record_key(summary.number);
        let bytes = record.encode().map_err(|cause| self.bad_record(&key, cause))?;
        let put = ask(&self.storage, |storage| storage.put_new(&key, bytes))?;
        // The number is also free if another backup took it long ago, and was forgotten since.
        if put == (PutNew::AlreadyThere { same: false }) || !self.record(None)?.kept.contains(&summary) {
            return Err(BackupError::Unsettled(format!(
                "another process made backup {} first: try again",
                summary.number
            )));
        }
        Ok(())
    }

    /// The numbers of all records, kept or not, ascending.
    pub(crate) fn numbers(&self) -> Result<Vec<u64>, BackupError> {
        self.numbers_before("")
    }

    /// The numbers in the names among the records that end with `suffix`, ascending.
    pub(crate) fn numbers_before(&self, suffix: &str) -> Result<Vec<u64>, BackupError> {
        Ok(numbers_among(&self.list(RECORDS)?, suffix))
    }

    /// The objects of a directory with their lengths. Names that are no `T` are left alone.
    pub(crate) fn list<T: FromStr + Ord>(&self, directory: &str) -> Result<BTreeMap<T, u64>, BackupError> {
        let prefix = self.key(directory, "");
        let objects = ask(&self.storage, |storage| storage.list(prefix.trim_end_matches('/')))?;
        Ok(objects
            .iter()
            .filter_map(|object| Some((object.key.strip_prefix(&prefix)?.parse().ok()?, object.bytes)))
            .collect())
    }

    pub(crate) fn put_empty(&self, key: &str) -> Result<(), BackupError> {
        ask(&self.storage, |storage| storage.put_new(key, Vec::new())).map(drop)
    }

    pub(crate) fn delete(&self, keys: impl IntoIterator<Item = String>) -> Result<(), BackupError> {
        ask(&self.storage, |storage| storage.delete(keys.into_iter().collect()))
    }

    pub(crate) fn key(&self, directory: &str, name: impl std::fmt::Display) -> String {
        format!("{}/{directory}/{name}", self.cluster)
    }

    pub(crate) fn record_key(&self, number: u64) -> String {
        self.key(RECORDS, format_args!("{number:016x}"))
    }

    pub(crate) fn lacks(&self, number: Option<u64>) -> BackupError {
        let (url, number) = (self.storage.url(), number.map_or_else(String::new, |number| format!(" {number}")));
        BackupError::NoBackup(format!("{url} has no backup{number}: `lakebase backup list` shows those that are kept"))
    }

    fn bad_record(&self, key: &str, cause: String) -> BackupError {
        BackupError::Record { object: self.storage.url_of(key), cause }
    }
}

pub(crate) fn numbers_among(names: &BTreeMap<String, u64>, suffix: &str) -> Vec<u64> {
    let number = |text: &str| u64::from_str_radix(text, 16).ok().filter(|n| text == format!("{n:016x}"));
    names.keys().filter_map(|name| number(name.strip_suffix(suffix)?)).collect()
}
