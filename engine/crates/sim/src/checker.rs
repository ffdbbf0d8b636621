//! Checks the safety rules of the architecture against everything that happens in a run.
//!
//! The checker knows more than any part of the real system: every byte that any ballot proposed, every commit that was reported
//! to a client, and every read that was answered.

use std::collections::BTreeMap;

use consensus::TermHistory;
use pgtypes::{Ballot, FrameSummary, Lsn, Term, WriterId};

/// The WAL that one ballot has sent to safekeepers.
#[derive(Default)]
pub struct Proposal {
    /// Where the ballot began to write.
    pub start: FrameSummary,
    /// All bytes that the ballot has sent, from `start` on.
    pub bytes: Vec<u8>,
    /// Ends of the records, ascending.
    pub ends: Vec<Lsn>,
}

/// The WAL that a writer's PostgreSQL has written.
#[derive(Clone, Default)]
pub struct Written {
    /// Where the writer began to write.
    pub start: Lsn,
    /// All bytes from there on.
    pub bytes: Vec<u8>,
    /// Ends of the records, ascending.
    pub ends: Vec<Lsn>,
}

impl Written {
    /// The position after the last byte.
    pub fn end(&self) -> Lsn {
        self.start.advance(self.bytes.len() as u64)
    }

    pub fn bytes(&self, begin: Lsn, end: Lsn) -> &[u8] {
        &self.bytes[begin.bytes_since(self.start) as usize..end.bytes_since(self.start) as usize]
    }
}

/// An election that a majority has decided.
#[derive(Clone, Debug)]
struct Decided {
    writer: usize,
    start: Lsn,
    commit_lsn: Lsn,
}

/// An error is a broken rule, which ends the run.
pub type Broken = Result<(), String>;

pub struct Checker {
    log_start: Lsn,
    /// The WAL that each ballot has sent to safekeepers.
    pub proposals: BTreeMap<Ballot, Proposal>,
    decided: BTreeMap<Ballot, Decided>,
    /// The committed log, from `log_start` on.
    ledger: Vec<u8>,
    /// `log_start`, followed by the ends of the committed records, ascending.
    ledger_ends: Vec<Lsn>,
    /// The writer that reported commits in each term.
    writers: BTreeMap<Term, WriterId>,
    /// For each fenced term: no safekeeper had received WAL beyond this position when a majority was fenced.
    fences: Vec<(Term, Lsn)>,
    /// The history of each decided ballot, with the entries that its election had forgotten.
    histories: BTreeMap<Ballot, TermHistory>,
    /// The highest ballot whose writer has acknowledged a commit to a client.
    acknowledged_by: Ballot,
    pub acknowledged: u64,
    /// Reads that writers answered under a lease.
    pub reads: u64,
    pub elections: u64,
    /// Bytes that followers have read and the checker has compared.
    pub followed_bytes: u64,
}

impl Checker {
    pub fn new(log_start: Lsn) -> Checker {
        Checker {
            log_start,
            proposals: BTreeMap::new(),
            decided: BTreeMap::new(),
            ledger: Vec::new(),
            ledger_ends: vec![log_start],
            writers: BTreeMap::new(),
            fences: Vec::new(),
            histories: BTreeMap::new(),
            acknowledged_by: Ballot::default(),
            acknowledged: 0,
            reads: 0,
            elections: 0,
            followed_bytes: 0,
        }
    }

    /// End of everything that any writer has reported as committed.
    pub fn committed(&self) -> Lsn {
        self.log_start.advance(self.ledger.len() as u64)
    }

    fn ledger(&self, begin: Lsn, end: Lsn) -> &[u8] {
        &self.ledger[begin.bytes_since(self.log_start) as usize..end.bytes_since(self.log_start) as usize]
    }

    /// Returns an election's history with the ballots that it has forgotten: those before its first entry, when that was elected.
    pub fn whole_history(&mut self, history: &TermHistory) -> TermHistory {
        let earlier = history.0.first().and_then(|first| self.histories.get(&first.ballot));
        let forgotten = earlier.and_then(|earlier| earlier.0.split_last()).map_or(&[][..], |(_, before)| before);
        let whole = TermHistory([forgotten, &history.0].concat());
        self.histories.extend(whole.0.last().map(|own| (own.ballot, whole.clone())));
        whole
    }

