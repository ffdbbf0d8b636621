//! The link to one shard: its requests in flight, and the connection, which is opened again whenever it breaks.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    pin::pin,
    rc::Rc,
    time::Duration,
};

use driver::{Closer, Event, oneshot};
use futures_util::future::{Either, select};
use pgtypes::Instant;
use wire::page::{PageErrorCode, PageFailed, PageMessage, PageProgress, PageWelcome, ReaderRole};

use crate::{
    client::Shared,
    config::ShardAddress,
    conversation::converse,
    error::Cause,
    request::{Answer, Gather, Gathered, Request},
};

/// Most requests in flight to one shard; further ones wait for room. Their frames take 2 MiB, and their answers at most 2 GiB if
/// each asks for 64 pages. The server sends answers only as fast as the client reads them.
const REQUESTS_MAX: usize = 4096;
/// Pause before the second attempt to connect. It doubles up to [`BACKOFF_MAX`].
const BACKOFF_MIN: Duration = Duration::from_millis(10);
/// Longest pause between attempts to connect: the client notices a restarted server at most this much later.
const BACKOFF_MAX: Duration = Duration::from_millis(250);
/// Most different errors that are logged between two connections, so that a server cannot fill the log with ever new texts.
const CAUSES_MAX: usize = 8;

/// Why an attempt to send a request gave no answer.
pub enum AttemptError {
    /// A later attempt may succeed.
    Again(Cause),
    /// The shard map was replaced: another link has the shard now.
    Moved,
    /// The shard has left the shard map, but may still answer this read.
    Leaving(Sent),
    /// No later attempt can succeed.
    Final(Cause),
}

/// A request that waits for its answer.
struct Pending {
    frame: Vec<u8>,
    gather: Gather,
    /// Time at which the last part of the answer arrived, while more parts follow.
    parts: Rc<Cell<Option<Instant>>>,
    reply: oneshot::Sender<Reply>,
}

/// What the sender of a request is told.
enum Reply {
    Outcome(Result<Answer, AttemptError>),
    /// The shard has left the shard map. The outcome follows through this channel.
    Follows(oneshot::Receiver<Reply>),
}

/// The link to one shard.
pub struct Link {
    address: ShardAddress,
    pending: RefCell<BTreeMap<u64, Pending>>,
    next_id: Cell<u64>,
    outbox: RefCell<Vec<u8>>,
    /// Set when the outbox gets its first request, when a connection opens or ends, and when the link is closed.
    changed: Event,
    /// Set when the limit of requests was reached, until half of them are answered. If each answer admitted one waiting request,
    /// it would wake all of them each time.
    crowded: Cell<bool>,
    /// Set when waiting requests may be sent.
    room: Event,
    /// Number of the open connection; 0 if there is none.
    connection: Cell<u64>,
    connections: Cell<u64>,
    closer: RefCell<Option<Closer>>,
    started: Cell<bool>,
    closed: Cell<bool>,
    /// The shard has left the shard map. The link ends with its present connection.
    leaving: Cell<bool>,
    /// When the server last sent something, or began to owe an answer.
    heard: Cell<Instant>,
    progress: Cell<Option<PageProgress>>,
    last_error: RefCell<Option<String>>,
    shared: Rc<Shared>,
}

/// A request that a link has taken. Dropping it cancels the request.
pub struct Sent {
    link: Rc<Link>,
    id: u64,
    answer: oneshot::Receiver<Reply>,
}

impl Sent {
    /// Waits for the outcome; `None` if the shard leaves the shard map first, which happens at most once. The future can be
    /// dropped without losing the outcome.
    pub async fn outcome(&mut self) -> Option<Result<Answer, AttemptError>> {
        match (&mut self.answer).await {
            Ok(Reply::Outcome(outcome)) => Some(outcome),
            Ok(Reply::Follows(answer)) => {
                self.answer = answer;
                None
            }
            Err(oneshot::Canceled) => Some(Err(AttemptError::Moved)),
        }
    }
}

impl Drop for Sent {
    fn drop(&mut self) {
        self.link.take(self.id);
    }
}

