//! The conversation with one page server: it is registered, then batches go out and progress comes in.
//!
//! Sending and receiving run side by side in one task. A receive is never dropped: when the sender ends, it ends the connection,
//! and the receiver with it. Knows nothing about where the records come from (`source.rs`).

use std::{
    cell::{Cell, RefCell},
    rc::Rc,
    time::Duration,
};

use driver::{Connection, Reader, Writer};
use filter::{Batch, Cutter};
use futures_util::future::Either;
use logstore::{Reader as LogReader, ShardError};
use pgtypes::{FrameSummary, Instant, Lsn, Term};
use transport::{FAREWELL_LIMIT, close_after, drain, send_and_close, write_packed};
use wire::append::{BatchFrames, ErrorCode, ErrorFrame, FrameReader, Message, Packer, decode, encode_to_vec};

use super::source::{Progress, Source, SourceError};
use crate::{
    farewell::{Farewell, farewell_of},
    feed_state::{FEEDS_MAX, Membership, Subscriber, Subscription, WaitFor},
    log::LogRunner,
};

/// A page server receives something at least this often. After 5 such times without anything, it gives this safekeeper up.
const HEARTBEAT: Duration = Duration::from_millis(200);

/// After a batch, further commits gather for at most this long ([`gather`]). A page server thus wakes 50 times a second, and not
/// for each commit.
const GATHER_LIMIT: Duration = Duration::from_millis(20);

/// This much WAL is worth a batch at once, so that gathering does not slow a load.
const GATHERED_BYTES: u64 = 256 << 10;

/// How long a page server waits until its ownership is durable. On a full disk that may take longer: the page server then tries
/// again.
const REGISTRATION_LIMIT: Duration = Duration::from_secs(10);

/// The state that sender and receiver share.
struct Session {
    /// The page server sends nothing more.
    ended: Cell<bool>,
    /// Why the feed ends, if the page server must be told.
    farewell: RefCell<Farewell>,
}

/// Serves a page server until it leaves. If it was refused, returns the error that it was told.
pub(crate) async fn serve(
    log: &Rc<LogRunner>,
    connection: Connection,
    frames: FrameReader,
    subscription: Subscription,
) -> Farewell {
    if log.feeds().is_crowded() {
        let text = format!("{FEEDS_MAX} shards of this log are fed already");
        return refuse(connection, (ErrorCode::Busy, text)).await;
    }
    if let Err(farewell) = register(log, subscription).await {
        return refuse(connection, farewell).await;
    }
    if subscription.from == FrameSummary::default() {
        return answer_registration(log, connection, frames, subscription).await;
    }
    feed(log, connection, frames, subscription).await
}

/// Answers that the ownership is durable, and receives progress as long as the page server reports any. In this way a page server
/// tells the safekeepers that do not feed it which WAL they need not keep.
async fn answer_registration(
    log: &Rc<LogRunner>,
    connection: Connection,
    frames: FrameReader,
    subscription: Subscription,
) -> Farewell {
    // Report the end of all WAL on this disk, not only of the part known to be committed: this safekeeper may have been in the
    // majority for all of it.
    let on_disk = log.with(|log| log.acceptor().flush().record_end);
    let answer = BatchFrames::new(Batch::heartbeat(subscription.from, on_disk, term(log))).next_frame();
    let frame = match answer {
        Ok(frame) => frame.unwrap_or_default(),
        Err(error) => return refuse(connection, (ErrorCode::Internal, error.to_string())).await,
    };
    let timer = close_after(connection.closer(), FAREWELL_LIMIT);
    let (mut reader, mut writer) = connection.into_split();
    // Writing fails when the page server is gone; then the frame has no reader.
    let _ = writer.write_all(frame).await;
    let _ = writer.shutdown().await;
    // The page server was told that nothing follows, so what is wrong with its progress goes only to the log of this process.
    let farewell = receive(log, &mut reader, frames, None, subscription).await;
    timer.cancel();
    farewell
}

