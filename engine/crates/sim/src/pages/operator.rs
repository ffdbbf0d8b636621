//! The operator: runs a page server for each live shard, splits and merges, and causes the faults of processes.
//! For branches see `branch_operator.rs`.
//!
//! It is more careless than the product's. It switches without waiting for heirs to be ready, repeats old steps, and leaves
//! replaced page servers running, also those of retired shards. Safety must not depend on an operator's care.

use std::{collections::BTreeMap, rc::Rc};

use layers::{HashRange, ShardGeneration, ShardId};
use pgtypes::BranchId;
use shardstore::{ShardMap, Span, Standing, Step};

use super::{branch_operator, rows, server::Server, tasks::Ticks, world::World};

/// The longest pause between two rounds.
const ROUND: Ticks = 30;

/// No split makes more shards than this.
const SERVING_MAX: u64 = 3;

struct Operator {
    world: Rc<World>,
    /// The newest process of each live shard of each listed branch.
    current: BTreeMap<(BranchId, ShardId), Rc<Server>>,
    /// The steps of shard maps that were sent for each branch, each with the version that it follows.
    sent: BTreeMap<BranchId, Vec<(u64, Step)>>,
}

/// Operates until the faults have ended and no change is under way. Then lets the lakebase come to rest, and ends the run.
pub async fn operate(world: Rc<World>) {
    let mut operator = Operator { world: world.clone(), current: BTreeMap::new(), sent: BTreeMap::new() };
    let mut added = 0;
    loop {
        let list = world.store.borrow().list().clone();
        let made = list.branches.iter().filter(|branch| branch.is_made);
        let maps: Vec<_> = made.map(|branch| (branch.id, world.store.borrow().log(branch.id).map().clone())).collect();
        operator.harm();
        operator.current.retain(|(branch, shard), _| world.store.borrow().is_live(*branch, *shard));
        for (branch, map) in &maps {
            operator.run_servers(*branch, map);
            operator.tell_of(*branch, map);
            operator.take_step(*branch, map);
        }
        operator.end_zombies();
        branch_operator::take_steps(&world, &mut added);
        let is_steady = maps.len() == list.branches.len() && maps.iter().all(|(_, map)| map.is_steady());
        if !world.has_faults() && is_steady && world.store.borrow().steps_arrive < world.tasks.now() {
            world.resting_since.set(world.resting_since.get().or(Some(world.tasks.now())));
            if maps.iter().all(|(branch, map)| operator.is_at_rest(*branch, map)) {
                break;
            }
        }
        world.tasks.sleep(world.range(1, ROUND)).await;
    }
    operator.current.values().for_each(Server::begin_sweep);
    for server in operator.current.values() {
        server.until(|machine| machine.is_removal_idle()).await;
    }
    world.check_end(operator.current.values());
    world.is_done.set(true);
}

impl Operator {
    /// Kills a page server, makes it stand still, or replaces it while it runs on.
    fn harm(&mut self) {
        let world = self.world.clone();
        if !world.fault(world.plan.harming) {
            return;
        }
        let Some(victim) = world.pick(&world.servers.borrow()).cloned() else { return };
        match world.range(0, 5) {
            0 => victim.end("it is killed"),
            1 => victim.process.freeze(world.tasks.now() + world.long_delay()),
            _ if self.is_current(&victim) && victim.is_attached() => self.replace(&victim),
            _ => {}
        }
    }

    fn is_current(&self, server: &Rc<Server>) -> bool {
        self.current.get(&(server.branch, server.span.shard)).is_some_and(|current| Rc::ptr_eq(current, server))
    }

    /// Starts the next generation on an empty disk.
    fn replace(&mut self, old: &Server) {
        let generation = ShardGeneration(old.generation.0 + 1);
        self.current
            .insert((old.branch, old.span.shard), Server::start(&self.world, old.branch, old.span, generation, 0));
    }

    /// Starts the page servers that are missing, and has the safekeepers forget retired shards.
    fn run_servers(&mut self, branch: BranchId, map: &ShardMap) {
        let world = self.world.clone();
        for span in map.live() {
            match self.current.get(&(branch, span.shard)).cloned() {
                Some(server) if server.seems_dead.get() => self.replace(&server),
                Some(server) if server.process.is_running() => {}
                _ if map.standing(span.shard) == Some(Standing::Leaving) && !world.fault(30) => {}
                _ if world.fault(40) => {}
                Some(old) if world.chance(40) => self.replace(&old),
                old => {
                    let (generation, life) = old.map_or((ShardGeneration(1), 0), |old| (old.generation, old.life + 1));
                    self.current.insert((branch, span.shard), Server::start(&world, branch, span, generation, life));
                }
            }
        }
        world.safekeepers(branch).forget(|shard| map.is_retired(shard));
    }