impl Link {
    pub fn new(address: ShardAddress, shared: Rc<Shared>) -> Rc<Link> {
        Rc::new(Link {
            address,
            pending: RefCell::default(),
            next_id: Cell::new(1),
            outbox: RefCell::default(),
            changed: Event::new(),
            crowded: Cell::new(false),
            room: Event::new(),
            connection: Cell::new(0),
            connections: Cell::new(0),
            closer: RefCell::default(),
            started: Cell::new(false),
            closed: Cell::new(false),
            leaving: Cell::new(false),
            heard: Cell::new(Instant(0)),
            progress: Cell::new(None),
            last_error: RefCell::default(),
            shared,
        })
    }

    pub fn address(&self) -> &ShardAddress {
        &self.address
    }

    /// Takes the progress of the shard's predecessors as its own, until the shard has welcomed the client.
    pub fn inherit_progress(&self, progress: Option<PageProgress>) {
        if self.connections.get() == 0 && progress.is_some() {
            self.progress.set(progress);
        }
    }

    /// The last error of the connection since it was open.
    pub fn last_error(&self) -> Option<String> {
        self.last_error.borrow().clone()
    }

    /// Starts to connect, unless that was done before.
    pub fn start(self: &Rc<Self>) {
        if !self.started.replace(true) {
            driver::spawn(run(self.clone()));
        }
    }

    /// Sends a request, again over every new connection, until it is answered. `parts` gets the time at which each part of the
    /// answer arrives.
    pub async fn call(
        self: &Rc<Self>,
        request: &Request<'_>,
        parts: Rc<Cell<Option<Instant>>>,
    ) -> Result<Answer, AttemptError> {
        self.start();
        let has_left = || self.closed.get() || self.leaving.get();
        self.room.until(|| (has_left() || self.has_room()).then_some(())).await;
        if has_left() {
            return Err(AttemptError::Moved);
        }
        let mut sent = self.send(request, parts)?;
        let outcome = sent.outcome().await;
        outcome.unwrap_or(Err(AttemptError::Leaving(sent)))
    }

    /// Whether the link takes a further request now.
    pub fn has_room(&self) -> bool {
        !self.crowded.get()
    }

    /// Takes a request, for which there must be room. `parts` as for [`Link::call`].
    pub fn send(
        self: &Rc<Self>,
        request: &Request<'_>,
        parts: Rc<Cell<Option<Instant>>>,
    ) -> Result<Sent, AttemptError> {
        let id = self.next_id.get();
        self.next_id.set(id + 1);
        let frame = request.encode(id).map_err(|error| AttemptError::Final(error.into()))?;
        let (reply, answer) = oneshot::channel();
        if self.pending.borrow().is_empty() {
            self.heard.set(driver::now());
        }
        if self.connection.get() != 0 {
            self.outbox.borrow_mut().extend_from_slice(&frame);
            self.changed.set();
        }
        self.pending.borrow_mut().insert(id, Pending { frame, gather: request.gather(), parts, reply });
        self.crowded.set(self.pending.borrow().len() >= REQUESTS_MAX);
        Ok(Sent { link: Rc::clone(self), id, answer })
    }

    fn take(&self, id: u64) -> Option<Pending> {
        let mut all = self.pending.borrow_mut();
        let pending = all.remove(&id);
        let has_room = all.len() <= REQUESTS_MAX / 2;
        drop(all);
        if has_room && self.crowded.replace(false) {
            self.room.set();
        }
        if self.leaving.get() && self.is_idle() {
            self.shared.handover.changed.set();
        }
        pending
    }

    fn finish(&self, id: u64, result: Result<Answer, AttemptError>) {
        // The request may have been cancelled, or its future may be dropped at this moment: nothing waits for the answer then.
        if let Some(pending) = self.take(id) {
            let _ = pending.reply.send(Reply::Outcome(result));
        }
    }

    /// Takes a part of an answer.
    pub fn answer(&self, id: u64, message: &PageMessage<'_>) {
        let gathered = match self.pending.borrow_mut().get_mut(&id) {
            Some(pending) => {
                pending.parts.set(Some(driver::now()));
                pending.gather.add(message)
            }
            None => return,
        };
        match gathered {
            Gathered::Partly => {}
            Gathered::Whole(answer) => self.finish(id, Ok(answer)),
            Gathered::Unfit(text) => self.finish(id, Err(AttemptError::Final(Cause::Unfit(text)))),
            Gathered::Damaged => {
                tracing::warn!(shard = self.address.shard.0, address = %self.address.address, "pages arrived damaged");
                self.finish(id, Err(AttemptError::Again(Cause::Unfit("pages arrived damaged".to_owned()))));
            }
        }
    }

