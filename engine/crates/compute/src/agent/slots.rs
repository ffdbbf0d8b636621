//! Hands the log's logical slots to a new writer, and reports them (`docs/internals/slots.md`).

use std::{
    collections::BTreeMap,
    fs,
    path::Path,
    sync::mpsc::sync_channel,
    thread,
    time::{Duration, Instant},
};

use backup::{Slots, WalLayout};
use compute_cache::{PagesCommand, SlotWal, SlotWalFetch};
use compute_postgres::{FileRights, restore, standby_settings};
use compute_proposer::{ElectedEvent, ThreadEnded};
use metadata::Slot;
use pgformat::{ControlFile, HistoryFile, WalLevel};
use pgtypes::{Lsn, SystemId};
use vfs_abi::slots::{STAGED, SlotLoad};

use super::{Agent, AttemptError, cold_start::POLL_INTERVAL, replica::Replica};
use crate::status::SlotStatus;

/// How long a promotion waits for the checkpointer, which may be in a restartpoint, before a cold start is the quicker way.
const LOAD_LIMIT: Duration = Duration::from_secs(2);
/// How often the writer reads its slots for the status.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// How long a stop waits for the checkpoint that saves the slots. A longer one goes on, and ends before the shutdown checkpoint.
const SAVE_LIMIT: Duration = Duration::from_secs(1);

impl Agent {
    /// Before a stop: has PostgreSQL save its slots and apply their limit, which the shutdown checkpoint cannot log. A lakebase
    /// that only wakes for moments has no other checkpoint.
    pub(super) fn save_slots(&self) {
        self.report_slots(&mut Instant::now());
        let has_slots = self.status.fields().slots.as_ref().is_some_and(|slots| !slots.is_empty());
        if has_slots && let Err(error) = self.superuser().ask_server("checkpoint", SAVE_LIMIT) {
            tracing::info!(%error, "the stop does not wait for a checkpoint of the logical slots");
        }
    }

    /// Puts the logical slots into the status, as PostgreSQL has last saved them, if that is `due`.
    pub(super) fn report_slots(&self, due: &mut Instant) {
        if *due > Instant::now() {
            return;
        }
        *due = Instant::now() + REPORT_INTERVAL;
        let slots = FileRights::of(self.settings.user.as_ref()).and_then(|_rights| {
            let directories = fs::read_dir(self.data_dir.pgdata().join("pg_replslot"))?;
            // A slot that is just being created or dropped may have no file.
            let states = directories.flatten().filter_map(|entry| fs::read(entry.path().join("state")).ok());
            let status = |state: Vec<u8>| {
                let slot = Slot::parse(&state).ok().filter(|slot| slot.is_logical && slot.is_persistent)?;
                Some(SlotStatus {
                    name: slot.name.to_owned(),
                    restart_lsn: slot.restart_lsn.map(|lsn| lsn.to_string()),
                    confirmed_lsn: slot.confirmed_lsn.to_string(),
                    invalidation_reason: slot.invalidation_reason().map(str::to_owned),
                })
            };
            Ok(states.filter_map(status).collect())
        });
        self.status.fields().slots = slots.inspect_err(|error| tracing::debug!(%error, "slots cannot be read")).ok();
    }

    /// The settings that must be higher than configured for PostgreSQL to start with these slots.
    pub(super) fn raised_for_slots(&self, slots: &Slots) -> BTreeMap<String, i32> {
        let files = self.configuration_files();
        standby_settings::raised_for_slots(slots.count(), self.configured(&files))
    }

    /// Describes the WAL that the slots need. `pg_wal` has the log from `local_from` on.
    pub(super) fn slot_wal(
        &self,
        slots: Slots,
        elected: &ElectedEvent,
        local_from: Lsn,
        (system_id, segment_bytes): (SystemId, u64),
    ) -> SlotWal {
        let timeline = elected.end_of_log.timeline;
        // The writer that added the file to the log has checked it.
        let entry = elected.timelines.0.iter().find(|entry| entry.timeline == timeline);
        let history = entry.and_then(|entry| HistoryFile::parse(timeline, &entry.history_file).ok());
        SlotWal {
            restarts: slots.restarts,
            end: elected.end_of_log.record_end,
            local_from,
            layout: WalLayout { system_id, segment_bytes, timeline, history },
            pgdata: self.data_dir.pgdata(),
            user: self.settings.user.clone(),
            safekeepers: self.holders_first(&elected.holders).map(|known| known.append.to_string()).collect(),
            greeting: self.greeting(),
        }
    }

