//! Cold start: makes a PGDATA on an empty disk as of the end of the log. The page service says which files there are, and keeps
//! the pages.

use std::{
    io,
    path::Path,
    sync::{
        Arc,
        mpsc::{Receiver, RecvTimeoutError, SyncSender, TryRecvError, sync_channel},
    },
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};

use backup::{Contents, Plan, RelationPages, SmallFile, UnloggedNote, plan};
use compute_cache::{
    AdvisoryFiles, BaseBackup, CacheSetup, ChangedFile, FreeSpaceMaps, PagesCommand, UploadedFiles, defer_files,
    draft_path, initial_block_map, write_pgdata,
};
use compute_postgres::{
    SharedArea, SharedBlocks, User,
    restore::{self, RestoreError},
    standby_settings,
};
use compute_proposer::{ElectedEvent, SessionEvent, ThreadEnded};
use pageclient::{BlockRead, ClientConfig};
use pgtypes::{Lsn, SystemId};
use wal::{Fork, PAGE_BYTES};
use wire::page::ReaderRole;

use super::{
    Agent, AttemptError, Event, Outcome, Prepared, Source, free_space::MapUploader, hot_blocks::HotBlockUploader,
    random, written_to,
};
use crate::{page_service_config::PageServiceConfig, shard_map::ShardConfig};

/// How long the agent waits for an answer before it checks its mailbox.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(1);
/// How often the agent checks the configuration files, by four `stat` calls. `ALTER SYSTEM` waits for the next check.
pub(super) const ADVISORY_INTERVAL: Duration = Duration::from_millis(100);
/// Pause after the page service did not take a file.
const ADVISORY_PAUSE: Duration = Duration::from_secs(1);
/// Pause before the page service is asked again.
pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(200);

impl Agent {
    /// Tells the pages thread, if there is one, that an attempt begins, so that it connects to page servers while the safekeepers
    /// vote.
    pub(super) fn begin_pages(&mut self, role: ReaderRole) -> Result<(), ThreadEnded> {
        // Use the present shard map: shards may have moved since the last attempt.
        let Source::PageService(service) = &self.settings.source else { return Ok(()) };
        let config = ClientConfig {
            log: self.settings.config.log_id(),
            system_id: SystemId::default(),
            role,
            striping: service.striping(),
            shards: service.shards.iter().map(ShardConfig::address).collect(),
            tls: self.settings.tls.clone(),
            zone: self.settings.zone.clone(),
        };
        self.send_to_pages(PagesCommand::Begin(Box::new(config)))
    }

