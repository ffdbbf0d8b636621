//! The proposer's rules, one test each, with the exact commands that come out.

mod connections;
mod in_flight;

use consensus::{
    APPEND_BYTES_MAX, Configuration, FIRST_IN_FLIGHT_BYTES, Grant, HEARTBEAT_INTERVAL, IN_FLIGHT_BYTES_MAX,
    LEASE_LENGTH, Member, Proposer, ProposerCommand, RETRY_DELAY, TermEntry, TermHistory, TimelineHistory, Trouble,
    message::{
        AcceptorMessage, AcceptorStatus, Append, Appended, CatchUp, Donor, Elected, ElectedAccepted, ProposerMessage,
        Refusal, Refused, RestartLogAt, TimelineEntry, Vote, Voted,
    },
};
use pgtypes::{
    Attempt, Ballot, DiskId, FrameSummary, Generation, Incarnation, Instant, Lsn, MemberId, PgTimeline, Term, WriterId,
};
use std::time::Duration;

const WRITER: WriterId = WriterId([1; 16]);
const OTHER: WriterId = WriterId([2; 16]);
const RUN: Incarnation = Incarnation([11; 16]);
const START: Lsn = Lsn(16 << 20);
const GRANT: Grant = Grant { term: Term(7), writer: WRITER };

fn ballot(term: u64, attempt: u32) -> Ballot {
    Ballot { term: Term(term), attempt: Attempt(attempt) }
}

fn at(bytes: u64) -> Lsn {
    START.advance(bytes)
}

fn ms(milliseconds: u64) -> Instant {
    Instant::default().after(Duration::from_millis(milliseconds))
}

fn end(bytes: u64) -> FrameSummary {
    FrameSummary { record_end: at(bytes), timeline: PgTimeline(1), ..FrameSummary::default() }
}

fn members(numbers: &[u32]) -> Vec<Member> {
    let member = |n: &u32| Member { member: MemberId(*n), disk: DiskId([*n as u8; 16]), address: format!("m{n}:1") };
    numbers.iter().map(member).collect()
}

fn configuration() -> Configuration {
    Configuration { generation: Generation(1), members: members(&[1, 2, 3]), new_members: None }
}

fn joint() -> Configuration {
    Configuration { generation: Generation(2), members: members(&[1, 2, 3]), new_members: Some(members(&[1, 2, 4])) }
}

fn timelines() -> TimelineHistory {
    TimelineHistory([TimelineEntry { timeline: PgTimeline(1), start_lsn: START, history_file: Vec::new() }].into())
}

fn status(member: u32, ballot: Ballot, writer: WriterId) -> AcceptorStatus {
    AcceptorStatus {
        member: MemberId(member),
        disk: DiskId([member as u8; 16]),
        ballot,
        writer,
        configuration: configuration(),
        flush: end(0),
        commit_lsn: START,
        oldest_lsn: START,
    }
}

fn voted(member: u32, ballot: Ballot, last_ballot: Ballot, flush: u64, history: &[(Ballot, u64)]) -> Voted {
    let entries = history.iter().map(|&(ballot, bytes)| TermEntry { ballot, start_lsn: at(bytes) }).collect();
    Voted {
        ballot,
        incarnation: RUN,
        member: MemberId(member),
        disk: DiskId([member as u8; 16]),
        generation: Generation(1),
        last_ballot,
        flush: end(flush),
        history: TermHistory(entries),
        timelines: timelines(),
        commit_lsn: START,
        oldest_lsn: START,
        promise_remaining: Duration::ZERO,
    }
}

fn refused(reason: Refusal, ballot: Ballot, writer: WriterId) -> AcceptorMessage {
    AcceptorMessage::Refused(Refused { reason, sequence: 0, ballot, writer, configuration: configuration() })
}

fn accepted(ballot: Ballot, flush: u64) -> AcceptorMessage {
    AcceptorMessage::ElectedAccepted(ElectedAccepted { ballot, flush_lsn: at(flush) })
}

fn appended(sequence: u64, flush: u64) -> AcceptorMessage {
    AcceptorMessage::Appended(Appended {
        ballot: ballot(7, 1),
        sequence,
        flush_lsn: at(flush),
        durable_lsn: at(flush),
        disk_full: false,
    })
}

fn drain(proposer: &mut Proposer) -> Vec<ProposerCommand> {
    std::iter::from_fn(|| proposer.poll_command()).collect()
}

/// The messages that the commands send, each with its member.
fn sent(commands: &[ProposerCommand]) -> Vec<(u32, &ProposerMessage)> {
    let mut sent = Vec::new();
    for command in commands {
        if let ProposerCommand::Send { member, message } = command {
            sent.push((member.0, message));
        }
    }
    sent
}

