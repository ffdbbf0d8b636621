//! The world of the stream: two shippers, pruning, planned moves with their cancellations, two promotions and revivals of the
//! source share one store.
//!
//! Processes crash and freeze, answers are lost, and requests take effect long after their sender has given up. Lists are exact,
//! and WAL is only positions. The rules are checked against `chain`, which has the first object that each number ever had.
//! Half of the seeds have `maxLoss`, whose value changes.
//!
//! A shipper skips lists at random, however long it was frozen, as if its time of day had stopped. Pruning may leave a single object,
//! and a shipper may list after each object, as those of preview 4 do.

mod leases;

use std::{
    collections::BTreeMap,
    hash::{Hash, Hasher},
};

use backup_stream::{
    Answer, Cursor, Decision, Header, Intent, Kind, Lender, Refusal, Request, Shipment, end_of_removable,
};
use pgtypes::{BranchId, ClusterId, Lsn};

use self::leases::{Acknowledged, Agent, Clock, LIMITS_MS};
use crate::{Outcome, Rules, random::Random, trace::TraceHasher};

const CLUSTER: ClusterId = ClusterId([1; 16]);
const BRANCH: BranchId = BranchId([2; 16]);
/// Steps with faults, and steps without, within which all work must end.
const FAULTY_STEPS: u64 = 1200;
const CALM_STEPS: u64 = 20_000;
/// Commands that run at once. No further planned move begins at this number.
const COMMANDS_MAX: usize = 6;
/// Steps of processes in one step of a world without faults.
const QUICK_ADVANCES: u32 = 6;

/// What has happened in runs, each case with its count.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Cases(BTreeMap<Case, u64>);

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Case {
    LostRace,
    Gap,
    /// A pruned number is created again.
    StrayCreated,
    StraySeal,
    StrayRead,
    /// A shipper goes on behind its stray object without a list.
    StrayFollowed,
    PlannedSeal,
    SecondSealRefused,
    CancelWon,
    CancelLost,
    LateEndRefused,
    CommitHeld,
    LimitLowered,
    BoundedLoss,
    Revived,
    RevivalLost,
    SealReplaced,
    ConfirmationLost,
}

/// A shipper, or a command with its intent.
#[derive(Debug)]
struct Process {
    intent: Option<Intent>,
    cursor: Cursor,
    /// The store has carried out the request, and the process has yet to learn this.
    answer: Option<Answer>,
    frozen_until: u64,
    clock: Clock,
    lender: Lender,
    /// How often a shipper follows its object without a list, in per cent.
    unlisted: u64,
    /// The step at which a promotion has seen its seal.
    sealed_at: Option<u64>,
}

/// A request whose sender no longer waits for it.
#[derive(Debug)]
enum Late {
    Create(Header),
    Delete(u64),
}

/// What the old side does with its log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Primary {
    Writes,
    Stopped,
    Cancels,
    Revives,
}

struct World {
    random: Random,
    print: bool,
    hasher: TraceHasher,
    cases: Cases,
    step: u64,
    store: BTreeMap<u64, Header>,
    chain: Vec<Header>,
    late: Vec<Late>,
    processes: Vec<Process>,
    /// The step at which each promotion begins, if it does.
    promotions: [u64; 2],
    /// Only in some seeds, since a source that has seen a seal stops, and so cannot break the rules of `maxLoss`.
    may_revive: bool,
    /// Without faults, processes are also quick, and skip no list. So a lease is fresh at the seal, which tests the end of a promotion's wait.
    has_faults: bool,
    /// Whether shippers fall far behind a primary with `maxLoss`.
    is_slow: bool,
    primary: Primary,
    handover: u64,
    /// The safekeepers have the WAL between these positions.
    oldest: Lsn,
    committed: Lsn,
    /// The limit that shippers promise; 0 without `maxLoss`. The primary may not have learned of a lower one.
    max_loss_ms: u32,
    agent: Agent,
    acknowledged: Acknowledged,
    /// The standby that writes.
    promoted: Option<ClusterId>,
}

/// Simulates the stream under a seed. `print`: write every event to standard output.
pub fn run(seed: u64, rules: Rules, print: bool) -> Outcome<Cases> {
    Outcome::catching_panics(seed, || {
        let mut world = World::new(seed, print);
        let broken = world.play(rules).err();
        Outcome { seed, trace_hash: world.hasher.finish(), counts: world.cases, broken }
    })
}

