//! Lets the history pass the last write of a log, and has PostgreSQL remove the WAL before it (`docs/internals/erasure.md`).
//!
//! The open segment is never removed, and the history begins at the end of a transaction. So the writer *closes* its WAL: it
//! switches to a new segment, and ends an empty transaction there. The log itself shows whether that is due, so a new writer
//! needs nothing from the one before.

use std::{
    fs,
    path::Path,
    sync::{Arc, Mutex, PoisonError},
    thread,
    time::{Duration, Instant},
};

use compute_postgres::{
    FileRights, Superuser, User,
    session::{SessionError, number, text},
};
use compute_proposer::{Greeting, ProposerView, fetch_tail};
use member_files::erasure_deadline;
use pgtypes::{FrameSummary, Lsn};
use wal::{PageHeader, RecordInfo, Scanner, page_flags, page_header_bytes, rmgr, xlog_info};

use super::Agent;
use crate::routes::ClosingReply;

/// Looks within the erasure deadline: one in three hours.
const LOOKS: u32 = 8;
/// The first look comes this many times sooner than the deadline, after ten minutes, so that restarts do not put it off for ever.
/// So does the next one after a failure.
const SOONER: u32 = 144;
/// The size of the segments of safekeepers and of their archive. PostgreSQL's may be smaller or larger.
const STORED_SEGMENT_BYTES: u64 = 16 << 20;
/// PostgreSQL's smallest segments have 1 MiB.
const SWITCHES_MAX: u64 = STORED_SEGMENT_BYTES >> 20;
/// An open segment with more WAL is closed unread. A start and a stop write some 500 bytes.
const READ_BYTES_MAX: u64 = 1 << 20;
/// The length of a commit that names its database and nothing else. A record that has a page or drops a relation is longer.
const BARE_RECORD_BYTES_MAX: u32 = 46;
/// How long each statement may take. A longer checkpoint goes on.
const STATEMENT_LIMIT: Duration = Duration::from_secs(60);

/// A parameter of the lakehouse's replica, whose `wal_keep_size` no user has asked for: how long it needs WAL, in milliseconds.
pub(super) const KEEP_MS: &str = "lakebase.wal_keep_ms";

/// An abort has a time like a commit, but is no change that a logical slot would have to confirm before an upgrade.
const ABORT: &str = "begin; select pg_current_xact_id()::text; rollback";
const SWITCH: &str = "select pg_switch_wal()::text; select (pg_current_wal_insert_lsn() - '0/0')::text";

/// Finds a segment that neither a slot nor `wal_keep_size` keeps. An idle PostgreSQL makes no checkpoint that would remove it.
const UNNEEDED_SEGMENT: &str = "
    select name from pg_ls_waldir(), lateral (select least(
        (select min(restart_lsn) from pg_replication_slots),
        pg_current_wal_insert_lsn() - least(pg_size_bytes(current_setting('wal_keep_size')), pg_current_wal_insert_lsn() - '0/1')
    )) as kept (lsn)
    where name ~ '^[0-9A-F]{24}$' and substr(name, 9) collate \"C\" < substr(pg_walfile_name(lsn), 9)
    limit 1";

/// When the agent next looks at the WAL of a running PostgreSQL.
pub(super) struct WalClosing {
    due: Instant,
    /// Whether the last look has failed. Locked during a look.
    has_failed: Arc<Mutex<bool>>,
}

impl WalClosing {
    pub(super) fn new() -> Self {
        Self { due: Instant::now() + erasure_deadline() / SOONER, has_failed: Arc::default() }
    }

    /// Whether to look now, and takes it that the caller then does.
    fn begin_look(&mut self) -> bool {
        let (now, Ok(mut has_failed)) = (Instant::now(), self.has_failed.try_lock()) else { return false };
        if std::mem::take(&mut *has_failed) {
            self.due = now + erasure_deadline() / SOONER;
        }
        let is_due = self.due <= now;
        if is_due {
            self.due = now + erasure_deadline() / LOOKS;
        }
        is_due
    }

    /// Runs `look` on a thread, after any look that is still running.
    fn spawn(&self, look: impl FnOnce() -> Result<(), SessionError> + Send + 'static, reply: Option<ClosingReply>) {
        let has_failed = self.has_failed.clone();
        let run = move || {
            let mut has_failed = has_failed.lock().unwrap_or_else(PoisonError::into_inner);
            // No warning: each stop and each failover can end a look.
            let result = look().inspect_err(|error| tracing::info!(%error, "old WAL stays for now"));
            *has_failed = result.is_err();
            let _caller_gone = reply.map(|reply| reply.send(result.map_err(|error| error.to_string())));
        };
        if let Err(error) = thread::Builder::new().name("wal-closing".to_owned()).spawn(run) {
            tracing::warn!(%error, "no thread to close the WAL");
        }
    }
}