    /// Makes PGDATA as of the end of the log and replaces what was there.
    pub(super) fn cold_start(
        &mut self,
        service: &PageServiceConfig,
        elected: &ElectedEvent,
    ) -> Result<Result<Prepared, Outcome>, AttemptError> {
        let started = Instant::now();
        let mut backup = match self.ask_for_base_backup(elected)? {
            Ok(backup) => backup,
            Err(outcome) => return Ok(Err(outcome)),
        };
        let asked = started.elapsed();
        let gaps = std::mem::take(&mut backup.lengths.gaps);
        let mut plan = self.plan_of(elected, backup)?.with_slots();
        let planned = started.elapsed();
        for path in &plan.contents.left_out {
            tracing::warn!(path, "not a file that a PGDATA may get from the page service: left out");
        }
        if let Some(first) = plan.contents.in_tablespaces.first() {
            let count = plan.contents.in_tablespaces.len();
            tracing::error!(count, first, "tablespaces are not supported: what is in them cannot be read or written");
        }
        let init_pages = match self.read_init_forks(&plan, elected)? {
            Ok(pages) => pages,
            Err(outcome) => return Ok(Err(outcome)),
        };
        let mut unlogged = match self.fetch_unlogged(&plan, elected)? {
            Ok(unlogged) => unlogged,
            Err(outcome) => return Ok(Err(outcome)),
        };
        if let Some(unlogged) = &unlogged {
            plan.contents.control.unlogged_lsn = unlogged.unlogged_lsn();
        }
        let pgdata = self.data_dir.pgdata();
        self.clean_up_shared_memory();
        restore::discard_pgdata(&pgdata)?;
        let draft = draft_path(&pgdata, random()?);
        let user = self.settings.user.as_ref();
        let wal = &plan.checkpoint.files;
        write_pgdata(&plan.contents, wal, &init_pages, &draft, &pgdata, user, &self.mailbox.interrupted)?;
        let written = started.elapsed();
        let blocks = initial_block_map(&plan.contents, &gaps, plan.begin(), service.evict)?;
        unlogged.iter_mut().try_for_each(|unlogged| unlogged.restore(&pgdata, &blocks, user))?;
        let mut uploader = self.finish_pgdata(service, &plan.contents, &blocks)?;
        uploader.hot_blocks.inherit(&plan.contents.files);
        let control = &plan.contents.control;
        tracing::info!(
            x = %plan.begin(),
            end = %plan.end(),
            relation_files = plan.contents.relations.len(),
            asked_ms = asked.as_millis(),
            planned_ms = planned.as_millis(),
            written_ms = written.as_millis(),
            total_ms = started.elapsed().as_millis(),
            "cold start: PGDATA is made"
        );
        self.status.fields().recovery = Some("cold_start");
        let prepared = plan.contents.files.iter().filter(|file| file.path.starts_with("pg_twophase/")).count();
        let files = self.configuration_files();
        let mut raised = standby_settings::raised_for_prepared(prepared, &control.settings, self.configured(&files));
        for (name, value) in &raised {
            tracing::info!("{name} is {value} on this writer, more than configured, for prepared transactions");
        }
        for (name, value) in self.raised_for_slots(&plan.slots) {
            tracing::info!("{name} is higher on this writer than configured, for logical slots");
            raised.insert(name, value);
        }
        self.status.fields().raised_settings.clone_from(&raised);
        let log = (control.system_id, u64::from(control.segment_bytes));
        let slot_wal = self.slot_wal(plan.slots.clone(), elected, plan.begin().floor(PAGE_BYTES), log);
        Ok(Ok(Prepared {
            segment_bytes: u64::from(control.segment_bytes),
            system_id: control.system_id,
            continues: Some(written_to(plan.end(), control.checkpoint.timeline)),
            replay_to: None,
            is_replica: false,
            hints_need_wal: control.data_checksum_version == 0,
            raised,
            cache: Some((blocks, uploader)),
            slot_wal: Some(slot_wal),
            unlogged,
        }))
    }

    /// Adds the files of relations to a new PGDATA and its block map. Returns the state for uploads from it.
    pub(super) fn finish_pgdata(
        &self,
        service: &PageServiceConfig,
        contents: &Contents,
        blocks: &SharedBlocks,
    ) -> Result<AdvisoryUploader, AttemptError> {
        let (pgdata, user) = (self.data_dir.pgdata(), self.settings.user.as_ref());
        let deferred = defer_files(contents, &pgdata, user, &service.cache_limits())?;
        blocks.defer(deferred.clone());
        let maps = FreeSpaceMaps::after_cold_start(&pgdata, &contents.maps, deferred, user);
        let uploader = maps.and_then(|maps| AdvisoryUploader::after_cold_start(&pgdata, maps, user));
        Ok(uploader.map_err(|source| RestoreError::Io { path: pgdata, source })?)
    }

    fn plan_of(&self, elected: &ElectedEvent, backup: BaseBackup) -> Result<Plan, AttemptError> {
        let forks: Vec<_> = backup.lengths.forks.iter().map(|fork| (fork.relation, fork.fork, fork.blocks)).collect();
        let histories: Vec<_> = elected
            .timelines
            .0
            .iter()
            .filter(|entry| !entry.history_file.is_empty())
            .map(|entry| (entry.timeline, entry.history_file.clone()))
            .collect();
        let time = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        Ok(plan(backup::Source {
            summary: elected.end_of_log,
            metadata: backup.metadata.values,
            forks: &forks,
            page_before: &backup.tail,
            histories: &histories,
            time: time.as_secs() as i64,
        })?)
    }

    /// Asks page servers and safekeepers for the base backup until they have answered.
    fn ask_for_base_backup(&mut self, elected: &ElectedEvent) -> Result<Result<BaseBackup, Outcome>, AttemptError> {
        let greeting = self.greeting();
        let safekeepers = self.holders_first(&elected.holders).map(|safekeeper| safekeeper.append.to_string());
        let safekeepers: Vec<String> = safekeepers.collect();
        self.ask_until_answered(elected, |reply| PagesCommand::BaseBackup {
            at: elected.end_of_log.record_end,
            safekeepers: safekeepers.clone(),
            greeting: Box::new(greeting.clone()),
            reply,
        })
    }

