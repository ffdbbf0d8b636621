//! The simulated world of one seed: the machines, their processes, and the main loop.
//!
//! The loop takes one event after the other; each part of the world handles its events in its own file. All decisions come from
//! `Random`, and all collections are vectors or B-trees, which have a fixed order. So a seed always gives the same trace.

use std::hash::Hasher;

use consensus::{Configuration, Member};
use logstore::Geometry;
use pgtypes::{
    BranchId, ClusterId, DiskId, FrameSummary, Generation, Instant, LogId, Lsn, MemberId, PgTimeline, SystemId,
};

use crate::{
    checker::{Broken, Checker},
    event::{Event, MICROSECOND, MILLISECOND, Node, OPERATOR, SECOND, Schedule, Time, WRITER_HOST},
    faults::Plan,
    follower::Follower,
    network::{Connection, Network},
    operator::Operator,
    outcome::{Outcome, Rules},
    random::Random,
    safekeeper::Safekeeper,
    trace::Trace,
    writer::Writer,
};

/// Sizes that are so small that writes often reach the end of a segment or of a buffer.
pub const GEOMETRY: Geometry = Geometry {
    segment_bytes: 32 << 10,
    write_bytes_max: 16 << 10,
    take_ahead_bytes: 8 << 10,
    scan_step_bytes: 1 << 10,
};

/// Length of PostgreSQL's WAL segments.
pub const PG_SEGMENT_BYTES: u64 = 1 << 20;
/// Position at which the log begins.
pub const LOG_START: Lsn = Lsn(0x300_0000);
/// System identifier of the PostgreSQL cluster.
pub const SYSTEM: SystemId = SystemId(0x1122_3344_5566_7788);

/// The id of the simulated log.
pub fn log_id() -> LogId {
    LogId { cluster: ClusterId([1; 16]), branch: BranchId([2; 16]) }
}

/// The frame summary of the empty log.
pub fn log_start() -> FrameSummary {
    FrameSummary { record_end: LOG_START, timeline: PgTimeline(1), max_full_xid: 700, ..FrameSummary::default() }
}

/// Statistics of a run.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Counts {
    pub events: u64,
    pub faults: u64,
    pub acknowledged: u64,
    /// Reads that writers answered under a lease.
    pub reads: u64,
    pub elections: u64,
    /// Bytes that followers have read.
    pub followed_bytes: u64,
    /// Bytes that safekeepers have fetched from each other.
    pub fetched_bytes: u64,
    /// Writers that learned that their term is over.
    pub fenced: u64,
    /// How often a writer's machine was restored to an earlier state with its memory, or cloned.
    pub put_back: u64,
    /// How often a writer continued after a repeated election, because the elected log contained the WAL that it had written.
    pub continued: u64,
    /// Elections whose history had forgotten its oldest ballots.
    pub cut_histories: u64,
    /// Completed changes of the membership.
    pub memberships: u64,
    /// Failed disk operations.
    pub failed_disks: u64,
    /// Operations that found the disk full.
    pub full_disks: u64,
    /// Segments that failed their verification.
    pub damaged: u64,
    /// Logs that restarted, because the other safekeepers had removed the WAL that these lacked.
    pub log_restarts: u64,
}

