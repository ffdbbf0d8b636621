//! The export for a major upgrade: only the files that `pg_upgrade` reads get their pages.
//!
//! All others stay sparse *stubs* of their true length, with mode 000, so that a read is an error and never zeros. Read next:
//! `import/changes.rs`, which takes the result back.

use std::{
    collections::BTreeSet,
    fs::{self, Permissions},
    os::unix::fs::PermissionsExt,
    path::PathBuf,
};

use backup::{Plan, RelationFile, RelationPages};
use layers::{Key, KeyKind, Metadata};
use pageclient::PageClient;
use pgformat::{ControlFile, heap_rows, mapped_files};
use pgtypes::{Lsn, PgMajor};
use shard::SlruPages;
use wal::Fork;

use super::{DEADLINE, Export, ExportError, directory, fetch_files, fetch_slrus, plan_at, run_with, slru_pages_of};
use crate::{
    progress::Progress,
    relations::{BLOCK_BYTES, ForkFiles},
    slru_files::{SlruDigests, slru_digests},
};

/// Lower OIDs and file numbers are those of `initdb` (`FirstNormalObjectId`).
const FIRST_NORMAL_OID: u32 = 16_384;
const PG_CLASS: u32 = 1259;
/// `pg_largeobject` and its index hold users' data, and `pg_upgrade` links them like a table.
const LARGE_OBJECTS: [u32; 2] = [2613, 2683];
/// Offset of `relfilenode` in a row of `pg_class`.
const RELFILENODE: usize = 88;

/// Offset of `relkind` in such a row.
const fn relkind(major: PgMajor) -> usize {
    match major {
        PgMajor::V17 => 115,
        PgMajor::V18 => 119,
    }
}

/// What the lakebase had at the exported position.
#[derive(Clone, Debug)]
pub struct ExportedCatalogs {
    pub directory: PathBuf,
    pub at: Lsn,
    pub control: ControlFile,
    /// All values of metadata, sorted by their keys.
    pub metadata: Vec<(Key, Vec<u8>)>,
    pub slru_pages: SlruPages,
    /// The SLRU files as they were exported: `pg_upgrade` starts a server on them.
    pub slru_digests: SlruDigests,
    pub forks: Vec<ForkFiles>,
    /// The number of pages that were fetched.
    pub pages: u64,
}

/// Files by their database and number.
type Files = BTreeSet<(u32, u32)>;

/// Like [`super::run`], but fetches only catalogs, sequences and init forks, and makes nothing durable.
///
/// # Errors
/// See [`ExportError`].
pub async fn run_for_catalogs(export: &Export, progress: &dyn Progress) -> Result<ExportedCatalogs, ExportError> {
    run_with(export, progress, async |client, at| write(export, client, at, progress).await).await
}

async fn write(
    export: &Export,
    client: &PageClient,
    at: Lsn,
    progress: &dyn Progress,
) -> Result<ExportedCatalogs, ExportError> {
    let mut metadata = client.metadata_with_slru_lists(at, driver::now().after(DEADLINE)).await?.values;
    let (plan, lengths) = plan_at(export, client, at, metadata.clone()).await?;
    directory::write_all_but_pages(&export.to, &plan)?;
    fetch_slrus(export, client, (&plan, at), progress).await?;
    let slru_pages = slru_pages_of(&metadata)?;
    metadata.retain(|(key, _)| !matches!(key.kind(), Ok(KeyKind::Slru(..))));
    let root = export.to.clone();
    let slru_digests = driver::unblock(move || slru_digests(&root)).await?;
    let is_among =
        |files: &Files, file: &RelationFile| files.contains(&(file.relation.database, file.relation.relation));

    // A catalog that was rewritten has a number like that of a table. Only the maps and `pg_class` tell them apart.
    let mapped = mapped(&metadata, |_| true);
    let mut pages = fetch_files(export, client, (&plan, &lengths), |file| is_among(&mapped, file), progress).await?;
    let listed = listed_in_pg_class(export, &plan, &self::mapped(&metadata, |oid| oid == PG_CLASS))?;
    let is_rest =
        |file: &RelationFile| !is_among(&mapped, file) && (is_among(&listed, file) || file.fork == Fork::Init);
    pages += fetch_files(export, client, (&plan, &lengths), is_rest, progress).await?;

    directory::copy_init_forks(&export.to, &plan)?;
    let is_stub =
        |file: &&RelationFile| file.pages == RelationPages::Service && !is_among(&mapped, file) && !is_rest(file);
    for path in plan.contents.relations.iter().filter(is_stub).map(|file| export.to.join(&file.path)) {
        fs::set_permissions(&path, Permissions::from_mode(0o000)).map_err(ExportError::io(&path))?;
    }
    directory::write_file(&export.to, &plan.contents.control_file())?;
    let forks = lengths.forks.iter().map(|it| ForkFiles { relation: it.relation, fork: it.fork, blocks: it.blocks });
    let (directory, control) = (export.to.clone(), plan.contents.control);
    Ok(ExportedCatalogs { directory, at, control, metadata, slru_pages, slru_digests, forks: forks.collect(), pages })
}

/// The files of the wanted catalogs among those that the relation maps have.
fn mapped(metadata: &[(Key, Vec<u8>)], is_wanted: impl Fn(u32) -> bool) -> Files {
    let mut files = Files::new();
    for (key, map) in metadata {
        if let Ok(KeyKind::Metadata(Metadata::RelationMap { database, .. })) = key.kind() {
            files.extend(mapped_files(map).filter(|(oid, _)| is_wanted(*oid)).map(|(_, file)| (database, file)));
        }
    }
    files
}

/// The files of catalogs and sequences. Dead rows count, too: at worst a file is fetched in vain.
fn listed_in_pg_class(export: &Export, plan: &Plan, pg_classes: &Files) -> Result<Files, ExportError> {
    let number = |row: &[u8], at: usize| row.get(at..)?.first_chunk().copied().map(u32::from_le_bytes);
    let relkind = relkind(plan.contents.control.major);
    let mut files = Files::new();
    for file in &plan.contents.relations {
        let database = file.relation.database;
        if file.fork != Fork::Main || !pg_classes.contains(&(database, file.relation.relation)) {
            continue;
        }
        let path = export.to.join(&file.path);
        let bytes = fs::read(&path).map_err(ExportError::io(&path))?;
        let is_read = |row: &&[u8]| {
            let is_catalog = number(row, 0).is_some_and(|oid| oid < FIRST_NORMAL_OID && !LARGE_OBJECTS.contains(&oid));
            is_catalog || row.get(relkind) == Some(&b'S')
        };
        let rows = bytes.chunks(BLOCK_BYTES).flat_map(heap_rows).filter(is_read);
        files.extend(rows.filter_map(|row| Some((database, number(row, RELFILENODE)?))));
    }
    Ok(files)
}
