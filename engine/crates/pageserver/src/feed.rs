//! The feed: gets batches of WAL from one safekeeper at a time, and switches to another when that one fails, is silent or lags.
//! Reads the archive when no safekeeper has the needed WAL any more. `own_zone.rs` makes it prefer the own zone.

use std::{
    cell::{Cell, RefCell},
    io,
    rc::Rc,
    time::Duration,
};

use driver::{Closer, Connection, Writer};
use futures_util::{StreamExt, stream::FuturesUnordered};
use identity::{Call, NotAllowed, Role};
use pgtypes::{FrameSummary, Instant, Lsn, Term};
use transport::Destination;
use wal::WalError;
use wire::append::{
    BatchAssembler, ErrorCode, FeedProgress, FrameReader, Hello, Message, Purpose, WireError, decode, encode_to_vec,
};

use crate::{archive::from_archive, ingest::IngestError, owner::Owner, start_error::StartError};

/// Longest time for connecting, for the TLS handshake, and for registering at a safekeeper, each.
pub(crate) const STEP_LIMIT: Duration = Duration::from_secs(5);

/// Longest time for connecting while other safekeepers are untried. Readers wait for WAL, and this safekeeper's machine may have
/// failed.
const CONNECT_LIMIT: Duration = Duration::from_secs(1);

/// A safekeeper sends something at least five times a second. The connection is closed after this much silence.
pub(crate) const SILENCE_LIMIT: Duration = Duration::from_secs(3);

/// How much longer the socket is read before the safekeeper counts as silent. If this process itself was suspended, the timer has
/// expired although data have arrived.
const SECOND_LOOK: Duration = Duration::from_millis(500);

/// If a read had to wait this long, the socket was empty before. What it then returns was sent just now, and is not part of a
/// backlog.
const FRESH: Duration = Duration::from_millis(20);

/// Pause before the next safekeeper is tried. It doubles up to [`PAUSE_MAX`] while none of them sends WAL.
const PAUSE: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(2);

/// How often the safekeeper is told this shard's progress, while there is some. While a reader waits for WAL, it is told at once,
/// and then sends further commits without gathering them.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);

/// How often the progress is repeated when it has not changed. After some seconds without a message the safekeeper considers this
/// page server lost.
const PROGRESS_REPEAT: Duration = Duration::from_secs(1);

/// If a reader waits longer than this for a position, the shard tries another safekeeper, which may lag less.
const BEHIND_LIMIT: Duration = Duration::from_secs(1);

