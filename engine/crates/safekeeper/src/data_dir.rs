//! The data disk: its lock, its identity, and the paths of all that lies on it (`docs/formats/disk-layout.md`).
//!
//! Used at the start, before any core runs, so it may block. Knows nothing about the contents of logs.

use std::{
    fs::{self, File},
    io,
    path::{Path, PathBuf},
    sync::{Mutex, PoisonError},
};

use member_files::{DataDirError, create_directory, sync_directory, write_durably};
use pgtypes::{DiskId, LogId};

/// Version of the layout that this program writes and reads.
const FORMAT: u32 = 1;

/// Name of the file that names the default log.
const DEFAULT_LOG: &str = "default-log";

/// An opened and locked data directory.
pub struct DataDir {
    root: PathBuf,
    disk: DiskId,
    /// The log of followers that name none.
    default_log: Mutex<Option<LogId>>,
    /// Held while the file of the default log changes, so that readers of `default_log` never wait for the disk.
    changing: Mutex<()>,
    /// Holds the lock until the process ends.
    _lock: File,
}

impl DataDir {
    /// Opens `root`, and creates it when it does not exist. An empty directory gets a new identity.
    ///
    /// # Errors
    /// [`DataDirError`]; nothing was changed except for missing directories.
    pub fn open(root: &Path) -> Result<Self, DataDirError> {
        create_directory(root)?;
        let lock = member_files::lock(root)?;
        let logs = root.join("logs");
        let disk_path = root.join("disk");
        let disk = match fs::read_to_string(&disk_path) {
            Ok(text) => {
                parse_disk(&text).map_err(|reason| DataDirError::Inconsistent { path: disk_path.clone(), reason })?
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                if logs.exists() {
                    return Err(DataDirError::Inconsistent {
                        path: disk_path,
                        reason: "missing beside existing logs: they voted under another identity".to_owned(),
                    });
                }
                if let Some(foreign) = foreign(root)? {
                    return Err(DataDirError::Inconsistent {
                        path: root.to_owned(),
                        reason: format!("holds other files ({foreign}): data_dir must be empty at the first start"),
                    });
                }
                let disk = DiskId(*uuid::Uuid::new_v4().as_bytes());
                write_durably(root, "disk", &format!("format = {FORMAT}\ndisk = {disk}\n"))
                    .map_err(DataDirError::io(&disk_path, "write"))?;
                disk
            }
            Err(error) => return Err(DataDirError::io(&disk_path, "read")(error)),
        };
        for path in [&logs, &root.join("spares")] {
            create_directory(path)?;
        }
        sync_directory(root).map_err(DataDirError::io(root, "sync"))?;
        let default_log = Mutex::new(read_default_log(&root.join(DEFAULT_LOG))?);
        Ok(Self { root: root.to_owned(), disk, default_log, changing: Mutex::default(), _lock: lock })
    }