/// The headers of the WAL that the commands send, each with its member.
fn wal(commands: &[ProposerCommand]) -> Vec<(u32, &Append)> {
    let mut sent = Vec::new();
    for command in commands {
        if let ProposerCommand::SendWal { member, append } = command {
            sent.push((member.0, append));
        }
    }
    sent
}

/// A proposer of an empty log that three acceptors follow. Its first heartbeats (sequence 1) are under way.
fn leading() -> Proposer {
    let mut proposer = Proposer::new(GRANT, RUN, configuration());
    for member in 1..=3 {
        proposer.handle_connected(MemberId(member), &status(member, ballot(7, 0), WRITER), ms(0));
    }
    for member in 1..=3 {
        let vote = AcceptorMessage::Voted(voted(member, ballot(7, 1), Ballot::default(), 0, &[]));
        proposer.handle_message(MemberId(member), vote, ms(0));
    }
    for member in 1..=3 {
        proposer.handle_message(MemberId(member), accepted(ballot(7, 1), 0), ms(0));
    }
    drain(&mut proposer);
    proposer
}

#[test]
fn attempt_is_one_above_the_highest_known() {
    let mut proposer = Proposer::new(GRANT, RUN, configuration());
    let connect = |n: u32| ProposerCommand::Connect { member: MemberId(n), address: format!("m{n}:1") };
    assert_eq!(vec![connect(1), connect(2), connect(3)], drain(&mut proposer));

    proposer.handle_connected(MemberId(1), &status(1, ballot(7, 4), WRITER), ms(0));
    assert_eq!(Vec::<ProposerCommand>::new(), drain(&mut proposer));
    proposer.handle_connected(MemberId(3), &status(3, ballot(6, 9), OTHER), ms(0));

    let vote = Vote { ballot: ballot(7, 5), writer: WRITER, incarnation: RUN, configuration: configuration() };
    let send = |n| ProposerCommand::Send { member: MemberId(n), message: ProposerMessage::Vote(vote.clone()) };
    assert_eq!(vec![send(1), send(3)], drain(&mut proposer));
}

/// An acceptor of an earlier version compares histories from their first entries on, and would refuse the election.
#[test]
fn history_is_cut_only_if_every_member_takes_that() {
    let old: Vec<_> = (0..2000).map(|n| (ballot(1, n + 1), 8 * u64::from(n))).collect();
    for (connected, able, entries) in [(3, 3, 101), (3, 2, 2001), (2, 2, 2001)] {
        let mut proposer = Proposer::new(GRANT, RUN, configuration());
        for member in 1..=connected {
            proposer.handle_connected(MemberId(member), &status(member, ballot(7, 0), WRITER), ms(0));
        }
        (1..=able).for_each(|member| proposer.handle_takes_cut_history(MemberId(member)));
        drain(&mut proposer);
        for member in [1, 2] {
            let vote = Voted { commit_lsn: at(16_000), ..voted(member, ballot(7, 1), ballot(1, 2000), 16_000, &old) };
            proposer.handle_message(MemberId(member), AcceptorMessage::Voted(vote), ms(0));
        }

        let commands = drain(&mut proposer);
        let (_, ProposerMessage::Elected(elected)) = sent(&commands)[0] else { panic!("{commands:?}") };
        assert_eq!(entries, elected.history.0.len(), "{connected} {able}");
    }
}

#[test]
fn best_log_of_a_majority_is_elected() {
    let mut proposer = Proposer::new(GRANT, RUN, configuration());
    for member in [1, 2] {
        proposer.handle_connected(MemberId(member), &status(member, ballot(7, 0), WRITER), ms(0));
    }
    drain(&mut proposer);
    // A shorter log of a later ballot wins against a longer one of an earlier ballot.
    let (b1, b2, b7) = (ballot(1, 1), ballot(2, 1), ballot(7, 1));
    proposer.handle_message(MemberId(1), AcceptorMessage::Voted(voted(1, b7, b1, 96, &[(b1, 0)])), ms(0));
    assert_eq!(Vec::<ProposerCommand>::new(), drain(&mut proposer));
    proposer.handle_message(MemberId(2), AcceptorMessage::Voted(voted(2, b7, b2, 64, &[(b1, 0), (b2, 32)])), ms(0));

    let history = TermHistory(
        [(b1, 0), (b2, 32), (b7, 64)].map(|(ballot, bytes)| TermEntry { ballot, start_lsn: at(bytes) }).into(),
    );
    let elected = ProposerMessage::Elected(Elected {
        ballot: b7,
        incarnation: RUN,
        generation: Generation(1),
        start: end(64),
        history: history.clone(),
        timelines: timelines(),
        commit_lsn: START,
    });
    let commands = drain(&mut proposer);
    assert_eq!(vec![(1, &elected), (2, &elected)], sent(&commands));

    // Member 1 was cut down to where the logs part and must fetch the rest from member 2.
    proposer.handle_message(MemberId(1), accepted(b7, 32), ms(0));
    proposer.handle_message(MemberId(2), accepted(b7, 64), ms(0));
    let commands = drain(&mut proposer);
    let donors = vec![Donor { member: MemberId(2), address: "m2:1".into() }];
    let catch_up = CatchUp { ballot: b7, generation: Generation(1), until: at(64), donors };
    assert!(sent(&commands).contains(&(1, &ProposerMessage::CatchUp(catch_up))), "{commands:?}");
    assert!(!commands.iter().any(|command| matches!(command, ProposerCommand::Elected { .. })));

    proposer.handle_message(MemberId(1), appended(1, 64), ms(0));
    let commands = drain(&mut proposer);
    let decided = ProposerCommand::Elected { ballot: b7, start: end(64), history, timelines: timelines() };
    assert_eq!(Some(&decided), commands.first());
    assert_eq!(Some(&ProposerCommand::Committed { commit_lsn: at(64) }), commands.get(1));
}