    /// The bytes `[begin, end)` of the log with this term history, put together from the proposals of its ballots.
    pub fn content(&self, history: &TermHistory, begin: Lsn, end: Lsn) -> Result<Vec<u8>, String> {
        let mut bytes = Vec::with_capacity(end.bytes_since(begin) as usize);
        for (i, entry) in history.0.iter().enumerate() {
            let until = history.0.get(i + 1).map_or(end, |next| next.start_lsn).min(end);
            let from = entry.start_lsn.max(begin);
            if from >= until {
                continue;
            }
            let proposal = self.proposals.get(&entry.ballot);
            let part = proposal.and_then(|proposal| {
                let at = |lsn: Lsn| lsn.bytes_since(proposal.start.record_end) as usize;
                proposal.bytes.get(at(from)..at(until)).filter(|_| from >= proposal.start.record_end)
            });
            let part = part.ok_or_else(|| format!("ballot {} never proposed [{from}, {until})", entry.ballot))?;
            bytes.extend_from_slice(part);
        }
        match bytes.len() as u64 == end.bytes_since(begin) {
            true => Ok(bytes),
            false => Err(format!("the history {history:?} does not cover [{begin}, {end})")),
        }
    }

    /// Called when the writer of `ballot` sends the range `[begin, end)` of its `log` to a safekeeper.
    pub fn proposed(&mut self, ballot: Ballot, log: &Written, begin: Lsn, end: Lsn) -> Broken {
        let Some(proposal) = self.proposals.get_mut(&ballot) else {
            return Err(format!("ballot {ballot} writes before it was elected"));
        };
        let start = proposal.start.record_end;
        let known = start.advance(proposal.bytes.len() as u64);
        let (from, until) = (begin.max(start), end.min(known));
        if from < until {
            let at = |lsn: Lsn| lsn.bytes_since(start) as usize;
            if proposal.bytes[at(from)..at(until)] != *log.bytes(from, until) {
                return Err(format!("ballot {ballot} has two logs, which differ between {from} and {until}"));
            }
        }
        // The missing end of the last record may be zeros, which a new segment file contains anyway. The safekeeper then has the
        // whole record. So count the record as proposed completely.
        let next = log.ends.partition_point(|e| *e < end);
        let end = log.ends.get(next).copied().unwrap_or(end);
        if end > known {
            proposal.bytes.extend_from_slice(log.bytes(known, end));
            let first = log.ends.partition_point(|e| *e <= known);
            proposal.ends.extend(log.ends[first..].iter().take_while(|e| **e <= end));
        }
        Ok(())
    }

    /// Whether `log` and the committed log have the same bytes in `[begin, end)`.
    pub fn has(&self, log: &Written, begin: Lsn, end: Lsn) -> bool {
        let held = end <= log.end() && end <= self.committed();
        end <= begin || held && *log.bytes(begin, end) == *self.ledger(begin, end)
    }

    fn is_record_end(&self, history: &TermHistory, lsn: Lsn) -> bool {
        lsn == self.log_start
            || history.0.iter().any(|entry| {
                let proposal = self.proposals.get(&entry.ballot);
                proposal.is_some_and(|p| p.start.record_end == lsn || p.ends.binary_search(&lsn).is_ok())
            })
    }

    /// Extends the committed log up to `end`, with the bytes of the log with this term history.
    fn extend(&mut self, history: &TermHistory, end: Lsn) -> Broken {
        let old = self.committed();
        if end <= old {
            return Ok(());
        }
        let bytes = self.content(history, old, end)?;
        self.ledger.extend_from_slice(&bytes);
        for entry in &history.0 {
            if let Some(proposal) = self.proposals.get(&entry.ballot) {
                let last = *self.ledger_ends.last().unwrap_or(&self.log_start);
                let first = proposal.ends.partition_point(|e| *e <= last);
                let next = history.0.iter().find(|other| other.start_lsn > entry.start_lsn);
                let limit = next.map_or(end, |next| next.start_lsn.min(end));
                let ends = proposal.ends[first..].iter().take_while(|e| **e <= limit);
                self.ledger_ends.extend(ends.copied());
            }
        }
        Ok(())
    }

