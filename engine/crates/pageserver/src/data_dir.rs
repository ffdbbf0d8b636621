//! The data directory: its lock, the shard that it belongs to, and its layer files (`docs/formats/disk-layout.md`).
//!
//! Its contents can be restored from object storage and the safekeepers: safekeepers keep the WAL of layers that are not uploaded
//! yet. Used at the start, before the core runs, so its calls may block.

use std::{
    fs::{self, File},
    io,
    os::unix::ffi::OsStrExt,
    path::{Path, PathBuf},
};

use layers::{LayerId, ShardGeneration, ShardId};
use member_files::{DataDirError, create_directory, sync_directory, write_durably};
use pgtypes::{BranchId, LogId};
use remote_storage::ClaimNonce;

/// Version of the directory's layout that this program reads and writes.
const FORMAT: u32 = 1;

/// Suffix of a finished layer file.
const LAYER: &str = ".layer";
/// Suffix of a layer file that is being written or fetched.
const UNFINISHED: &str = ".unfinished";

/// An opened and locked data directory.
#[derive(Debug)]
pub struct DataDir {
    root: PathBuf,
    branch: BranchId,
    /// Holds the lock until the process stops.
    _lock: File,
}

/// The claim on the shard, as this disk stores it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Claim {
    /// Generation of the owner.
    pub generation: ShardGeneration,
    /// Nonce of the claim. The claim in object storage has the same one if this disk made it.
    pub nonce: ClaimNonce,
    /// Number of earlier starts of the process with this generation.
    pub life: u64,
}

/// Layer numbers that are set aside for each life of an owner. Each compaction reserves a million.
const NUMBERS_OF_A_LIFE: u64 = 1 << 40;

impl Claim {
    /// The first layer number of this life. No layer of an earlier life, whose uploads may still arrive, can have it.
    pub fn first_number(&self) -> u64 {
        (self.life * NUMBERS_OF_A_LIFE).max(1)
    }

    fn parse(text: &str) -> Option<Claim> {
        let mut words = text.split_ascii_whitespace();
        let mut word = || words.next();
        let (generation, nonce, life) = (word()?.parse().ok()?, word()?.parse().ok()?, word()?.parse().ok()?);
        // The numbers of 2^24 lives would exceed 64 bits.
        let is_sound = words.next().is_none() && life < 1 << 24;
        is_sound.then_some(Claim { generation: ShardGeneration(generation), nonce, life })
    }
}

impl DataDir {
    /// Opens the directory `root` for a shard. Creates it if it is missing, and marks an empty one as the shard's.
    ///
    /// # Errors
    /// [`DataDirError`]; nothing was changed except that missing directories were created.
    pub fn open(root: &Path, log: LogId, shard: ShardId) -> Result<Self, DataDirError> {
        create_directory(root)?;
        let lock = member_files::lock(root)?;
        let owner_path = root.join("shard");
        let owner = format!("format = {FORMAT}\nlog = {log}\nshard = {}\n", shard.0);
        match fs::read_to_string(&owner_path) {
            Ok(text) if text == owner => {}
            Ok(text) => {
                let reason =
                    format!("this is shard {} of log {log}, in format {FORMAT}; the directory says {text:?}", shard.0);
                return Err(DataDirError::Inconsistent { path: owner_path, reason });
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                if let Some(foreign) = foreign(root).map_err(DataDirError::io(root, "list"))? {
                    let reason = format!("holds other files ({foreign}): data_dir must be empty at the first start");
                    return Err(DataDirError::Inconsistent { path: root.to_owned(), reason });
                }
                write_durably(root, "shard", &owner).map_err(DataDirError::io(&owner_path, "write"))?;
            }
            Err(error) => return Err(DataDirError::io(&owner_path, "read")(error)),
        }
        let layers = root.join("layers");
        create_directory(&layers)?;
        sync_directory(root).map_err(DataDirError::io(root, "sync"))?;
        Ok(Self { root: root.to_owned(), branch: log.branch, _lock: lock })
    }

    /// Directory of the layer files.
    pub fn layers(&self) -> LayerDirectory {
        LayerDirectory { path: self.root.join("layers"), branch: self.branch }
    }

    /// The claim that this disk stored last.
    ///
    /// # Errors
    /// The file `generation` cannot be read, or its contents are invalid.
    pub fn claim(&self) -> Result<Option<Claim>, DataDirError> {
        let path = self.root.join("generation");
        match fs::read_to_string(&path) {
            Ok(text) => match Claim::parse(&text) {
                Some(claim) => Ok(Some(claim)),
                None => {
                    let reason = format!(
                        "{text:?} is no generation, nonce and life: empty the directory, and give the shard a higher generation"
                    );
                    Err(DataDirError::Inconsistent { path, reason })
                }
            },
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(DataDirError::io(&path, "read")(error)),
        }
    }