impl Cases {
    pub fn add(&mut self, other: &Cases) {
        other.0.iter().for_each(|(case, count)| *self.0.entry(*case).or_default() += count);
    }

    /// The cases that have happened fewer than `count` times.
    pub fn rarer_than(&self, count: u64) -> Vec<Case> {
        use Case::*;
        let strays = [StrayCreated, StraySeal, StrayRead, StrayFollowed];
        let others = [LostRace, Gap, PlannedSeal, SecondSealRefused, CancelWon, CancelLost, LateEndRefused];
        let all = strays.into_iter().chain(others).chain([CommitHeld, LimitLowered, BoundedLoss]);
        let all = all.chain([Revived, RevivalLost, SealReplaced, ConfirmationLost]);
        all.filter(|case| self.0.get(case).is_none_or(|seen| *seen < count)).collect()
    }
}

impl Process {
    fn new(intent: Option<Intent>, random: &mut Random) -> Process {
        let (cursor, clock, lender) = (Cursor::new(CLUSTER), Clock::new(random), Lender::default());
        let unlisted = if intent.is_none() { *random.pick(&[0, 50, 80]) } else { 0 };
        Process { intent, cursor, answer: None, frozen_until: 0, clock, lender, unlisted, sealed_at: None }
    }

    fn waits_behind(&mut self, seal: &Header, step: u64) -> bool {
        let sealed_at = *self.sealed_at.get_or_insert(step);
        self.clock.at(step).since(self.clock.at(sealed_at)) < seal.wait_behind_seal()
    }
}

impl World {
    fn new(seed: u64, print: bool) -> World {
        let mut random = Random::new(seed);
        let first = random.below(FAULTY_STEPS * 5 / 4);
        let (may_revive, has_faults) = (random.chance(30), random.chance(80));
        World {
            // The second promotion races with the first, or follows a revival.
            promotions: [first, first + random.below(if may_revive { 300 } else { 60 })],
            processes: vec![Process::new(None, &mut random), Process::new(None, &mut random)],
            max_loss_ms: if random.chance(50) { *random.pick(&LIMITS_MS) } else { 0 },
            agent: Agent::new(&mut random),
            may_revive,
            is_slow: has_faults && random.chance(20),
            has_faults,
            acknowledged: Acknowledged::default(),
            promoted: None,
            random,
            print,
            hasher: TraceHasher::default(),
            cases: Cases::default(),
            step: 0,
            store: BTreeMap::new(),
            chain: Vec::new(),
            late: Vec::new(),
            primary: Primary::Writes,
            handover: 0,
            oldest: Lsn(8),
            committed: Lsn(8),
        }
    }

    fn play(&mut self, rules: Rules) -> Result<(), String> {
        for step in 0..FAULTY_STEPS + CALM_STEPS {
            self.step = step;
            if step < FAULTY_STEPS {
                self.act()?;
            } else if self.is_settled() {
                return self.judge_loss();
            } else if self.primary == Primary::Stopped {
                self.cancel();
            }
            for _ in 0..if self.has_faults { 1 } else { QUICK_ADVANCES } {
                let index = self.random.below(self.processes.len() as u64) as usize;
                self.advance(index)?;
            }
            if let (Some(by), Some(last)) = (self.promoted, self.chain.last())
                && !matches!(last.kind, Kind::Seal { by: winner, .. } if winner == by)
            {
                return Err(format!("two winners: {by} takes over, but the stream ends with {last:?}"));
            }
            if self.is_limit_waited_out() && self.primary == Primary::Writes && self.agent.has_lease(step) {
                return Err(format!("two writers: a standby is promoted, but the old primary has {:?}", self.agent));
            }
            if let Some(Header { kind: Kind::Seal { is_planned: true, .. }, end, .. }) = self.chain.last()
                && (*end != self.committed || self.primary == Primary::Writes)
            {
                return Err(format!("two writers: a planned move was sealed at {end}, but the old primary goes on"));
            }
        }
        if rules == Rules::Safety { Ok(()) } else { Err(format!("no progress: {:?}", self.processes)) }
    }