    /// Takes the error that the page server sent for a request.
    pub fn fail(&self, failed: PageFailed) {
        let PageFailed { id, code, text } = failed;
        if code == PageErrorCode::StaleTerm {
            self.shared.end_term(text);
            return;
        }
        self.finish(id, Err(self.setback(code, text)));
    }

    /// Decides whether a request can be repeated after this error.
    fn setback(&self, code: PageErrorCode, text: String) -> AttemptError {
        let cause = Cause::Server { code, text };
        match code {
            PageErrorCode::NotYetThere | PageErrorCode::Busy | PageErrorCode::Stopping => AttemptError::Again(cause),
            PageErrorCode::WrongShardOwner if !self.has_the_only_map() => AttemptError::Again(cause),
            _ => AttemptError::Final(cause),
        }
    }

    /// Whether the shard map will never be replaced, as for a tool, which uses the map that the user gave it.
    fn has_the_only_map(&self) -> bool {
        self.shared.config.role == ReaderRole::Tool
    }

    /// Fails all pending requests.
    pub fn fail_all(&self, setback: impl Fn() -> AttemptError) {
        for (_, pending) in self.pending.take() {
            // The request's future may be dropped already.
            let _ = pending.reply.send(Reply::Outcome(Err(setback())));
        }
        self.crowded.set(false);
        self.room.set();
    }

    /// Registers an open connection, and sends all pending requests over it. Returns `false` if the link was closed meanwhile.
    pub fn open(&self, closer: Closer, welcome: &PageWelcome) -> bool {
        if self.closed.get() {
            return false;
        }
        self.connections.set(self.connections.get() + 1);
        self.connection.set(self.connections.get());
        *self.closer.borrow_mut() = Some(closer);
        *self.last_error.borrow_mut() = None;
        self.heard.set(driver::now());
        let mut outbox = self.outbox.borrow_mut();
        outbox.clear();
        for pending in self.pending.borrow_mut().values_mut() {
            pending.gather.reset();
            outbox.extend_from_slice(&pending.frame);
        }
        drop(outbox);
        if self.address.range.begin == 0 {
            self.shared.metadata_connections.set(self.shared.metadata_connections.get() + 1);
        }
        self.shared.handover.changed.set();
        let PageWelcome { ingested_lsn, durable_lsn, horizon_lsn, .. } = *welcome;
        self.set_progress(PageProgress { ingested_lsn, durable_lsn, horizon_lsn });
        self.changed.set();
        true
    }

    /// Registers the end of the connection.
    pub fn shut(&self) {
        self.connection.set(0);
        *self.closer.borrow_mut() = None;
        self.changed.set();
        if self.leaving.get() {
            self.close();
        }
    }

    /// Closes the connection, so that the link opens another.
    pub fn hang_up(&self) {
        if let Some(closer) = self.closer.borrow().as_ref() {
            closer.close();
        }
    }

    /// Closes connection and link. Pending requests go to the shard's new owner.
    pub fn close(&self) {
        self.closed.set(true);
        self.hang_up();
        self.fail_all(|| AttemptError::Moved);
        self.changed.set();
        self.shared.handover.changed.set();
    }

    /// Notes that the shard has left the shard map. All pending requests go to its heirs; reads of pages stay here, too.
    pub fn leave(&self) {
        self.leaving.set(true);
        for (id, mut pending) in self.pending.take() {
            let (reply, answer) = oneshot::channel();
            let caller = std::mem::replace(&mut pending.reply, reply);
            let news = match pending.gather {
                Gather::Pages { .. } => {
                    self.pending.borrow_mut().insert(id, pending);
                    Reply::Follows(answer)
                }
                _ => Reply::Outcome(Err(AttemptError::Moved)),
            };
            // The request's future may be dropped already.
            let _ = caller.send(news);
        }
        self.room.set();
    }

    /// Whether no request waits for an answer.
    pub fn is_idle(&self) -> bool {
        self.pending.borrow().is_empty()
    }

    /// Whether a page server has welcomed the client, and the connection is still open.
    pub fn is_connected(&self) -> bool {
        self.connection.get() != 0
    }

    pub fn is_closed(&self) -> bool {
        self.closed.get()
    }

