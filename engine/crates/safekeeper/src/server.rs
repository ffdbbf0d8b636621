//! The append port: greets connections, hands each to the core that owns its log, and serves proposers, other safekeepers and
//! readers.
//!
//! Knows nothing about the messages of the consensus protocol: it decodes them and hands them to the log ([`LogRunner`]).

use std::{
    net::IpAddr,
    rc::Rc,
    sync::atomic::{AtomicUsize, Ordering},
    time::Duration,
};

use consensus::message::{AcceptorMessage, ProposerMessage};
use driver::{Connection, Detached, Listener, Reader};
use identity::{Call, Caller, Role};
use layers::Striping;
use logstore::{Log, Reader as LogReader};
use pgtypes::Lsn;
use transport::{FAREWELL_LIMIT, Greeted, NotGreeted, close_after, drain};
use wire::append::{
    BallotAnswer, ErrorCode, ErrorFrame, FollowersReport, Frame, FrameReader, Hello, MAX_APPEND_BYTES, Message,
    Purpose, WalData, WireError, decode, encode,
};

use crate::{
    core::Core,
    farewell::{Farewell, farewell_of},
    feed,
    feed_state::Subscription,
    greetings::{GREETINGS_MAX, Greetings},
    log::LogRunner,
    outbox::Outbox,
    process::Process,
};

/// Connections of the append port that may be open at a time; further ones are told that the safekeeper is busy. With 1,000 logs,
/// 1,000 connections are those of proposers.
const CONNECTIONS_MAX: usize = 4096;
/// How many of them may have a follower's certificate, which users hold, too. A shipper needs two.
const FOLLOWER_CONNECTIONS_MAX: usize = 256;

/// How often a reader receives the commit position while nothing is committed.
const HEARTBEAT: Duration = Duration::from_secs(1);

/// Size of a small message. A read that returns less says that the connection has little traffic.
const SMALL_READ_BYTES: usize = 512;

/// After so many small reads in a row, a connection counts as idle and gets a small buffer.
const SMALL_READS: u32 = 8;

/// Spare capacity for the next read while each read fills the buffer. It saves system calls, and fewer messages are cut in two.
const LARGE_READ_BYTES: usize = 256 << 10;

static FREE: AtomicUsize = AtomicUsize::new(CONNECTIONS_MAX);
static FREE_FOR_FOLLOWERS: AtomicUsize = AtomicUsize::new(FOLLOWER_CONNECTIONS_MAX);