    /// The contents of files that begin as copies of init forks, in the order of the plan.
    fn read_init_forks(
        &mut self,
        plan: &Plan,
        elected: &ElectedEvent,
    ) -> Result<Result<Vec<Vec<u8>>, Outcome>, AttemptError> {
        let x: Lsn = plan.begin();
        let copies = plan.contents.relations.iter().filter(|file| file.pages == RelationPages::CopyOfInit);
        let reads: Vec<BlockRead> = copies
            .map(|file| BlockRead {
                relation: file.relation,
                fork: Fork::Init,
                first_block: 0,
                count: file.blocks,
                request_lsn: x,
                not_modified_since: x,
            })
            .collect();
        if reads.is_empty() {
            return Ok(Ok(Vec::new()));
        }
        self.ask_until_answered(elected, |reply| PagesCommand::Read { reads: reads.clone(), reply })
    }

    /// Repeats a request until it is answered without an error; `Err` if the attempt ends before. Meanwhile the status has the
    /// error, and the log has each new one.
    pub(super) fn ask_until_answered<T, E: std::fmt::Display>(
        &mut self,
        elected: &ElectedEvent,
        make: impl Fn(SyncSender<Result<T, E>>) -> PagesCommand,
    ) -> Result<Result<T, Outcome>, AttemptError> {
        let mut logged_error = String::new();
        loop {
            let (reply, answer) = sync_channel(1);
            self.send_to_pages(make(reply))?;
            let error = match self.wait_for_pages(&answer, elected)? {
                Ok(Ok(answer)) => {
                    self.status.fields().last_error = None;
                    return Ok(Ok(answer));
                }
                Ok(Err(error)) => error.to_string(),
                Err(outcome) => return Ok(Err(outcome)),
            };
            if logged_error != error {
                tracing::warn!("cold start waits for the page service: {error}");
                self.status.fields().last_error = Some(error.clone());
                logged_error = error;
            }
            let again = Instant::now() + RETRY_PAUSE;
            while Instant::now() < again {
                if let Some(outcome) = self.poll_mailbox(elected, again - Instant::now()) {
                    return Ok(Err(outcome));
                }
            }
        }
    }

    /// Waits for the answer of the pages thread; `Err` if the attempt ends first.
    fn wait_for_pages<T>(
        &mut self,
        answer: &Receiver<T>,
        elected: &ElectedEvent,
    ) -> Result<Result<T, Outcome>, AttemptError> {
        loop {
            match answer.try_recv() {
                Ok(answer) => return Ok(Ok(answer)),
                Err(TryRecvError::Disconnected) => return Err(ThreadEnded.into()),
                Err(TryRecvError::Empty) => {}
            }
            if let Some(outcome) = self.poll_mailbox(elected, POLL_INTERVAL) {
                return Ok(Err(outcome));
            }
        }
    }

    /// Handles the next event, if one arrives within `wait`. Returns the outcome if the attempt ends.
    fn poll_mailbox(&mut self, elected: &ElectedEvent, wait: Duration) -> Option<Outcome> {
        match self.next_event(Some(wait)) {
            Some(Event::Session(session, SessionEvent::Fenced { ballot, writer })) if session == self.sessions => {
                self.note_fenced(ballot, writer);
                return Some(Outcome::Fenced);
            }
            Some(event) => self.handle_other_event(event),
            None => {}
        }
        if self.stop_requests > 0 {
            return Some(Outcome::Stop);
        }
        self.is_over(elected.ballot.term)
    }

    /// Tells the pages thread to serve blocks to the PostgreSQL that is about to start.
    pub(super) fn serve_blocks(&mut self, prepared: &mut Prepared, area: &SharedArea) -> Result<(), ThreadEnded> {
        let (Source::PageService(service), Some((blocks, _))) = (&self.settings.source, &prepared.cache) else {
            return Ok(());
        };
        self.status.cache().set_blocks(Some(blocks.clone()));
        let (mailbox, mailbox_of_lease) = (self.mailbox.clone(), self.mailbox.clone());
        let run = self.runs + 1;
        let setup = CacheSetup {
            blocks: blocks.clone(),
            area: area.clone(),
            pgdata: self.data_dir.pgdata(),
            user: self.settings.user.clone(),
            unlogged: prepared.unlogged.take(),
            limits: service.cache_limits(),
            lag_limits: self.settings.config.backpressure.lag_limits(),
            proposer: self.status.proposer().clone(),
            view: self.status.cache().clone(),
            on_stale_term: Arc::new(move |message| mailbox.post(Event::StaleTerm(run, message))),
            on_lease_lost: Arc::new(move |message| mailbox_of_lease.post(Event::LeaseLost(run, message))),
        };
        self.send_to_pages(PagesCommand::Serve(Box::new(setup)))
    }

