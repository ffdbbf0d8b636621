//! The page port: admits readers, and answers many requests of each at once, in the order in which the answers become ready.

use std::{
    cell::Cell,
    net::IpAddr,
    rc::Rc,
    sync::atomic::{AtomicUsize, Ordering},
    time::Duration,
};

use driver::{Connection, Event, Listener, Reader};
use futures_util::future::Either;
use identity::{Call, Caller};
use layers::ShardGeneration;
use transport::{FAREWELL_LIMIT, Greeted, NotGreeted, close_after, drain};
use wire::{
    append::WireError,
    page::{
        PageErrorCode, PageFailed, PageFrame, PageFrameReader, PageHello, PageMessage, PageProgress, PageWelcome,
        ReaderRole, decode, encode_to_vec,
    },
};

use crate::{answer, outbox::Outbox, owner::Owner};

/// Most connections at a time. Further readers get the error that the server is busy.
const CONNECTIONS_MAX: usize = 1024;

/// How often a reader gets the shard's progress, while there is some.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);

/// How often a reader that waits for answers gets a message although nothing changed. After 10 s of silence it takes the server
/// for frozen.
const SIGN_OF_LIFE_INTERVAL: Duration = Duration::from_secs(1);

/// Requests of one connection that are processed at once. Further ones stay in the socket.
const REQUESTS_MAX: usize = 1024;

/// Answers from memory that are given before other tasks of the core get their turn.
const QUICK_ANSWERS_PER_TURN: usize = 64;

/// Bytes of answers that may wait for a slow reader. Beyond this, no further requests of the reader are processed, and a long
/// answer pauses.
pub const ANSWERS_BYTES_MAX: usize = 16 << 20;

static OPEN: AtomicUsize = AtomicUsize::new(0);

/// Counts one connection against [`CONNECTIONS_MAX`] until it is dropped.
struct Permit(prometheus_client::metrics::gauge::Gauge);

impl Permit {
    fn take(owner: &Owner) -> Option<Self> {
        let taken =
            OPEN.try_update(Ordering::AcqRel, Ordering::Acquire, |open| (open < CONNECTIONS_MAX).then_some(open + 1));
        taken.ok()?;
        let gauge = owner.process.metrics.connections.clone();
        gauge.inc();
        Some(Permit(gauge))
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.0.dec();
        OPEN.fetch_sub(1, Ordering::AcqRel);
    }
}

/// The connection of an admitted reader.
pub struct Session {
    /// Number of the connection, which also identifies its lease.
    pub number: u64,
    /// Role of the reader.
    pub role: ReaderRole,
    /// Identity of the reader.
    pub caller: Caller,
    pub outbox: Rc<Outbox>,
    in_flight: Cell<usize>,
    done: Event,
}

/// Accepts readers until the process stops.
pub async fn accept(owner: Rc<Owner>, listener: Listener) {
    let mut number = 0;
    let start = |connection| {
        number += 1;
        driver::spawn(greet(owner.clone(), connection, number));
    };
    let report = |error| {
        if owner.process.notices.is_new("accept", driver::now()) {
            tracing::error!(%error, "cannot accept connections of the page port");
        }
    };
    transport::accept_until(listener, owner.tasks.until_stopping(), start, report).await;
}

async fn greet(owner: Rc<Owner>, connection: Connection, number: u64) {
    // If there is no peer address, the reader has already closed the connection.
    let Ok(peer) = connection.peer_address().map(|address| address.ip()) else { return };
    let greeting = transport::greet(connection, owner.process.tls.as_ref(), || Permit::take(&owner), decode_hello);
    let Greeted { connection, frames, hello, permit } = match greeting.await {
        Ok(greeted) => greeted,
        Err(NotGreeted::Gone) => return,
        Err(NotGreeted::Failed { step, text }) => return note(&owner, peer, step, &text),
        Err(NotGreeted::Busy(connection)) => {
            let text = format!("{CONNECTIONS_MAX} connections are open");
            return refuse(&owner, peer, connection, PageErrorCode::Busy, text).await;
        }
        Err(NotGreeted::BadHello { connection, is_wrong_version, text, permit: _permit }) => {
            let code = if is_wrong_version { PageErrorCode::WrongVersion } else { PageErrorCode::BadRequest };
            return refuse(&owner, peer, connection, code, text).await;
        }
    };
    let caller = match owner.process.caller(connection.peer_certificate().as_deref()) {
        Ok(caller) => caller,
        Err(error) => return refuse(&owner, peer, connection, PageErrorCode::NotAllowed, error.to_string()).await,
    };
    if let Err((code, text)) = admit(&owner, &hello, &caller) {
        return refuse(&owner, peer, connection, code, text).await;
    }
    serve(&owner, connection, frames, hello, caller, number).await;
    drop(permit);
}

