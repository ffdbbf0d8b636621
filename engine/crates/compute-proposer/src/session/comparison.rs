//! After another election in the same run: checks whether the log has the WAL that PostgreSQL wrote
//! (`docs/internals/consensus.md`, *A writer that forgets*).
//!
//! Commits and reads wait for the result. So safekeepers that follow are asked first, and one that answers is asked again for the
//! next part. If none can be reached, the writer waits, as it does for every majority: no time limit ends its term.

use std::{collections::BTreeSet, rc::Rc};

use consensus::{APPEND_BYTES_MAX, Configuration, RETRY_DELAY};
use driver::now;
use pgtypes::{Ballot, Lsn, MemberId};

use super::Session;
use crate::{link::LinkError, wal_tail::read_tail};

/// Number of failed fetches of WAL after which the agent logs a warning, since commits and reads are waiting. At most ten fetches
/// fail per second.
const FAILURES_REPORTED: usize = 20;

/// Compares the WAL that PostgreSQL wrote from `from` on with the log, which is committed up to `until`, and passes the result to
/// the proposer. Gives up if there is another election.
pub(super) async fn compare_wal(session: Rc<Session>, ballot: Ballot, from: Lsn, until: Lsn) {
    let (mut at, mut donors) = (from, Donors::default());
    let is_same = loop {
        if at >= until {
            break true;
        }
        let end = until.min(at.advance(APPEND_BYTES_MAX));
        let (written, configuration, donor) = {
            let mut state = session.state.borrow_mut();
            if session.ended.get() || state.proposer.ballot() != Some(ballot) {
                return;
            }
            let configuration = state.proposer.configuration().clone();
            let donor = donors.choose(state.proposer.members().map(|(member, follows, _)| (member, follows)));
            let wal = state.wal.as_mut().filter(|wal| !wal.broken && until <= wal.framer.sendable());
            (wal.and_then(|wal| wal.bytes(at, end).ok().map(<[u8]>::to_vec)), configuration, donor)
        };
        let Some(written) = written else { break false };
        let Some(donor) = configuration.all_members().find(|member| Some(member.member) == donor) else {
            unreachable!("the proposer's members are those of its configuration, which has some");
        };
        match read_tail(&donor.address, &session.context.greeting, at, end).await {
            Ok(held) if held != written => break false,
            Ok(_) => {
                donors.removed.clear();
                at = end;
            }
            Err(error) => {
                tracing::debug!(member = donor.member.0, %error, "the log cannot be compared with this safekeeper's");
                donors.note_failure(donor.member, &error);
                if donors.have_removed(&configuration) {
                    tracing::info!(%at, "the log cannot be compared: what PostgreSQL wrote there was removed");
                    break false;
                }
                if donors.failures == FAILURES_REPORTED {
                    tracing::warn!(%error, "commits and reads wait until a safekeeper gives the log, to be compared");
                }
                driver::sleep(RETRY_DELAY).await;
            }
        }
    };
    if session.ended.get() {
        return;
    }
    tracing::info!(%ballot, %from, %until, is_same, "elected again: the log was compared with what PostgreSQL wrote");
    let mut state = session.state.borrow_mut();
    state.proposer.handle_compared(ballot, is_same, now());
    session.pump(&mut state);
}

/// Chooses the safekeepers that are asked for the log.
#[derive(Default)]
struct Donors {
    failures: usize,
    /// The safekeepers that have removed the wanted WAL.
    removed: BTreeSet<MemberId>,
}

impl Donors {
    /// The next safekeeper to ask. `members` come with whether they follow this writer.
    fn choose(&self, members: impl Iterator<Item = (MemberId, bool)>) -> Option<MemberId> {
        let mut members: Vec<_> = members.collect();
        members.sort_by_key(|(_, follows)| !follows);
        members.get(self.failures % members.len().max(1)).map(|(member, _)| *member)
    }

    fn note_failure(&mut self, member: MemberId, error: &LinkError) {
        self.failures += 1;
        if matches!(error, LinkError::WalRemoved(_)) {
            self.removed.insert(member);
        }
    }

    /// Whether a majority has removed this WAL. Then it can never be compared: the log went on for long without this run.
    fn have_removed(&self, configuration: &Configuration) -> bool {
        configuration.is_quorum(|member| self.removed.contains(&member.member))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use consensus::Member;
    use pgtypes::{DiskId, Generation};

    const MEMBERS: [(MemberId, bool); 3] = [(MemberId(1), false), (MemberId(2), true), (MemberId(3), true)];

    /// Regression: safekeeper 1 was on a dead machine. Each MiB of a comparison began with a wait of two seconds for it, while
    /// commits and reads were waiting.
    #[test]
    fn following_safekeepers_are_asked_first_and_again() {
        let mut donors = Donors::default();
        let mut asked = Vec::new();
        for failed in [false, true, false, true, true] {
            let donor = donors.choose(MEMBERS.into_iter()).expect("there are members");
            asked.push(donor.0);
            if failed {
                donors.note_failure(donor, &LinkError::Closed);
            }
        }
        assert_eq!([2, 2, 3, 3, 1], asked[..]);
    }

    /// Regression: the network was away for more than 30 s during a comparison. PostgreSQL was killed, although it could have
    /// gone on waiting.
    #[test]
    fn comparison_fails_only_if_a_majority_removed_the_wal() {
        let member = |n: u32| Member { member: MemberId(n), disk: DiskId([n as u8; 16]), address: format!("m{n}:1") };
        let members = [1, 2, 3].map(member).into();
        let configuration = Configuration { generation: Generation(1), members, new_members: None };
        let removed = || LinkError::WalRemoved("0/3000000 is the oldest".to_owned());
        let mut donors = Donors::default();
        for attempt in 0..10_000 {
            donors.note_failure(MemberId(1 + attempt % 3), &LinkError::Closed);
        }
        donors.note_failure(MemberId(1), &removed());
        assert!(!donors.have_removed(&configuration));

        donors.note_failure(MemberId(3), &removed());
        assert!(donors.have_removed(&configuration));
    }
}