#[test]
fn wal_commits_when_a_majority_has_it() {
    let mut proposer = leading();

    proposer.handle_wal(START, at(100), ms(10));
    let commands = drain(&mut proposer);
    let append = Append {
        ballot: ballot(7, 1),
        generation: Generation(1),
        sequence: 2,
        begin_lsn: START,
        end_lsn: at(100),
        commit_lsn: START,
        timeline: None,
    };
    assert_eq!(vec![(1, &append), (2, &append), (3, &append)], wal(&commands));

    proposer.handle_message(MemberId(1), appended(2, 96), ms(11));
    assert!(!drain(&mut proposer).iter().any(|command| matches!(command, ProposerCommand::Committed { .. })));
    proposer.handle_message(MemberId(3), appended(2, 64), ms(11));
    assert!(drain(&mut proposer).contains(&ProposerCommand::Committed { commit_lsn: at(64) }));
}

/// The acceptor's disk lost WAL that it had acknowledged: a write cache without a battery, or an old copy of the disk was put
/// back.
#[test]
fn reconnected_acceptor_counts_with_its_present_log() {
    let mut proposer = leading();
    proposer.handle_wal(START, at(64), ms(10));
    proposer.handle_message(MemberId(3), appended(2, 64), ms(11));
    proposer.handle_disconnected(MemberId(3), ms(12));
    proposer.handle_connected(MemberId(3), &status(3, ballot(7, 1), WRITER), ms(13));
    proposer.handle_message(MemberId(2), appended(1, 0), ms(13));
    let vote = AcceptorMessage::Voted(voted(3, ballot(7, 1), ballot(7, 1), 0, &[(ballot(7, 1), 0)]));
    proposer.handle_message(MemberId(3), vote, ms(13));
    proposer.handle_message(MemberId(3), accepted(ballot(7, 1), 0), ms(13));

    proposer.handle_message(MemberId(1), appended(2, 64), ms(14));
    assert!(!drain(&mut proposer).iter().any(|command| matches!(command, ProposerCommand::Committed { .. })));
    proposer.handle_message(MemberId(3), appended(4, 64), ms(15));
    assert!(drain(&mut proposer).contains(&ProposerCommand::Committed { commit_lsn: at(64) }));
}

#[test]
fn commit_without_append_is_announced_by_heartbeat() {
    let mut proposer = leading();
    proposer.handle_timeout(ms(3));
    proposer.handle_wal(START, at(64), ms(10));
    proposer.handle_message(MemberId(1), appended(2, 64), ms(20));
    proposer.handle_message(MemberId(2), appended(2, 64), ms(20));
    drain(&mut proposer);

    assert_eq!(Some(ms(22)), proposer.poll_timeout());
    proposer.handle_timeout(ms(22));
    let commands = drain(&mut proposer);
    let announced: Vec<_> = sent(&commands)
        .into_iter()
        .map(|(member, message)| match message {
            ProposerMessage::Append(append) => (member, append.begin_lsn, append.end_lsn, append.commit_lsn),
            other => panic!("{other:?}"),
        })
        .collect();
    assert_eq!(vec![(1, at(64), at(64), at(64)), (2, at(64), at(64), at(64)), (3, at(64), at(64), at(64))], announced);
}