/// Why the connection to a safekeeper ended.
#[derive(Debug, thiserror::Error)]
pub enum FeedError {
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The peer violated the protocol.
    #[error(transparent)]
    Wire(#[from] WireError),
    /// The peer's certificate is not that of a safekeeper of this cluster.
    #[error(transparent)]
    Identity(#[from] NotAllowed),
    /// The safekeeper ended the feed, with a reason.
    #[error("refused: {1}")]
    Refused(ErrorCode, String),
    /// The safekeeper sent invalid WAL.
    #[error("it sent no WAL: {0}")]
    Wal(#[from] WalError),
    /// A batch could not be ingested.
    #[error(transparent)]
    Ingest(#[from] IngestError),
    #[error("silent for {SILENCE_LIMIT:?}")]
    Silent,
    /// The safekeeper lags, and others may have the WAL that a reader waits for.
    #[error("it has committed only {commit_lsn}, and a reader waits for {wanted}")]
    Behind {
        /// The safekeeper's commit position.
        commit_lsn: Lsn,
        /// The position that a reader waits for.
        wanted: Lsn,
    },
    /// The safekeeper closed the connection.
    #[error("closed by the safekeeper")]
    Closed,
    /// The safekeeper sent a message that does not belong into a feed.
    #[error("unexpected message")]
    Unexpected,
    /// No fault: the feed continues with another safekeeper, or with the same one in another form.
    #[error("the zones call for another connection")]
    Moved,
    #[error("stopping")]
    Stopping,
}

impl FeedError {
    /// Label of the error in the metrics.
    fn reason(&self) -> &'static str {
        match self {
            FeedError::Io(_) => "io",
            FeedError::Wire(_) | FeedError::Wal(_) | FeedError::Unexpected => "protocol",
            FeedError::Identity(_) => "identity",
            FeedError::Refused(..) => "refused",
            FeedError::Ingest(_) => "ingest",
            FeedError::Silent => "silent",
            FeedError::Behind { .. } => "behind",
            FeedError::Closed => "closed",
            FeedError::Moved => "moved",
            FeedError::Stopping => "stopping",
        }
    }
}

/// Name of the problem in the status and the log, until WAL arrives again.
const TROUBLE: &str = "no WAL from a safekeeper";

/// The current source of WAL.
#[derive(Default)]
pub struct Source {
    name: RefCell<String>,
    last_error: RefCell<String>,
    /// Index of the safekeeper that the feed is to move to.
    next: Cell<Option<usize>>,
}

impl Source {
    pub fn begin(&self, name: &str) {
        self.name.replace(name.to_owned());
    }

    /// Address of the safekeeper, or "archive"; empty if there is no source.
    pub fn name(&self) -> String {
        self.name.borrow().clone()
    }

    /// Makes the feed move to the safekeeper with this index, after its next batch or heartbeat.
    pub fn move_to(&self, safekeeper: usize) {
        self.next.set(Some(safekeeper));
    }

    /// Why the previous source was left.
    pub fn last_error(&self) -> String {
        self.last_error.borrow().clone()
    }
}

/// Ingests WAL until the process stops.
pub async fn follow(owner: Rc<Owner>) {
    let safekeepers = owner.process.config.safekeepers.clone();
    let mut delay = Delay::new(owner.process.config.ingest.test_ingest_delay_ms);
    // Starts with the safekeeper that answered first when the shard was registered.
    let answers = owner.source.name();
    let first = safekeepers.iter().position(|safekeeper| safekeeper.append == answers).unwrap_or(0);
    let (mut at, mut pause, mut without_wal, mut in_vain) = (first, PAUSE, 0, 0);
    while !owner.tasks.is_stopping() {
        at = owner.source.next.take().unwrap_or(at);
        let address = &safekeepers[at % safekeepers.len()].append;
        let before = owner.positions.ingested();
        owner.source.begin(address);
        let limit = if in_vain < safekeepers.len() { CONNECT_LIMIT } else { STEP_LIMIT };
        let Err(error) = match converse(&owner, address, limit, true, &mut delay).await {
            // During an upgrade, a page server may be newer than a safekeeper.
            Err(FeedError::Refused(ErrorCode::WrongVersion, _)) => {
                converse(&owner, address, limit, false, &mut delay).await
            }
            ended => ended,
        };
        if matches!(error, FeedError::Moved) {
            (pause, without_wal, in_vain) = (PAUSE, 0, 0);
            continue;
        }
        owner.source.name.borrow_mut().clear();
        if owner.tasks.is_stopping() {
            return;
        }
        owner.source.last_error.replace(format!("{address}: {error}"));
        owner.process.metrics.feed_ends.get_or_create(&crate::metrics::ReasonLabels { reason: error.reason() }).inc();
        match &error {
            FeedError::Refused(ErrorCode::StaleGeneration, text) => {
                return owner.tasks.fail(StartError::Superseded(text.clone()));
            }
            FeedError::Ingest(fault @ IngestError::Put { .. }) => {
                return owner.tasks.fail(StartError::Internal(fault.to_string()));
            }
            _ => without_wal = count_without_wal(without_wal, &error),
        }
        owner.troubles.report(TROUBLE, &format!("{address}: {error}"));
        if without_wal >= safekeepers.len() {
            without_wal = 0;
            if let Err(error) = from_archive(&owner).await {
                owner.troubles.report(TROUBLE, &format!("archive: {error}"));
            }
        }
        let moved = owner.positions.ingested() > before;
        (pause, in_vain) = if moved { (PAUSE, 0) } else { ((pause * 2).min(PAUSE_MAX), in_vain + 1) };
        at += 1;
        owner.tasks.pause(pause).await;
    }
}

/// Counts the safekeepers in a row that lack the WAL that the shard needs next. Other failures do not change the count.
fn count_without_wal(before: usize, error: &FeedError) -> usize {
    match error {
        FeedError::Refused(ErrorCode::WalNotAvailable, _) => before + 1,
        // A safekeeper that fails in another way may lack the WAL, too, so keep the count. If such a failure reset it, the
        // archive would never be read while one safekeeper is down or its WAL is damaged.
        FeedError::Io(_)
        | FeedError::Silent
        | FeedError::Closed
        | FeedError::Refused(..)
        | FeedError::Wire(_)
        | FeedError::Identity(_) => before,
        _ => 0,
    }
}

/// What safekeepers report when a new owner registers.
#[derive(Default)]
pub struct Registered {
    /// The highest term that a majority reported. It includes every earlier fence, since a majority stored that.
    pub term: Term,
    /// The highest end of WAL that one of them has on disk. Everything that was acknowledged before lies in front of it.
    pub flush_lsn: Lsn,
    /// Address of the safekeeper that answered first.
    pub first: String,
}

/// Registers this owner's generation with a majority of the safekeepers, so that no older owner gets WAL any more.
///
/// # Errors
/// The safekeepers know a newer owner, or the process has to stop.
pub async fn register(
    config: &crate::config::Config,
    tls: Option<&identity::Tls>,
    system_id: pgtypes::SystemId,
    stripe_blocks: u32,
    mut report: impl FnMut(String),
    is_stopping: impl Fn() -> bool,
) -> Result<Registered, StartError> {
    let majority = config.safekeepers.len() / 2 + 1;
    let hello = Hello {
        log: config.log(),
        system_id,
        purpose: Purpose::Feed {
            shard: config.shard(),
            generation: config.generation(),
            range: config.range(),
            stripe_blocks,
            from: FrameSummary::default(),
            is_packed: false,
        },
    };
    let mut pause = PAUSE;
    loop {
        let mut asked: FuturesUnordered<_> = config
            .safekeepers
            .iter()
            .map(|safekeeper| async { (announce(hello, &safekeeper.append, tls).await, &safekeeper.append) })
            .collect();
        let (mut known, mut said) = (0, Registered::default());
        // A majority is enough: does not wait for slow or failed safekeepers.
        while known < majority
            && let Some((answer, address)) = asked.next().await
        {
            match answer {
                Err(FeedError::Refused(ErrorCode::StaleGeneration, text)) => return Err(StartError::Superseded(text)),
                Err(error) => report(format!("{address}: {error}")),
                Ok((term, flush_lsn)) => {
                    known += 1;
                    said.term = said.term.max(term);
                    said.flush_lsn = said.flush_lsn.max(flush_lsn);
                    if said.first.is_empty() {
                        said.first.clone_from(address);
                    }
                }
            }
        }
        if known >= majority {
            return Ok(said);
        }
        if is_stopping() {
            return Err(StartError::Stopped);
        }
        driver::sleep(pause).await;
        pause = (pause * 2).min(PAUSE_MAX);
    }
}

/// The greeting of this owner's feed; see [`Purpose::Feed`].
pub(crate) fn feed_hello(owner: &Owner, from: FrameSummary, is_packed: bool) -> Hello {
    let (shard, generation, stripe_blocks) = (owner.shard(), owner.generation(), owner.striping.stripe_blocks);
    let purpose = Purpose::Feed { shard, generation, range: owner.range(), stripe_blocks, from, is_packed };
    Hello { log: owner.log(), system_id: owner.system_id, purpose }
}

/// Registers a generation with one safekeeper; returns its term, and the end of the WAL on its disk.
async fn announce(hello: Hello, address: &str, tls: Option<&identity::Tls>) -> Result<(Term, Lsn), FeedError> {
    let attempt = async {
        let mut connection = open(hello, address, STEP_LIMIT, tls).await?;
        let mut frames = FrameReader::new();
        loop {
            if let Some(frame) = frames.next()? {
                match decode(frame)? {
                    Message::FeedBatch(batch) => return Ok((batch.term, batch.commit_lsn)),
                    Message::Error(error) => return Err(FeedError::Refused(error.code, error.text)),
                    _ => return Err(FeedError::Unexpected),
                }
            }
            let (result, buffer) = connection.read(frames.take_buffer(true)).await;
            frames.return_buffer(buffer);
            if result? == 0 {
                return Err(FeedError::Closed);
            }
        }
    };
    // A timeout may drop the read halfway, since the connection is closed then.
    driver::timeout(STEP_LIMIT, attempt).await.unwrap_or(Err(FeedError::Silent))
}

pub(crate) async fn open(
    hello: Hello,
    address: &str,
    connect_limit: Duration,
    tls: Option<&identity::Tls>,
) -> Result<Connection, FeedError> {
    let destination = Destination {
        address,
        role: Role::Safekeeper,
        log: hello.log,
        call: Call::ReadWal,
        connect_limit,
        handshake_limit: STEP_LIMIT,
    };
    transport::connect(destination, tls, encode_to_vec(&Message::Hello(hello))?).await
}

/// Closes the connection when it is dropped, which also ends the task that writes to it.
struct Conversation {
    closer: Closer,
    closed: Rc<Cell<bool>>,
    owner: Rc<Owner>,
}

impl Drop for Conversation {
    fn drop(&mut self) {
        self.closed.set(true);
        self.closer.close();
        self.owner.tasks.wake();
    }
}

/// Connects to a safekeeper and ingests its batches until an error occurs. With `may_pack`, one in another zone is asked to
/// compress them.
async fn converse(
    owner: &Rc<Owner>,
    address: &str,
    connect_limit: Duration,
    may_pack: bool,
    delay: &mut Delay,
) -> Result<std::convert::Infallible, FeedError> {
    let is_far = owner.process.config.zone.is_far(address);
    let hello = feed_hello(owner, owner.positions.summary(), is_far && may_pack);
    let connection = open(hello, address, connect_limit, owner.process.tls.as_ref()).await?;
    let closed = Rc::new(Cell::new(false));
    let conversation = Conversation { closer: connection.closer(), closed: closed.clone(), owner: owner.clone() };
    let (mut reader, writer) = connection.into_split();
    driver::spawn(tell_progress(owner.clone(), writer, closed));
    let mut frames = FrameReader::new();
    let mut batches = BatchAssembler::new();
    let begun = driver::now();
    // The reads in a row that had to wait, so the socket was empty. A single one may have waited for a processor instead.
    let mut fresh_reads = 0_u32;
    loop {
        while let Some(frame) = frames.next()? {
            let message = decode(frame)?;
            if let Message::Error(error) = message {
                return Err(FeedError::Refused(error.code, error.text));
            }
            let Some(batch) = batches.take(&message)? else { continue };
            delay.wait().await;
            let commit_lsn = batch.commit_lsn;
            let is_heartbeat = batch.after == batch.through;
            owner.take_in(batch).await?;
            // Checks the lag only without a backlog. Otherwise it is this shard that lags, and the safekeeper's commit position
            // is old.
            if is_heartbeat && fresh_reads >= 2 {
                check_behind(owner, commit_lsn, begun)?;
            }
            // Reports the problem as solved here, because a good connection may last for ever.
            if !is_heartbeat || owner.demand.wanted().is_none_or(|(wanted, _)| wanted <= commit_lsn) {
                owner.troubles.solved(TROUBLE);
            }
        }
        if owner.tasks.is_stopping() {
            return Err(FeedError::Stopping);
        }
        if owner.source.next.get().is_some() || owner.process.config.zone.is_far(address) != is_far {
            return Err(FeedError::Moved);
        }
        let asked = driver::now();
        // A timeout may drop the read halfway, since the connection is closed then.
        let mut read = std::pin::pin!(reader.read(frames.take_buffer(false)));
        let read = match driver::timeout(SILENCE_LIMIT, read.as_mut()).await {
            Some(read) => read,
            None => driver::timeout(SECOND_LOOK, read).await.ok_or(FeedError::Silent)?,
        };
        fresh_reads = if driver::now().since(asked) >= FRESH { fresh_reads.saturating_add(1) } else { 0 };
        let (read, buffer) = read;
        frames.return_buffer(buffer);
        match read? {
            0 => return Err(FeedError::Closed),
            count => owner.process.metrics.received_bytes.inc_by(count as u64),
        };
        // Keep the guard alive up to here: dropping it closes the connection.
        let _ = &conversation;
    }
}

/// Returns an error if the safekeeper lags: it still sends heartbeats, but lacks the WAL that a reader waits for.
fn check_behind(owner: &Owner, commit_lsn: Lsn, begun: Instant) -> Result<(), FeedError> {
    let now = driver::now();
    match owner.demand.wanted() {
        Some((wanted, since))
            if wanted > commit_lsn && now.since(since) > BEHIND_LIMIT && now.since(begun) > BEHIND_LIMIT =>
        {
            Err(FeedError::Behind { commit_lsn, wanted })
        }
        _ => Ok(()),
    }
}

/// Sends the shard's progress to the safekeeper until the connection ends.
async fn tell_progress(owner: Rc<Owner>, mut writer: Writer, closed: Rc<Cell<bool>>) {
    let mut told = None;
    loop {
        // Safekeepers never move a shard's position back, so the lowest one confirms nothing.
        let now =
            || FeedProgress { received: owner.positions.ingested(), durable: owner.released().unwrap_or(Lsn::INVALID) };
        let changed = owner.tasks.until_some(|| match closed.get() {
            true => Some(None),
            false => Some(now()).filter(|now| Some(*now) != told).map(Some),
        });
        let progress = driver::timeout(PROGRESS_REPEAT, changed).await.unwrap_or_else(|| Some(now()));
        let Some(progress) = progress else { return };
        let bytes = match encode_to_vec(&Message::FeedProgress(progress)) {
            Ok(bytes) => bytes,
            Err(error) => return tracing::error!(%error, "progress cannot be encoded"),
        };
        if writer.write_all(bytes).await.0.is_err() {
            // The reading side notices the error, too, and reports it.
            return;
        }
        told = Some(progress);
        let is_urgent = owner.tasks.until_some(|| (closed.get() || owner.demand.is_reader_waiting()).then_some(()));
        // Either way, the loop then looks at the connection and the progress again.
        let _elapsed = driver::timeout(PROGRESS_INTERVAL, is_urgent).await;
    }
}

/// The random delay of batches, for tests of lag.
struct Delay {
    max_ms: u64,
    random: u64,
}

impl Delay {
    fn new(max_ms: u64) -> Delay {
        Delay { max_ms, random: driver::now().0 | 1 }
    }

    async fn wait(&mut self) {
        if self.max_ms > 0 {
            // Xorshift (Marsaglia 2003). The quality of the random numbers does not matter.
            self.random ^= self.random << 13;
            self.random ^= self.random >> 7;
            self.random ^= self.random << 17;
            driver::sleep(Duration::from_millis(self.random % (self.max_ms + 1))).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression: two safekeepers had started a new log behind a segment that was damaged on the third. The shard stood still,
    /// although the archive had all of the WAL.
    #[test]
    fn archive_is_read_when_no_safekeeper_has_the_wal() {
        let refused = |code| FeedError::Refused(code, String::new());
        for code in [ErrorCode::WalDamaged, ErrorCode::UnknownLog, ErrorCode::Internal] {
            let answers = [refused(code), refused(ErrorCode::WalNotAvailable), refused(ErrorCode::WalNotAvailable)];
            let count = answers.iter().cycle().take(2 * answers.len()).fold(0, count_without_wal);
            assert!(count >= answers.len(), "{code:?}: {count}");
        }
        let behind = FeedError::Behind { commit_lsn: Lsn(1), wanted: Lsn(2) };
        assert_eq!(0, count_without_wal(2, &behind), "it has what there is");
    }
}
