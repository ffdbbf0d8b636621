//! A page server: the tasks of the crate `pageserver` around a real `ShardMachine`.
//!
//! Each task names the file that it imitates. Read next: `attach.rs`, `kept_files.rs`.

use std::{
    cell::{Cell, OnceCell, Ref, RefCell},
    fmt,
    rc::Rc,
    time::Duration,
};

use layers::{LayerDescription, LayerFacts, LayerId, Leases, LsnRange, ShardGeneration, ShardId};
use pgtypes::{BranchId, FrameSummary, Instant, Lsn};
use shardstore::{
    Answer, Branch, Change, Command, Durable, Lane, Read, Request, ShardMachine, ShardMap, Span, Step, Tending, Work,
};

use super::{
    cases::Case,
    kept_files, rows,
    store::{Log, Names, Store, Write, short},
    tasks::{Process, Ticks},
    world::{Trap, World},
};

/// Pause before a failed request is repeated.
pub const PAUSE: Ticks = 5;

/// How long a new owner, and any owner after a split or merge, keeps all history.
const LEASE_PERIOD: Ticks = 30;

/// How often the shard map is read during a change.
const MAP_INTERVAL: Ticks = 100;

/// Manifests that stay when old ones are removed.
const VERSIONS_KEPT: usize = 2;

/// One process of a page server.
pub struct Server {
    pub world: Rc<World>,
    pub process: Rc<Process>,
    pub branch: BranchId,
    pub span: Span,
    pub generation: ShardGeneration,
    /// Counts the earlier processes with this generation and disk.
    pub life: u64,
    /// Whether it admits readers. An heir does after its switch.
    pub has_kept_files: Cell<bool>,
    /// Whether compaction has found nothing to do, or has been stopped.
    pub is_compaction_idle: Cell<bool>,
    /// Whether it has waited so long for object storage that the operator takes it for dead.
    pub seems_dead: Cell<bool>,
    /// The position up to which a branch waits for a flush.
    pub wanted: Cell<Lsn>,
    /// Requests of the machine, and of the operator about branches, that are under way.
    requests: Cell<u32>,
    /// The position that the safekeepers were told last.
    released: Cell<Option<Durable>>,
    machine: OnceCell<RefCell<ShardMachine>>,
}

impl fmt::Display for Server {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} shard {} generation {} life {}",
            short(self.branch),
            self.span.shard.0,
            self.generation.0,
            self.life
        )
    }
}

impl Server {
    pub fn start(
        world: &Rc<World>,
        branch: BranchId,
        span: Span,
        generation: ShardGeneration,
        life: u64,
    ) -> Rc<Server> {
        let server = Rc::new(Server {
            world: world.clone(),
            process: Rc::default(),
            branch,
            span,
            generation,
            life,
            has_kept_files: Cell::default(),
            is_compaction_idle: Cell::default(),
            seems_dead: Cell::default(),
            wanted: Cell::default(),
            requests: Cell::default(),
            released: Cell::default(),
            machine: OnceCell::new(),
        });
        world.note(format_args!("{server}: is started"));
        world.count_if(life > 0, Case::Restart);
        world.servers.borrow_mut().push(server.clone());
        server.spawn(server.clone().run());
        server
    }

    pub fn spawn(&self, task: impl Future<Output = ()> + 'static) {
        self.world.tasks.spawn(Some(&self.process), task);
    }

    /// Works on a request of the operator. The server is not idle meanwhile.
    pub fn serve(self: &Rc<Self>, work: impl AsyncFnOnce(&Rc<Server>) + 'static) {
        let server = self.clone();
        self.requests.set(self.requests.get() + 1);
        self.spawn(async move {
            work(&server).await;
            server.requests.set(server.requests.get() - 1);
        });
    }

    /// Ends the process. Its writes that are under way still arrive.
    pub fn end(&self, cause: &str) {
        self.world.note(format_args!("{self}: ends: {cause}"));
        self.process.end();
    }

    /// Whether the process runs and has taken the shard over.
    pub fn is_attached(&self) -> bool {
        self.process.is_running() && self.machine.get().is_some()
    }

    /// Whether an attached server has a durable manifest, has released its WAL, and waits for no answer.
    pub fn is_idle(&self) -> bool {
        self.requests.get() == 0 && self.released.get().is_some() && self.released.get() == self.machine().durable()
    }