/// Replicas see a lone commit when their acceptor hears of it. Acceptors without followers are spared the message, and a busy
/// writer sends the next one only when the last was answered.
#[test]
fn followed_acceptor_hears_of_commits_at_once() {
    let mut proposer = leading();
    proposer.handle_message(MemberId(2), appended(1, 0), ms(1));
    proposer.handle_followers(MemberId(2), true, ms(1));
    proposer.handle_timeout(ms(3));
    drain(&mut proposer);
    let mut commit = |sequence, position, at_ms| {
        proposer.handle_wal(START, at(position), ms(at_ms));
        proposer.handle_message(MemberId(1), appended(sequence, position), ms(at_ms));
        proposer.handle_message(MemberId(3), appended(sequence, position), ms(at_ms));
        let commands = drain(&mut proposer);
        let committed = commands.iter().position(|command| matches!(command, ProposerCommand::Committed { .. }));
        let announced = commands.iter().position(|command| matches!(command, ProposerCommand::Send { .. }));
        assert!(announced.is_none() || committed < announced, "the commit returns before others hear of it");
        let commits = sent(&commands).into_iter().map(|(member, message)| match message {
            ProposerMessage::Append(append) => (member, append.commit_lsn),
            other => panic!("{other:?}"),
        });
        commits.collect::<Vec<_>>()
    };

    assert_eq!(vec![(2, at(64))], commit(2, 64, 20));
    assert_eq!(Vec::<(u32, Lsn)>::new(), commit(3, 128, 20), "the first announcement is not answered yet");

    proposer.handle_message(MemberId(2), appended(3, 64), ms(21));
    let commands = drain(&mut proposer);
    assert!(matches!(sent(&commands)[..], [(2, ProposerMessage::Append(append))] if append.commit_lsn == at(128)));
}

#[test]
fn lease_counts_from_the_time_of_sending() {
    let mut proposer = leading();

    proposer.handle_message(MemberId(1), appended(1, 0), ms(50));
    assert!(!drain(&mut proposer).iter().any(|command| matches!(command, ProposerCommand::Lease { .. })));
    proposer.handle_message(MemberId(2), appended(1, 0), ms(90));
    assert!(drain(&mut proposer).contains(&ProposerCommand::Lease { until: ms(0).after(LEASE_LENGTH) }));

    proposer.handle_timeout(ms(200));
    let commands = drain(&mut proposer);
    assert_eq!(3, sent(&commands).len());
    proposer.handle_message(MemberId(3), appended(2, 0), ms(210));
    proposer.handle_message(MemberId(1), appended(2, 0), ms(220));
    assert!(drain(&mut proposer).contains(&ProposerCommand::Lease { until: ms(200).after(LEASE_LENGTH) }));
    assert_eq!(Duration::from_millis(200), HEARTBEAT_INTERVAL);
}

/// A proposer with 64 bytes of WAL that a majority holds. The voters have promised earlier writers a lease until 1110 ms.
fn held_back() -> Proposer {
    let mut proposer = Proposer::new(GRANT, RUN, configuration());
    for member in [1, 2] {
        proposer.handle_connected(MemberId(member), &status(member, ballot(7, 0), WRITER), ms(0));
    }
    for (member, remaining) in [(1, 300), (2, 1100)] {
        let vote = Voted {
            promise_remaining: Duration::from_millis(remaining),
            ..voted(member, ballot(7, 1), Ballot::default(), 0, &[])
        };
        proposer.handle_message(MemberId(member), AcceptorMessage::Voted(vote), ms(10));
    }
    for member in [1, 2] {
        proposer.handle_message(MemberId(member), accepted(ballot(7, 1), 0), ms(20));
    }
    let commands = drain(&mut proposer);
    assert!(commands.contains(&ProposerCommand::Committed { commit_lsn: START }), "X was decided before");

    proposer.handle_wal(START, at(64), ms(30));
    for member in [1, 2] {
        proposer.handle_message(MemberId(member), appended(2, 64), ms(40));
    }
    assert!(!drain(&mut proposer).iter().any(is_held_back));
    proposer
}

fn is_held_back(command: &ProposerCommand) -> bool {
    matches!(command, ProposerCommand::Committed { .. } | ProposerCommand::Lease { .. })
}

#[test]
fn earlier_leases_hold_back_commits_above_x() {
    let mut proposer = held_back();
    proposer.handle_timeout(ms(1109));
    assert!(!drain(&mut proposer).iter().any(is_held_back));

    proposer.handle_timeout(ms(1110));
    let commands = drain(&mut proposer);
    assert!(commands.contains(&ProposerCommand::Committed { commit_lsn: at(64) }));
    assert!(commands.contains(&ProposerCommand::Lease { until: ms(30).after(LEASE_LENGTH) }));
}

/// An old primary often ends while its successor is being elected. Waiting for its lease all the same would cost more than a
/// second.
#[test]
fn proof_of_ended_predecessors_may_follow_the_election() {
    let mut proposer = held_back();

    proposer.handle_predecessors_ended();
    proposer.handle_timeout(ms(50));

    let commands = drain(&mut proposer);
    assert!(commands.contains(&ProposerCommand::Committed { commit_lsn: at(64) }));
    assert!(commands.contains(&ProposerCommand::Lease { until: ms(30).after(LEASE_LENGTH) }));
}

