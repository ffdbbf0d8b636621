//! The simulated world of one seed, and the main loop.
//!
//! All decisions come from `Random`, and all collections are vectors or B-trees. So a seed always gives the same trace.

use std::{
    cell::{Cell, RefCell, RefMut},
    collections::{BTreeMap, BTreeSet},
    fmt,
    hash::Hasher,
    rc::Rc,
};

use layers::Limits;
use pgtypes::{BranchId, Lsn};

use super::{
    cases::{Case, Cases},
    operator, rows,
    safekeepers::{self, Safekeepers},
    server::Server,
    store::Store,
    tasks::{Tasks, Ticks},
};
use crate::{Outcome, Rules, random::Random, trace::Trace};

/// The end of the first branch's log at the start of a run. Every log grows by one position per tick.
pub const IMPORT_END: Lsn = Lsn(1000);

/// A run that has not ended at this time stands still. The faults end within its first twentieth.
const DEADLINE: Ticks = 20_000;

/// Delays that are aimed at a race which random delays reach too seldom.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Trap {
    None,
    /// Manifests are held up while the operator replaces their senders, often several owners in a row.
    OvertakenManifests,
    /// Surveys are held up until the next change has begun, and some shards compact only once they have heirs.
    OvertakenSurveys,
    /// Reads of other branches are held up until a further branch is made, and some branches compact only once they have children.
    OvertakenCensuses,
}

/// What the seed chooses for the whole run. Each run has only some kinds of faults: with all of them little else happens.
#[derive(Debug)]
pub struct Plan {
    pub trap: Trap,
    /// The time at which the faults end.
    pub healing: Ticks,
    /// Per cent of the requests to object storage that are slow, and that fail.
    pub slow: u64,
    pub failing: u64,
    /// Per cent of the operator's rounds in which it harms a page server.
    pub harming: u64,
    /// Per cent of its rounds in which it may begin a split or merge, and in which it takes a step of the branches.
    pub resharding: u64,
    pub branching: u64,
    /// Per cent of the changes that are given up.
    pub giving_up: u64,
    /// The longest pause between two layers of a shard, and between two sweeps.
    pub flush_interval: Ticks,
    pub sweep_interval: Ticks,
    pub history_bytes: u64,
    pub limits: Limits,
    /// Whether compaction has to come to an end by itself. That takes long, so most runs stop it.
    pub compacts_to_the_end: bool,
}

impl Plan {
    fn new(random: &mut Random) -> Plan {
        let trap = *random.pick(&[
            Trap::None,
            Trap::None,
            Trap::None,
            Trap::None,
            Trap::OvertakenManifests,
            Trap::OvertakenSurveys,
            Trap::OvertakenManifests,
            Trap::OvertakenSurveys,
            Trap::OvertakenCensuses,
        ]);
        let branching = match trap {
            Trap::None => *random.pick(&[0, 0, 20, 60]),
            Trap::OvertakenManifests | Trap::OvertakenSurveys => 0,
            Trap::OvertakenCensuses => 40,
        };
        // A trap needs shards that share layers, and other faults would mostly keep a run from getting that far.
        let mut rate = |rates: &[u64]| *random.pick(if trap == Trap::None { rates } else { &rates[..2] });
        Plan {
            trap,
            slow: rate(&[0, 3, 10, 20]),
            failing: rate(&[0, 3, 10]),
            harming: rate(&[0, 5, 30, 60, 60]),
            giving_up: rate(&[0, 20, 50]),
            resharding: if branching == 0 { 50 } else { *random.pick(&[0, 5, 30]) },
            branching,
            healing: random.range(if trap == Trap::None { 150 } else { 350 }, 550)
                + if branching == 0 { 0 } else { 300 },
            flush_interval: *random.pick(&[80, 200, 400]),
            sweep_interval: *random.pick(&[60, 300, 2000]),
            history_bytes: *random.pick(&[0, 60, 400]),
            limits: Limits {
                level0_max: random.range(1, 4) as u32,
                bands_max: random.range(1, 4) as u32,
                merge_layers_max: random.range(2, 5) as u32,
                ..Limits::DEFAULT
            },
            compacts_to_the_end: random.chance(10),
        }
    }
}

pub struct World {
    pub tasks: Tasks,
    pub plan: Plan,
    pub store: RefCell<Store>,
    /// The page servers, including zombies. The operator removes those that have ended.
    pub servers: RefCell<Vec<Rc<Server>>>,
    /// The kept files that a page server of each branch has confirmed, one bit each.
    pub confirmed_files: RefCell<BTreeMap<BranchId, u64>>,
    /// Listed branches that cannot be made any more, as a page server has answered.
    pub hopeless: RefCell<BTreeSet<BranchId>>,
    /// The time at which the log stopped growing, so that the run can come to rest.
    pub resting_since: Cell<Option<Ticks>>,
    pub is_done: Cell<bool>,
    pub rules: Rules,
    safekeepers: RefCell<BTreeMap<BranchId, Safekeepers>>,
    random: RefCell<Random>,
    cases: RefCell<Cases>,
    broken: RefCell<Option<String>>,
    print: bool,
}