    /// Stores the claim of this disk. If the disk is full, removes layer files to make room: all of them can be restored, and a
    /// server that cannot start would never free space.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn set_claim(&self, claim: &Claim) -> Result<(), DataDirError> {
        let Claim { generation, nonce, life } = claim;
        let text = format!("{} {nonce} {life}\n", generation.0);
        let is_full =
            |error: &io::Error| matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded);
        loop {
            match write_durably(&self.root, "generation", &text) {
                Err(error) if is_full(&error) && self.give_up_a_layer() => {}
                written => return written.map_err(DataDirError::io(&self.root.join("generation"), "write")),
            }
        }
    }

    /// Removes one layer file, finished or not; `false` if there is none.
    fn give_up_a_layer(&self) -> bool {
        let files = fs::read_dir(self.layers().path).into_iter().flatten().flatten();
        let is_ours = |name: &str| layer_of_name(name, self.branch).is_some() || is_unfinished(name, self.branch);
        let mut ours = files.filter(|file| file.file_name().to_str().is_some_and(is_ours));
        ours.any(|file| fs::remove_file(file.path()).is_ok())
    }

    pub fn remove_layer(&self, layer: LayerId) -> Result<(), DataDirError> {
        let path = self.layers().file(layer);
        fs::remove_file(&path).map_err(DataDirError::io(&path, "remove"))
    }

    /// Lists the layer files with their lengths. Removes unfinished ones.
    ///
    /// # Errors
    /// The directory cannot be read, or a file cannot be removed.
    pub fn take_stock(&self) -> Result<Vec<(LayerId, u64)>, DataDirError> {
        let directory = self.layers().path;
        let mut found = Vec::new();
        for entry in fs::read_dir(&directory).map_err(DataDirError::io(&directory, "list"))? {
            let path = entry.map_err(DataDirError::io(&directory, "list"))?.path();
            let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
            match layer_of_name(name, self.branch) {
                Some(id) => {
                    let bytes = fs::metadata(&path).map_err(DataDirError::io(&path, "stat"))?.len();
                    found.push((id, bytes));
                }
                // A file that was being written or fetched. On NFS, also a file that was removed while it was open before the
                // machine failed.
                None if is_unfinished(name, self.branch) || name.starts_with(".nfs") => {
                    fs::remove_file(&path).map_err(DataDirError::io(&path, "remove"))?;
                }
                None => {
                    let reason = "not a layer file: somebody else writes to this directory".to_owned();
                    return Err(DataDirError::Inconsistent { path, reason });
                }
            }
        }
        Ok(found)
    }
}

/// The directory of layer files, and their names.
#[derive(Clone, Debug)]
pub struct LayerDirectory {
    pub path: PathBuf,
    /// The shard's branch. The names of other branches' layers begin with their branch.
    pub branch: BranchId,
}

impl LayerDirectory {
    /// Path of a layer's file.
    pub fn file(&self, id: LayerId) -> PathBuf {
        let prefix = if id.branch == self.branch { String::new() } else { format!("{}_", id.branch) };
        self.path.join(format!("{prefix}{:08x}-{:016x}-{:016x}{LAYER}", id.shard.0, id.generation.0, id.number))
    }

    /// Path of a layer's file while it is incomplete.
    pub fn unfinished(&self, id: LayerId) -> PathBuf {
        let mut path = self.file(id).into_os_string();
        path.push(UNFINISHED);
        path.into()
    }
}

/// Whether this is the name of a layer file with a further suffix, as all writers of unfinished files use it.
fn is_unfinished(name: &str, own: BranchId) -> bool {
    let end = name.find(LAYER).map_or(0, |at| at + LAYER.len());
    end < name.len() && layer_of_name(&name[..end], own).is_some()
}

fn layer_of_name(name: &str, own: BranchId) -> Option<LayerId> {
    let (branch, name) = match name.split_once('_') {
        Some((other, name)) => (other.parse().ok().filter(|other| *other != own)?, name),
        None => (own, name),
    };
    let mut parts = name.strip_suffix(LAYER)?.split('-');
    let mut hexadecimal = |digits: usize| {
        let part = parts.next().filter(|part| part.len() == digits)?;
        part.bytes().all(|byte| byte.is_ascii_hexdigit()).then(|| u64::from_str_radix(part, 16).ok())?
    };
    let shard = ShardId(hexadecimal(8)? as u32);
    let generation = ShardGeneration(hexadecimal(16)?);
    let number = hexadecimal(16)?;
    parts.next().is_none().then_some(LayerId { branch, shard, generation, number })
}

/// Name of a file that does not belong to a page server, if there is one: the directory is used for something else.
fn foreign(root: &Path) -> io::Result<Option<String>> {
    for entry in fs::read_dir(root)? {
        let name = entry?.file_name().to_string_lossy().into_owned();
        // These remain from a first start that was interrupted, or belong to the file system.
        if !["lock", "shard.new", "layers", "lost+found"].contains(&name.as_str()) {
            return Ok(Some(name));
        }
    }
    Ok(None)
}