#[test]
fn stale_attempt_is_raised_after_a_delay() {
    let mut proposer = Proposer::new(GRANT, RUN, configuration());
    for member in [1, 2] {
        proposer.handle_connected(MemberId(member), &status(member, ballot(7, 0), WRITER), ms(0));
    }
    drain(&mut proposer);

    proposer.handle_message(MemberId(1), refused(Refusal::StaleAttempt, ballot(7, 3), WRITER), ms(1));
    assert_eq!(Vec::<ProposerCommand>::new(), drain(&mut proposer));
    let next = proposer.poll_timeout().unwrap();
    assert!(next >= ms(1).after(RETRY_DELAY) && next <= ms(1).after(2 * RETRY_DELAY), "{next:?}");
    proposer.handle_timeout(next);

    assert_eq!(Some(ballot(7, 4)), proposer.ballot());
    assert_eq!(vec![1, 2], sent(&drain(&mut proposer)).iter().map(|(member, _)| *member).collect::<Vec<_>>());
}

#[test]
fn vote_is_repeated_until_the_term_is_known() {
    let mut proposer = Proposer::new(GRANT, RUN, configuration());
    for member in [1, 2] {
        proposer.handle_connected(MemberId(member), &status(member, ballot(6, 1), OTHER), ms(0));
    }
    drain(&mut proposer);

    let unknown = Refusal::TermNotGranted { known: Term(6) };
    proposer.handle_message(MemberId(1), refused(unknown, ballot(6, 1), OTHER), ms(1));
    proposer.handle_timeout(ms(101));

    let commands = drain(&mut proposer);
    assert!(matches!(sent(&commands)[..], [(1, ProposerMessage::Vote(_))]), "{commands:?}");
}

#[test]
fn proposer_without_a_possible_majority_is_fenced() {
    let mut proposer = leading();

    proposer.handle_message(MemberId(1), refused(Refusal::Fenced, ballot(8, 0), OTHER), ms(1));
    assert!(!proposer.is_fenced());
    proposer.handle_message(MemberId(3), refused(Refusal::Fenced, ballot(9, 0), OTHER), ms(1));

    let commands = drain(&mut proposer);
    assert_eq!(Some(&ProposerCommand::Fenced { ballot: ballot(9, 0), writer: OTHER }), commands.last());
    proposer.handle_message(MemberId(2), appended(1, 0), ms(2));
    proposer.handle_wal(START, at(8), ms(2));
    assert_eq!((Vec::<ProposerCommand>::new(), None), (drain(&mut proposer), proposer.poll_timeout()));
}

#[test]
fn gap_is_filled_once() {
    let mut proposer = leading();
    proposer.handle_wal(START, at(64), ms(1));
    proposer.handle_wal(START, at(128), ms(1));
    drain(&mut proposer);

    let gap = |sequence| {
        AcceptorMessage::Refused(Refused {
            reason: Refusal::Gap { expected: at(32) },
            sequence,
            ballot: ballot(7, 1),
            writer: WRITER,
            configuration: configuration(),
        })
    };
    proposer.handle_message(MemberId(2), gap(2), ms(2));
    let commands = drain(&mut proposer);
    let [(2, append)] = wal(&commands)[..] else { panic!("{commands:?}") };
    assert_eq!((4, at(32), at(128)), (append.sequence, append.begin_lsn, append.end_lsn));
    proposer.handle_message(MemberId(2), gap(3), ms(2));
    assert_eq!(Vec::<ProposerCommand>::new(), drain(&mut proposer), "sent before the repair");
}

#[test]
fn acceptor_with_full_disk_is_paused_and_resumed() {
    let mut proposer = leading();
    proposer.handle_wal(START, at(64), ms(1));
    drain(&mut proposer);
    let full = Refused {
        reason: Refusal::DiskFull,
        sequence: 2,
        ballot: ballot(7, 1),
        writer: WRITER,
        configuration: configuration(),
    };
    proposer.handle_message(MemberId(2), AcceptorMessage::Refused(full), ms(2));
    proposer.handle_wal(START, at(128), ms(3));
    let commands = drain(&mut proposer);
    assert_eq!(vec![1, 3], wal(&commands).iter().map(|(member, _)| *member).collect::<Vec<_>>());

    proposer.handle_message(MemberId(2), appended(3, 0), ms(4));
    let commands = drain(&mut proposer);
    let [(2, append)] = wal(&commands)[..] else { panic!("{commands:?}") };
    assert_eq!((START, at(128)), (append.begin_lsn, append.end_lsn));
}