    /// Gives the slots to a replica that has replayed the whole log, and starts to fetch their WAL. The inner error says why a
    /// cold start has to do that instead.
    pub(super) fn hand_slots_over(
        &mut self,
        elected: &ElectedEvent,
        replica: &Replica,
    ) -> Result<Result<Option<SlotWalFetch>, String>, AttemptError> {
        let slots = match self.ask_for_slots(elected)? {
            Ok(slots) if slots.count() == 0 => return Ok(Ok(None)),
            Ok(slots) => slots,
            Err(reason) => return Ok(Err(reason)),
        };
        let end = elected.end_of_log.record_end;
        replica.area.hold_slots_below(end.0);
        Ok(self.load_slots(&slots, replica).and_then(|()| {
            // The replica has received the last segment from its start.
            let log = (replica.system_id, replica.segment_bytes);
            let wal = self.slot_wal(slots, elected, end.floor(replica.segment_bytes), log);
            wal.start(replica.area.clone())
                .map(Some)
                .map_err(|error| format!("fetch the WAL of logical slots: {error}"))
        }))
    }

    /// The slots as of the end of the log.
    fn ask_for_slots(&mut self, elected: &ElectedEvent) -> Result<Result<Slots, String>, AttemptError> {
        // Replay keeps the last writer's `wal_level` in `pg_control`. Below `logical`, a promotion needs no page server.
        let control = fs::read(self.data_dir.pgdata().join("global/pg_control")).unwrap_or_default();
        if ControlFile::parse(&control).is_ok_and(|it| it.settings.wal_level != WalLevel::Logical) {
            return Ok(Ok(Slots::default()));
        }
        let (reply, answer) = sync_channel(1);
        self.send_to_pages(PagesCommand::Slots { at: elected.end_of_log.record_end, reply })?;
        let slots = answer.recv().map_err(|_| ThreadEnded)?;
        Ok(slots.map_err(|error| format!("the page service does not say which logical slots there are: {error}")))
    }

    fn load_slots(&self, slots: &Slots, replica: &Replica) -> Result<(), String> {
        if let Some(name) = self.raised_for_slots(slots).keys().next() {
            return Err(format!("the logical slots need a higher {name} than this replica has"));
        }
        self.stage(slots, &self.data_dir.pgdata()).map_err(|error| format!("the files of logical slots: {error}"))?;
        replica.area.set_slot_load(SlotLoad::Asked);
        // The signal wakes the checkpointer.
        replica.postgres.reload();
        let until = Instant::now() + LOAD_LIMIT;
        loop {
            match replica.area.slot_load() {
                SlotLoad::Loaded => return Ok(()),
                SlotLoad::Refused => return Err("this replica cannot load the logical slots beside its own".to_owned()),
                _ if Instant::now() > until => {
                    return Err(format!("this replica has not loaded the logical slots within {LOAD_LIMIT:?}"));
                }
                _ => thread::sleep(POLL_INTERVAL),
            }
        }
    }

    fn stage(&self, slots: &Slots, pgdata: &Path) -> Result<(), Box<dyn std::error::Error>> {
        let _rights = FileRights::of(self.settings.user.as_ref())?;
        let (directories, files) = slots.files(STAGED);
        for path in ["pg_replslot", "pg_logical/snapshots"].map(|it| format!("{it}{STAGED}")).iter().chain(&directories)
        {
            restore::make_user_directory(&pgdata.join(path), 0o700, None)?;
        }
        for file in files {
            restore::write_as_user(&pgdata.join(file.path), &file.contents, None)?;
        }
        Ok(())
    }
}
