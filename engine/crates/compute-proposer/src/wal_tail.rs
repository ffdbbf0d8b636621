//! Reads a little committed WAL from safekeepers: the bytes before the end of the log (X) in the WAL page with which a cold start
//! continues, or the WAL that was on its way when a writer lost its connections.
//!
//! Knows nothing about records.

use std::{io, pin::pin, time::Duration};

use driver::now;
use futures_util::future::{Either, join_all, select};
use identity::Call;
use pgtypes::Lsn;
use wire::append::{ErrorCode, FrameReader, Message, Purpose, decode};

use crate::link::{self, Greeting, LinkError};

/// How long a safekeeper may send nothing of the WAL before the next one is asked. A MiB takes longer than this on a slow link.
const ANSWER_LIMIT: Duration = Duration::from_secs(2);

/// No safekeeper could return the bytes.
#[derive(Debug, thiserror::Error)]
#[error("the WAL from {begin} to {end} cannot be had from a safekeeper: {reason}")]
pub struct TailError {
    begin: Lsn,
    end: Lsn,
    /// The error of the last safekeeper, with its address.
    reason: String,
}

/// The bytes `[begin, end)` of committed WAL, from the first of `addresses` that returns them.
///
/// # Errors
/// No safekeeper returns the bytes. Has the error of the last one.
pub async fn fetch_tail(addresses: &[String], greeting: &Greeting, begin: Lsn, end: Lsn) -> Result<Vec<u8>, TailError> {
    let mut reason = "no safekeepers are known".to_owned();
    for address in addresses {
        match read_tail(address, greeting, begin, end).await {
            Ok(bytes) => return Ok(bytes),
            Err(error) => reason = format!("{address}: {error}"),
        }
        tracing::debug!(%reason, "the next safekeeper is asked for WAL");
    }
    Err(TailError { begin, end, reason })
}

/// What the safekeepers have of the WAL from a position on.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum WalAvailability {
    /// The WAL was removed, and no safekeeper that answers has it with what follows.
    Gone,
    /// The WAL is committed up to `to`, as far as the safekeepers know that have answered.
    Committed {
        /// [`Lsn::INVALID`] if no safekeeper that answered knows a committed position.
        to: Lsn,
        /// Number of safekeepers that have answered.
        answered: usize,
    },
}

/// Asks all safekeepers whether they have WAL behind `received`, and if so, whether they have it from `begin` on.
pub async fn wal_availability(addresses: &[String], greeting: &Greeting, begin: Lsn, received: Lsn) -> WalAvailability {
    let answers = addresses.iter().map(|address| async move {
        let answer = pin!(async {
            // An idle replica asks every few seconds. From `begin` on, each answer would bring megabytes of WAL along.
            match first_answer(address, greeting, begin.max(Lsn(received.0.saturating_sub(1)))).await? {
                Ok(committed) if committed > received => first_answer(address, greeting, begin).await,
                answer => Ok(answer),
            }
        });
        match select(answer, pin!(driver::sleep(ANSWER_LIMIT))).await {
            Either::Left((Ok(answer), _)) => Some(answer),
            Either::Left((Err(_), _)) | Either::Right(_) => None,
        }
    });
    availability(&join_all(answers).await, received)
}

/// Sums up the answers of all safekeepers; `None` for one that gave none.
fn availability(answers: &[Option<Result<Lsn, ErrorCode>>], received: Lsn) -> WalAvailability {
    let lacking = answers.iter().filter(|answer| **answer == Some(Err(ErrorCode::WalNotAvailable))).count();
    match answers.iter().flatten().filter_map(|answer| answer.ok()).max() {
        None if lacking > 0 => WalAvailability::Gone,
        // A safekeeper that is cut off from the writer still has the old WAL, but nothing that follows it.
        Some(to) if to <= received && lacking > answers.len() / 2 => WalAvailability::Gone,
        to => WalAvailability::Committed { to: to.unwrap_or(Lsn::INVALID), answered: answers.iter().flatten().count() },
    }
}

