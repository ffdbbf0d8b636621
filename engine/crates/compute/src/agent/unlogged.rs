//! Decides when unlogged relations are kept and restored: as in stock PostgreSQL, they survive a clean stop and nothing else.

use std::{
    fs::{self, File},
    os::unix::fs::FileExt,
    path::Path,
    sync::mpsc::sync_channel,
    time::{Duration, Instant},
};

use backup::{Plan, UnloggedNote};
use compute_cache::{ChangedFile, KeptUnlogged, PagesCommand, unlogged_relations};
use compute_postgres::{FileRights, SharedBlocks};
use compute_proposer::{ElectedEvent, ThreadEnded};
use pgformat::{CHECKPOINT_BYTES, ControlFile, DatabaseState};
use pgtypes::Lsn;
use vfs_abi::blocks::BLOCK_BYTES;

use super::{Agent, AttemptError, Outcome, cold_start::AdvisoryUploader};

/// How long a promotion waits to learn whether the last primary has left unlogged relations.
const NOTE_WAIT_LIMIT: Duration = Duration::from_secs(5);
/// The pause after a look for unlogged rows, in multiples of its duration. A look at a million files takes milliseconds.
const LOOK_PAUSE_FACTOR: u32 = 100;
/// The end of a sequence's page: its special space, with `SEQ_MAGIC`.
const SEQUENCE_END: [u8; 8] = 0x1717_u64.to_le_bytes();
/// The bytes of a checkpoint record, without a page header within it, and with the two kinds of header.
const CHECKPOINT_SPANS: [u64; 3] = {
    let bytes = (24 + 2 + CHECKPOINT_BYTES as u64).next_multiple_of(8);
    [bytes, bytes + 24, bytes + 40]
};

impl Agent {
    /// Shows in the status whether the writer has unlogged rows, if that is `due`. The operator then stops it cleanly.
    pub(super) fn report_unlogged_rows(&self, due: &mut Instant) {
        let began = Instant::now();
        let Some(blocks) = self.status.cache().blocks().filter(|_| *due <= began) else { return };
        let relations = unlogged_relations(&blocks.map());
        let found = !relations.is_empty() && {
            let (base, _rights) = (self.data_dir.pgdata().join("base"), FileRights::of(self.settings.user.as_ref()));
            relations.iter().any(|(database, relation)| has_rows(&base.join(format!("{database}/{relation}"))))
        };
        self.status.fields().has_unlogged_rows = found;
        *due = began + began.elapsed() * LOOK_PAUSE_FACTOR;
    }

    /// The counter of unlogged pages, if `pg_control` says that PostgreSQL is shut down. It also says so after a start that has
    /// failed before it could change a relation.
    pub(super) fn unlogged_lsn_if_shut_down(&self) -> Option<Lsn> {
        let control = ControlFile::parse(&fs::read(self.data_dir.pgdata().join("global/pg_control")).ok()?).ok()?;
        (control.state == DatabaseState::ShutDown).then_some(control.unlogged_lsn)
    }

    /// Stores the unlogged relations of a PostgreSQL that is shut down, for the writer that continues the log at `end`.
    pub(super) fn keep_unlogged(
        &mut self,
        uploader: &mut AdvisoryUploader,
        end: Lsn,
        unlogged_lsn: Lsn,
    ) -> Result<(), ThreadEnded> {
        let (reply, answer) = sync_channel(1);
        self.send_to_pages(PagesCommand::KeepUnlogged {
            at: (self.settings.config.log_id(), end),
            unlogged_lsn,
            reply,
        })?;
        let trouble = match self.wait_for_upload(&answer, None).map_err(|_| ThreadEnded)? {
            Ok(None) => return Ok(()),
            Ok(Some(note)) => self.upload_at_end(uploader, vec![ChangedFile::of_unlogged(&note)])?,
            Err(error) => Some(error.to_string()),
        };
        match trouble {
            None => tracing::info!("unlogged tables are saved for the next start"),
            Some(why) => tracing::warn!("unlogged tables are empty at the next start, as after a crash: {why}"),
        }
        Ok(())
    }

    /// The unlogged relations that the last writer has left at the end of the log.
    pub(super) fn fetch_unlogged(
        &mut self,
        plan: &Plan,
        elected: &ElectedEvent,
    ) -> Result<Result<Option<KeptUnlogged>, Outcome>, AttemptError> {
        let note = UnloggedNote::among(&plan.contents.files, self.settings.config.log_id(), plan.begin());
        let Some(note) = note else { return Ok(Ok(None)) };
        let fetched = self.ask_until_answered(elected, |reply| PagesCommand::FetchUnlogged { note, reply })?;
        if matches!(fetched, Ok(None)) {
            tracing::warn!("unlogged tables are empty, as after a crash: their scratch objects are missing or damaged");
        }
        Ok(fetched)
    }
}

/// Whether the unlogged relation with this main fork is a table with pages, or a sequence. Only shared buffers know whether a
/// sequence was used.
fn has_rows(main: &Path) -> bool {
    let init = main.with_file_name(format!("{}_init", main.file_name().unwrap_or_default().display()));
    let bytes = |path: &Path| fs::symlink_metadata(path).map(|found| found.len());
    let page_end = |path: &Path| {
        let mut end = [0; SEQUENCE_END.len()];
        File::open(path).and_then(|file| file.read_exact_at(&mut end, BLOCK_BYTES - SEQUENCE_END.len() as u64)).ok()?;
        (end != [0; SEQUENCE_END.len()]).then_some(end)
    };
    match (bytes(&init), bytes(main)) {
        // Only the init fork of a table is empty.
        (Ok(0), Ok(main_bytes)) => main_bytes > 0,
        // A sequence, or an empty index. If neither page is on the local disk, it may be a sequence.
        (Ok(BLOCK_BYTES), Ok(BLOCK_BYTES)) => {
            page_end(&init).or_else(|| page_end(main)).is_none_or(|end| end == SEQUENCE_END)
        }
        _ => false,
    }
}

/// How long a promotion must wait for the last primary's files, if they may have a note of unlogged relations.
pub(super) fn note_wait_limit(elected: &ElectedEvent, blocks: &SharedBlocks) -> Option<Duration> {
    let last_record = elected.end_of_log.record_end.bytes_since(elected.end_of_log.record_start);
    (CHECKPOINT_SPANS.contains(&last_record) && !unlogged_relations(&blocks.map()).is_empty())
        .then_some(NOTE_WAIT_LIMIT)
}