/// Registers the page server's generation, and waits until it is durable.
async fn register(log: &LogRunner, subscription: Subscription) -> Result<(), (ErrorCode, String)> {
    let Subscription { shard, generation, .. } = subscription;
    // An owner that comes back does not wait for the disk: under load that took longer than a page server waits for a safekeeper.
    if log.feeds().is_registered(shard, generation) && log.with(|machine| owner_fault(machine, subscription)).is_none()
    {
        return Ok(());
    }
    log.feeds().set_registered(shard, None);
    let version = log.register_shard(shard, generation).map_err(|error| farewell_of_owner(&error))?;
    let settled = |machine: &logstore::Log| {
        let durable = machine.consumers_durable(version);
        (durable || machine.is_failed() || log.is_closed()).then_some(durable)
    };
    match driver::timeout(REGISTRATION_LIMIT, log.until(settled)).await {
        Some(true) => {
            // A newer owner may have registered meanwhile; the caller notices that.
            if log.with(|machine| owner_fault(machine, subscription)).is_none() {
                log.feeds().set_registered(shard, Some(generation));
            }
            Ok(())
        }
        Some(false) if log.is_closed() => Err(stopping()),
        Some(false) | None => {
            Err((ErrorCode::Internal, "the owner of the shard cannot be made durable: see the disk".to_owned()))
        }
    }
}

/// Tells a page server why it is not served.
async fn refuse(connection: Connection, farewell: (ErrorCode, String)) -> Farewell {
    let (code, text) = farewell.clone();
    if let Ok(frame) = encode_to_vec(&Message::Error(ErrorFrame { code, text })) {
        send_and_close(connection, frame).await;
    }
    Some(farewell)
}

/// Feeds a registered page server.
async fn feed(
    log: &Rc<LogRunner>,
    connection: Connection,
    frames: FrameReader,
    subscription: Subscription,
) -> Farewell {
    let closer = connection.closer();
    let session = Session { ended: Cell::new(false), farewell: RefCell::new(None) };
    let position = subscription.from.record_end;
    let membership = log.feeds().enter(Subscriber {
        shard: subscription.shard,
        generation: subscription.generation,
        sent_lsn: position,
        received_lsn: position,
        heard_at: driver::now(),
    });
    let (mut reader, mut writer) = connection.into_split();
    let sending = async {
        let farewell = send_all(log, &mut writer, &session, &membership, subscription).await;
        let timer = close_after(closer.clone(), FAREWELL_LIMIT);
        if let Some((code, text)) = &farewell
            && let Ok(frame) = encode_to_vec(&Message::Error(ErrorFrame { code: *code, text: text.clone() }))
        {
            // Writing fails when the page server is gone; then the frame has no reader.
            let _ = writer.write_all(frame).await;
        }
        // The shutdown, too, fails only when the page server is gone.
        let _ = writer.shutdown().await;
        (farewell, timer)
    };
    let receiving = async {
        let farewell = receive(log, &mut reader, frames, Some(&membership), subscription).await;
        session.farewell.replace(farewell);
        session.ended.set(true);
        log.wake();
        if session.farewell.borrow().is_none() {
            // The page server has left: close the connection, so that a send does not wait for it for ever.
            closer.close();
        }
    };
    // A page server that does not read must not keep a sender that has a last message for it: close the connection after a while.
    let watching = async {
        let over = |_: &logstore::Log| is_over(log, &session, subscription).then_some(());
        log.until(over).await;
        close_after(closer.clone(), 2 * FAREWELL_LIMIT)
    };
    let ((farewell, timer), (), second_timer) = futures_util::join!(sending, receiving, watching);
    if farewell.is_some() {
        drain(reader).await;
    }
    timer.cancel();
    second_timer.cancel();
    farewell
}

fn is_over(log: &LogRunner, session: &Session, subscription: Subscription) -> bool {
    session.ended.get()
        || session.farewell.borrow().is_some()
        || log.is_closed()
        || log.with(|machine| owner_fault(machine, subscription)).is_some()
}

/// Why the page server may not be served any more: the shard has another owner, or was removed.
fn owner_fault(machine: &logstore::Log, subscription: Subscription) -> Option<ShardError> {
    let Subscription { shard, generation, .. } = subscription;
    match machine.shard(shard) {
        None => Some(ShardError::Unknown(shard)),
        Some(known) if known.generation != generation => Some(ShardError::StaleGeneration { known }),
        Some(_) => None,
    }
}