/// Checks that the reader is connected to the right server, and may read.
fn admit(owner: &Owner, hello: &PageHello, caller: &Caller) -> Result<(), (PageErrorCode, String)> {
    if hello.log != owner.log() {
        let text = format!("this is a page server of log {}, not {}", owner.log(), hello.log);
        return Err((PageErrorCode::UnknownLog, text));
    }
    caller.authorize(Call::ReadPages, owner.log()).map_err(|e| (PageErrorCode::NotAllowed, e.to_string()))?;
    if hello.system_id.0 != 0 && hello.system_id != owner.system_id {
        let text = format!("the log belongs to system {}, not {}", owner.system_id.0, hello.system_id.0);
        return Err((PageErrorCode::UnknownLog, text));
    }
    let any_generation = hello.generation == ShardGeneration(0);
    if hello.shard != owner.shard() || !any_generation && hello.generation != owner.generation() {
        let text = format!(
            "this is shard {} in generation {}, not {} in {}",
            owner.shard().0,
            owner.generation().0,
            hello.shard.0,
            hello.generation.0
        );
        return Err((PageErrorCode::WrongShardOwner, text));
    }
    if !owner.kept.is_loaded() {
        let text = format!("shard {} is joining: it serves after the switch of its split or merge", owner.shard().0);
        return Err((PageErrorCode::WrongShardOwner, text));
    }
    check_term(owner, hello.role)
}

/// Refuses a writer whose term is over.
///
/// # Errors
/// Code and text for the reader.
pub fn check_term(owner: &Owner, role: ReaderRole) -> Result<(), (PageErrorCode, String)> {
    match role {
        ReaderRole::Writer { term } if term < owner.positions.term() => {
            let text = format!("term {} is over: the log is at term {}", term.0, owner.positions.term().0);
            Err((PageErrorCode::StaleTerm, text))
        }
        _ => Ok(()),
    }
}

fn decode_hello(frame: PageFrame<'_>) -> Result<Option<PageHello>, WireError> {
    Ok(match decode(frame)? {
        PageMessage::PageHello(hello) => Some(hello),
        _ => None,
    })
}

/// Logs a problem with a reader, but only once.
fn note(owner: &Owner, peer: IpAddr, kind: &str, text: &str) {
    if owner.process.notices.is_new(&format!("{peer} {kind}"), driver::now()) {
        tracing::warn!(%peer, "{text}");
    }
}

/// Sends the reader the reason for the refusal, and closes the connection.
async fn refuse(owner: &Owner, peer: IpAddr, connection: Connection, code: PageErrorCode, text: String) {
    note(owner, peer, &format!("{code:?}"), &format!("connection refused: {text}"));
    owner.process.metrics.failures.get_or_create(&answer::label_of(code)).inc();
    let Ok(bytes) = encode_to_vec(&PageMessage::PageFailed(PageFailed { id: 0, code, text })) else { return };
    transport::send_and_close(connection, bytes).await;
}

async fn serve(
    owner: &Rc<Owner>,
    connection: Connection,
    mut frames: PageFrameReader,
    hello: PageHello,
    caller: Caller,
    number: u64,
) {
    let closer = connection.closer();
    let outbox = Rc::new(Outbox::new(connection.closer()));
    let (mut reader, mut writer) = connection.into_split();
    let session = Rc::new(Session {
        number,
        role: hello.role,
        caller,
        outbox: outbox.clone(),
        in_flight: Cell::new(0),
        done: Event::new(),
    });
    let progress = progress_of(owner);
    let welcome = PageWelcome {
        shard: owner.shard(),
        generation: owner.generation(),
        range: owner.range(),
        stripe_blocks: owner.striping.stripe_blocks,
        ingested_lsn: progress.ingested_lsn,
        durable_lsn: progress.durable_lsn,
        horizon_lsn: progress.horizon_lsn,
    };
    outbox.push(&PageMessage::PageWelcome(welcome));
    let sending = outbox.clone();
    let sender = driver::spawn(async move {
        sending.send_all(&mut writer).await;
        // Fails if the connection is already closed.
        let _ = writer.shutdown().await;
    });
    driver::spawn(tell_progress(owner.clone(), session.clone(), progress));
    // At a stop, sends the reader a message and closes the connection, which also ends a pending read.
    let (of_stop, stopped) = (owner.clone(), outbox.clone());
    driver::spawn(async move {
        let stopping = std::pin::pin!(of_stop.tasks.until_stopping());
        let closed = std::pin::pin!(stopped.until_closed());
        if let Either::Left(_) = futures_util::future::select(stopping, closed).await {
            let text = "this page server is stopping".to_owned();
            let failed = PageFailed { id: 0, code: PageErrorCode::Stopping, text };
            stopped.push(&PageMessage::PageFailed(failed));
            stopped.close();
            driver::sleep(FAREWELL_LIMIT).await;
            stopped.abort();
        }
    });
    if let Some((code, text)) = receive(owner, &session, &mut reader, &mut frames).await {
        owner.process.metrics.failures.get_or_create(&answer::label_of(code)).inc();
        outbox.push(&PageMessage::PageFailed(PageFailed { id: 0, code, text }));
    }
    outbox.close();
    let timer = close_after(closer, FAREWELL_LIMIT);
    sender.await;
    drain(reader).await;
    timer.cancel();
}