#[test]
fn timeline_is_sent_with_its_first_append() {
    let mut proposer = leading();
    proposer.handle_wal(START, at(64), ms(1));
    drain(&mut proposer);
    let entry = TimelineEntry { timeline: PgTimeline(2), start_lsn: at(64), history_file: b"1\t0/1\n".to_vec() };

    proposer.handle_timeline(entry.clone());
    proposer.handle_wal(START, at(128), ms(2));
    proposer.handle_wal(START, at(192), ms(2));

    let commands = drain(&mut proposer);
    let timelines: Vec<_> =
        wal(&commands).into_iter().filter(|(member, _)| *member == 1).map(|(_, a)| &a.timeline).collect();
    assert_eq!(vec![&Some(entry), &None], timelines);
}

#[test]
fn member_with_another_disk_is_disconnected() {
    let mut proposer = Proposer::new(GRANT, RUN, configuration());
    drain(&mut proposer);
    let replaced = AcceptorStatus { disk: DiskId([99; 16]), ..status(1, ballot(7, 0), WRITER) };

    proposer.handle_connected(MemberId(1), &replaced, ms(0));

    let trouble = Trouble::OtherDisk(replaced);
    let expected = vec![
        ProposerCommand::Trouble { member: MemberId(1), trouble },
        ProposerCommand::Disconnect { member: MemberId(1) },
    ];
    assert_eq!(expected, drain(&mut proposer));
}

#[test]
fn log_below_a_known_commit_is_not_elected() {
    let mut proposer = Proposer::new(GRANT, RUN, configuration());
    for member in 1..=3 {
        proposer.handle_connected(MemberId(member), &status(member, ballot(7, 0), WRITER), ms(0));
    }
    drain(&mut proposer);
    let (b1, b7) = (ballot(1, 1), ballot(7, 1));
    let knows = Voted { commit_lsn: at(96), ..voted(1, b7, Ballot::default(), 0, &[]) };

    proposer.handle_message(MemberId(1), AcceptorMessage::Voted(knows), ms(0));
    proposer.handle_message(MemberId(2), AcceptorMessage::Voted(voted(2, b7, b1, 64, &[(b1, 0)])), ms(0));
    let trouble = Trouble::EndOfLogBelowCommit { end: at(64), commit_lsn: at(96) };
    assert_eq!(vec![ProposerCommand::Trouble { member: MemberId(2), trouble }], drain(&mut proposer));

    proposer.handle_message(MemberId(3), AcceptorMessage::Voted(voted(3, b7, b1, 96, &[(b1, 0)])), ms(0));
    assert_eq!(3, sent(&drain(&mut proposer)).len(), "elected with the vote that has it");
}

/// The first voter's disk was set back, and the second has a longer log of an earlier ballot.
#[test]
fn next_run_elects_no_log_without_the_commits_of_the_last() {
    let mut last = leading();
    last.handle_wal(START, at(64), ms(1));
    for member in 1..=3 {
        last.handle_message(MemberId(member), appended(2, 64), ms(2));
    }
    assert_eq!(at(64), last.commit_lsn());
    // The run ends within a further election.
    (1..=3).for_each(|member| last.handle_disconnected(MemberId(member), ms(3)));
    last.handle_timeout(ms(5000));
    (1..=2).for_each(|member| last.handle_connected(MemberId(member), &status(member, ballot(7, 1), WRITER), ms(5000)));
    let mut proposer = Proposer::new(GRANT, RUN, configuration()).reaching(last.least_end());
    let (b1, b7, next) = (ballot(1, 1), ballot(7, 1), ballot(7, 2));
    for member in 1..=3 {
        proposer.handle_connected(MemberId(member), &status(member, b7, WRITER), ms(0));
    }
    drain(&mut proposer);

    proposer.handle_message(MemberId(1), AcceptorMessage::Voted(voted(1, next, b7, 32, &[(b7, 0)])), ms(0));
    proposer.handle_message(MemberId(2), AcceptorMessage::Voted(voted(2, next, b1, 96, &[(b1, 0)])), ms(0));
    assert_eq!(0, sent(&drain(&mut proposer)).len());

    proposer.handle_message(MemberId(3), AcceptorMessage::Voted(voted(3, next, b7, 64, &[(b7, 0)])), ms(0));
    assert_eq!(3, sent(&drain(&mut proposer)).len(), "elected with the vote that has them");
}

