//! The handover from shards that have left the shard map (*parents*) to the shards that have their ranges now (*heirs*).
//!
//! A new map is in force at once, but a parent stays connected until its heirs have welcomed the client and its own reads have
//! ended. Meanwhile a read of pages may be at both, and the first answer counts. So no read waits for a handshake with an heir,
//! and a parent that is dead or frozen delays nothing.
//!
//! Only pages are read from parents. Lengths and leases must come from the shards of one map, and a parent does not have the
//! newest advisory files.

use std::{
    cell::RefCell,
    pin::{Pin, pin},
    rc::Rc,
    time::Duration,
};

use driver::Event;
use futures_util::future::{Either, select};
use layers::HashRange;

use crate::{
    client::Shared,
    link::{AttemptError, Link, Sent, joint_progress},
    request::{Answer, Request},
    shard_map::ShardMap,
};

/// Longest time for which a parent stays connected. Afterwards reads wait for an heir that has not answered, as they do for any
/// page server that is away.
const HANDOVER_LIMIT: Duration = Duration::from_secs(10);

/// The parents that are still connected.
#[derive(Default)]
pub struct Handover {
    /// The parent that left the map last is the last entry.
    parents: RefCell<Vec<Rc<Link>>>,
    /// Set when a connection has opened, a link was closed, or the last read at a parent has ended.
    pub changed: Event,
}

impl Handover {
    /// Ends or keeps the links that `new`, the map in force, does not take over from `old`.
    pub fn begin(shared: &Rc<Shared>, old: &ShardMap, new: &ShardMap) {
        for link in new.links() {
            link.inherit_progress(joint_progress(overlapping(old.links(), link.address().range)));
        }
        for link in old.links().iter().filter(|link| !new.links().iter().any(|kept| Rc::ptr_eq(kept, link))) {
            // A shard that stays in the map has a new owner, and its former owner is superseded.
            let has_moved = new.links().iter().any(|other| other.address().shard == link.address().shard);
            if has_moved || !link.is_connected() {
                link.close();
                continue;
            }
            link.leave();
            shared.handover.parents.borrow_mut().push(Rc::clone(link));
            driver::spawn(close_when_unneeded(Rc::clone(shared), Rc::clone(link)));
        }
        shared.handover.changed.set();
    }

    /// The links to all parents that are still connected.
    pub fn parents(&self) -> Vec<Rc<Link>> {
        self.parents.borrow().iter().filter(|parent| !parent.is_closed()).cloned().collect()
    }

    /// Closes the links to all parents.
    pub fn end(&self) {
        self.parents.take().iter().for_each(|parent| parent.close());
    }

    /// Sends a read of pages to the parent that had `hash`. `None` for other requests, and if no such parent can take it.
    pub fn ask_parent(&self, hash: u32, request: &Request<'_>) -> Option<Sent> {
        if !matches!(
            request,
            Request::Pages { .. } | Request::Scratch { action: wire::page::ScratchAction::Get { .. }, .. }
        ) {
            return None;
        }
        let place = HashRange { begin: u64::from(hash), end: u64::from(hash) + 1 };
        let parents = self.parents();
        let parent = overlapping(&parents, place).last().filter(|parent| parent.has_room())?;
        parent.send(request, Rc::default()).ok()
    }

    /// Lets the heirs of `range` follow the progress of their parents, until they report their own.
    pub fn pass_on_progress(&self, map: &ShardMap, range: HashRange) {
        let parents = self.parents();
        for link in overlapping(map.links(), range) {
            link.inherit_progress(joint_progress(overlapping(&parents, link.address().range)));
        }
    }
}

/// Waits for the outcome of `attempt`, or for the answer of a parent to the same read if that arrives first. A parent's error is
/// ignored, because the shard in the map may still answer.
pub async fn first_answer(
    mut attempt: Pin<&mut impl Future<Output = Result<Answer, AttemptError>>>,
    at_parent: &mut Option<Sent>,
) -> Result<Answer, AttemptError> {
    if let Some(sent) = at_parent {
        let outcome = match select(attempt.as_mut(), pin!(sent.outcome())).await {
            Either::Left((outcome, _)) => return outcome,
            Either::Right((outcome, _)) => outcome,
        };
        *at_parent = None;
        if let Some(Ok(answer)) = outcome {
            return Ok(answer);
        }
    }
    attempt.await
}

/// Closes the link to a parent once all its heirs are connected and its reads have ended, or after [`HANDOVER_LIMIT`].
async fn close_when_unneeded(shared: Rc<Shared>, parent: Rc<Link>) {
    let address = parent.address();
    let has_heirs = || overlapping(shared.map().links(), address.range).all(|heir| heir.is_connected());
    // A dropped client has no map any more, and has closed all links: check for that first.
    let is_unneeded = || (parent.is_closed() || parent.is_idle() && has_heirs()).then_some(());
    if driver::timeout(HANDOVER_LIMIT, shared.handover.changed.until(is_unneeded)).await.is_none() {
        tracing::info!(shard = address.shard.0, "a former shard is given up before all its heirs have answered");
    }
    parent.close();
    shared.handover.parents.borrow_mut().retain(|other| !Rc::ptr_eq(other, &parent));
}

/// The links whose shards have a part of `range`.
fn overlapping(links: &[Rc<Link>], range: HashRange) -> impl Iterator<Item = &Rc<Link>> {
    links.iter().filter(move |link| link.address().range.overlaps(&range))
}