impl Counts {
    /// Adds the statistics of another run.
    pub fn add(&mut self, other: &Counts) {
        self.events += other.events;
        self.faults += other.faults;
        self.acknowledged += other.acknowledged;
        self.reads += other.reads;
        self.elections += other.elections;
        self.followed_bytes += other.followed_bytes;
        self.fetched_bytes += other.fetched_bytes;
        self.fenced += other.fenced;
        self.put_back += other.put_back;
        self.continued += other.continued;
        self.cut_histories += other.cut_histories;
        self.memberships += other.memberships;
        self.failed_disks += other.failed_disks;
        self.full_disks += other.full_disks;
        self.damaged += other.damaged;
        self.log_restarts += other.log_restarts;
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Phase {
    /// Faults happen.
    Faults,
    /// The faults have ended, and the log must make progress. `committed`: the committed position at the end of the faults.
    Healing { committed: Lsn },
    /// The log has made progress, and all safekeepers have it.
    Done,
}

pub struct World {
    /// The current time.
    pub now: Time,
    pub random: Random,
    /// Future events.
    pub schedule: Schedule,
    pub trace: Trace,
    pub checker: Checker,
    pub plan: Plan,
    pub phase: Phase,
    pub counts: Counts,
    rules: Rules,
    pub network: Network,
    /// All connections of the run, including closed ones.
    pub connections: Vec<Connection>,
    pub safekeepers: Vec<Safekeeper>,
    /// All writer processes of the run, including ended ones.
    pub writers: Vec<Writer>,
    /// Saved states of writers, to restore or clone their machines.
    pub states: Vec<Writer>,
    pub operator: Operator,
    /// Object storage has all WAL before this position, so safekeepers may remove it.
    pub stored: Lsn,
    pub followers: Vec<Follower>,
    /// All clocks run at the same rate, but each machine's clock has another origin.
    clock_origins: Vec<u64>,
    /// Frozen machines, with the end of the freeze.
    frozen: Vec<(Node, Time)>,
}

impl World {
    /// Creates the world for `seed`. `print`: write every event to standard output.
    pub fn new(seed: u64, rules: Rules, print: bool) -> World {
        let mut random = Random::new(seed);
        let plan = Plan::choose(&mut random);
        let member = |index: usize, random: &mut Random| Member {
            member: MemberId(index as u32 + 1),
            disk: DiskId(random.id()),
            address: format!("sk-{index}"),
        };
        let members: Vec<Member> = (0..plan.members).map(|index| member(index, &mut random)).collect();
        let configuration = Configuration { generation: Generation(1), members: members.clone(), new_members: None };
        let safekeepers = members.iter().map(|m| Safekeeper::new(m.member, m.disk)).collect();
        let clock_origins = (0..128).map(|_| random.below(1 << 50)).collect();
        let mut world = World {
            now: 0,
            random,
            schedule: Schedule::default(),
            trace: Trace::new(print),
            checker: Checker::new(LOG_START),
            plan,
            phase: Phase::Faults,
            counts: Counts::default(),
            rules,
            network: Network::default(),
            connections: Vec::new(),
            safekeepers,
            writers: Vec::new(),
            states: Vec::new(),
            operator: Operator::new(configuration),
            stored: LOG_START,
            followers: vec![Follower::default()],
            clock_origins,
            frozen: Vec::new(),
        };
        for safekeeper in 0..world.safekeepers.len() {
            world.schedule.at(0, Event::Start { safekeeper });
        }
        world.schedule.at(5 * MILLISECOND, Event::Operate);
        world.schedule.at(50 * MILLISECOND, Event::Follow { follower: 0 });
        let first_fault = world.random.range(20 * MILLISECOND, 500 * MILLISECOND);
        world.schedule.at(first_fault, Event::Fault);
        world.schedule.at(world.plan.fault_time, Event::Heal);
        world
    }

    /// Runs the simulation to its end.
    pub fn run(mut self, seed: u64) -> Outcome {
        let broken = loop {
            let Some((at, event)) = self.schedule.next() else {
                break Some("the world stands still".to_string());
            };
            self.now = at;
            self.counts.events += 1;
            self.trace.event(at, &event);
            if let Err(rule) = self.handle(event) {
                break Some(rule);
            }
            if self.phase == Phase::Done {
                break self.final_checks().err();
            }
        };
        self.trace.hasher().write_u8(u8::from(broken.is_some()));
        let found = self.safekeepers.iter().filter_map(|safekeeper| safekeeper.process.as_ref());
        self.counts.damaged += found.map(|process| process.damaged).sum::<u64>();
        let counts = Counts {
            faults: self.plan.done,
            acknowledged: self.checker.acknowledged,
            reads: self.checker.reads,
            elections: self.checker.elections,
            followed_bytes: self.checker.followed_bytes,
            ..self.counts
        };
        Outcome { seed, trace_hash: self.trace.hash(), counts, broken }
    }

    fn handle(&mut self, event: Event) -> Broken {
        if let Some(until) = self.stands_still(&event) {
            self.schedule.at(until, event);
            return Ok(());
        }
        match event {
            Event::Deliver { connection, to_server } => self.deliver(connection, to_server),
            Event::ConnectArrives { connection } => self.connect_arrives(connection),
            Event::Closed { connection, at_server } => self.closed(connection, at_server),
            Event::DiskDone { safekeeper, epoch, op } => self.disk_done(safekeeper, epoch, op),
            Event::LogTimer { safekeeper, epoch } => self.log_timer(safekeeper, epoch),
            Event::Start { safekeeper } => self.start_safekeeper(safekeeper),
            Event::ProposerTimer { writer } => self.proposer_timer(writer),
            Event::Work { writer } => self.work(writer),
            Event::Compared { writer } => self.compared(writer),
            Event::PutBack { state, beside } => self.put_back(state, beside),
            Event::Operate => self.operate(),
            Event::FenceArrives { safekeeper, term, writer } => self.fence_arrives(safekeeper, term, writer),
            Event::FenceAnswered { safekeeper, term } => self.fence_answered(safekeeper, term),
            Event::MembershipArrives { safekeeper, generation } => self.membership_arrives(safekeeper, generation),
            Event::MembershipAnswered { safekeeper, generation, accepted } => {
                self.membership_answered(safekeeper, generation, accepted)
            }
            Event::AskArrives { from, to, epoch } => self.ask_arrives(from, to, epoch),
            Event::AskAnswered { safekeeper, epoch, term, writer, .. } => {
                self.ask_answered(safekeeper, epoch, term, writer)
            }
            Event::FetchArrives { safekeeper, epoch, task } => self.fetch_arrives(safekeeper, epoch, task),
            Event::FetchAnswered { safekeeper, epoch, task } => self.fetch_answered(safekeeper, epoch, task),
            Event::Follow { follower } => self.follow(follower),
            Event::PowerOff { safekeeper, epoch } => {
                self.power_off_while_beginning(safekeeper, epoch);
                Ok(())
            }
            Event::Fault => self.fault(),
            Event::Heal => self.heal(),
            Event::Deadline => self.deadline(),
        }
    }

    /// If the machine that the event belongs to is frozen: the end of the freeze.
    fn stands_still(&self, event: &Event) -> Option<Time> {
        if self.frozen.is_empty() {
            return None;
        }
        let node = match *event {
            Event::Deliver { connection, to_server } | Event::Closed { connection, at_server: to_server } => {
                match to_server {
                    true => self.connections[connection].safekeeper as Node,
                    false => self.connections[connection].host,
                }
            }
            Event::ConnectArrives { connection } => self.connections[connection].safekeeper as Node,
            Event::DiskDone { safekeeper, .. }
            | Event::LogTimer { safekeeper, .. }
            | Event::FenceArrives { safekeeper, .. }
            | Event::MembershipArrives { safekeeper, .. }
            | Event::AskAnswered { safekeeper, .. }
            | Event::FetchAnswered { safekeeper, .. } => safekeeper as Node,
            Event::AskArrives { to, .. } => to as Node,
            Event::FetchArrives { safekeeper, .. } => {
                let donor = self.safekeepers[safekeeper].process.as_ref().and_then(|process| process.donor_index());
                donor? as Node
            }
            Event::ProposerTimer { writer } | Event::Work { writer } | Event::Compared { writer } => {
                self.writers[writer].host
            }
            _ => return None,
        };
        self.frozen_until(node)
    }

    /// If `node` is frozen: the end of the freeze.
    pub fn frozen_until(&self, node: Node) -> Option<Time> {
        self.frozen.iter().filter(|(of, until)| *of == node && self.now < *until).map(|(_, until)| *until).max()
    }

    /// Freezes a machine. Its clock goes on.
    pub fn freeze(&mut self, node: Node, until: Time) {
        self.frozen.retain(|(_, until)| self.now < *until);
        self.frozen.push((node, until));
    }

    /// The time on the clock of `node`.
    pub fn clock(&self, node: Node) -> Instant {
        Instant(self.clock_origins[node as usize % self.clock_origins.len()] + self.now)
    }

    /// Converts a time on the clock of `node` to simulated time.
    pub fn time_of(&self, node: Node, instant: Instant) -> Time {
        instant.0.saturating_sub(self.clock_origins[node as usize % self.clock_origins.len()])
    }

    /// Time that a message takes from `from` to `to`.
    pub fn latency(&mut self, from: Node, to: Node) -> Time {
        self.random.range(50 * MICROSECOND, 400 * MICROSECOND) + self.network.delay(from, to, self.now)
    }

    /// The safekeeper with this address.
    pub fn at_address(&self, address: &str) -> Option<usize> {
        address.strip_prefix("sk-")?.parse().ok().filter(|index| *index < self.safekeepers.len())
    }

    /// The machine for the writer with this number.
    pub fn writer_host(number: u32) -> Node {
        WRITER_HOST + number % 40
    }

    /// Ends the time of faults: repairs everything except what only a person could repair.
    fn heal(&mut self) -> Broken {
        self.network.heal();
        self.frozen.clear();
        let members = self.operator.configuration.clone();
        for index in 0..self.safekeepers.len() {
            self.safekeepers[index].repair();
            let used = members.all_members().any(|m| self.at_address(&m.address) == Some(index));
            if self.safekeepers[index].process.is_none() && used {
                self.schedule.at(self.now + MILLISECOND, Event::Start { safekeeper: index });
            } else if self.safekeepers[index].is_failed() {
                self.kill_safekeeper(index);
                self.schedule.at(self.now + MILLISECOND, Event::Start { safekeeper: index });
            }
        }
        if self.plan.second_runs {
            // The operator ends all writers and starts one again. A safekeeper that has voted for the last of several runs
            // follows none of the others, and that last run may be dead.
            (0..self.writers.len()).for_each(|writer| self.kill_writer(writer));
        }
        self.phase = Phase::Healing { committed: self.checker.committed() };
        self.schedule.at(self.now + 15 * SECOND, Event::Deadline);
        Ok(())
    }

    /// Ends the run if the log has made progress and all safekeepers have it. Called whenever more WAL may have become durable.
    pub fn check_progress(&mut self) {
        let Phase::Healing { committed } = self.phase else { return };
        let end = self.checker.committed();
        if end <= committed || self.operator.is_busy() {
            return;
        }
        let configuration = &self.operator.configuration;
        let all = configuration.all_members().all(|member| {
            let index = self.at_address(&member.address).map(|index| &self.safekeepers[index]);
            index.is_some_and(|safekeeper| {
                // A lost disk cannot come back, so do not wait for it.
                let gone = safekeeper.is_destroyed() || safekeeper.disk_id != member.disk;
                gone || safekeeper.has_committed(end)
            })
        });
        if all {
            self.phase = Phase::Done;
        }
    }

    /// Fails the run, since there was no progress although nothing was wrong for 15 s.
    fn deadline(&mut self) -> Broken {
        let Phase::Healing { committed } = self.phase else { return Ok(()) };
        if self.rules == Rules::Safety {
            self.phase = Phase::Done;
            return Ok(());
        }
        let states: Vec<String> = self.safekeepers.iter().map(Safekeeper::describe).collect();
        let writers: Vec<String> = self.writers.iter().filter_map(Writer::describe).collect();
        Err(format!(
            "no progress: committed {committed} when the faults ended, {} 15 s later; operator {}; safekeepers {states:?}; \
             writers {writers:?}",
            self.checker.committed(),
            self.operator.describe()
        ))
    }

    /// Checks that every safekeeper has the committed log byte by byte, as far as it serves it.
    fn final_checks(&mut self) -> Broken {
        for index in 0..self.safekeepers.len() {
            let Some(process) = &self.safekeepers[index].process else { continue };
            let begin = process.log.oldest_lsn();
            self.follow_safekeeper(index, begin)?;
        }
        Ok(())
    }

    /// Whether messages from `from` to `to` are lost at present.
    pub fn is_cut(&self, from: Node, to: Node) -> bool {
        self.network.is_cut(from, to, self.now)
    }

    pub const OPERATOR: Node = OPERATOR;
}
