//! Finds the newest object of a stream, and creates the next one. Knows nothing about what objects say.
//!
//! Pruning frees old numbers, so a process that was frozen can create one of them again, and another can read that stray object.
//! But pruning never removes the newest object, so a stray one always has a higher number beside it. Hence one rule: an object
//! that was created or read counts only if a *later* list has no higher number.
//!
//! A process may follow an object that it has created without that list. If the object is a stray, the next number has been taken
//! before, so the follower is refused or is a stray, too. Thus no stray ever gets a follower that counts.

use pgtypes::ClusterId;

use crate::{object::Header, planted::Bug};

/// A shipper lists at least after each object whose number is a multiple of this. It bounds a row of strays if a clock has stopped.
const UNLISTED_OBJECTS: u64 = 20;
/// After a longer pause between two objects, another process may have added objects, and pruning may have removed them.
const UNLISTED_PAUSE_MS: u64 = 3000;

/// A request to the store.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Request {
    /// For the highest number.
    List,
    /// For the header of an object.
    Get(u64),
    /// Creates an object unless its number is taken.
    Create(Header),
}

/// The result of a [`Request`].
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Answer {
    /// The highest number, or 0.
    Listed(u64),
    Found(Header),
    Created,
    /// The object to get is missing, the number to create is taken, or the outcome is unknown.
    Failed,
}

/// One process's knowledge of the end of a stream.
#[derive(Clone, Copy, Debug)]
pub struct Cursor {
    cluster: ClusterId,
    /// What was created or read last.
    seen: Header,
    /// `None`: `seen` counts.
    request: Option<Request>,
    /// Whether the last answer was that `seen` is created.
    is_created: bool,
}

impl Cursor {
    pub fn new(cluster: ClusterId) -> Cursor {
        Cursor { cluster, seen: Header::before_first(cluster), request: Some(Request::List), is_created: false }
    }

    /// The object that was the newest at the last list.
    ///
    /// # Errors
    /// That is not known before this request is carried out.
    pub fn newest(&self) -> Result<Header, Request> {
        self.request.map_or(Ok(self.seen), Err)
    }

    /// The object that the last request has created. It may be a stray, so it can be followed, but proves nothing.
    pub fn created(&self) -> Option<Header> {
        self.is_created.then_some(self.seen)
    }

    /// Has the newest object looked for again.
    pub fn refresh(&mut self) {
        self.request.get_or_insert(Request::List);
    }

    /// Tries once to create `next`. Afterwards the newest object is `next`, or one that another process has created.
    ///
    /// # Panics
    /// Unless `next` follows [`Cursor::newest`] or [`Cursor::created`].
    pub fn append(&mut self, next: Header) {
        let last = self.created().or(self.newest().ok());
        assert_eq!(Some(next.number), last.map(|last| last.number + 1), "no number is skipped");
        (self.request, self.is_created) = (Some(Request::Create(next)), false);
    }

    /// Takes the answer to the request that [`Cursor::newest`] has returned.
    pub fn handle_answer(&mut self, answer: Answer) {
        self.is_created = answer == Answer::Created;
        let (seen, is_certain) = match (self.request, answer) {
            (_, Answer::Listed(0)) => (Header::before_first(self.cluster), true),
            (_, Answer::Listed(number)) if number == self.seen.number => (self.seen, true),
            (_, Answer::Listed(number)) => return self.request = Some(Request::Get(number)),
            // Planted bugs: an object counts without a later list.
            (_, Answer::Found(header)) => (header, Bug::TrustRead.is_planted()),
            (Some(Request::Create(header)), Answer::Created) => (header, Bug::TrustCreated.is_planted()),
            // Planted bug: a failed attempt counts as the object with that number.
            (Some(Request::Create(header)), Answer::Failed) if Bug::FailedIsCreated.is_planted() => (header, false),
            // Planted bug: a failed attempt is followed like an object that was created.
            (Some(Request::Create(header)), Answer::Failed) if Bug::FollowFailed.is_planted() => {
                self.is_created = true;
                (header, false)
            }
            _ => (self.seen, false),
        };
        (self.seen, self.request) = (seen, (!is_certain).then_some(Request::List));
    }
}

impl Header {
    /// Whether a shipper that has just created this object behind `previous` lists before it goes on, also if no lease needs that.
    /// The answer only keeps strays rare and the status true: no rule of the stream depends on it, or on the clock.
    pub fn needs_list(&self, previous: &Header, now_ms: u64) -> bool {
        self.number.is_multiple_of(UNLISTED_OBJECTS)
            || now_ms.abs_diff(previous.written_ms) >= UNLISTED_PAUSE_MS
            || (self.run_first, self.max_loss_ms) != (previous.run_first, previous.max_loss_ms)
    }
}
