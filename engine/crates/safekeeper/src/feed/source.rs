//! Where a page server's records come from: the shared window, or a decoder of its own.
//!
//! Knows nothing about connections.

use pgtypes::PgMajor;
use std::rc::Rc;

use driver::AlignedBuffer;
use filter::{Cutter, Router};
use logstore::Reader;
use wal::WalError;

use crate::{
    feed_state::{RecordSource, Subscription, WaitFor},
    files::ReadError,
    log::LogRunner,
};

/// Bytes of WAL that are read at once. More than a batch brings no speed, and holds memory.
const READ_BYTES: usize = 512 << 10;

/// Why a feed cannot continue.
#[derive(Debug, thiserror::Error)]
pub(super) enum SourceError {
    #[error(transparent)]
    Read(#[from] ReadError),
    /// The committed bytes are no valid WAL, or the requested position does not belong to this log.
    #[error("the log cannot be decoded from the position that was asked for: {0}")]
    Decode(#[from] WalError),
}

/// The result of an attempt to get more records.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Progress {
    /// The cutter may have new records.
    Made,
    /// No new records are available; the value says what the page server has to wait for.
    Wait(WaitFor),
}

/// A decoder for one page server, and the bytes that it has not taken yet.
struct Own {
    router: Router,
    read: Option<(AlignedBuffer, usize)>,
}

pub(super) struct Source {
    log: Rc<LogRunner>,
    subscription: Subscription,
    segment_bytes: u64,
    major: PgMajor,
    own: Option<Own>,
}

impl Source {
    pub(super) fn new(log: Rc<LogRunner>, subscription: Subscription) -> Source {
        let identity = log.with(|log| log.acceptor().identity().clone());
        Source { log, subscription, segment_bytes: identity.segment_bytes, major: identity.major, own: None }
    }

    /// Puts records into `cutter` until it is full, or has everything that is committed.
    ///
    /// The future may be dropped at any await: the window and the cutter are then as before.
    pub(super) async fn advance(&mut self, cutter: &mut Cutter) -> Result<Progress, SourceError> {
        let readable = self.log.with(|log| log.acceptor().readable_until());
        let before = cutter.through();
        let striping = self.subscription.striping;
        let way = self.log.feeds().fill(cutter, striping, self.segment_bytes, self.major, readable);
        if cutter.through() > before {
            self.own = None;
            return Ok(Progress::Made);
        }
        match way {
            RecordSource::Window { position, first } => {
                self.own = None;
                if !first || !self.log.with(|log| log.has_news(position, Reader::Anyone)) {
                    return Ok(Progress::Wait(WaitFor::Window(before)));
                }
                let feeds = self.log.feeds().clone();
                let reading = feeds.begin_read();
                let bytes = self.log.read_wal(position, READ_BYTES).await?;
                self.log.process().metrics.count_decoded("shared", bytes.len() as u64);
                reading.done(&bytes)?;
                self.log.wake();
                Ok(Progress::Made)
            }
            RecordSource::Own => self.decode(cutter).await,
        }
    }

    async fn decode(&mut self, cutter: &mut Cutter) -> Result<Progress, SourceError> {
        let (summary, segment_bytes, striping) = (cutter.summary(), self.segment_bytes, self.subscription.striping);
        let own = self.own.get_or_insert_with(|| Own {
            router: Router::new(summary, segment_bytes, self.major, striping),
            read: None,
        });
        if own.read.is_none() {
            let position = own.router.position();
            let log = &self.log;
            if !log.with(|log| log.has_news(position, Reader::Anyone)) {
                return Ok(Progress::Wait(WaitFor::Own(position)));
            }
            let bytes = log.read_wal(position, READ_BYTES).await?;
            log.process().metrics.count_decoded("own", bytes.len() as u64);
            own.read = Some((bytes, 0));
        }
        if let Some((bytes, taken)) = &mut own.read {
            while *taken < bytes.len() && !cutter.is_full() {
                *taken += own.router.feed(&bytes[*taken..])?;
                if let Some(routed) = own.router.poll() {
                    cutter.push(&routed);
                }
            }
            cutter.advance(own.router.summary());
            if *taken == bytes.len() {
                own.read = None;
            }
        }
        Ok(Progress::Made)
    }
}