    /// Forgets the page servers that have ended. Zombies die when the faults end.
    fn end_zombies(&self) {
        let world = &self.world;
        world.servers.borrow_mut().retain(|server| {
            if !world.has_faults() && server.process.is_running() && !self.is_current(server) {
                server.end("it is killed as a zombie");
            }
            server.process.is_running()
        });
    }

    /// Tells the page servers of the newest map that do not look for it by themselves: parents, and the shard with hash 0.
    /// Others learn of it by chance.
    fn tell_of(&self, branch: BranchId, map: &ShardMap) {
        for server in self.current.values().filter(|server| server.branch == branch && server.is_attached()) {
            let is_due = map.parents().any(|parent| parent == server.span) || map.serving[0] == server.span;
            if server.map_version() < map.version && self.world.chance(if is_due { 70 } else { 20 }) {
                let told = server.clone();
                server.spawn(async move { _ = told.read_map().await });
            }
        }
    }

    /// Sends the next step, or an old one, to any page server of the branch.
    fn take_step(&mut self, branch: BranchId, map: &ShardMap) {
        let world = self.world.clone();
        let servers: Vec<_> = world.servers.borrow().iter().filter(|server| server.branch == branch).cloned().collect();
        let Some(server) = world.pick(&servers).filter(|server| server.is_attached()).cloned() else {
            return;
        };
        let (after, step) = match world.pick(self.sent.entry(branch).or_default()).filter(|_| world.fault(10)) {
            Some(old) => old.clone(),
            None => {
                let Some(step) = self.next_step(branch, map) else { return };
                self.sent.entry(branch).or_default().push((map.version, step.clone()));
                (map.version, step)
            }
        };
        let asked = server.clone();
        server.spawn(async move { _ = asked.take_step(after, &step).await });
    }

    /// After the faults no change is given up, so that heirs that never get ready show as a lack of progress.
    fn next_step(&self, branch: BranchId, map: &ShardMap) -> Option<Step> {
        let world = &self.world;
        if map.is_steady() {
            return world.fault(world.plan.resharding).then(|| Step::Begin(self.heirs(map)));
        }
        if map.joining.is_empty() {
            return (!world.fault(50)).then_some(Step::Finish);
        }
        let is_ready = |heir: &Span| {
            let server = self.current.get(&(branch, heir.shard)).filter(|server| server.is_attached());
            server.is_some_and(|server| server.machine().durable().is_some())
        };
        let is_all_ready = map.joining.iter().all(is_ready);
        if !(is_all_ready && !world.fault(30) || world.fault(20)) {
            return None;
        }
        Some(if world.fault(world.plan.giving_up) { Step::GiveUp } else { Step::Switch })
    }

    /// Heirs for some serving shards. Neighbouring parents are joined and cut again at random.
    fn heirs(&self, map: &ShardMap) -> Vec<Span> {
        let world = &self.world;
        let certain = world.pick(&map.serving);
        let mut joined: Vec<HashRange> = Vec::new();
        let mut others = 0;
        for span in &map.serving {
            let is_parent = Some(span) == certain || world.chance(60);
            match joined.last_mut() {
                _ if !is_parent => others += 1,
                Some(last) if last.end == span.range.begin => last.end = span.range.end,
                _ => joined.push(span.range),
            }
        }
        let count_max = (SERVING_MAX - others) / joined.len() as u64;
        let ranges =
            joined.iter().flat_map(|range| rows::divide(world, *range, world.range(1, count_max + 2).min(count_max)));
        ranges.zip(map.next_shard..).map(|(range, shard)| Span { shard: ShardId(shard), range }).collect()
    }

    /// Whether each shard has an owner that knows that it serves and has nothing to do, and no write is under way.
    fn is_at_rest(&self, branch: BranchId, map: &ShardMap) -> bool {
        let store = self.world.store.borrow();
        let rests = |server: &Rc<Server>| {
            server.is_attached() && server.has_kept_files.get() && server.is_compaction_idle.get() && server.is_idle()
        };
        store.writes_under_way == 0 && map.live().all(|span| self.current.get(&(branch, span.shard)).is_some_and(rests))
    }
}