/// The first answer of a safekeeper to a request for WAL from `begin` on: the committed position, or the reason for sending no
/// WAL.
async fn first_answer(address: &str, greeting: &Greeting, begin: Lsn) -> Result<Result<Lsn, ErrorCode>, LinkError> {
    let connection = link::open(address, greeting, Purpose::Read { begin_lsn: begin }, Call::ReadWal).await?;
    let (mut reader, _writer) = connection.into_split();
    let mut frames = FrameReader::new();
    loop {
        if let Some(frame) = frames.next()? {
            return match decode(frame)? {
                Message::WalData(data) => Ok(Ok(data.commit_lsn)),
                Message::Error(error) => Ok(Err(error.code)),
                _ => Err(LinkError::Unexpected),
            };
        }
        let (read, buffer) = reader.read(frames.take_buffer(true)).await;
        frames.return_buffer(buffer);
        if read? == 0 {
            return Err(LinkError::Closed);
        }
    }
}

/// The bytes `[begin, end)` of committed WAL, from the safekeeper at `address`.
///
/// # Errors
/// The safekeeper does not have the bytes, or has sent nothing of them for [`ANSWER_LIMIT`].
pub async fn read_tail(address: &str, greeting: &Greeting, begin: Lsn, end: Lsn) -> Result<Vec<u8>, LinkError> {
    let connection = link::open(address, greeting, Purpose::Read { begin_lsn: begin }, Call::ReadWal).await?;
    let (mut reader, _writer) = connection.into_split();
    let wanted = end.bytes_since(begin) as usize;
    let mut bytes = Vec::with_capacity(wanted);
    let mut frames = FrameReader::new();
    let mut given_up_at = now().after(ANSWER_LIMIT);
    loop {
        let before = bytes.len();
        while let Some(frame) = frames.next()? {
            match decode(frame)? {
                Message::WalData(data) => {
                    if data.begin_lsn != begin.advance(bytes.len() as u64) {
                        return Err(LinkError::Unexpected);
                    }
                    let missing = wanted - bytes.len();
                    bytes.extend_from_slice(&data.bytes[..data.bytes.len().min(missing)]);
                    if bytes.len() == wanted {
                        return Ok(bytes);
                    }
                }
                Message::Error(error) if error.code == ErrorCode::WalNotAvailable => {
                    return Err(LinkError::WalRemoved(error.text));
                }
                Message::Error(error) => return Err(LinkError::Refused(error.text)),
                _ => return Err(LinkError::Unexpected),
            }
        }
        // A safekeeper without new WAL says so once a second. That frame is too short to arrive in parts, so a partial frame is
        // WAL.
        if bytes.len() > before || frames.has_partial_frame() {
            given_up_at = now().after(ANSWER_LIMIT);
        }
        // Dropping the read loses nothing, since the connection is closed then, too.
        let received = driver::timeout(given_up_at.since(now()), reader.read(frames.take_buffer(true))).await;
        let (read, buffer) = received.ok_or_else(|| {
            io::Error::new(io::ErrorKind::TimedOut, format!("nothing of the WAL came within {ANSWER_LIMIT:?}"))
        })?;
        frames.return_buffer(buffer);
        if read? == 0 {
            return Err(LinkError::Closed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lagging_safekeeper_does_not_hide_removed_wal() {
        let (lacks, has) = (Some(Err(ErrorCode::WalNotAvailable)), |to| Some(Ok(Lsn(to))));
        let committed = |to| WalAvailability::Committed { to: Lsn(to), answered: 3 };
        assert_eq!(WalAvailability::Gone, availability(&[lacks, lacks, has(100)], Lsn(100)));
        assert_eq!(WalAvailability::Gone, availability(&[lacks, None, None], Lsn(100)));
        assert_eq!(committed(200), availability(&[lacks, lacks, has(200)], Lsn(100)));
        assert_eq!(committed(100), availability(&[lacks, has(100), has(100)], Lsn(100)));
    }
}