    /// Uploads changed configuration files to the page service, at most every [`ADVISORY_INTERVAL`], and tells `ALTER SYSTEM`
    /// when its change has arrived.
    pub(super) fn upload_changed_files(&mut self, uploader: &mut AdvisoryUploader, area: &SharedArea) {
        area.configuration.set_outdated(!uploader.has_last_files());
        // Upload nothing until the last primary's configuration files have arrived. An uploaded file would count as unchanged
        // here, and the older version that is on its way would replace it.
        if !uploader.has_last_files() {
            return;
        }
        if let Some((answer, changes)) = &uploader.in_flight {
            match answer.try_recv() {
                Ok((taken, trouble)) => {
                    let changes = *changes;
                    self.metrics.files_kept.inc_by(taken.iter().filter(|file| !file.is_removal()).count() as u64);
                    uploader.note(&taken, trouble.clone());
                    match trouble {
                        None => area.configuration.note_kept(changes),
                        Some(_) => uploader.next_check = Instant::now() + ADVISORY_PAUSE,
                    }
                }
                Err(TryRecvError::Empty) => return,
                Err(TryRecvError::Disconnected) => {}
            }
            uploader.in_flight = None;
        }
        if uploader.next_check > Instant::now() {
            return;
        }
        uploader.next_check = Instant::now() + ADVISORY_INTERVAL;
        let changes = area.configuration.changes();
        let files = match uploader.files.changed_configuration() {
            Ok(files) if files.is_empty() => return area.configuration.note_kept(changes),
            Ok(files) => files,
            Err(error) => return uploader.note(&[], Some(error.to_string())),
        };
        let (reply, answer) = sync_channel(1);
        match self.send_to_pages(PagesCommand::UploadFiles { files, reply }) {
            Ok(()) => uploader.in_flight = Some((answer, changes)),
            Err(error) => uploader.note(&[], Some(error.to_string())),
        }
    }

    /// Asks the page service for the last primary's configuration, for [`Agent::follow_configuration`].
    pub(super) fn ask_for_configuration(&mut self, uploader: &mut AdvisoryUploader) -> Result<(), ThreadEnded> {
        let (reply, answer) = sync_channel(1);
        uploader.newest = Some(answer);
        self.send_to_pages(PagesCommand::FilesOutsideWal { reply })
    }

    /// Gives a replica that becomes the writer the last primary's configuration, if it arrives within `wait_limit`. Returns
    /// whether PostgreSQL has to read its files again. Files that were changed here stay as they are. After an error it asks again,
    /// for as long as this writer runs.
    pub(super) fn follow_configuration(&mut self, uploader: &mut AdvisoryUploader, wait_limit: Duration) -> bool {
        let Some(answer) = &uploader.newest else { return false };
        let newest = match answer.recv_timeout(wait_limit) {
            Ok(newest) => newest,
            Err(RecvTimeoutError::Timeout) => return false,
            Err(RecvTimeoutError::Disconnected) => Err("the pages' core gave no answer".to_owned()),
        };
        let user = self.settings.user.as_ref();
        let write =
            |path: &Path, contents: &[u8]| restore::replace_as_user(path, contents, user).map_err(io::Error::other);
        let followed = newest.and_then(|newest| {
            let replaced = uploader.files.follow(&newest, write).map_err(|error| error.to_string())?;
            uploader.hot_blocks.inherit(&newest);
            uploader.last_unlogged = newest.into_iter().find(|file| file.path == UnloggedNote::PATH);
            Ok(replaced)
        });
        match followed {
            Ok(replaced) if replaced.is_empty() => {}
            Ok(replaced) => tracing::info!(?replaced, "configuration files are those of the last primary"),
            Err(trouble) => {
                if uploader.logged_error.as_ref() != Some(&trouble) {
                    tracing::warn!("configuration files stay as they were when this replica was made: {trouble}");
                }
                uploader.logged_error = Some(trouble);
                // If the request cannot be sent, the next call finds no answer, and sends it again.
                let _ended = self.ask_for_configuration(uploader);
                return false;
            }
        }
        uploader.newest = None;
        true
    }