/// Error for the reader at the end of a connection; `None` if there is nothing to tell.
type Farewell = Option<(PageErrorCode, String)>;

async fn receive(
    owner: &Rc<Owner>,
    session: &Rc<Session>,
    reader: &mut Reader,
    frames: &mut PageFrameReader,
) -> Farewell {
    loop {
        let mut quick = 0;
        loop {
            let frame = match frames.next() {
                Ok(Some(frame)) => frame,
                Ok(None) => break,
                Err(error) => return Some((PageErrorCode::BadRequest, error.to_string())),
            };
            match decode(frame) {
                Ok(PageMessage::GetPages(get)) if answer::answer_from_memory(owner, session, &get).is_some() => {
                    quick += 1;
                    if quick % QUICK_ANSWERS_PER_TURN == 0 {
                        driver::yield_now().await;
                    }
                }
                Ok(message) => {
                    let Some(request) = answer::Request::of(message) else {
                        return Some((PageErrorCode::BadRequest, "a reader may not send this".to_owned()));
                    };
                    session.in_flight.set(session.in_flight.get() + 1);
                    let (owner, session) = (owner.clone(), session.clone());
                    driver::spawn(async move {
                        answer::answer(&owner, &session, request).await;
                        session.in_flight.set(session.in_flight.get() - 1);
                        session.done.set();
                    });
                }
                Err(error) => return Some((PageErrorCode::BadRequest, error.to_string())),
            }
            session.outbox.set_packing(frames.is_packed());
            session.done.until(|| (session.in_flight.get() < REQUESTS_MAX).then_some(())).await;
            session.outbox.until_below(ANSWERS_BYTES_MAX).await;
        }
        if session.outbox.is_closed() {
            return None;
        }
        let (result, buffer) = reader.read(frames.take_buffer(session.in_flight.get() == 0)).await;
        frames.return_buffer(buffer);
        match result {
            Ok(0) if frames.has_partial_frame() => {
                return Some((PageErrorCode::BadRequest, "the stream ended inside a message".to_owned()));
            }
            // The reader closed the connection, or it broke. The reader connects again if it needs to.
            Ok(0) | Err(_) => return None,
            Ok(_) => {}
        }
    }
}

fn progress_of(owner: &Owner) -> PageProgress {
    PageProgress {
        ingested_lsn: owner.positions.ingested(),
        durable_lsn: owner.storage.durable(),
        horizon_lsn: owner.horizon(),
    }
}

/// Sends the reader the shard's progress: when it changes, and now and then while the reader waits for answers.
async fn tell_progress(owner: Rc<Owner>, session: Rc<Session>, mut told: PageProgress) {
    let outbox = &session.outbox;
    loop {
        let moved = {
            let closed = std::pin::pin!(outbox.until_closed());
            let moved = std::pin::pin!(owner.tasks.until_some(|| Some(progress_of(&owner)).filter(|now| *now != told)));
            let moved = std::pin::pin!(driver::timeout(SIGN_OF_LIFE_INTERVAL, moved));
            match futures_util::future::select(moved, closed).await {
                Either::Left((moved, _)) => moved,
                Either::Right(_) => return,
            }
        };
        match moved {
            Some(now) => told = now,
            None if session.in_flight.get() == 0 => continue,
            None => {}
        }
        outbox.push(&PageMessage::PageProgress(told));
        let closed = std::pin::pin!(outbox.until_closed());
        let slept = std::pin::pin!(driver::sleep(PROGRESS_INTERVAL));
        if let Either::Right(_) = futures_util::future::select(slept, closed).await {
            return;
        }
    }
}