    /// Number of the open connection; 0 if there is none.
    pub fn connection(&self) -> u64 {
        self.connection.get()
    }

    pub fn set_progress(&self, progress: PageProgress) {
        self.progress.set(Some(progress));
        self.shared.most_ingested.set(self.shared.most_ingested.get().max(progress.ingested_lsn));
        if self.leaving.get() && !self.closed.get() {
            self.shared.handover.pass_on_progress(&self.shared.map(), self.address.range);
        }
        self.shared.progressed.set();
    }

    pub fn heard(&self) {
        self.heard.set(driver::now());
    }

    /// Whether the server owes an answer and has sent nothing for `limit`.
    pub fn is_silent(&self, limit: Duration) -> bool {
        !self.pending.borrow().is_empty() && driver::now().since(self.heard.get()) >= limit
    }

    /// Waits until there is something to send. Returns `false` once `connection` is no longer the link's open one.
    pub async fn filled(&self, connection: u64) -> bool {
        let look = || match self.connection.get() == connection && !self.closed.get() {
            true => (!self.outbox.borrow().is_empty()).then_some(true),
            false => Some(false),
        };
        self.changed.until(look).await
    }

    /// Takes the bytes to send, and leaves `empty` in their place.
    pub fn swap_outbox(&self, empty: Vec<u8>) -> Vec<u8> {
        self.outbox.replace(empty)
    }
}

/// The lowest ingested and durable positions of these links' shards, and their highest horizon. `None` without links, or if the
/// progress of one shard is unknown.
pub fn joint_progress<'a>(links: impl IntoIterator<Item = &'a Rc<Link>>) -> Option<PageProgress> {
    let mut progresses = links.into_iter().map(|link| link.progress.get());
    let first = progresses.next()??;
    progresses.try_fold(first, |all, one| {
        let one = one?;
        Some(PageProgress {
            ingested_lsn: all.ingested_lsn.min(one.ingested_lsn),
            durable_lsn: all.durable_lsn.min(one.durable_lsn),
            horizon_lsn: all.horizon_lsn.max(one.horizon_lsn),
        })
    })
}

/// Keeps the link connected until it is closed.
async fn run(link: Rc<Link>) {
    let mut backoff = BACKOFF_MIN;
    let mut attempt = 0;
    let mut said = Vec::new();
    while !link.closed.get() {
        let connections = link.connections.get();
        let ended = converse(&link, &link.shared.config, link.shared.role.get(), attempt).await;
        let Some(error) = ended.err().filter(|_| !link.closed.get()) else { return };
        let text = error.to_string();
        match error.code() {
            Some(PageErrorCode::StaleTerm) => {
                link.shared.end_term(text);
                return;
            }
            // Neither waiting nor another shard map can help.
            Some(
                code @ (PageErrorCode::NotAllowed
                | PageErrorCode::UnknownLog
                | PageErrorCode::WrongVersion
                | PageErrorCode::BadRequest),
            ) => link.fail_all(|| AttemptError::Final(Cause::Server { code, text: text.clone() })),
            Some(code @ PageErrorCode::WrongShardOwner) if link.has_the_only_map() => {
                link.fail_all(|| AttemptError::Final(Cause::Server { code, text: text.clone() }));
            }
            // The certificate is not that of a page server of this lakebase.
            None if link.has_the_only_map() && error.is_not_allowed() => {
                let code = PageErrorCode::NotAllowed;
                link.fail_all(|| AttemptError::Final(Cause::Server { code, text: text.clone() }));
            }
            _ => {}
        }
        attempt += 1;
        if connections != link.connections.get() {
            backoff = BACKOFF_MIN;
            attempt = 0;
            said.clear();
        }
        link.last_error.replace(Some(text.clone()));
        // Logs each error once, not at every attempt: a machine that has failed gives two different errors in turn.
        if said.len() < CAUSES_MAX && !said.contains(&text) {
            let (shard, address) = (link.address.shard.0, &link.address.address);
            tracing::warn!(shard, %address, error = %text, "no connection to the page server");
            said.push(text);
        }
        let closed = link.changed.until(|| link.closed.get().then_some(()));
        if let Either::Left(_) = select(pin!(closed), pin!(driver::sleep(backoff))).await {
            return;
        }
        backoff = (backoff * 2).min(BACKOFF_MAX);
    }
}
