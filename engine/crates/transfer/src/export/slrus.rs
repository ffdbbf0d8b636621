//! Copies the files of `pg_xact`, `pg_multixact` and `pg_commit_ts` from page servers, a few at a time: they may have gigabytes.

use backup::{Plan, SlruFile, SmallFile};
use futures_util::{StreamExt, TryStreamExt, stream};
use metadata::SLRU_PAGE_BYTES;
use pageclient::{BlockRead, PageClient};
use pgtypes::Lsn;

use super::{DEADLINE, Export, ExportError, directory::write_file};
use crate::progress::Progress;

/// Files that are copied without a report of their progress: 64 MiB.
const QUIET_FILES_MAX: usize = 256;

/// Writes the SLRU files that the plan has no contents for, as of `at`.
///
/// # Errors
/// A page is missing, a file cannot be written, or the user interrupts.
pub(super) async fn fetch_slrus(
    export: &Export,
    client: &PageClient,
    (plan, at): (&Plan, Lsn),
    progress: &dyn Progress,
) -> Result<(), ExportError> {
    let files = &plan.contents.slru_files;
    let is_reported = files.len() > QUIET_FILES_MAX;
    if is_reported {
        progress.begin("transaction status", files.iter().map(SlruFile::bytes).sum());
    }
    let copy = async |file: &SlruFile| {
        if progress.is_interrupted() {
            return Err(ExportError::Interrupted);
        }
        let mut contents = file.local_contents();
        for run in file.absent_runs() {
            let first = file.first_page();
            let read = BlockRead::of_slru(file.slru, first + run.start..first + run.end, at);
            let pages = client.get_pages(&read, driver::now().after(DEADLINE)).await?.bytes;
            contents[run.start as usize * SLRU_PAGE_BYTES..][..pages.len()].copy_from_slice(&pages);
        }
        if is_reported {
            progress.advance(file.bytes());
        }
        write_file(&export.to, &SmallFile { path: file.path(), contents })
    };
    stream::iter(files).map(copy).buffer_unordered(export.requests_max).try_collect().await
}