impl Agent {
    /// Looks at the writer's WAL if that is due, and if commits can return.
    pub(super) fn close_wal_when_due(&self, closing: &mut WalClosing, segment_bytes: u64) {
        let proposer = self.status.proposer();
        if proposer.has_quorum() && !proposer.lacks_stream_lease() && closing.begin_look() {
            self.close_wal(closing, segment_bytes, None);
        }
    }

    /// Closes the writer's WAL in the background, unless it is closed.
    pub(super) fn close_wal(&self, closing: &WalClosing, segment_bytes: u64, reply: Option<ClosingReply>) {
        let look = Look {
            superuser: self.superuser(),
            proposer: self.status.proposer().clone(),
            safekeepers: self.holders_first(&[]).map(|safekeeper| safekeeper.append.to_string()).collect(),
            greeting: self.greeting(),
            segment_bytes,
        };
        closing.spawn(move || look.run(), reply);
    }

    /// If that is due, asks a replica for a restartpoint, whatever its `checkpoint_timeout` is, and removes its expired WAL.
    pub(super) fn remove_replayed_wal_when_due(&self, closing: &mut WalClosing) {
        if closing.begin_look() {
            let (superuser, pgdata, user) = (self.superuser(), self.data_dir.pgdata(), self.settings.user.clone());
            let keep_ms = self.settings.config.postgres.parameters.get(KEEP_MS).and_then(|ms| ms.parse().ok());
            let keep = keep_ms.map(|ms| Duration::from_millis(ms).max(erasure_deadline() / 4));
            let look = move || {
                checkpoint(&superuser)?;
                keep.map_or(Ok(()), |keep| remove_older(keep, &superuser, &pgdata, user.as_ref()))
            };
            closing.spawn(look, None);
        }
    }
}

/// One look at the writer's WAL.
struct Look {
    superuser: Superuser,
    proposer: Arc<ProposerView>,
    /// Append addresses.
    safekeepers: Vec<String>,
    greeting: Greeting,
    segment_bytes: u64,
}

impl Look {
    fn run(&self) -> Result<(), SessionError> {
        let end = self.proposer.commit_lsn();
        let begin = end.floor(self.segment_bytes.max(STORED_SEGMENT_BYTES));
        let wal = self.read(begin, end);
        let open = wal.map_or(OpenSegment::UNKNOWN, |wal| OpenSegment::of(begin, &wal, self.segment_bytes));
        // Such a slot keeps the segment anyway, and the padding of many switches would bring it to its limit.
        let lagging_slot = format!("select slot_name from pg_replication_slots where restart_lsn < '{begin}' limit 1");
        let finds = |sql: &str| self.superuser.ask_server(sql, STATEMENT_LIMIT).map(|rows| !rows.is_empty());
        if open.has_data && !finds(&lagging_slot)? {
            self.switch()?;
            tracing::info!(%end, "the WAL is closed, so that the history can pass it");
        } else if !open.is_ended {
            self.superuser.ask_server(ABORT, STATEMENT_LIMIT)?;
        } else if !finds(UNNEEDED_SEGMENT)? {
            return Ok(());
        }
        // It also waits until the abort is committed.
        checkpoint(&self.superuser)
    }

    /// `None` if the WAL is long, or cannot be had: a log may begin within its first segment.
    fn read(&self, begin: Lsn, end: Lsn) -> Option<Vec<u8>> {
        if !(1..=READ_BYTES_MAX).contains(&end.bytes_since(begin)) {
            return None;
        }
        driver::run_core(fetch_tail(&self.safekeepers, &self.greeting, begin, end)).ok()?.ok()
    }

    /// Switches until a transaction has ended in a new segment of the safekeepers.
    fn switch(&self) -> Result<(), SessionError> {
        for _ in 0..SWITCHES_MAX {
            let rows = self.superuser.ask_server(SWITCH, STATEMENT_LIMIT)?;
            // Without a record in its segment, PostgreSQL would not switch again.
            self.superuser.ask_server(ABORT, STATEMENT_LIMIT)?;
            let end = Lsn(number(rows.last().ok_or(SessionError::Unexpected)?)?);
            if end.floor(self.segment_bytes).offset_in(STORED_SEGMENT_BYTES) == 0 {
                break;
            }
        }
        Ok(())
    }
}