    pub fn machine(&self) -> Ref<'_, ShardMachine> {
        self.machine.get().expect("only an attached server is asked").borrow()
    }

    pub async fn until(&self, condition: impl Fn(&ShardMachine) -> bool) {
        self.world.tasks.until(&self.process, || condition(&self.machine())).await;
    }

    async fn until_or(&self, duration: Ticks, condition: impl Fn(&ShardMachine) -> bool) {
        self.world.tasks.until_or(&self.process, duration, || condition(&self.machine())).await;
    }

    async fn run(self: Rc<Self>) {
        let Some(machine) = self.attach().await else { return self.end("the shard has no place for it") };
        self.machine.get_or_init(|| RefCell::new(machine));
        self.world.check_start(&self);
        self.tell(|_| ());
        self.spawn(self.clone().flush());
        self.spawn(self.clone().release_wal());
        self.spawn(self.clone().compact());
        self.spawn(self.clone().remove_orphans());
        self.spawn(kept_files::keep(self.clone()));
        self.watch_map().await;
    }

    /// `storage.rs`: passes an event to the machine, and carries out its commands.
    pub fn tell<T>(self: &Rc<Self>, event: impl FnOnce(&mut ShardMachine) -> T) -> T {
        let mut machine = self.machine.get().expect("only an attached server has events").borrow_mut();
        let result = event(&mut machine);
        if machine.end().is_some() {
            self.end("it is superseded, retired or removed");
        }
        while let Some(command) = machine.poll_command() {
            self.requests.set(self.requests.get() + 1);
            self.spawn(self.clone().attempt(command));
        }
        self.world.tasks.wake(&self.process);
        result
    }

    async fn attempt(self: Rc<Self>, Command { lane, request }: Command) {
        self.hold_up(&request).await;
        let answer = self.carry_out(request).await.unwrap_or(Answer::Failed);
        if answer == Answer::Failed && lane != Lane::Removal {
            self.world.tasks.sleep(PAUSE).await;
        }
        self.world.count_if(answer == Answer::Taken, Case::ManifestTaken);
        self.requests.set(self.requests.get() - 1);
        self.tell(|machine| machine.handle_answer(lane, answer));
    }

    /// Delays a request if the run's [`Trap`] is aimed at it.
    async fn hold_up(&self, request: &Request) {
        let world = &self.world;
        match (world.plan.trap, request) {
            (Trap::OvertakenManifests, Request::PutManifest(next)) => {
                let is_first = next.sequence == 1;
                let drops_layers = next.layers.len() < self.machine().manifest().layers.len();
                let follows_held = is_first && self.generation > ShardGeneration(1);
                if world.fault(if follows_held || drops_layers { 50 } else { 8 }) {
                    self.seems_dead.set(!is_first || world.chance(50));
                    world.tasks.sleep(world.range(30, if is_first { 120 } else { 70 })).await;
                }
            }
            (Trap::OvertakenSurveys, Request::Read(Read::NewestManifest(..))) => {
                let map = world.store.borrow().log(self.branch).map().clone();
                if map.joining.is_empty() && world.fault(70) {
                    while world.has_faults() && world.store.borrow().log(self.branch).map().next_shard == map.next_shard
                    {
                        world.tasks.sleep(4 * PAUSE).await;
                    }
                    world.tasks.sleep(world.range(60, 160)).await;
                }
            }
            (Trap::OvertakenCensuses, Request::Read(Read::NewestMap(other)))
                if *other != self.branch && world.fault(70) =>
            {
                let list = world.store.borrow().list().clone();
                let is_new =
                    |branch: &Branch| branch.is_made && branch.parent == Some(*other) && list.get(branch.id).is_none();
                while world.has_faults() && !world.store.borrow().list().branches.iter().any(is_new) {
                    world.tasks.sleep(4 * PAUSE).await;
                }
                world.tasks.sleep(world.range(60, 160)).await;
            }
            _ => {}
        }
    }

    /// `remote-storage/src/requests.rs`; `None` if a request fails.
    async fn carry_out(self: &Rc<Self>, request: Request) -> Option<Answer> {
        let world = &self.world;
        let write = match request {
            Request::Read(read) => return world.read(|store| self.look(store, read)).await,
            Request::PutLayer(layer) => Write::Layer(layer),
            Request::PutManifest(manifest) => Write::Manifest(manifest.into()),
            Request::DeleteLayers(layers) => Write::DeleteLayers(layers),
            Request::DeleteOldManifests => {
                let old = |store: &Store| {
                    store
                        .log(self.branch)
                        .of(self.span.shard)
                        .manifests
                        .keys()
                        .rev()
                        .skip(VERSIONS_KEPT)
                        .copied()
                        .collect()
                };
                Write::DeleteRecords(self.span.shard, Names { manifests: world.read(old).await?, ..Names::default() })
            }
            Request::DeleteBranch(branch) => world.read(|store| removal_of(store.log(branch), branch)).await?,
            Request::DeleteRecords(shard) => {
                Write::DeleteRecords(shard, world.read(|store| records_to_delete(store.log(self.branch), shard)).await?)
            }
        };
        Some(if world.write(self, write).await? { Answer::Done } else { Answer::Taken })
    }

    fn look(&self, store: &Store, read: Read) -> Answer {
        self.world.note(format_args!("{self}: reads {read:?}"));
        store.answer(read)
    }

    /// Uploads new layers, and makes a change durable. The product waits for the uploads before it hands in the change. The
    /// machine does not depend on that, so half of the changes are handed in at once.
    async fn commit(self: &Rc<Self>, new: &[LayerDescription], change: Change) {
        new.iter().for_each(|layer| self.tell(|machine| machine.handle_layer_written(*layer)));
        if self.world.chance(50) {
            self.until(|machine| new.iter().all(|layer| machine.is_uploaded(layer.id))).await;
        }
        let ticket = self.tell(|machine| machine.handle_change(change));
        self.until(|machine| machine.is_committed(ticket)).await;
    }

    /// `flush.rs`, and `start_heirs` in `resharding.rs`.
    async fn flush(self: Rc<Self>) {
        let world = &self.world;
        loop {
            let is_due = |machine: &ShardMachine| {
                machine.has_waiting_heirs() || self.wanted.get() > machine.manifest().through.record_end
            };
            self.until_or(world.range(1, world.plan.flush_interval), is_due).await;
            self.wanted.take();
            let has_heirs = self.machine().has_waiting_heirs();
            let lag = if world.fault(30) { world.long_delay() } else { 0 };
            let (after, ingested) =
                (self.machine().manifest().through.record_end, Lsn(world.log_end(self.branch).0 - lag));
            if ingested > after && !world.is_resting() {
                let id = self.tell(|machine| machine.take_layer_ids(1));
                let layer = rows::delta(world, id, 0, self.span.range.keys(), LsnRange { after, through: ingested });
                let through = FrameSummary { record_end: ingested, ..FrameSummary::default() };
                self.commit(&[layer], Change::Flushed { layers: vec![layer], through }).await;
            }
            if has_heirs {
                self.commit(&[], Change::Announced).await;
            }
        }
    }

    /// `feed.rs` and `progress.rs`: each message registers the owner again. A zombie that is refused ends, unless it is cut off
    /// from the safekeepers and gets no answer.
    async fn release_wal(self: Rc<Self>) {
        let (world, shard) = (&self.world, self.span.shard);
        loop {
            self.until(|machine| machine.durable() != self.released.get()).await;
            let told = self.machine().durable();
            world.tasks.sleep(world.latency()).await;
            self.released.set(told);
            if !world.safekeepers(self.branch).register(shard, self.generation) {
                if world.chance(20) {
                    return self.end("the safekeepers know a newer owner");
                }
            } else if let Some(durable) = told {
                world.note(format_args!("{self}: releases WAL before {}", durable.end().0));
                world.safekeepers(self.branch).confirm(shard, durable.end());
                world.check_wal();
            }
        }
    }

    /// `compaction.rs`.
    async fn compact(self: Rc<Self>) {
        let world = &self.world;
        let leases = Leases::new(Instant(world.tasks.now()), Duration::from_nanos(LEASE_PERIOD));
        let erasure_deadline = Duration::from_nanos(8 * LEASE_PERIOD);
        let mut tending = Tending::new(leases, world.plan.history_bytes, erasure_deadline, &self.machine());
        if world.fault(if world.plan.trap == Trap::OvertakenSurveys { 60 } else { 15 }) {
            // A shard that is behind with compaction passes inherited layers on to its heirs.
            self.until_or(world.plan.healing - world.tasks.now(), ShardMachine::has_waiting_heirs).await;
            world.tasks.sleep(world.range(20, 70)).await;
        }
        if world.plan.trap == Trap::OvertakenCensuses && self.machine().branch_list().is_some() && world.fault(60) {
            // A branch that is behind with compaction passes inherited layers on to its children.
            let is_child = |branch: &Branch| branch.is_made && branch.parent == Some(self.branch);
            let has_child =
                |machine: &ShardMachine| machine.branch_list().is_some_and(|list| list.branches.iter().any(is_child));
            self.until_or(world.plan.healing - world.tasks.now(), has_child).await;
        }
        while !world.is_resting() || world.plan.compacts_to_the_end {
            let seen = self.machine().manifest().through;
            let now = Instant(world.tasks.now());
            let work = tending.next_work(&self.machine(), &world.plan.limits, &LayerFacts::new(self.branch), now);
            self.is_compaction_idle.set(matches!(work, Work::Nothing));
            let (made, edit, horizon) = match work {
                Work::Nothing => {
                    self.until(|machine| machine.manifest().through != seen).await;
                    continue;
                }
                Work::Collect { edit, horizon } => (Vec::new(), edit, horizon),
                Work::Compact { choice, map } => {
                    world.check_compaction(&self, &choice);
                    let first = self.tell(|machine| machine.take_layer_ids(rows::CELLS.into()));
                    world.tasks.sleep(world.latency()).await;
                    let (made, edit) = rows::compact(world, &choice, first);
                    (made, edit, map.horizon())
                }
            };
            let mut gone: Vec<LayerId> = edit.remove.iter().map(|piece| piece.layer).collect();
            self.commit(&made, Change::Compacted { edit, horizon }).await;
            gone.retain(|id| self.machine().manifest().layers.iter().all(|layer| layer.id != *id));
            self.tell(|machine| machine.handle_unused(gone));
            self.until(|machine| machine.is_removal_idle() || machine.branch_list().is_some()).await;
            world.count_if(self.machine().is_removal_put_off(), Case::RemovalPutOff);
        }
        self.is_compaction_idle.set(true);
    }

    /// `orphans.rs`. While the log rests only the operator asks for sweeps.
    async fn remove_orphans(self: Rc<Self>) {
        let steady_version =
            |machine: &ShardMachine| machine.shard_map().filter(|map| map.is_steady()).map(|map| map.version);
        loop {
            let swept = steady_version(&self.machine());
            let pause = self.world.range(1, self.world.plan.sweep_interval);
            self.until_or(pause, |machine| steady_version(machine) > swept).await;
            if self.world.is_resting() {
                return;
            }
            let removed = self.machine().orphans_removed();
            self.begin_sweep();
            self.until(ShardMachine::is_removal_idle).await;
            self.world.count_if(self.machine().orphans_removed() > removed, Case::OrphansRemoved);
        }
    }

    pub fn begin_sweep(self: &Rc<Self>) {
        self.tell(ShardMachine::handle_sweep_due);
    }

    /// `resharding.rs`.
    async fn watch_map(self: &Rc<Self>) {
        loop {
            self.until(|machine| machine.shard_map().is_some_and(|map| !map.is_steady())).await;
            self.world.tasks.sleep(MAP_INTERVAL).await;
            self.read_map().await;
        }
    }

    /// Reads the shard map, and passes it to the machine; `None` if the request fails.
    pub async fn read_map(self: &Rc<Self>) -> Option<()> {
        let map = self.world.read(|store| store.log(self.branch).map().clone()).await?;
        self.learn(&map);
        Some(())
    }

    fn learn(self: &Rc<Self>, map: &ShardMap) {
        if map.version > self.map_version() {
            self.tell(|machine| machine.handle_map(map.clone()));
        }
    }

    /// The version of the shard map that the status shows.
    pub fn map_version(&self) -> u64 {
        self.machine().shard_map().map_or(0, |map| map.version)
    }

    /// `remote-storage/src/shard_maps.rs`: takes `step` if the newest version is `after`; `None` if it is refused, or fails.
    pub async fn take_step(self: &Rc<Self>, after: u64, step: &Step) -> Option<()> {
        let world = &self.world;
        world.read(|store| store.list().get(self.branch).is_some()).await?.then_some(())?;
        let map = world.read(|store| store.log(self.branch).map().clone()).await?;
        if map.version > after {
            world.count(Case::StaleStep);
            self.learn(&map);
            return Some(());
        }
        let next = map.after(step).inspect_err(|error| world.fail(format!("{step:?} does not fit: {error}"))).ok()?;
        let mut is_ready = true;
        for heir in map.joining.iter().filter(|_| *step == Step::Switch) {
            is_ready =
                is_ready && world.read(|store| store.log(self.branch).newest_manifest(heir.shard).is_some()).await?;
        }
        if let Some((_, heir)) = map.metadata_handover() {
            is_ready = world.read(|store| store.log(self.branch).newest_files(heir).is_some()).await?;
        }
        world.count_if(!is_ready, Case::StepNotReady);
        // A change that began after the faults could disturb the rest at the end of the run.
        (is_ready && (world.has_faults() || !map.is_steady())).then_some(())?;
        world.write(self, Write::Map(Rc::new(next))).await?;
        self.read_map().await
    }
}

/// What a retired shard does not keep. A shard of the import, which alone claims generation 0, keeps its claims and one manifest.
fn records_to_delete(log: &Log, retired: ShardId) -> Names {
    let records = log.of(retired);
    let is_imported = records.claims.contains(&ShardGeneration(0));
    Names {
        claims: records.claims.iter().copied().filter(|_| !is_imported).collect(),
        manifests: records.manifests.keys().rev().skip(usize::from(is_imported)).copied().collect(),
        files: records.files.keys().copied().collect(),
    }
}

/// The removal of everything that a removed branch has apart from layers.
fn removal_of(log: &Log, branch: BranchId) -> Write {
    let names = log.records.iter().map(|records| Names {
        claims: records.claims.iter().copied().collect(),
        manifests: records.manifests.keys().copied().collect(),
        files: records.files.keys().copied().collect(),
    });
    Write::DeleteBranch(branch, log.map().version, names.collect())
}