    /// Called when `writer` reports that a majority has decided its election: its log is committed up to `start`.
    pub fn elected(&mut self, writer: usize, ballot: Ballot, start: FrameSummary, history: &TermHistory) -> Broken {
        let start_lsn = start.record_end;
        self.elections += 1;
        if let Some(other) = self.decided.get(&ballot) {
            return Err(format!("ballot {ballot} was won twice, by writer {} and writer {writer}", other.writer));
        }
        if !self.is_record_end(history, start_lsn) {
            return Err(format!("the log of ballot {ballot} begins at {start_lsn}, which is no end of a record"));
        }
        for (other, decided) in &self.decided {
            if *other < ballot && start_lsn < decided.commit_lsn {
                return Err(format!(
                    "lost commit: ballot {other} committed up to {}, ballot {ballot} begins at {start_lsn}",
                    decided.commit_lsn
                ));
            }
            if *other > ballot && start_lsn > decided.start {
                return Err(format!(
                    "ballot {ballot} commits {start_lsn} after ballot {other} began at {}",
                    decided.start
                ));
            }
        }
        let both = start_lsn.min(self.committed());
        if self.content(history, self.log_start, both)? != self.ledger(self.log_start, both) {
            return Err(format!("the log of ballot {ballot} differs from the committed one below {both}"));
        }
        self.extend(history, start_lsn)?;
        self.decided.insert(ballot, Decided { writer, start: start_lsn, commit_lsn: start_lsn });
        Ok(())
    }

    /// Called when the writer of `ballot` reports a commit.
    pub fn committed_by(&mut self, ballot: Ballot, writer: WriterId, history: &TermHistory, lsn: Lsn) -> Broken {
        if *self.writers.entry(ballot.term).or_insert(writer) != writer {
            return Err(format!("two writers report commits in term {}", ballot.term.0));
        }
        if !self.is_record_end(history, lsn) {
            return Err(format!("ballot {ballot} commits {lsn}, which is no end of a record"));
        }
        for (other, decided) in self.decided.range(ballot..) {
            if *other > ballot && lsn > decided.start {
                return Err(format!("ballot {ballot} commits {lsn} after ballot {other} began at {}", decided.start));
            }
        }
        for &(term, bound) in &self.fences {
            if ballot.term < term && lsn > bound {
                return Err(format!("fenced: ballot {ballot} commits {lsn}, term {} was fenced at {bound}", term.0));
            }
        }
        if let Some(decided) = self.decided.get_mut(&ballot) {
            decided.commit_lsn = decided.commit_lsn.max(lsn);
        }
        self.extend(history, lsn)
    }

    /// Called when the writer of `ballot` acknowledges a commit to a client.
    pub fn acknowledge(&mut self, ballot: Ballot) {
        self.acknowledged += 1;
        self.acknowledged_by = self.acknowledged_by.max(ballot);
    }

    /// Called when the writer of `ballot` answers a read under its lease.
    pub fn read(&mut self, ballot: Ballot) -> Broken {
        self.reads += 1;
        match self.acknowledged_by > ballot {
            true => Err(format!(
                "stale read: ballot {ballot} answers although ballot {} acknowledged a commit",
                self.acknowledged_by
            )),
            false => Ok(()),
        }
    }

    /// Called when a majority is fenced to `term`. No safekeeper has received WAL beyond `received`.
    pub fn fenced(&mut self, term: Term, received: Lsn) {
        self.fences.push((term, received));
    }

    /// Called when a safekeeper serves `bytes` at `begin` to a follower as committed. `end_is_position`: the safekeeper had no
    /// more to serve.
    pub fn followed(&mut self, begin: Lsn, bytes: &[u8], end_is_position: bool) -> Broken {
        let end = begin.advance(bytes.len() as u64);
        self.followed_bytes += bytes.len() as u64;
        if end > self.committed() {
            return Err(format!("served [{begin}, {end}), but only {} is committed", self.committed()));
        }
        if end_is_position && self.ledger_ends.binary_search(&end).is_err() {
            return Err(format!("served up to {end}, which is no end of a record"));
        }
        match bytes == self.ledger(begin, end) {
            true => Ok(()),
            false => {
                let differs = bytes.iter().zip(self.ledger(begin, end)).position(|(a, b)| a != b).unwrap_or(0);
                Err(format!("logs differ at {}", begin.advance(differs as u64)))
            }
        }
    }
}