/// Free bytes of the file system that has `path`, for a process without privileges.
///
/// # Errors
/// Those of `statvfs(3)`.
pub fn free_bytes(path: &Path) -> io::Result<u64> {
    let path = std::ffi::CString::new(path.as_os_str().as_bytes())?;
    let mut figures = std::mem::MaybeUninit::<libc::statvfs>::uninit();
    // SAFETY: the path is zero-terminated, a successful call has written `figures`, and the call keeps neither pointer.
    let figures = unsafe {
        if libc::statvfs(path.as_ptr(), figures.as_mut_ptr()) != 0 {
            return Err(io::Error::last_os_error());
        }
        figures.assume_init()
    };
    Ok(figures.f_bavail * figures.f_frsize)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// After a return to an older engine the error names the expected format, and the directory stays unchanged.
    #[test]
    fn directory_of_another_format_or_shard_is_refused() {
        let root = std::env::temp_dir().join(format!("pageserver-data-dir-{}", std::process::id()));
        let log: LogId = "11111111-1111-1111-1111-111111111111/22222222-2222-2222-2222-222222222222".parse().unwrap();
        let open = |shard| DataDir::open(&root, log, ShardId(shard));
        let first = open(7).unwrap();
        assert!(File::open(root.join("lock")).unwrap().try_lock().is_err());
        assert_eq!(None, first.claim().unwrap());
        fs::write(root.join("generation"), "5\n").unwrap();
        assert!(first.claim().unwrap_err().to_string().contains("generation"));
        drop(first);
        let refused = open(8).unwrap_err().to_string();
        assert!(refused.contains("this is shard 8") && refused.contains("shard = 7"), "{refused}");
        let path = root.join("shard");
        let text = fs::read_to_string(&path).unwrap().replace("format = 1", "format = 2");
        fs::write(&path, &text).unwrap();
        let refused = open(7).unwrap_err().to_string();
        assert!(refused.contains("in format 1") && refused.contains("format = 2"), "{refused}");
        assert_eq!(text, fs::read_to_string(&path).unwrap());
        fs::remove_dir_all(&root).unwrap();
    }

    /// On NFS a removed file that was open stays as `.nfs…` when the machine fails. A page server then refused its own directory.
    #[test]
    fn nfs_leftovers_of_removed_layers_are_accepted() {
        let root = std::env::temp_dir().join(format!("pageserver-nfs-{}", std::process::id()));
        let log = "11111111-1111-1111-1111-111111111111/22222222-2222-2222-2222-222222222222".parse().unwrap();
        let directory = DataDir::open(&root, log, ShardId(7)).unwrap();
        let removed = directory.layers().path.join(".nfs000000000012a4f200000007");
        fs::write(&removed, "a layer").unwrap();
        assert!(directory.take_stock().unwrap().is_empty());
        assert!(!removed.exists());
        fs::remove_dir_all(&root).unwrap();
    }

    #[test]
    fn each_life_has_its_own_layer_numbers() {
        let claim = Claim { generation: ShardGeneration(5), nonce: ClaimNonce(0xF0), life: 3 };
        assert_eq!(Some(claim), Claim::parse("5 00000000000000f0 3\n"));
        assert_eq!(1, Claim { life: 0, ..claim }.first_number());
        assert!(Claim { life: 2, ..claim }.first_number() + NUMBERS_OF_A_LIFE <= claim.first_number());
        assert!(Claim { life: (1 << 24) - 1, ..claim }.first_number() <= u64::MAX - NUMBERS_OF_A_LIFE + 1);
        for text in ["", "5", "5 f0", "5 f0 x", "5 f0 3 4", "5 f0 16777216"] {
            assert_eq!(None, Claim::parse(text), "{text}");
        }
    }

    #[test]
    fn layer_file_names_round_trip() {
        let (own, other) = (BranchId([0x11; 16]), BranchId([0x22; 16]));
        let directory = LayerDirectory { path: "/d".into(), branch: own };
        for (branch, prefix) in [(own, ""), (other, "22222222-2222-2222-2222-222222222222_")] {
            let id = LayerId { branch, shard: ShardId(0xABC), generation: ShardGeneration(7), number: u64::MAX };
            let name = format!("{prefix}00000abc-0000000000000007-ffffffffffffffff.layer");
            assert_eq!(Path::new("/d").join(&name), directory.file(id));
            assert_eq!(Some(id), layer_of_name(&name, own));
            for ending in [".unfinished", ".0123456789abcdef.incoming"] {
                let name = format!("{name}{ending}");
                assert!(is_unfinished(&name, own) && layer_of_name(&name, own).is_none(), "{name}");
            }
        }
        for name in ["", "a.layer", "00000abc-7-1.layer", "+0000abc-0000000000000007-ffffffffffffffff.layer"] {
            assert_eq!(None, layer_of_name(name, own), "{name}");
            assert!(!is_unfinished(name, own), "{name}");
        }
    }
}