impl World {
    pub fn play(seed: u64, rules: Rules, print: bool) -> Outcome<Cases> {
        let world = Rc::new(World::new(seed, rules, print));
        world.note(format_args!("{:?}", world.plan));
        rows::import(&world);
        world.tasks.spawn(None, operator::operate(world.clone()));
        world.tasks.spawn(None, safekeepers::remove_archived(world.clone()));
        let mut trace = Trace::new(false);
        while !world.is_done.get() && world.broken.borrow().is_none() {
            let Some(task) = world.tasks.step().filter(|_| world.tasks.now() < DEADLINE) else {
                let store = world.store.borrow();
                let maps: Vec<_> =
                    store.list().branches.iter().map(|branch| (branch.is_made, store.log(branch.id).map())).collect();
                world.lacks_progress(format!("the run stands still with {maps:?}"));
                break;
            };
            trace.hasher().write_u64(world.tasks.now() << 32 | task as u64);
            world.count(Case::Event);
        }
        world.tasks.clear();
        world.servers.take();
        Outcome { seed, trace_hash: trace.hash(), counts: world.cases.take(), broken: world.broken.take() }
    }

    fn new(seed: u64, rules: Rules, print: bool) -> World {
        let mut random = Random::new(seed);
        World {
            tasks: Tasks::default(),
            plan: Plan::new(&mut random),
            store: RefCell::default(),
            safekeepers: RefCell::default(),
            servers: RefCell::default(),
            confirmed_files: RefCell::default(),
            hopeless: RefCell::default(),
            resting_since: Cell::default(),
            is_done: Cell::default(),
            rules,
            random: RefCell::new(random),
            cases: RefCell::default(),
            broken: RefCell::default(),
            print,
        }
    }

    pub fn has_faults(&self) -> bool {
        self.tasks.now() < self.plan.healing
    }

    pub fn is_resting(&self) -> bool {
        self.resting_since.get().is_some()
    }

    /// The end of the committed WAL of a branch. A removed one gets no more.
    pub fn log_end(&self, branch: BranchId) -> Lsn {
        let now = self.resting_since.get().unwrap_or(self.tasks.now());
        let store = self.store.borrow();
        store.list().get(branch).map_or(IMPORT_END, |branch| branch.start_lsn.advance(now - branch.created_ms))
    }

    /// What the safekeepers know of the log of a branch.
    pub fn safekeepers(&self, branch: BranchId) -> RefMut<'_, Safekeepers> {
        RefMut::map(self.safekeepers.borrow_mut(), |logs| logs.entry(branch).or_default())
    }

    /// The kept files that page servers of a branch have confirmed.
    pub fn confirmed_files(&self, branch: BranchId) -> u64 {
        self.confirmed_files.borrow().get(&branch).copied().unwrap_or(0)
    }

    /// A random number in `[low, high)`.
    pub fn range(&self, low: u64, high: u64) -> u64 {
        self.random.borrow_mut().range(low, high)
    }

    pub fn chance(&self, per_cent: u64) -> bool {
        self.random.borrow_mut().chance(per_cent)
    }

    /// Like [`World::chance`], but never after the faults have ended.
    pub fn fault(&self, per_cent: u64) -> bool {
        self.has_faults() && self.chance(per_cent)
    }

    pub fn pick<'a, T>(&self, items: &'a [T]) -> Option<&'a T> {
        items.get(self.range(0, items.len() as u64) as usize)
    }

    /// The time that a message takes. A slow one takes longer than a whole split.
    pub fn latency(&self) -> Ticks {
        if self.fault(self.plan.slow) { self.long_delay() } else { self.range(1, 4) }
    }

    pub fn long_delay(&self) -> Ticks {
        let longest = 20 << self.range(0, 5);
        self.range(10, longest)
    }

    pub fn count(&self, case: Case) {
        self.count_if(true, case);
    }

    pub fn count_if(&self, has_happened: bool, case: Case) {
        self.cases.borrow_mut().count(case, u64::from(has_happened));
    }

    /// Prints a line of the trace, if that was requested.
    pub fn note(&self, text: fmt::Arguments<'_>) {
        if self.print {
            println!("{:>6} {text}", self.tasks.now());
        }
    }

    /// Ends the run: a rule of safety is broken.
    pub fn fail(&self, rule: String) {
        self.broken.borrow_mut().get_or_insert(rule);
    }

    /// Ends the run if it has to make progress: a rule of progress is broken.
    pub fn lacks_progress(&self, rule: String) {
        if self.rules == Rules::All {
            self.fail(rule);
        }
    }
}