    /// The log of followers that name none, if one was set.
    pub fn default_log(&self) -> Option<LogId> {
        *self.default_log.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Replaces the default log by what `change` makes of it, durably. Blocks.
    ///
    /// # Errors
    /// The disk fails.
    pub fn change_default_log(&self, change: impl FnOnce(Option<LogId>) -> Option<LogId>) -> io::Result<()> {
        let _changing = self.changing.lock().unwrap_or_else(PoisonError::into_inner);
        let log = change(self.default_log());
        if log != self.default_log() {
            write_durably(&self.root, DEFAULT_LOG, &log.map_or_else(String::new, |log| format!("{log}\n")))?;
            *self.default_log.lock().unwrap_or_else(PoisonError::into_inner) = log;
        }
        Ok(())
    }

    /// The identity that the disk got at its first start.
    pub fn disk(&self) -> DiskId {
        self.disk
    }

    pub fn root(&self) -> &Path {
        &self.root
    }

    /// The directory of a log.
    pub fn log(&self, log: LogId) -> PathBuf {
        self.root.join("logs").join(log.cluster.to_string()).join(log.branch.to_string())
    }

    /// The directory of the pre-zeroed segments.
    pub fn spares(&self) -> PathBuf {
        self.root.join("spares")
    }

    /// The logs that have a directory, sorted. Some may have no valid contents, because their creation was interrupted.
    ///
    /// # Errors
    /// A directory cannot be read, or has contents that no safekeeper writes.
    pub fn list_logs(&self) -> Result<Vec<LogId>, DataDirError> {
        let mut logs = Vec::new();
        for cluster in list(&self.root.join("logs"))? {
            for branch in list(&cluster)? {
                let text = format!("{}/{}", name(&cluster), name(&branch));
                let log = text.parse().map_err(|_| DataDirError::Inconsistent {
                    path: branch.clone(),
                    reason: "not the directory of a log (cluster UUID/branch UUID)".to_owned(),
                })?;
                logs.push(log);
            }
        }
        logs.sort();
        Ok(logs)
    }
}

fn read_default_log(path: &Path) -> Result<Option<LogId>, DataDirError> {
    let text = match fs::read_to_string(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        text => text.map_err(DataDirError::io(path, "read"))?,
    };
    let log = Some(text.trim_end()).filter(|text| !text.is_empty()).map(str::parse).transpose();
    log.map_err(|_| DataDirError::Inconsistent {
        path: path.to_owned(),
        reason: "does not name a log (cluster UUID/branch UUID): remove the file".to_owned(),
    })
}

fn name(path: &Path) -> String {
    path.file_name().map(|name| name.to_string_lossy().into_owned()).unwrap_or_default()
}

fn list(directory: &Path) -> Result<Vec<PathBuf>, DataDirError> {
    let entries = fs::read_dir(directory).and_then(|entries| entries.map(|entry| Ok(entry?.path())).collect());
    entries.map_err(DataDirError::io(directory, "list"))
}

/// The name of a file in `root` that neither an interrupted first start nor a new file system leaves there.
fn foreign(root: &Path) -> Result<Option<String>, DataDirError> {
    const OWN: [&str; 4] = ["lock", "disk.new", "spares", "lost+found"];
    Ok(list(root)?.iter().map(|path| name(path)).find(|name| !OWN.contains(&name.as_str()) && !name.starts_with('.')))
}

fn parse_disk(text: &str) -> Result<DiskId, String> {
    let mut lines = text.lines();
    let mut value = |key: &str| {
        let line = lines.next().unwrap_or_default();
        let value = line.strip_prefix(key).and_then(|rest| rest.strip_prefix(" = "));
        value.map(str::to_owned).ok_or_else(|| format!("expected `{key} = ...`, found {line:?}"))
    };
    let format = value("format")?;
    if format != FORMAT.to_string() {
        return Err(format!("written by another version of this program: format {format}, this one reads {FORMAT}"));
    }
    value("disk")?.parse().map_err(|error: pgtypes::ParseIdError| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Scratch(PathBuf);

    impl Scratch {
        fn new(name: &str) -> Self {
            let path = std::env::temp_dir().join(format!("data-dir-{name}-{}", std::process::id()));
            assert!(!path.exists());
            Scratch(path)
        }
    }

    impl Drop for Scratch {
        fn drop(&mut self) {
            fs::remove_dir_all(&self.0).unwrap();
        }
    }

    #[test]
    fn disk_identity_is_created_once() {
        let scratch = Scratch::new("identity");
        let first = DataDir::open(&scratch.0).unwrap();
        assert!(File::open(scratch.0.join("lock")).unwrap().try_lock().is_err());
        let disk = first.disk();
        drop(first);
        assert_eq!(disk, DataDir::open(&scratch.0).unwrap().disk());
    }

    /// A disk that was replaced, or restored without its identity, must not vote as the old one.
    #[test]
    fn logs_without_identity_are_refused() {
        let scratch = Scratch::new("replaced");
        drop(DataDir::open(&scratch.0).unwrap());
        fs::remove_file(scratch.0.join("disk")).unwrap();
        assert!(matches!(DataDir::open(&scratch.0), Err(DataDirError::Inconsistent { .. })));
    }

    /// The directory of another program, such as a PGDATA, must stay as it is.
    #[test]
    fn first_start_needs_an_empty_directory() {
        let scratch = Scratch::new("full");
        fs::create_dir_all(scratch.0.join("lost+found")).unwrap();
        fs::write(scratch.0.join("PG_VERSION"), "17").unwrap();
        let error = DataDir::open(&scratch.0).err().unwrap().to_string();
        assert!(error.contains("PG_VERSION"), "{error}");
        assert!(!scratch.0.join("disk").exists());
        fs::remove_file(scratch.0.join("PG_VERSION")).unwrap();
        DataDir::open(&scratch.0).unwrap();
    }

    #[test]
    fn foreign_contents_are_refused() {
        let scratch = Scratch::new("foreign");
        let directory = DataDir::open(&scratch.0).unwrap();
        let log = LogId { cluster: pgtypes::ClusterId([1; 16]), branch: pgtypes::BranchId([2; 16]) };
        fs::create_dir_all(directory.log(log)).unwrap();
        assert_eq!(vec![log], directory.list_logs().unwrap());
        fs::create_dir_all(scratch.0.join("logs/lost+found/x")).unwrap();
        assert!(matches!(directory.list_logs(), Err(DataDirError::Inconsistent { .. })));
        drop(directory);
        for text in ["", "format = 2\ndisk = 00000000-0000-0000-0000-000000000000\n", "format = 1\ndisk = x\n"] {
            fs::write(scratch.0.join("disk"), text).unwrap();
            assert!(matches!(DataDir::open(&scratch.0), Err(DataDirError::Inconsistent { .. })), "{text:?}");
        }
    }
}
