//! The simulated acceptors: what messages, disks, peers and crashes do to them, and what they answer.
//!
//! Knows nothing about what may happen next, or how often: `../world.rs` says so. Answers go to `writers.rs`.

use std::sync::Arc;

use consensus::{
    Acceptor, AcceptorCommand, AcceptorIdentity, AcceptorState, TermHistory,
    message::{Append, ProposerMessage},
};
use pgtypes::{DiskId, FrameSummary, Generation, LogId, PgMajor, PgTimeline, SystemId};

use super::{
    ACCEPTORS, APPEND_TIME, AcceptorNode, MAJORITY, START, VOTE_TIME, World, chunks, configuration, is_prefix, lsn,
    member_id,
    messages::{Message, Sent},
    writer_of,
};

impl World {
    pub(super) fn deliver(&mut self, acceptor: usize, sent: Sent) {
        let connection = sent.connection;
        match sent.message {
            Message::Header(message) => {
                let now = match &message {
                    ProposerMessage::Vote(_) => VOTE_TIME,
                    _ => APPEND_TIME,
                };
                Arc::make_mut(&mut self.acceptors[acceptor]).machine.handle_message(connection, message, now);
            }
            Message::Wal(append, content) => {
                let summary = self.summary(chunks(append.end_lsn));
                let node = Arc::make_mut(&mut self.acceptors[acceptor]);
                match node.machine.check_append(connection, &append) {
                    Err(refused) => node.machine.refuse(connection, refused),
                    Ok(()) => {
                        node.log.extend_from_slice(&content);
                        node.machine.appended(connection, &append, summary, APPEND_TIME);
                    }
                }
            }
        }
        self.drain_acceptor(acceptor);
    }

    /// The acceptor's disk syncs all accepted WAL.
    pub(super) fn flush(&mut self, acceptor: usize) {
        if self.acceptors[acceptor].durable == self.acceptors[acceptor].log.len() {
            return;
        }
        let summary = self.summary(self.acceptors[acceptor].log.len());
        let node = Arc::make_mut(&mut self.acceptors[acceptor]);
        node.durable = node.log.len();
        node.machine.handle_flushed(summary, lsn(node.durable));
        self.drain_acceptor(acceptor);
    }

    /// The heartbeat that an acceptor could receive now from the writer that it follows.
    fn heartbeat(&self, acceptor: usize) -> Option<Sent> {
        let machine = &self.acceptors[acceptor].machine;
        let writer = self.writers.iter().find(|writer| machine.hears(writer.connection))?;
        let proposer = writer.machine.as_ref()?;
        let (end, commit_lsn) = (machine.receive_lsn(), proposer.commit_lsn());
        let append = Append {
            ballot: proposer.ballot()?,
            generation: Generation(1),
            sequence: 0,
            begin_lsn: end,
            end_lsn: end,
            commit_lsn,
            timeline: None,
        };
        let told = commit_lsn.is_valid() && machine.check_append(writer.connection, &append).is_ok();
        let message = Message::Header(ProposerMessage::Append(append));
        told.then_some(Sent { connection: writer.connection, message })
    }

    pub(super) fn hear_of_commit(&mut self, acceptor: usize) {
        if let Some(sent) = self.heartbeat(acceptor) {
            self.deliver(acceptor, sent);
        }
    }

    /// End of the WAL that an acceptor may remove: all that it knows to be committed, or could learn to be, except the last
    /// record.
    pub(super) fn removable(&self, acceptor: usize) -> usize {
        let node = &self.acceptors[acceptor];
        let heard = match self.heartbeat(acceptor).map(|sent| sent.message) {
            Some(Message::Header(ProposerMessage::Append(append))) => chunks(append.commit_lsn).min(node.durable),
            _ => 0,
        };
        chunks(node.machine.commit_lsn()).max(heard).saturating_sub(self.bounds.chunks_per_record as usize)
    }

    /// Replaces an acceptor's log by one that begins at `start`. `log` keeps the WAL before it, as object storage does.
    fn restart_log_at(&mut self, acceptor: usize, start: FrameSummary) {
        let at = chunks(start.record_end);
        if at > self.removed {
            return self
                .violate(format!("acceptor {acceptor} restarts its log at {at}, but {} was removed", self.removed));
        }
        let before = self.committed[..at].to_vec();
        let node = Arc::make_mut(&mut self.acceptors[acceptor]);
        if !is_prefix(&node.log, &before) {
            let what = format!("acceptor {acceptor} gives {:?} up, but committed is {before:?}", node.log);
            return self.violate(what);
        }
        (node.durable, node.oldest, node.log) = (at, at, before);
        node.machine.handle_log_restarted(start);
    }

