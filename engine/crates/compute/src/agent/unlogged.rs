//! Decides when unlogged relations are kept and restored: as in stock PostgreSQL, they survive a clean stop and nothing else.

use std::{fs, sync::mpsc::sync_channel, time::Duration};

use backup::{Plan, UnloggedNote};
use compute_cache::{ChangedFile, KeptUnlogged, PagesCommand, unlogged_relations};
use compute_postgres::SharedBlocks;
use compute_proposer::{ElectedEvent, ThreadEnded};
use pgformat::{CHECKPOINT_BYTES, ControlFile, DatabaseState};
use pgtypes::Lsn;

use super::{Agent, AttemptError, Outcome, cold_start::AdvisoryUploader};

/// How long a promotion waits to learn whether the last primary has left unlogged relations.
const NOTE_WAIT_LIMIT: Duration = Duration::from_secs(5);
/// The bytes of a checkpoint record, without a page header within it, and with the two kinds of header.
const CHECKPOINT_SPANS: [u64; 3] = {
    let bytes = (24 + 2 + CHECKPOINT_BYTES as u64).next_multiple_of(8);
    [bytes, bytes + 24, bytes + 40]
};

impl Agent {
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

/// How long a promotion must wait for the last primary's files, if they may have a note of unlogged relations.
pub(super) fn note_wait_limit(elected: &ElectedEvent, blocks: &SharedBlocks) -> Option<Duration> {
    let last_record = elected.end_of_log.record_end.bytes_since(elected.end_of_log.record_start);
    (CHECKPOINT_SPANS.contains(&last_record) && !unlogged_relations(&blocks.map()).is_empty())
        .then_some(NOTE_WAIT_LIMIT)
}