fn farewell_of_owner(error: &ShardError) -> (ErrorCode, String) {
    let code = match error {
        ShardError::StaleGeneration { .. } => ErrorCode::StaleGeneration,
        ShardError::Unknown(_) => ErrorCode::NotAllowed,
        ShardError::TooMany => ErrorCode::Busy,
    };
    (code, error.to_string())
}

fn stopping() -> (ErrorCode, String) {
    (ErrorCode::Stopping, "this safekeeper is stopping, or the log was deleted".to_owned())
}

/// When the last batch was sent, and the term that it named.
#[derive(Clone, Copy)]
struct Sent {
    at: Instant,
    term: Term,
}

async fn send_all(
    log: &Rc<LogRunner>,
    writer: &mut Writer,
    session: &Session,
    membership: &Membership,
    subscription: Subscription,
) -> Farewell {
    let Subscription { shard, range, striping, from, .. } = subscription;
    tracing::info!(
        log = %log.id(), shard = shard.0, generation = subscription.generation.0, from = %from.record_end, "feeding a shard"
    );
    let mut source = Source::new(log.clone(), subscription);
    let mut packer = subscription.is_packed.then(Packer::default);
    let mut cutter = Cutter::new(from, range, striping);
    // The first batch says that the registration is durable.
    let mut sent = Sent { at: driver::now(), term: term(log) };
    if !send(log, writer, &mut packer, Batch::heartbeat(from, commit_lsn(log), sent.term)).await {
        return None;
    }
    loop {
        if let Some(farewell) = session.farewell.take() {
            return Some(farewell);
        }
        if session.ended.get() {
            return None;
        }
        if log.is_closed() {
            return Some(stopping());
        }
        if let Some(fault) = log.with(|machine| owner_fault(machine, subscription)) {
            return Some(farewell_of_owner(&fault));
        }
        let position = cutter.summary();
        let advanced = {
            let mut advancing = std::pin::pin!(source.advance(&mut cutter));
            loop {
                let left = HEARTBEAT.saturating_sub(driver::now().since(sent.at));
                let due = std::pin::pin!(driver::sleep(left));
                match futures_util::future::select(advancing.as_mut(), due).await {
                    Either::Left((advanced, _)) => break advanced,
                    // The disk is slow, or a segment is verified before it is served. Show the page server that this safekeeper
                    // is still there.
                    Either::Right(_) => {
                        sent = Sent { at: driver::now(), term: term(log) };
                        if !send(log, writer, &mut packer, Batch::heartbeat(position, commit_lsn(log), sent.term)).await
                        {
                            return None;
                        }
                    }
                }
            }
        };
        let progress = match advanced {
            Ok(progress) => progress,
            Err(error) => return Some(farewell_of_source(&error)),
        };
        let batch = match cutter.take_batch(commit_lsn(log), term(log)) {
            Some(batch) => batch,
            None => {
                let due = driver::now().since(sent.at) >= HEARTBEAT || term(log) != sent.term;
                match progress {
                    _ if due => Batch::heartbeat(cutter.summary(), commit_lsn(log), term(log)),
                    Progress::Made => continue,
                    Progress::Wait(wait_for) => {
                        wait(log, session, subscription, wait_for, sent).await;
                        continue;
                    }
                }
            }
        };
        sent = Sent { at: driver::now(), term: batch.term };
        let summary = batch.summary;
        if !send(log, writer, &mut packer, batch).await {
            return None;
        }
        membership.sent(&summary);
        gather(log, session, membership, subscription, sent.term, summary.record_end).await;
    }
}

