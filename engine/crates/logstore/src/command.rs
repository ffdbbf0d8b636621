//! The commands of a log to its shell, and how the shell reports the end of disk operations.
//!
//! Knows nothing about files and sockets.

use alloc::vec::Vec;
use core::fmt;

use consensus::{CatchUpTask, ConfigurationError, FenceAccepted, message::AcceptorMessage, message::Refused};
use pgtypes::{Generation, Lsn};

use crate::buffer::Buffer;

/// Number of one disk operation of one log. [`crate::Log::handle_done`] reports each operation exactly once.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct OpId(pub u64);

/// What the shell must do. Operations may run side by side and may end in any order.
pub enum LogCommand {
    /// Send the message on the connection, if it still exists.
    Reply { connection: u64, message: AcceptorMessage },
    /// Answer a fence.
    ReplyFence { request: u64, result: Result<FenceAccepted, Refused> },
    /// Answer a change of the membership.
    ReplyConfiguration { request: u64, result: Result<Generation, ConfigurationError> },
    /// Ask the members of the configuration for their ballots and hand each to [`crate::Log::handle_peer_ballot`].
    AskPeers,
    /// Fetch WAL from a donor and hand it to [`crate::Log::handle_fetched`]. Replaces an earlier catch-up.
    CatchUp(CatchUpTask),
    /// Provide the segment file that starts at `start`, durably (directory synced).
    ///
    /// Every byte of the file is zero, or the file was a complete segment with *another* start. In that case its old contents
    /// cannot be taken for WAL of this log, because each WAL page carries its own address. A file that had this start before, or
    /// was never complete, must be zeroed: its old records could continue the new ones.
    TakeSegment {
        /// Answered with [`OpResult::Done`] or [`OpResult::NoSpace`].
        op: OpId,
        /// WAL position at which the segment starts, a multiple of the segment size.
        start: Lsn,
        /// Every byte must be zero, because the log has no durable record yet. Recovery cannot check the first record's link to
        /// the one before it. After a torn write, an old record in the second half of a page could pass for it.
        zeroed: bool,
    },
    /// Write whole blocks.
    Write {
        /// Answered with [`OpResult::Written`] or [`OpResult::NoSpace`].
        op: OpId,
        /// Start of the segment file.
        segment: Lsn,
        /// Position in the file, a multiple of 4 KiB.
        offset: u64,
        /// Handed back with the result.
        buffer: Buffer,
        /// Report the write only when it is durable (`O_DSYNC`). Otherwise only the next sync makes it durable.
        durable: bool,
    },
    /// Read whole blocks.
    Read {
        /// Answered with [`OpResult::Read`].
        op: OpId,
        /// Start of the segment file.
        segment: Lsn,
        /// Position in the file, a multiple of 4 KiB.
        offset: u64,
        buffer: Buffer,
    },
    /// Make all writes durable that have been reported as written, to the segment files `first..=last`.
    Sync {
        /// Answered with [`OpResult::Done`].
        op: OpId,
        first: Lsn,
        /// Start of the last segment file to sync; usually the same as `first`.
        last: Lsn,
    },
    /// Remove the segment file, durably (directory synced).
    RemoveSegment {
        /// Answered with [`OpResult::Done`].
        op: OpId,
        /// Start of the segment file.
        start: Lsn,
        /// The whole file was written as this segment, so it may become a spare for another start without being zeroed.
        complete: bool,
    },
    /// Replace the contents of a copy of the control file and make it durable.
    WriteControl {
        /// Answered with [`OpResult::Written`] or [`OpResult::NoSpace`].
        op: OpId,
        /// Number of the copy, 0 or 1.
        copy: u8,
        /// Contents from the start of the file on.
        buffer: Buffer,
    },
}

impl fmt::Debug for LogCommand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            LogCommand::Reply { connection, message } => write!(f, "Reply({connection}, {message:?})"),
            LogCommand::ReplyFence { request, result } => write!(f, "ReplyFence({request}, {result:?})"),
            LogCommand::ReplyConfiguration { request, result } => {
                write!(f, "ReplyConfiguration({request}, {result:?})")
            }
            LogCommand::AskPeers => f.write_str("AskPeers"),
            LogCommand::CatchUp(task) => write!(f, "{task:?}"),
            LogCommand::TakeSegment { op, start, .. } => write!(f, "TakeSegment({}, {start})", op.0),
            LogCommand::Write { op, segment, offset, buffer, durable } => {
                write!(f, "Write({}, {segment} + {offset}, {}, durable {durable})", op.0, buffer.len())
            }
            LogCommand::Read { op, segment, offset, buffer } => {
                write!(f, "Read({}, {segment} + {offset}, {})", op.0, buffer.len())
            }
            LogCommand::Sync { op, first, last } => write!(f, "Sync({}, {first}..={last})", op.0),
            LogCommand::RemoveSegment { op, start, complete } => {
                write!(f, "RemoveSegment({}, {start}, complete {complete})", op.0)
            }
            LogCommand::WriteControl { op, copy, buffer } => {
                write!(f, "WriteControl({}, copy {copy}, {})", op.0, buffer.len())
            }
        }
    }
}

/// How a disk operation ended.
#[derive(Debug)]
pub enum OpResult {
    /// The segment file was taken, synced or removed.
    Done,
    /// All of the buffer was written (and, of a control file, made durable).
    Written(Buffer),
    /// All of the buffer was filled.
    Read(Buffer),
    /// The disk has only its headroom left, or is full: the log tries again later. A write hands its buffer back.
    NoSpace(Option<Buffer>),
    /// Any other failure. The log takes part in nothing any more until the process restarts: what the disk holds is unknown, and
    /// a second sync would succeed without having written what the first one lost.
    Failed,
}

/// Reads segment files while a log recovers, before anything else happens.
pub trait SegmentReader {
    /// Starts of all segment files of the log, in any order.
    ///
    /// # Errors
    /// The directory cannot be read.
    fn starts(&mut self) -> Result<Vec<Lsn>, ReadFailed>;

    /// Fills `buffer` from `offset` of the segment file; both are whole blocks.
    ///
    /// # Errors
    /// The file cannot be read there.
    fn read(&mut self, start: Lsn, offset: u64, buffer: &mut [u8]) -> Result<(), ReadFailed>;
}

/// A file or directory could not be read; the shell has logged why.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("a segment file or the directory of segments cannot be read")]
pub struct ReadFailed;