    /// After a clean stop: uploads changed configuration files, statistics, and the slots that an upgrade may carry over.
    pub(super) fn finish_files(&mut self, uploader: &mut AdvisoryUploader) -> Result<(), ThreadEnded> {
        let files = match uploader.files.changed_at_stop() {
            Ok(files) => files,
            Err(error) => {
                uploader.note(&[], Some(error.to_string()));
                return Ok(());
            }
        };
        if !files.is_empty() {
            self.upload_at_end(uploader, files)?;
        }
        Ok(())
    }

    /// After a clean stop: uploads free-space maps and the list of hot blocks.
    pub(super) fn finish_with_pages(&mut self, mut uploader: AdvisoryUploader) {
        self.finish_maps(&mut uploader.maps);
        self.finish_hot_blocks(&mut uploader.hot_blocks);
    }

    /// Uploads files after PostgreSQL's end, and waits for that. Returns the error, if the page service has not taken all.
    pub(super) fn upload_at_end(
        &mut self,
        uploader: &mut AdvisoryUploader,
        files: Vec<ChangedFile>,
    ) -> Result<Option<String>, ThreadEnded> {
        // An earlier upload must not overtake this one: it may remove the same file.
        if let Some((answer, _)) = uploader.in_flight.take() {
            self.wait_for_upload(&answer, None).map_err(|_| ThreadEnded)?;
        }
        let (reply, answer) = sync_channel(1);
        self.send_to_pages(PagesCommand::UploadFiles { files, reply })?;
        let (taken, trouble) = self.wait_for_upload(&answer, None).map_err(|_| ThreadEnded)?;
        self.metrics.files_kept.inc_by(taken.iter().filter(|file| !file.is_removal()).count() as u64);
        uploader.note(&taken, trouble.clone());
        Ok(trouble)
    }
}

/// Keeps the page service's copies of the advisory files up to date while PostgreSQL runs.
pub(super) struct AdvisoryUploader {
    files: AdvisoryFiles,
    next_check: Instant,
    /// The pending upload, and the number of changes by `ALTER SYSTEM` that it includes.
    in_flight: Option<(Receiver<UploadedFiles>, u32)>,
    /// The pending request for the last primary's configuration files. Set from the promotion of this replica until the files are
    /// applied.
    newest: Option<Receiver<Result<Vec<SmallFile>, String>>>,
    /// The note of unlogged relations among those files.
    pub(super) last_unlogged: Option<SmallFile>,
    logged_error: Option<String>,
    pub(super) maps: MapUploader,
    pub(super) hot_blocks: HotBlockUploader,
}

impl AdvisoryUploader {
    /// Creates the state for a PGDATA that was just made from the page service's files.
    fn after_cold_start(pgdata: &Path, maps: FreeSpaceMaps, user: Option<&User>) -> io::Result<Self> {
        Ok(Self {
            files: AdvisoryFiles::after_cold_start(pgdata, user)?,
            next_check: Instant::now() + ADVISORY_INTERVAL,
            in_flight: None,
            newest: None,
            last_unlogged: None,
            logged_error: None,
            maps: MapUploader::new(maps),
            hot_blocks: HotBlockUploader::new(),
        })
    }

    /// Whether PGDATA was made with the statistics of a clean stop.
    pub(super) fn has_statistics(&self) -> bool {
        self.files.has_statistics()
    }

    /// Whether the last primary's files have arrived, or are no longer waited for.
    pub(super) fn has_last_files(&self) -> bool {
        self.newest.is_none()
    }

    /// Records the files that the page service has accepted. Logs an error unless it repeats the last one.
    fn note(&mut self, taken: &[ChangedFile], trouble: Option<String>) {
        for file in taken {
            // Users take the second line as proof that their change of a setting is safe.
            if file.name == UnloggedNote::PATH {
                tracing::debug!("the note of unlogged tables is stored or withdrawn");
            } else if file.is_removal() {
                tracing::info!(file = file.name, "the page service drops outdated statistics");
            } else {
                let bytes = file.contents.len();
                tracing::info!(file = file.name, bytes, "the page service keeps a file that changed");
            }
            self.files.mark_uploaded(file);
        }
        if trouble.is_some() && trouble != self.logged_error {
            tracing::warn!(
                "changed configuration files are not with the page service yet: {}",
                trouble.as_deref().unwrap_or_default()
            );
        }
        self.logged_error = trouble;
    }
}