/// Lets small commits after `sent_lsn` gather for one batch, unless the page server confirms all that it was sent. It does so at
/// once while a reader waits for WAL, and otherwise ten times a second.
async fn gather(
    log: &LogRunner,
    session: &Session,
    membership: &Membership,
    subscription: Subscription,
    term: Term,
    sent_lsn: Lsn,
) {
    let is_due = |machine: &logstore::Log| {
        let acceptor = machine.acceptor();
        let is_due = membership.has_confirmed_all()
            || acceptor.readable_until() >= sent_lsn.advance(GATHERED_BYTES)
            || acceptor.state().ballot.term != term
            || is_over(log, session, subscription);
        is_due.then_some(())
    };
    // The caller sends what has gathered, whether the time is over or the batch is due.
    let _elapsed = driver::timeout(GATHER_LIMIT, log.until(is_due)).await;
}

/// Waits until there is something to do, at most until a heartbeat is due.
async fn wait(log: &LogRunner, session: &Session, subscription: Subscription, wait_for: WaitFor, sent: Sent) {
    let has_work = |machine: &logstore::Log| {
        let work = is_over(log, session, subscription)
            || machine.acceptor().state().ballot.term != sent.term
            || log.feeds().has_work(wait_for, |position| machine.has_news(position, LogReader::Anyone));
        work.then_some(())
    };
    let left = HEARTBEAT.saturating_sub(driver::now().since(sent.at));
    // When the time is over, the caller looks at everything again, as after an event.
    let _elapsed = driver::timeout(left, log.until(has_work)).await;
}

fn farewell_of_source(error: &SourceError) -> (ErrorCode, String) {
    match error {
        SourceError::Read(error) => farewell_of(error),
        SourceError::Decode(_) => (ErrorCode::WalDamaged, error.to_string()),
    }
}

fn commit_lsn(log: &LogRunner) -> Lsn {
    log.with(|log| log.acceptor().commit_lsn())
}

fn term(log: &LogRunner) -> Term {
    log.with(|log| log.acceptor().state().ballot.term)
}

/// Sends a batch, frame by frame; returns false when the connection is of no further use.
async fn send(log: &LogRunner, writer: &mut Writer, packer: &mut Option<Packer>, batch: Batch) -> bool {
    let mut frames = BatchFrames::new(batch);
    loop {
        match frames.next_frame() {
            Ok(Some(frame)) => {
                let bytes = frame.len() as u64;
                let written = match packer {
                    Some(packer) => write_packed(writer, packer, [&frame[..]]).await,
                    None => writer.write_all(frame).await.0,
                };
                if written.is_err() {
                    return false;
                }
                log.process().metrics.feed_sent_bytes.inc_by(bytes);
            }
            Ok(None) => return true,
            Err(error) => {
                tracing::error!(log = %log.id(), %error, "batch of a feed cannot be encoded; closing the connection");
                return false;
            }
        }
    }
}

/// Receives progress until the connection ends, or the page server breaks the protocol. In that case returns the error to tell
/// it.
async fn receive(
    log: &LogRunner,
    reader: &mut Reader,
    mut frames: FrameReader,
    membership: Option<&Membership>,
    subscription: Subscription,
) -> Farewell {
    let Subscription { shard, generation, .. } = subscription;
    loop {
        match frames.next() {
            Ok(Some(frame)) => match decode(frame) {
                Ok(Message::FeedProgress(progress)) => {
                    if let Some(membership) = membership {
                        membership.update(|subscriber| {
                            subscriber.received_lsn = progress.received;
                            subscriber.heard_at = driver::now();
                        });
                    }
                    if let Err(error) = log.confirm_shard(shard, generation, progress.durable) {
                        return Some(farewell_of_owner(&error));
                    }
                    log.process().metrics.set_progress(log.id(), shard.0, progress.received, progress.durable);
                }
                Ok(other) => {
                    let text = format!("a page server may not send {:?}", other.message_type());
                    return Some((ErrorCode::BadMessage, text));
                }
                Err(error) => return Some((ErrorCode::BadMessage, error.to_string())),
            },
            Ok(None) => {
                let (result, buffer) = reader.read(frames.take_buffer(true)).await;
                frames.return_buffer(buffer);
                match result {
                    Ok(0) | Err(_) => return None,
                    Ok(_) => {}
                }
            }
            Err(error) => return Some((ErrorCode::BadMessage, error.to_string())),
        }
    }
}
