//! What this safekeeper asks of its peers: the WAL that it lacks, and the fences that it missed.
//!
//! Knows nothing about when to ask: the log says so. [`LaggingLog`] is all that this module needs of a log.

use std::{io, time::Duration};

use consensus::{
    CatchUpTask, Configuration,
    message::{Donor, Refusal},
};
use driver::Connection;
use identity::{Call, Role};
use pgtypes::{LogId, Lsn, SystemId, Term, WriterId};
use transport::Destination;
use wire::append::{
    BallotAnswer, ErrorFrame, FetchWal, FrameReader, Hello, Message, Purpose, WireError, decode, encode_to_vec,
};

use crate::process::Process;

/// Time limit for connecting, and again for the TLS handshake.
const CONNECT_LIMIT: Duration = Duration::from_secs(3);

/// Most time for one answer: a donor may have to verify a segment of 16 MiB on a busy disk first.
const ANSWER_LIMIT: Duration = Duration::from_secs(10);

/// Shortest and longest pause between two rounds over all donors.
const PAUSE: (Duration, Duration) = (Duration::from_millis(200), Duration::from_secs(5));

/// A log that may lack WAL or fences that its peers have. Lives on one core.
pub trait LaggingLog {
    fn id(&self) -> LogId;
    /// PostgreSQL's `system_identifier`.
    fn system(&self) -> SystemId;
    /// The certificates, metrics and rate limit that all logs of this safekeeper share.
    fn process(&self) -> &Process;
    /// The members of the log, with their addresses.
    fn configuration(&self) -> Configuration;
    /// Whether the catch-up with this number is still wanted: no later catch-up has replaced it, and the log is open.
    fn is_current_catch_up(&self, number: u64) -> bool;
    /// Waits until the log has room for more WAL, so that memory stays bounded while the disk is slow.
    fn until_room(&self) -> impl Future<Output = ()>;
    /// Takes the term and writer that a peer reported.
    fn handle_peer_ballot(&self, term: Term, writer: WriterId);
    /// Takes WAL that was fetched from a peer.
    ///
    /// # Errors
    /// As `logstore::Log::handle_fetched`.
    fn handle_fetched(&self, task: &CatchUpTask, begin: Lsn, bytes: &[u8]) -> Result<(), Refusal>;
}

