//! The members of the configuration, and the connections to them.
//!
//! Knows nothing about sockets: the agent connects. Which configuration may follow which is in `configuration.rs`.

use alloc::vec::Vec;
use core::time::Duration;

use pgtypes::Instant;

use super::{Proposer, ProposerCommand, Trouble};
use crate::{
    Configuration,
    peer::{Peer, Stage},
};

impl Proposer {
    pub(super) fn connect(&mut self, index: usize) {
        let peer = &self.peers[index];
        let first = self.first_address(index).filter(|_| peer.calls_first_address);
        let (member, address) = (peer.member.member, first.unwrap_or(&peer.member.address).into());
        self.commands.push_back(ProposerCommand::Connect { member, address });
        let peer = &mut self.peers[index];
        peer.stage = Stage::Connecting;
        peer.retry_at = None;
    }

    /// After a failed attempt to connect, turns from the configuration's address to the one that the proposer began with, or back.
    ///
    /// An acceptor that missed a change of addresses reports the old addresses. The proposer would call those for ever, and
    /// so never hear the newer configuration. Any address is safe to call: the greeting shows member and disk.
    pub(super) fn change_address(&mut self, index: usize) {
        let has_two = self.first_address(index).is_some();
        let peer = &mut self.peers[index];
        peer.calls_first_address = has_two && !peer.calls_first_address;
    }

    /// The member's address in the first configuration, if it differs from the present one.
    fn first_address(&self, index: usize) -> Option<&str> {
        let present = &self.peers[index].member;
        let first = self.first_configuration.all_members().find(|first| first.member == present.member)?;
        (first.address != present.address).then_some(&first.address)
    }

    pub(super) fn disconnect(&mut self, index: usize, retry_delay: Duration, now: Instant) {
        let peer = &mut self.peers[index];
        peer.stage = Stage::Disconnected;
        peer.followed = false;
        peer.catching_up = None;
        peer.retry_at = Some(now.after(retry_delay));
        let member = peer.member.member;
        self.commands.push_back(ProposerCommand::Disconnect { member });
        self.note_quorum();
        self.renew_ballot(now);
    }

    /// Adopts a newer configuration: counts quorums with it from now on, and sends it to all its acceptors.
    pub(super) fn adopt(&mut self, configuration: &Configuration, now: Instant) {
        if configuration.generation <= self.configuration.generation || configuration.check().is_err() {
            return;
        }
        self.configuration = configuration.clone();
        self.commit_counted = false;
        let mut earlier = core::mem::take(&mut self.peers);
        let mut joining = Vec::new();
        for member in self.configuration.all_members() {
            let known = earlier.iter().position(|peer| peer.member == *member);
            match known {
                Some(at) => self.peers.push(earlier.swap_remove(at)),
                None => {
                    joining.push(self.peers.len());
                    self.peers.push(Peer::new(member.clone()));
                }
            }
        }
        for gone in earlier {
            self.commands.push_back(ProposerCommand::Disconnect { member: gone.member.member });
        }
        for index in joining {
            self.connect(index);
        }
        // Other connections may have waited for an answer from an acceptor that is no member any more. A new attempt asks all
        // members.
        let is_renewed = self.renew_ballot(now);
        for index in 0..self.peers.len() {
            let peer = &self.peers[index];
            if !is_renewed && peer.is_connected() && peer.lost.is_none() {
                self.send_vote(index, now);
            }
        }
        if self.ballot.is_none() {
            self.begin_attempt_if_known(now);
        }
        self.count(now);
        self.note_quorum();
    }

    /// Reports trouble with an acceptor, the same trouble only once until the acceptor follows.
    pub(super) fn report(&mut self, index: usize, trouble: Trouble) {
        let peer = &mut self.peers[index];
        if peer.trouble.as_ref() != Some(&trouble) {
            peer.trouble = Some(trouble.clone());
            self.commands.push_back(ProposerCommand::Trouble { member: peer.member.member, trouble });
        }
    }
}
