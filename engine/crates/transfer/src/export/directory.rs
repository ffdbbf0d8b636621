//! Writes the exported directory, except the pages of relations.

use std::{
    fs::{self, DirBuilder, File, OpenOptions, Permissions},
    io::{self, Write},
    os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt, PermissionsExt},
    path::{Path, PathBuf},
};

use backup::{Plan, RelationPages, SmallFile};
use wal::Fork;

use super::ExportError;
use crate::relations::BLOCK_BYTES;

/// PostgreSQL refuses to start in a directory that other users may read.
const DIRECTORY_MODE: u32 = 0o700;
const FILE_MODE: u32 = 0o600;
/// The permissions that PostgreSQL refuses: any for others, and write permission for the group (`PG_MODE_MASK_GROUP`,
/// `checkDataDir`).
const REFUSED_MODE: u32 = 0o027;

/// The target directory. If it is dropped before [`TargetDirectory::keep`], its content is deleted.
pub(super) struct TargetDirectory {
    path: PathBuf,
    /// Its permissions before the export; `None` if it did not exist.
    before: Option<Permissions>,
    is_kept: bool,
}

impl TargetDirectory {
    /// Creates the directory, or uses an existing empty one. Removes permissions of other users, as `initdb` does.
    pub(super) fn create(path: &Path) -> Result<TargetDirectory, ExportError> {
        let before = match DirBuilder::new().mode(DIRECTORY_MODE).create(path) {
            Ok(()) => None,
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Some(take_empty(path)?),
            Err(error) => return Err(ExportError::io(path)(error)),
        };
        Ok(TargetDirectory { path: path.to_owned(), before, is_kept: false })
    }

    /// Keeps the directory, since the export is complete.
    pub(super) fn keep(mut self) {
        self.is_kept = true;
    }
}

impl Drop for TargetDirectory {
    fn drop(&mut self) {
        if self.is_kept {
            return;
        }
        // Ignore errors here: another error is being reported already, and without pg_control PostgreSQL does not start on the
        // leftovers.
        let Some(before) = self.before.take() else {
            let _ = fs::remove_dir_all(&self.path);
            return;
        };
        for entry in fs::read_dir(&self.path).into_iter().flatten().flatten() {
            let _ = match entry.file_type() {
                Ok(kind) if kind.is_dir() => fs::remove_dir_all(entry.path()),
                _ => fs::remove_file(entry.path()),
            };
        }
        let _ = fs::set_permissions(&self.path, before);
    }
}

/// Gives an existing directory permissions that PostgreSQL accepts. Returns the earlier ones.
fn take_empty(path: &Path) -> Result<Permissions, ExportError> {
    if fs::read_dir(path).map_err(ExportError::io(path))?.next().is_some() {
        return Err(ExportError::NotEmpty(path.to_owned()));
    }
    let before = fs::metadata(path).map_err(ExportError::io(path))?.permissions();
    if before.mode() & REFUSED_MODE != 0 {
        fs::set_permissions(path, Permissions::from_mode(DIRECTORY_MODE)).map_err(ExportError::io(path))?;
    }
    Ok(before)
}

/// Writes directories, small files and WAL. Creates the relation files with their full length, but without pages.
pub(super) fn write_all_but_pages(root: &Path, plan: &Plan) -> Result<(), ExportError> {
    for directory in &plan.contents.directories {
        let path = root.join(directory);
        DirBuilder::new().mode(DIRECTORY_MODE).create(&path).map_err(ExportError::io(&path))?;
    }
    for file in &plan.contents.files {
        write_file(root, file)?;
    }
    for file in &plan.checkpoint.files {
        let path = root.join(&file.path);
        let wal = create(&path)?;
        wal.set_len(file.length).map_err(ExportError::io(&path))?;
        for piece in &file.pieces {
            wal.write_all_at(&piece.bytes, piece.offset).map_err(ExportError::io(&path))?;
        }
    }
    for file in &plan.contents.relations {
        let path = root.join(&file.path);
        create(&path)?.set_len(u64::from(file.blocks) * BLOCK_BYTES as u64).map_err(ExportError::io(&path))?;
    }
    Ok(())
}

/// Writes the free-space maps, a page at a time.
pub(super) fn write_free_space_maps(root: &Path, plan: &Plan) -> Result<(), ExportError> {
    for map in &plan.contents.maps.files {
        let path = root.join(map.path());
        let file = create(&path)?;
        pgformat::write_free_space(map.map.compact(), |page, offset| file.write_all_at(page, offset))
            .map_err(ExportError::io(&path))?;
    }
    Ok(())
}

/// Copies the init forks of unlogged relations to their main forks. The pages of the init forks must be written before.
pub(super) fn copy_init_forks(root: &Path, plan: &Plan) -> Result<(), ExportError> {
    for file in plan.contents.relations.iter().filter(|file| file.pages == RelationPages::CopyOfInit) {
        let init = plan
            .contents
            .relations
            .iter()
            .find(|init| (init.relation, init.fork, init.segment) == (file.relation, Fork::Init, file.segment))
            .unwrap_or_else(|| unreachable!("the plan copies an init fork that it has: {file:?}"));
        let path = root.join(&file.path);
        fs::copy(root.join(&init.path), &path).map_err(ExportError::io(&path))?;
    }
    Ok(())
}

pub(super) fn write_file(root: &Path, file: &SmallFile) -> Result<(), ExportError> {
    let path = root.join(&file.path);
    create(&path)?.write_all(&file.contents).map_err(ExportError::io(&path))
}

fn create(path: &Path) -> Result<File, ExportError> {
    OpenOptions::new().write(true).create_new(true).mode(FILE_MODE).open(path).map_err(ExportError::io(path))
}

/// Makes a directory with all its content durable.
pub(super) fn sync_tree(path: &Path) -> Result<(), ExportError> {
    for entry in fs::read_dir(path).map_err(ExportError::io(path))? {
        let entry = entry.map_err(ExportError::io(path))?;
        let below = entry.path();
        if entry.file_type().map_err(ExportError::io(&below))?.is_dir() {
            sync_tree(&below)?;
        } else {
            sync(&below)?;
        }
    }
    sync(path)
}

fn sync(path: &Path) -> Result<(), ExportError> {
    File::open(path).and_then(|file| file.sync_all()).map_err(ExportError::io(path))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression: `mkdir` makes a directory that others may read. PostgreSQL refused to start in it, so the export was useless.
    #[test]
    fn exported_directory_has_permissions_that_postgresql_accepts() {
        let path = std::env::temp_dir().join(format!("lakebase-export-target-{}", std::process::id()));
        let mode = || fs::metadata(&path).unwrap().permissions().mode() & 0o777;
        fs::create_dir(&path).unwrap();
        for (before, during) in [(0o755, 0o700), (0o770, 0o700), (0o750, 0o750), (0o700, 0o700)] {
            fs::set_permissions(&path, Permissions::from_mode(before)).unwrap();

            let target = TargetDirectory::create(&path).unwrap();

            assert_eq!(during, mode(), "{before:o}");
            fs::write(path.join("file"), "an export that fails").unwrap();
            drop(target);
            assert_eq!(before, mode(), "as it was before");
            assert_eq!(0, fs::read_dir(&path).unwrap().count());
        }
        fs::set_permissions(&path, Permissions::from_mode(0o755)).unwrap();
        TargetDirectory::create(&path).unwrap().keep();
        assert_eq!(0o700, mode());
        fs::remove_dir(&path).unwrap();
    }
}