fn checkpoint(superuser: &Superuser) -> Result<(), SessionError> {
    superuser.ask_server("checkpoint", STATEMENT_LIMIT).map(drop)
}

/// Removes the segments before a replica's restartpoint that it has received more than `keep` ago.
fn remove_older(keep: Duration, superuser: &Superuser, pgdata: &Path, user: Option<&User>) -> Result<(), SessionError> {
    let older = format!(
        "select name from pg_ls_waldir(), pg_control_checkpoint()
        where name ~ '^[0-9A-F]{{24}}$' and substr(name, 9) collate \"C\" < substr(redo_wal_file, 9)
            and modification < now() - interval '{} ms' order by 1",
        keep.as_millis()
    );
    let names = superuser.ask_server(&older, STATEMENT_LIMIT)?;
    let _rights = FileRights::of(user)?;
    Ok(names.iter().try_for_each(|name| fs::remove_file(pgdata.join("pg_wal").join(text(name))))?)
}

/// What the WAL in the open segment says.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct OpenSegment {
    /// A record has or deletes data.
    has_data: bool,
    /// A transaction has ended after the last such record.
    is_ended: bool,
}

impl OpenSegment {
    const UNKNOWN: Self = Self { has_data: true, is_ended: false };

    fn of(begin: Lsn, wal: &[u8], segment_bytes: u64) -> Self {
        let header = wal.get(..page_header_bytes(begin, segment_bytes)).and_then(PageHeader::parse);
        let has_data = header.is_none_or(|header| header.flags & page_flags::FIRST_IS_CONTRECORD != 0);
        let mut open = Self { has_data, is_ended: false };
        let mut scanner = Scanner::resume(FrameSummary { record_end: begin, ..FrameSummary::default() }, segment_bytes);
        let scanned = scanner.feed(wal, |record| match concerns_data(record) {
            true => open = Self::UNKNOWN,
            false => open.is_ended |= record.rmgr == rmgr::XACT,
        });
        scanned.map_or(Self::UNKNOWN, |()| open)
    }
}

/// False for all that an idle PostgreSQL writes: checkpoints, running transactions, saved slots, and the closing itself.
fn concerns_data(record: &RecordInfo) -> bool {
    let is_bare = record.total_len <= BARE_RECORD_BYTES_MAX;
    match record.rmgr {
        rmgr::XLOG => matches!(record.info & 0xF0, xlog_info::FPI | xlog_info::FPI_FOR_HINT) && !is_bare,
        rmgr::XACT => !is_bare,
        rmgr::STANDBY | rmgr::CLOG | rmgr::COMMIT_TIMESTAMP => false,
        _ => true,
    }
}

#[cfg(test)]
mod tests {
    use pgtypes::{PgTimeline, SystemId};
    use wal::{RecordSpec, WalWriter, main_data, xact_info};

    use super::*;

    #[test]
    fn open_segment_shows_data_and_the_ending_behind_it() {
        let (abort, slot) = ((rmgr::XACT, xact_info::ABORT, 8), (rmgr::XLOG, xlog_info::NOOP, 300));
        for (records, has_data, is_ended) in [
            (vec![abort], false, true),
            (vec![slot, abort, (rmgr::STANDBY, 0x10, 24), (rmgr::XLOG, xlog_info::FPI_FOR_HINT, 8)], false, true),
            // After a user's own switch.
            (vec![slot], false, false),
            // VACUUM has no transaction id.
            (vec![abort, (rmgr::HEAP2, 0x20, 8)], true, false),
            (vec![(rmgr::HEAP2, 0x20, 8), abort], true, true),
            (vec![abort, (rmgr::XLOG, xlog_info::FPI, 100)], true, false),
            // The commit of a DROP that began before the last closing.
            (vec![abort, (rmgr::XACT, xact_info::COMMIT, 28)], true, false),
        ] {
            let (begin, bytes) = (Lsn(STORED_SEGMENT_BYTES), STORED_SEGMENT_BYTES);
            let mut writer = WalWriter::new(begin, Lsn(bytes - 96), bytes, SystemId(7), PgTimeline(1));
            for &(rmgr, info, length) in &records {
                writer.append(RecordSpec { rmgr, info, xid: 0, payload: &main_data(&vec![0; length]) });
            }
            assert_eq!(
                OpenSegment { has_data, is_ended },
                OpenSegment::of(begin, writer.bytes(), bytes),
                "{records:?}"
            );
        }
    }
}