#[test]
fn newer_configuration_counts_when_acceptors_persist_it() {
    let mut proposer = leading();
    proposer.handle_wal(START, at(64), ms(1));
    drain(&mut proposer);

    let stale = Refused {
        reason: Refusal::StaleGeneration,
        sequence: 2,
        ballot: ballot(7, 1),
        writer: WRITER,
        configuration: joint(),
    };
    proposer.handle_message(MemberId(1), AcceptorMessage::Refused(stale), ms(2));
    let commands = drain(&mut proposer);
    let vote =
        ProposerMessage::Vote(Vote { ballot: ballot(7, 1), writer: WRITER, incarnation: RUN, configuration: joint() });
    assert_eq!(vec![(1, &vote), (2, &vote), (3, &vote)], sent(&commands));
    assert!(commands.contains(&ProposerCommand::Connect { member: MemberId(4), address: "m4:1".into() }));
    let [(1, again)] = wal(&commands)[..] else { panic!("{commands:?}") };
    assert_eq!((Generation(2), START, Lsn::INVALID), (again.generation, again.begin_lsn, again.commit_lsn));

    // The WAL is durable on two acceptors, but another proposer may still count them in the old configuration.
    for member in [1, 2] {
        proposer.handle_message(MemberId(member), appended(3, 64), ms(3));
    }
    let committed = ProposerCommand::Committed { commit_lsn: at(64) };
    assert!(!drain(&mut proposer).contains(&committed));
    for member in [1, 2] {
        let vote = Voted { generation: Generation(2), ..voted(member, ballot(7, 1), ballot(7, 1), 64, &[]) };
        proposer.handle_message(MemberId(member), AcceptorMessage::Voted(vote), ms(4));
    }
    assert!(drain(&mut proposer).contains(&committed), "a majority of both sets");
}

#[test]
fn recycled_wal_is_fetched_from_a_peer() {
    let mut proposer = leading();
    proposer.handle_wal(START, at(64), ms(1));
    for member in [1, 2] {
        proposer.handle_message(MemberId(member), appended(2, 64), ms(2));
    }
    proposer.handle_disconnected(MemberId(3), ms(2));
    proposer.handle_wal(at(64), at(96), ms(3));
    drain(&mut proposer);

    proposer.handle_connected(MemberId(3), &status(3, ballot(7, 1), WRITER), ms(4));
    proposer.handle_message(MemberId(1), appended(2, 64), ms(4));
    let vote = AcceptorMessage::Voted(voted(3, ballot(7, 1), ballot(7, 1), 0, &[(ballot(7, 1), 0)]));
    proposer.handle_message(MemberId(3), vote, ms(4));
    proposer.handle_message(MemberId(3), accepted(ballot(7, 1), 0), ms(4));

    let commands = drain(&mut proposer);
    let donor = |n: u32| Donor { member: MemberId(n), address: format!("m{n}:1") };
    let catch_up =
        CatchUp { ballot: ballot(7, 1), generation: Generation(1), until: at(64), donors: vec![donor(1), donor(2)] };
    assert!(sent(&commands).contains(&(3, &ProposerMessage::CatchUp(catch_up))), "{commands:?}");

    proposer.handle_message(MemberId(3), appended(3, 64), ms(5));
    let commands = drain(&mut proposer);
    let [(3, append)] = wal(&commands)[..] else { panic!("{commands:?}") };
    assert_eq!((at(64), at(96)), (append.begin_lsn, append.end_lsn));
}

/// One acceptor was away until another had removed WAL, and the third is gone for good. The election itself needs the acceptor
/// that was away.
#[test]
fn acceptor_restarts_its_log_before_the_election_is_decided() {
    let mut proposer = Proposer::new(GRANT, RUN, configuration());
    for member in [1, 3] {
        proposer.handle_connected(MemberId(member), &status(member, ballot(7, 0), WRITER), ms(0));
    }
    let (b1, b7) = (ballot(1, 1), ballot(7, 1));
    let long = FrameSummary { record_start: at(80), max_full_xid: 900, commit_timestamp: 5, ..end(96) };
    let donor = Voted { flush: long, commit_lsn: at(96), oldest_lsn: at(64), ..voted(1, b7, b1, 96, &[(b1, 0)]) };
    proposer.handle_message(MemberId(1), AcceptorMessage::Voted(donor), ms(0));
    proposer.handle_message(MemberId(3), AcceptorMessage::Voted(voted(3, b7, b1, 32, &[(b1, 0)])), ms(0));
    proposer.handle_message(MemberId(3), accepted(b7, 32), ms(0));
    drain(&mut proposer);

    proposer.handle_message(MemberId(1), accepted(b7, 96), ms(0));
    let commands = drain(&mut proposer);
    let start = FrameSummary { record_start: Lsn::INVALID, record_end: at(64), ..long };
    let order = ProposerMessage::RestartLogAt(RestartLogAt { ballot: b7, generation: Generation(1), start });
    assert!(sent(&commands).contains(&(3, &order)), "{commands:?}");

    proposer.handle_message(MemberId(3), accepted(b7, 64), ms(1));
    let commands = drain(&mut proposer);
    let donors = vec![Donor { member: MemberId(1), address: "m1:1".into() }];
    let catch_up = CatchUp { ballot: b7, generation: Generation(1), until: at(96), donors };
    assert!(sent(&commands).contains(&(3, &ProposerMessage::CatchUp(catch_up))), "{commands:?}");
    proposer.handle_message(MemberId(3), appended(1, 96), ms(2));
    assert_eq!(Some(at(96)), proposer.start().map(|start| start.record_end));
}