/// Why a peer could not help.
#[derive(Debug, thiserror::Error)]
enum PeerError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("no answer within {ANSWER_LIMIT:?}")]
    Silent,
    #[error(transparent)]
    Wire(#[from] WireError),
    #[error(transparent)]
    Identity(#[from] identity::NotAllowed),
    #[error("it says: {} ({:?})", .0.text, .0.code)]
    Refused(ErrorFrame),
    #[error("it answered something else than what was asked")]
    Nonsense,
    #[error("what it sent is no WAL at {0}: {1}")]
    BadWal(Lsn, String),
}

/// A connection to another safekeeper, for one log.
struct Link {
    connection: Connection,
    frames: FrameReader,
}

impl Link {
    async fn open(log: &impl LaggingLog, address: &str) -> Result<Self, PeerError> {
        let destination = Destination {
            address,
            role: Role::Safekeeper,
            log: log.id(),
            call: Call::Peer,
            connect_limit: CONNECT_LIMIT,
            handshake_limit: CONNECT_LIMIT,
        };
        let hello = Hello { log: log.id(), system_id: log.system(), purpose: Purpose::Peer };
        let hello = encode_to_vec(&Message::Hello(hello))?;
        let connection = transport::connect::<PeerError>(destination, log.process().tls.as_ref(), hello).await?;
        Ok(Link { connection, frames: FrameReader::new() })
    }

    async fn send(&mut self, message: &Message<'_>) -> Result<(), PeerError> {
        Ok(self.connection.write_all(encode_to_vec(message)?).await.0?)
    }

    /// Waits for the next message, and passes it to `take`. After an error, the link is of no further use.
    async fn answer<T>(&mut self, take: impl FnOnce(Message<'_>) -> Result<T, PeerError>) -> Result<T, PeerError> {
        let answer = async {
            loop {
                if let Some(frame) = self.frames.next()? {
                    return match decode(frame)? {
                        Message::Error(error) => Err(PeerError::Refused(error)),
                        message => take(message),
                    };
                }
                let (result, buffer) = self.connection.read(self.frames.take_buffer(false)).await;
                self.frames.return_buffer(buffer);
                if result? == 0 {
                    return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
                }
            }
        };
        driver::timeout(ANSWER_LIMIT, answer).await.ok_or(PeerError::Silent)?
    }
}

/// Asks all other members for their ballots at the same time, and tells the log their answers.
pub async fn ask_for_ballots(log: &impl LaggingLog) {
    let own = log.process().disk();
    let members = log.configuration();
    let questions = members.all_members().filter(|member| member.disk != own).map(|member| {
        let address = member.address.clone();
        async move {
            let result = async {
                let mut link = Link::open(log, &address).await?;
                link.send(&Message::AskBallot).await?;
                link.answer(|message| match message {
                    Message::BallotAnswer(answer) => Ok(answer),
                    _ => Err(PeerError::Nonsense),
                })
                .await
            };
            match result.await {
                Ok(BallotAnswer { ballot, writer }) => log.handle_peer_ballot(ballot.term, writer),
                Err(error) => note(log, &address, "ask for its ballot", &error),
            }
        }
    });
    futures_util::future::join_all(questions).await;
}

/// Fetches the WAL that `task` names, from one donor after another, until the task is complete, refused or replaced.
pub async fn catch_up(log: &impl LaggingLog, task: CatchUpTask, number: u64) {
    tracing::info!(log = %log.id(), from = %task.from, until = %task.until, "catching up from a peer");
    let mut position = task.from;
    let mut pause = PAUSE.0;
    loop {
        for donor in &task.donors {
            let before = position;
            match fetch(log, &task, donor, number, &mut position).await {
                Ok(()) => {
                    if position >= task.until {
                        log.process().notices.solved(&problem(log, &donor.address));
                        tracing::info!(log = %log.id(), position = %position, "caught up");
                    }
                    return;
                }
                Err(error) => note(log, &donor.address, "fetch WAL from it", &error),
            }
            if position > before {
                pause = PAUSE.0;
            }
        }
        driver::sleep(pause).await;
        pause = (pause * 2).min(PAUSE.1);
        if !log.is_current_catch_up(number) {
            return;
        }
    }
}

fn problem(log: &impl LaggingLog, address: &str) -> String {
    format!("peer {address} {}", log.id())
}

fn note(log: &impl LaggingLog, address: &str, what: &str, error: &PeerError) {
    if log.process().notices.is_new(&problem(log, address), driver::now()) {
        tracing::warn!(log = %log.id(), peer = address, %error, "peer: cannot {what}");
    }
}

async fn fetch(
    log: &impl LaggingLog,
    task: &CatchUpTask,
    donor: &Donor,
    number: u64,
    position: &mut Lsn,
) -> Result<(), PeerError> {
    let mut link = None;
    while *position < task.until {
        log.until_room().await;
        if !log.is_current_catch_up(number) {
            return Ok(());
        }
        let link = match &mut link {
            Some(link) => link,
            none => none.insert(Link::open(log, &donor.address).await?),
        };
        let request = FetchWal { begin_lsn: *position, end_lsn: task.until, ballot: task.ballot };
        link.send(&Message::FetchWal(request)).await?;
        let begin = *position;
        let (count, outcome) = link
            .answer(|message| match message {
                Message::WalData(data) if data.begin_lsn == begin && !data.bytes.is_empty() => {
                    Ok((data.bytes.len() as u64, log.handle_fetched(task, begin, data.bytes)))
                }
                _ => Err(PeerError::Nonsense),
            })
            .await?;
        log.process().metrics.caught_up_bytes.inc_by(count);
        match outcome {
            Ok(()) => *position = begin.advance(count),
            Err(Refusal::Gap { expected }) => *position = expected,
            Err(Refusal::BadWal { lsn, detail }) => return Err(PeerError::BadWal(lsn, detail)),
            Err(Refusal::DiskFull) => driver::sleep(PAUSE.1).await,
            // There was a later election, or another refusal for good: the elected proposer will ask for another catch-up.
            Err(_) => return Ok(()),
        }
        let wait = log.process().catch_up_rate.spend(count, driver::now());
        if !wait.is_zero() {
            driver::sleep(wait).await;
        }
    }
    Ok(())
}