/// One of a limited number of places for connections; dropping it makes room for another.
struct Permit(&'static AtomicUsize);

impl Permit {
    fn take(free: &'static AtomicUsize) -> Option<Self> {
        free.try_update(Ordering::AcqRel, Ordering::Acquire, |free| free.checked_sub(1)).ok().map(|_| Permit(free))
    }

    /// The further place that a follower needs, and no other caller. The error is the text of the refusal.
    fn take_if_follower(caller: &Caller) -> Result<Option<Self>, String> {
        let is_follower = matches!(caller, Caller::Certified(peer) if peer.role == Role::Follower);
        let full = || format!("{FOLLOWER_CONNECTIONS_MAX} connections of followers are open");
        is_follower.then(|| Permit::take(&FREE_FOR_FOLLOWERS).ok_or_else(full)).transpose()
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.0.fetch_add(1, Ordering::AcqRel);
    }
}

/// A greeted connection on its way to the core that owns its log.
struct Client {
    peer: IpAddr,
    frames: FrameReader,
    _permits: (Permit, Option<Permit>),
}

/// Accepts connections until the process ends.
pub async fn accept(core: Rc<Core>, listener: Listener) {
    let greetings = Greetings::new(GREETINGS_MAX);
    let start = |connection| {
        driver::spawn(greet(core.clone(), connection, greetings.clone()));
    };
    let report = |error| {
        if core.process.notices.is_new("accept", driver::now()) {
            tracing::error!(%error, "cannot accept connections of the append port");
        }
    };
    transport::accept_until(listener, core.until_stopping(), start, report).await;
}

async fn greet(core: Rc<Core>, connection: Connection, greetings: Rc<Greetings>) {
    // A peer that has closed its connection already has no address, and needs no service.
    let Ok(peer) = connection.peer_address().map(|address| address.ip()) else { return };
    let process = &core.process;
    let (guard, oldest) = greetings.enter(connection.closer());
    if let Some(oldest) = oldest {
        oldest.close();
        note(process, peer, "crowd", &format!("{GREETINGS_MAX} connections wait to be greeted: the oldest was closed"));
    }
    let greeting = transport::greet(connection, process.tls.as_ref(), || Permit::take(&FREE), decode_hello);
    let Greeted { connection, frames, hello, permit } = match greeting.await {
        Ok(greeted) => greeted,
        Err(NotGreeted::Gone) => return,
        Err(NotGreeted::Failed { step, text }) => return note(process, peer, step, &text),
        Err(NotGreeted::Busy(connection)) => {
            let text = format!("{CONNECTIONS_MAX} connections are open");
            return refuse(process, peer, connection, ErrorCode::Busy, text).await;
        }
        Err(NotGreeted::BadHello { connection, is_wrong_version, text, permit: _permit }) => {
            drop(guard);
            let code = if is_wrong_version { ErrorCode::WrongVersion } else { ErrorCode::BadMessage };
            return refuse(process, peer, connection, code, text).await;
        }
    };
    drop(guard);
    let call = match hello.purpose {
        Purpose::Propose { .. } => Call::Propose,
        Purpose::Peer => Call::Peer,
        Purpose::Read { .. } | Purpose::Ship => Call::ReadWal,
        Purpose::Feed { .. } => Call::Feed,
    };
    let caller = process.caller(connection.peer_certificate().as_deref());
    let caller = match caller.and_then(|caller| caller.authorize(call, hello.log).map(|()| caller)) {
        Ok(caller) => caller,
        Err(error) => return refuse(process, peer, connection, ErrorCode::NotAllowed, error.to_string()).await,
    };
    let client = match Permit::take_if_follower(&caller) {
        Ok(of_follower) => Client { peer, frames, _permits: (permit, of_follower) },
        Err(text) => return refuse(process, peer, connection, ErrorCode::Busy, text).await,
    };
    let owner = core.cores.owner_of(hello.log);
    if owner == core.index {
        return serve(core, connection, hello, client).await;
    }
    match connection.detach() {
        Ok(moved) => {
            // If the core takes no requests, it is overloaded or ending. The connection closes, and the peer tries again.
            let _ = core.cores.send(owner, move |core| arrive(core.clone(), moved, hello, client));
        }
        Err(error) => note(process, peer, "move", &format!("connection cannot be moved to its core: {error}")),
    }
}

fn arrive(core: Rc<Core>, moved: Detached, hello: Hello, client: Client) {
    match moved.attach() {
        Ok(connection) => {
            driver::spawn(serve(core, connection, hello, client));
        }
        Err(error) => {
            note(&core.process, client.peer, "move", &format!("connection cannot be moved to its core: {error}"));
        }
    }
}

fn decode_hello(frame: Frame<'_>) -> Result<Option<Hello>, WireError> {
    Ok(match decode(frame)? {
        Message::Hello(hello) => Some(hello),
        _ => None,
    })
}

/// Logs a problem with a peer, and each kind of problem only once.
fn note(process: &Process, peer: IpAddr, kind: &str, text: &str) {
    process.metrics.count_refusal("connection");
    if process.notices.is_new(&format!("{peer} {kind}"), driver::now()) {
        tracing::warn!(%peer, "{text}");
    }
}

/// Logs why a feed ended. A new owner or a removed shard is no problem: after any restart or resharding, the last messages of the
/// old page server can arrive later than that change.
fn note_feed_end(process: &Process, peer: IpAddr, code: ErrorCode, text: &str) {
    let kind = format!("feed {code:?}");
    if !matches!(code, ErrorCode::StaleGeneration | ErrorCode::NotAllowed) {
        return note(process, peer, &kind, text);
    }
    process.metrics.count_refusal("connection");
    if process.notices.is_new(&format!("{peer} {kind}"), driver::now()) {
        tracing::info!(%peer, "{text}");
    }
}

/// Sends the reason to the peer and ends the connection.
async fn refuse(process: &Process, peer: IpAddr, connection: Connection, code: ErrorCode, text: String) {
    note(process, peer, &format!("{code:?}"), &format!("connection refused: {text}"));
    let mut out = Vec::new();
    if encode(&Message::Error(ErrorFrame { code, text }), &mut out).is_ok() {
        transport::send_and_close(connection, out).await;
    }
}

async fn serve(core: Rc<Core>, connection: Connection, hello: Hello, client: Client) {
    let process = core.process.clone();
    let peer = client.peer;
    let Some(log) = core.log(hello.log) else {
        let damaged =
            process.damaged().iter().any(|log| (log.cluster, log.branch) == (hello.log.cluster, hello.log.branch));
        let text = match damaged {
            true => format!("log {} is damaged on this safekeeper", hello.log),
            false => format!("there is no log {} on this safekeeper", hello.log),
        };
        return refuse(&process, peer, connection, ErrorCode::UnknownLog, text).await;
    };
    let system = log.system();
    if hello.system_id.0 != 0 && hello.system_id != system {
        let text = format!("log {} belongs to system {}, not {}", hello.log, system.0, hello.system_id.0);
        return refuse(&process, peer, connection, ErrorCode::WrongSystem, text).await;
    }
    let purpose = match hello.purpose {
        Purpose::Propose { .. } => "propose",
        Purpose::Peer => "peer",
        Purpose::Read { .. } | Purpose::Ship => "read",
        Purpose::Feed { .. } => "feed",
    };
    let _counted = process.metrics.count_connection(purpose);
    match hello.purpose {
        Purpose::Propose { version } => {
            propose(&log, connection, client, version >= wire::append::FOLLOWERS_VERSION).await
        }
        Purpose::Peer | Purpose::Ship => answer_requests(&log, connection, client, hello.purpose).await,
        Purpose::Read { begin_lsn } => stream(&log, connection, client, begin_lsn).await,
        Purpose::Feed { shard, generation, range, stripe_blocks, from, is_packed } => {
            let striping = Striping { stripe_blocks };
            let subscription = Subscription { shard, generation, range, striping, from, is_packed };
            if let Some((code, text)) = feed::serve(&log, connection, client.frames, subscription).await {
                note_feed_end(&process, peer, code, &format!("feed of shard {} ended: {text}", shard.0));
            }
        }
    }
}

async fn propose(log: &Rc<LogRunner>, connection: Connection, mut client: Client, hears_of_followers: bool) {
    let process = log.process().clone();
    let id = process.next_connection();
    let closer = connection.closer();
    let outbox = Rc::new(Outbox::new(connection.closer(), hears_of_followers));
    let (mut reader, mut writer) = connection.into_split();
    outbox.push(&Message::Acceptor(AcceptorMessage::Status(log.status())));
    if hears_of_followers && log.followers() != FollowersReport::default() {
        outbox.push(&Message::Followers(log.followers()));
    }
    log.connect(id, outbox.clone());
    let sending = outbox.clone();
    let sender = driver::spawn(async move {
        sending.send_all(&mut writer).await;
        // Fails only when the connection is gone already.
        let _ = writer.shutdown().await;
    });
    let farewell = receive_proposals(log, id, &mut reader, &mut client.frames).await;
    log.disconnect(id);
    if let Some((code, text)) = farewell {
        note(&process, client.peer, &format!("{code:?}"), &format!("proposer's connection ended: {text}"));
        outbox.push(&Message::Error(ErrorFrame { code, text }));
    }
    outbox.close();
    let timer = close_after(closer, FAREWELL_LIMIT);
    sender.await;
    drain(reader).await;
    timer.cancel();
}

async fn receive_proposals(log: &Rc<LogRunner>, id: u64, reader: &mut Reader, frames: &mut FrameReader) -> Farewell {
    let mut small_reads = 0;
    let mut filled = false;
    loop {
        loop {
            let frame = match frames.next() {
                Ok(Some(frame)) => frame,
                Ok(None) => break,
                Err(error) => return Some((ErrorCode::BadMessage, error.to_string())),
            };
            let now = driver::now();
            match decode(frame) {
                Ok(Message::Proposer(ProposerMessage::Append(append), payload)) => {
                    log.handle_append(id, &append, payload, now);
                }
                Ok(Message::Proposer(message, _)) => log.handle_message(id, message, now),
                Ok(other) => {
                    let text = format!("a proposer may not send {:?}", other.message_type());
                    return Some((ErrorCode::BadMessage, text));
                }
                Err(error) => return Some((ErrorCode::BadMessage, error.to_string())),
            }
            // One read may unpack to 255 times its length, so wait for room before each further frame.
            if frames.is_packed() {
                log.until_room().await;
                if log.is_closed() {
                    break;
                }
            }
        }
        log.until_room().await;
        if log.is_closed() {
            return Some((ErrorCode::Stopping, "this safekeeper is stopping, or the log was deleted".to_owned()));
        }
        let mut buffer = frames.take_buffer(small_reads >= SMALL_READS);
        if filled {
            buffer.reserve(LARGE_READ_BYTES);
        }
        let (result, buffer) = reader.read(buffer).await;
        filled = buffer.len() == buffer.capacity();
        frames.return_buffer(buffer);
        match result {
            // A closed connection is no problem to report, even inside an append, as after a kill: the proposer reconnects.
            Ok(0) | Err(_) => return None,
            Ok(count) => small_reads = if count < SMALL_READ_BYTES { small_reads + 1 } else { 0 },
        }
    }
}

/// Answers a peer, or a shipper, which gets only committed WAL.
async fn answer_requests(log: &Rc<LogRunner>, mut connection: Connection, mut client: Client, purpose: Purpose) {
    let is_peer = purpose == Purpose::Peer;
    let farewell = loop {
        let request = match client.frames.next() {
            Ok(Some(frame)) => match decode(frame) {
                Ok(Message::FetchWal(fetch)) => Some(fetch),
                Ok(Message::AskBallot) if is_peer => None,
                Ok(Message::AskStatus) if !is_peer => None,
                Ok(other) => {
                    let sender = if is_peer { "peer" } else { "shipper" };
                    break (ErrorCode::BadMessage, format!("a {sender} may not send {:?}", other.message_type()));
                }
                Err(error) => break (ErrorCode::BadMessage, error.to_string()),
            },
            Ok(None) => {
                let (result, buffer) = connection.read(client.frames.take_buffer(true)).await;
                client.frames.return_buffer(buffer);
                match result {
                    Ok(0) | Err(_) => return,
                    Ok(_) => continue,
                }
            }
            Err(error) => break (ErrorCode::BadMessage, error.to_string()),
        };
        if log.is_closed() {
            break (ErrorCode::Stopping, "this safekeeper is stopping, or the log was deleted".to_owned());
        }
        let mut out = Vec::new();
        let encoded = match request {
            None if !is_peer => encode(&Message::Acceptor(AcceptorMessage::Status(log.status())), &mut out),
            None => {
                let status = log.status();
                let answer = BallotAnswer { ballot: status.ballot, writer: status.writer };
                encode(&Message::BallotAnswer(answer), &mut out)
            }
            Some(fetch) => {
                let reader = if is_peer { LogReader::Peer(fetch.ballot) } else { LogReader::Anyone };
                match log.read(fetch.begin_lsn, fetch.end_lsn, MAX_APPEND_BYTES as usize, reader).await {
                    Ok(bytes) => {
                        let commit_lsn = log.with(|log| log.acceptor().commit_lsn());
                        encode_wal(&mut out, fetch.begin_lsn, commit_lsn, &bytes)
                    }
                    Err(error) => break farewell_of(&error),
                }
            }
        };
        if let Err(error) = encoded {
            break (ErrorCode::Internal, error.to_string());
        }
        if connection.write_all(out).await.0.is_err() {
            return;
        }
    };
    refuse(log.process(), client.peer, connection, farewell.0, farewell.1).await;
}

fn encode_wal(out: &mut Vec<u8>, begin_lsn: Lsn, commit_lsn: Lsn, bytes: &[u8]) -> Result<(), WireError> {
    encode(&Message::WalData(WalData { begin_lsn, commit_lsn, bytes }), out)?;
    out.extend_from_slice(bytes);
    Ok(())
}

async fn stream(log: &Rc<LogRunner>, mut connection: Connection, client: Client, begin_lsn: Lsn) {
    let mut position = begin_lsn;
    let farewell = loop {
        if log.is_closed() {
            break (ErrorCode::Stopping, "this safekeeper is stopping, or the log was deleted".to_owned());
        }
        let mut out = Vec::new();
        let commit_lsn = log.with(|log| log.acceptor().commit_lsn());
        let has_news = |log: &Log| log.has_news(position, LogReader::Anyone);
        let result = if log.with(has_news) {
            match log.read_wal(position, MAX_APPEND_BYTES as usize).await {
                Ok(bytes) => {
                    let result = encode_wal(&mut out, position, commit_lsn, &bytes);
                    position = position.advance(bytes.len() as u64);
                    result
                }
                Err(error) => break farewell_of(&error),
            }
        } else {
            if driver::timeout(HEARTBEAT, log.until(|log| has_news(log).then_some(()))).await.is_some() {
                continue;
            }
            encode_wal(&mut out, position, commit_lsn, &[])
        };
        if let Err(error) = result {
            break (ErrorCode::Internal, error.to_string());
        }
        if connection.write_all(out).await.0.is_err() {
            return;
        }
    };
    refuse(log.process(), client.peer, connection, farewell.0, farewell.1).await;
}

#[cfg(test)]
mod tests {
    use identity::Peer;
    use pgtypes::ClusterId;

    use super::*;

    #[test]
    fn followers_cannot_take_the_places_of_other_roles() {
        let take = |role| {
            let peer = Peer { cluster: ClusterId::default(), branch: None, role, name: "peer".to_owned() };
            Permit::take_if_follower(&Caller::Certified(peer))
        };
        let mut open: Vec<_> = (0..CONNECTIONS_MAX).map_while(|_| take(Role::Follower).ok()).collect();
        assert_eq!(FOLLOWER_CONNECTIONS_MAX, open.len());
        assert!(take(Role::Compute).is_ok());
        open.pop();
        assert!(take(Role::Follower).is_ok());
    }
}