    pub(super) fn fetch(&mut self, acceptor: usize, donor: usize) {
        let Some(task) = self.acceptors[acceptor].task.clone() else { return };
        let begin = self.acceptors[acceptor].machine.receive_lsn();
        let per_record = self.bounds.chunks_per_record as usize;
        let end = (chunks(begin) / per_record + 1) * per_record;
        let end = end.min(chunks(task.until));
        let from = &self.acceptors[donor];
        let holds = from.oldest <= chunks(begin) && from.durable >= end;
        let serves = from.listed && from.machine.may_serve(task.ballot, lsn(end)) && holds;
        let content = (serves && chunks(begin) < end).then(|| from.log[chunks(begin)..end].to_vec());
        let summary = self.summary(end);
        let node = Arc::make_mut(&mut self.acceptors[acceptor]);
        if begin >= task.until || node.machine.check_fetched(task.ballot, begin).is_err() {
            node.task = None;
        } else if let Some(content) = content {
            node.log.extend_from_slice(&content);
            node.machine.fetched(lsn(end), summary);
            if end >= chunks(task.until) {
                node.task = None;
            }
            self.flush(acceptor);
        }
        self.drain_acceptor(acceptor);
    }

    pub(super) fn drain_acceptor(&mut self, acceptor: usize) {
        loop {
            let command = Arc::make_mut(&mut self.acceptors[acceptor]).machine.poll_command();
            let Some(command) = command else { return };
            match command {
                AcceptorCommand::Persist { sequence, state, .. } => {
                    let node = Arc::make_mut(&mut self.acceptors[acceptor]);
                    node.disk = state;
                    node.machine.handle_persisted(sequence);
                }
                AcceptorCommand::Truncate { to } => {
                    let summary = self.summary(chunks(to));
                    let node = Arc::make_mut(&mut self.acceptors[acceptor]);
                    node.log.truncate(chunks(to));
                    node.durable = node.log.len();
                    // Only a planted bug can ask for a position inside a record: take it as it is.
                    node.machine.handle_truncated(FrameSummary { record_end: to, ..summary });
                }
                AcceptorCommand::RestartLogAt { start } => self.restart_log_at(acceptor, start),
                AcceptorCommand::CatchUp(task) => {
                    Arc::make_mut(&mut self.acceptors[acceptor]).task = Some(task);
                }
                AcceptorCommand::AskPeers => Arc::make_mut(&mut self.acceptors[acceptor]).asking = true,
                AcceptorCommand::Reply { connection, message } => {
                    self.answer(acceptor, connection, message.into_message());
                }
                AcceptorCommand::ReplyFence { request, result } => {
                    if result.is_ok() {
                        self.fence_answered(request, acceptor);
                    }
                }
                AcceptorCommand::ReplyConfiguration { .. } => {}
            }
        }
    }

    /// Restarts an acceptor with what its disk holds.
    pub(super) fn restart_acceptor(&mut self, acceptor: usize) {
        let summary = self.summary(self.acceptors[acceptor].durable);
        let node = Arc::make_mut(&mut self.acceptors[acceptor]);
        node.log.truncate(chunks(summary.record_end));
        node.durable = node.log.len();
        node.task = None;
        node.asking = false;
        let identity = node.machine.identity().clone();
        match Acceptor::new(identity, node.disk.clone(), summary, APPEND_TIME) {
            Ok(machine) => {
                node.machine = machine;
                node.machine.handle_oldest(lsn(node.oldest));
            }
            Err(error) => self.violate(format!("acceptor {acceptor} cannot start: {error}")),
        }
    }

    fn fence_answered(&mut self, term: u64, acceptor: usize) {
        if term != self.operator.begun || term == self.operator.granted {
            return;
        }
        self.operator.answered |= 1 << acceptor;
        if self.operator.answered.count_ones() as usize >= MAJORITY {
            self.operator.granted = term;
            self.operator.answered = 0;
            // A writer learns only attempts from the statuses, and a new term has none: the order of the acceptors does not
            // matter.
            self.start_writer(writer_of(term), term, ACCEPTORS - 1);
        }
    }
}

impl AcceptorNode {
    pub(super) fn created(acceptor: usize, disk: DiskId) -> AcceptorNode {
        let start = FrameSummary { record_end: START, timeline: PgTimeline(1), ..FrameSummary::default() };
        let identity = AcceptorIdentity {
            major: PgMajor::V17,
            log: LogId::default(),
            system: SystemId(1),
            member: member_id(acceptor),
            disk,
            segment_bytes: 16 << 20,
            start,
        };
        let state = AcceptorState::created(configuration(), START, PgTimeline(1));
        let machine = Acceptor::new(identity, state.clone(), start, APPEND_TIME).expect("an empty log starts");
        let (log, task) = (Vec::new(), None);
        AcceptorNode { machine, disk: state, log, durable: 0, oldest: 0, task, asking: false, listed: true }
    }
}

impl AcceptorNode {
    /// Whether an election with this history would cut the acceptor's log.
    pub(super) fn parts_from(&self, history: &TermHistory) -> bool {
        let end = lsn(self.log.len());
        self.disk.history.parts_from(history, self.disk.commit_lsn).is_some_and(|parts| parts < end)
    }
}