    /// Whether a standby writes after a seal with a limit, or has only to confirm that seal, which may take no time.
    fn is_limit_waited_out(&self) -> bool {
        let Some(last) = self.chain.last().filter(|last| last.max_loss_ms != 0) else { return false };
        let confirms = |it: &Process| matches!(it.intent, Some(Intent::Confirm { seal, .. }) if seal == last.number);
        self.promoted.is_some() || self.processes.iter().any(confirms)
    }

    /// Whether all commands have ended, and the stream is sealed or has the whole log.
    fn is_settled(&self) -> bool {
        let is_final = |last: &Header| match last.kind {
            Kind::Seal { .. } => true,
            Kind::End => false,
            Kind::Wal | Kind::Cancel => last.end == self.committed && self.primary == Primary::Writes,
        };
        self.processes.iter().all(|process| process.intent.is_none()) && self.chain.last().is_some_and(is_final)
    }

    /// One act of clients, operators, pruning or the network.
    fn act(&mut self) -> Result<(), String> {
        for (standby, _) in self.promotions.into_iter().enumerate().filter(|(_, step)| *step == self.step) {
            let [by, other] = [standby, 1 - standby].map(|standby| ClusterId([3 + standby as u8; 16]));
            // The seal of an earlier release is final at once.
            let (needs_end, is_provisional) = (self.random.chance(50), self.random.chance(60));
            let replaces = (standby == 1 && self.random.chance(50)).then_some(other);
            let seal = Intent::Seal { by, needs_end, is_provisional, replaces, seen_handover: None };
            self.processes.push(Process::new(Some(seal), &mut self.random));
        }
        if self.max_loss_ms != 0 {
            self.act_with_lease();
        }
        match self.random.below(100) {
            0..10 if self.primary == Primary::Writes => self.commit(),
            10 => self.oldest = self.committed,
            // With `maxLoss` moves are rarer, since a primary that is stopped loses nothing.
            11..13 if self.max_loss_ms != 0 && self.random.chance(90) => {}
            11..13 if self.primary == Primary::Writes && self.processes.len() < COMMANDS_MAX => {
                (self.primary, self.handover) = (Primary::Stopped, self.handover + 1);
                let end = Intent::End { handover: self.handover, branch: BRANCH, lsn: self.committed };
                self.processes.push(Process::new(Some(end), &mut self.random));
            }
            13..15 if self.primary == Primary::Stopped => self.cancel(),
            15..20 => {
                // A backup may be ahead of the stream.
                let newest = self.store.keys().next_back().copied().unwrap_or(0);
                let first_needed = (newest + 2).saturating_sub(self.random.below(4));
                let removable = self.store.range(..end_of_removable(first_needed, newest));
                self.late.extend(removable.map(|(number, _)| Late::Delete(*number)));
            }
            60..70 if self.may_revive && self.primary != Primary::Revives => self.revive(),
            20..60 if !self.late.is_empty() => {
                let late = self.late.swap_remove(self.random.below(self.late.len() as u64) as usize);
                self.note(format_args!("late: {late:?}"));
                match late {
                    Late::Create(header) => drop(self.create(header)?),
                    Late::Delete(number) => drop(self.store.remove(&number)),
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// One act of the primary's agent, or a change of the limit.
    fn act_with_lease(&mut self) {
        let now = self.agent.clock.at(self.step);
        match (self.random.below(1000), self.agent.answer) {
            (0..8, _) => self.max_loss_ms = *self.random.pick(&LIMITS_MS),
            (8..10, _) => self.agent = Agent::new(&mut self.random),
            (10..100, Some((asked, left))) => {
                self.agent.lease.handle_answer(asked, left, now);
                self.agent.answer = None;
            }
            (10..500, None) => {
                // The shippers are the first two processes.
                let shipper = &mut self.processes[self.random.below(2) as usize];
                let left = shipper.lender.lend(LIMITS_MS[LIMITS_MS.len() - 1], shipper.clock.at(self.step));
                self.agent.answer = Some((now, left));
            }
            (500.., _) if self.primary == Primary::Writes => self.commit(),
            _ => {}
        }
    }

    fn commit(&mut self) {
        if self.max_loss_ms != 0 && !self.agent.has_lease(self.step) {
            return self.count(Case::CommitHeld);
        }
        self.committed = self.committed.advance(8);
        self.acknowledged.push(self.step, self.committed);
    }

    fn judge_loss(&mut self) -> Result<(), String> {
        if self.chain.last().map(|last| self.acknowledged.judge(last)).transpose()? == Some(true) {
            self.count(Case::BoundedLoss);
        }
        Ok(())
    }

    fn cancel(&mut self) {
        self.primary = Primary::Cancels;
        self.processes.push(Process::new(Some(Intent::Cancel { handover: self.handover }), &mut self.random));
    }

    /// A source that has seen a seal forgets its planned move, whose end may still be on its way, and asks to write again.
    fn revive(&mut self) {
        let Some(seal) = self.chain.last().filter(|last| matches!(last.kind, Kind::Seal { .. })) else { return };
        (self.primary, self.handover) = (Primary::Revives, seal.handover + 1);
        self.processes.retain(|process| !matches!(process.intent, Some(Intent::Cancel { .. })));
        self.processes.push(Process::new(Some(Intent::Revive { handover: self.handover }), &mut self.random));
    }

    /// One step of a process: it decides, its request is carried out, or it gets the answer.
    fn advance(&mut self, index: usize) -> Result<(), String> {
        let fault = if self.step < FAULTY_STEPS && self.has_faults { self.random.below(100) } else { 100 };
        let process = &mut self.processes[index];
        if self.step < process.frozen_until {
            return Ok(());
        }
        if let Some(created) = process.cursor.created().filter(|_| process.answer.is_none())
            && self.has_faults
            && self.random.chance(process.unlisted)
        {
            return self.follow(index, created);
        }
        let request = match process.cursor.newest() {
            Ok(newest) => return self.decide(index, newest),
            Err(request) => request,
        };
        match (fault, process.answer.take()) {
            (0..3, answer) => (process.answer, process.frozen_until) = (answer, self.step + self.random.below(200)),
            (3..10, answer) => {
                if let (Request::Create(header), None) = (request, answer) {
                    self.late.push(Late::Create(header));
                }
                // The operator repeats a command that has crashed.
                match fault {
                    3..5 => *process = Process::new(process.intent, &mut self.random),
                    _ => process.cursor.handle_answer(Answer::Failed),
                }
            }
            (_, Some(answer)) => process.cursor.handle_answer(answer),
            (_, None) => {
                let answer = self.carry_out(request)?;
                (index, request, answer).hash(&mut self.hasher);
                self.note(format_args!("process {index}: {request:?}: {answer:?}"));
                self.processes[index].answer = Some(answer);
            }
        }
        Ok(())
    }

    /// Lets a shipper go on behind the object that it has created, without a list.
    fn follow(&mut self, index: usize, created: Header) -> Result<(), String> {
        if !self.is_in_chain(&created) {
            if created.number >= self.chain.len() as u64 {
                return Err(format!("process {index} may extend the stream behind a stray object: {created:?}"));
            }
            self.count(Case::StrayFollowed);
        }
        self.ship(index, created);
        Ok(())
    }

    fn ship(&mut self, index: usize, last: Header) {
        let process = &mut self.processes[index];
        let now = process.clock.at(self.step);
        let begin = if last.end < self.oldest { self.committed } else { last.end };
        let commits = self.random.below(if self.max_loss_ms == 0 || self.is_slow { 4 } else { 40 });
        let end = self.committed.min(begin.advance(8 * commits));
        let complete = Some(process.clock.at(self.acknowledged.first_behind(end).unwrap_or(self.step)));
        match last.with_wal(Shipment { branch: BRANCH, begin, end, complete_ms: 0 }, self.step) {
            Some(next) => process.cursor.append(process.lender.prepare(next, self.max_loss_ms, complete, now)),
            None => process.cursor.refresh(),
        }
    }

    fn decide(&mut self, index: usize, newest: Header) -> Result<(), String> {
        if newest.number != 0 && !self.is_in_chain(&newest) {
            return Err(format!("process {index} trusts a stray object: {newest:?}"));
        }
        let process = &mut self.processes[index];
        let now = process.clock.at(self.step);
        let Some(intent) = process.intent else {
            process.lender.handle_newest(&newest, now);
            self.ship(index, newest);
            return Ok(());
        };
        let decision = intent.decide(&newest, self.step);
        self.note(format_args!("process {index}: {intent:?}: {decision:?}"));
        match (intent, decision) {
            (_, Decision::Append(next)) => {
                self.processes[index].cursor.append(next);
                return Ok(());
            }
            (_, Decision::Refused(Refusal::Behind | Refusal::NotEnded)) if self.step < FAULTY_STEPS => {
                self.processes[index].cursor.refresh();
                return Ok(());
            }
            (Intent::Seal { .. }, Decision::Done) if self.processes[index].waits_behind(&newest, self.step) => {
                return Ok(());
            }
            (Intent::Seal { by, .. }, Decision::Done) if newest.is_provisional_seal() => {
                self.processes[index] =
                    Process::new(Some(Intent::Confirm { by, seal: newest.number }), &mut self.random);
                return Ok(());
            }
            (Intent::Seal { by, .. } | Intent::Confirm { by, .. }, Decision::Done) => {
                if let Some(first) = self.promoted.replace(by) {
                    return Err(format!("two winners: {by} takes over after {first}"));
                }
            }
            (Intent::Confirm { .. }, _) => self.count(Case::ConfirmationLost),
            (Intent::Revive { .. }, Decision::Done) => {
                self.primary = Primary::Writes;
                self.count(Case::Revived);
            }
            (Intent::Revive { .. }, _) => self.count(Case::RevivalLost),
            (Intent::Seal { .. }, Decision::Refused(Refusal::Sealed(_))) => self.count(Case::SecondSealRefused),
            (Intent::Cancel { .. }, Decision::Done) => {
                self.primary = Primary::Writes;
                self.count(Case::CancelWon);
            }
            (Intent::Cancel { .. }, _) => self.count(Case::CancelLost),
            (Intent::End { .. }, Decision::Refused(Refusal::Cancelled(_))) => self.count(Case::LateEndRefused),
            _ => {}
        }
        self.processes.swap_remove(index);
        Ok(())
    }

    fn carry_out(&mut self, request: Request) -> Result<Answer, String> {
        Ok(match request {
            Request::List => Answer::Listed(self.store.keys().next_back().copied().unwrap_or(0)),
            Request::Get(number) => {
                let found = self.store.get(&number).copied();
                if found.is_some_and(|header| !self.is_in_chain(&header)) {
                    self.count(Case::StrayRead);
                }
                found.map_or(Answer::Failed, Answer::Found)
            }
            Request::Create(header) => self.create(header)?,
        })
    }

    fn create(&mut self, header: Header) -> Result<Answer, String> {
        if self.store.contains_key(&header.number) {
            self.count(Case::LostRace);
            return Ok(Answer::Failed);
        }
        self.store.insert(header.number, header);
        if header.number <= self.chain.len() as u64 {
            self.count(if matches!(header.kind, Kind::Seal { .. }) { Case::StraySeal } else { Case::StrayCreated });
            return Ok(Answer::Created);
        }
        let last = self.chain.last().copied().unwrap_or(Header::before_first(CLUSTER));
        let begins_run = (header.run_first, header.run_begin) == (header.number, header.begin);
        if header.number != last.number + 1
            || !(begins_run || (header.run_first, header.begin) == (last.run_first, last.end))
        {
            return Err(format!("a hole between {last:?} and {header:?}"));
        }
        match (last.kind, header.kind) {
            _ if last.is_provisional_seal() && header.is_provisional_seal() => self.count(Case::SealReplaced),
            (Kind::Seal { .. }, Kind::Seal { .. } | Kind::Cancel) if last.is_provisional_seal() => {}
            (Kind::Seal { .. }, _) | (Kind::End, Kind::Wal) => {
                return Err(format!("{header:?} follows {:?}", last.kind));
            }
            (_, Kind::Seal { is_planned: true, .. }) => self.count(Case::PlannedSeal),
            (_, Kind::Wal) if begins_run && last.number > 0 => self.count(Case::Gap),
            _ => {}
        }
        if header.max_loss_ms < last.max_loss_ms {
            self.count(Case::LimitLowered);
        }
        self.chain.push(header);
        Ok(Answer::Created)
    }

    fn is_in_chain(&self, header: &Header) -> bool {
        self.chain.get(header.number as usize - 1) == Some(header)
    }

    fn count(&mut self, case: Case) {
        *self.cases.0.entry(case).or_default() += 1;
    }

    fn note(&self, event: std::fmt::Arguments<'_>) {
        if self.print {
            println!("{:>6} {event}", self.step);
        }
    }
}