/// The proposer knows from a donor's vote what the donor holds, but the donor may remove WAL later. A donor with a damaged
/// segment has the WAL and cannot give it.
#[test]
fn acceptor_restarts_its_log_after_vain_catch_ups() {
    let mut proposer = leading();
    proposer.handle_wal(START, at(128), ms(1));
    for member in [1, 2] {
        proposer.handle_message(MemberId(member), appended(2, 128), ms(2));
    }
    proposer.handle_disconnected(MemberId(3), ms(2));
    proposer.handle_wal(at(128), at(128), ms(3));
    proposer.handle_connected(MemberId(3), &status(3, ballot(7, 1), WRITER), ms(4));
    proposer.handle_message(MemberId(1), appended(2, 64), ms(4));
    let vote = AcceptorMessage::Voted(voted(3, ballot(7, 1), ballot(7, 1), 0, &[(ballot(7, 1), 0)]));
    proposer.handle_message(MemberId(3), vote, ms(4));
    proposer.handle_message(MemberId(3), accepted(ballot(7, 1), 0), ms(4));
    let mut orders = Vec::new();
    let mut asked = 0;
    for (tick, now) in (200..=5000).step_by(200).map(ms).enumerate() {
        proposer.handle_timeout(now);
        for command in drain(&mut proposer) {
            let ProposerCommand::Send { member, message } = command else { continue };
            match message {
                // Member 1 has removed WAL. Member 2 has all of it but gives nothing.
                ProposerMessage::Vote(_) if member.0 < 3 => {
                    asked += 1;
                    let oldest_lsn = if member.0 == 1 { at(64) } else { START };
                    let vote = voted(member.0, ballot(7, 1), ballot(7, 1), 128, &[(ballot(7, 1), 0)]);
                    let vote = AcceptorMessage::Voted(Voted { oldest_lsn, ..vote });
                    proposer.handle_message(member, vote, now);
                }
                ProposerMessage::RestartLogAt(begin) => orders.push((member.0, begin.start.record_end)),
                _ => {}
            }
        }
        for member in 1..=3 {
            let flush = if member < 3 { 128 } else { 0 };
            proposer.handle_message(MemberId(member), appended(3 + tick as u64, flush), now);
        }
    }
    assert_eq!((vec![(3, at(64))], 6), (orders, asked));
}

#[test]
fn silent_acceptor_is_disconnected_and_tried_again() {
    let mut proposer = leading();
    for at_ms in (200..=5000).step_by(200) {
        proposer.handle_timeout(ms(at_ms));
        for member in [1, 2] {
            proposer.handle_message(MemberId(member), appended(1 + at_ms / 200, 0), ms(at_ms));
        }
    }
    let commands = drain(&mut proposer);
    assert!(commands.contains(&ProposerCommand::Disconnect { member: MemberId(3) }));

    proposer.handle_timeout(ms(5100));
    let commands = drain(&mut proposer);
    assert!(commands.contains(&ProposerCommand::Connect { member: MemberId(3), address: "m3:1".into() }));
}

/// Regression: in a copied directory, the writer heard first from the one safekeeper that still had the original's addresses. It
/// called those for ever, and the lakebase never started.
#[test]
fn outdated_addresses_alternate_with_those_that_the_writer_began_with() {
    let mut given = Configuration { generation: Generation(0), ..configuration() };
    given.members.iter_mut().for_each(|member| member.address = format!("copy{}:1", member.member.0));
    let mut proposer = Proposer::new(GRANT, RUN, given);
    drain(&mut proposer);
    let connect = |address: &str| ProposerCommand::Connect { member: MemberId(1), address: address.into() };

    proposer.handle_connected(MemberId(3), &status(3, ballot(7, 0), WRITER), ms(0));

    assert!(drain(&mut proposer).contains(&connect("m1:1")));
    for (second, address) in [(1, "copy1:1"), (3, "m1:1"), (5, "copy1:1")] {
        proposer.handle_disconnected(MemberId(1), ms(second * 1000));
        proposer.handle_timeout(ms((second + 1) * 1000));
        assert!(drain(&mut proposer).contains(&connect(address)), "{address}");
    }
}
