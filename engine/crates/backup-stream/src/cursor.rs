//! Finds the newest object of a stream, and creates the next one. Knows nothing about what objects say.
//!
//! Pruning frees old numbers, so a process that was frozen can create one of them again, and another can read that stray object.
//! But pruning never removes the newest object, so a stray one always has a higher number beside it. Hence one rule: an object
//! that was created or read counts only if a *later* list has no higher number.

use pgtypes::ClusterId;

use crate::{object::Header, planted::Bug};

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
}

impl Cursor {
    pub fn new(cluster: ClusterId) -> Cursor {
        Cursor { cluster, seen: Header::before_first(cluster), request: Some(Request::List) }
    }

    /// The object that was the newest at the last list.
    ///
    /// # Errors
    /// That is not known before this request is carried out.
    pub fn newest(&self) -> Result<Header, Request> {
        self.request.map_or(Ok(self.seen), Err)
    }

    /// Has the newest object looked for again.
    pub fn refresh(&mut self) {
        self.request.get_or_insert(Request::List);
    }

    /// Tries once to create `next`. Afterwards the newest object is `next`, or one that another process has created.
    ///
    /// # Panics
    /// Unless `next` follows [`Cursor::newest`].
    pub fn append(&mut self, next: Header) {
        assert_eq!(Ok(next.number), self.newest().map(|newest| newest.number + 1), "no number is skipped");
        self.request = Some(Request::Create(next));
    }

    /// Takes the answer to the request that [`Cursor::newest`] has returned.
    pub fn handle_answer(&mut self, answer: Answer) {
        let (seen, is_certain) = match (self.request, answer) {
            (_, Answer::Listed(0)) => (Header::before_first(self.cluster), true),
            (_, Answer::Listed(number)) if number == self.seen.number => (self.seen, true),
            (_, Answer::Listed(number)) => return self.request = Some(Request::Get(number)),
            // Planted bugs: an object counts without a later list.
            (_, Answer::Found(header)) => (header, Bug::TrustRead.is_planted()),
            (Some(Request::Create(header)), Answer::Created) => (header, Bug::TrustCreated.is_planted()),
            // Planted bug: a failed attempt counts as the object with that number.
            (Some(Request::Create(header)), Answer::Failed) if Bug::FailedIsCreated.is_planted() => (header, false),
            _ => (self.seen, false),
        };
        (self.seen, self.request) = (seen, (!is_certain).then_some(Request::List));
    }
}
