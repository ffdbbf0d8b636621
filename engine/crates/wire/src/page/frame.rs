//! The types of frames of the page protocol, and how long each may be.
//!
//! Knows nothing about bodies (`codec.rs`).

use crate::append::frame::{Frame, FrameReader, FrameType};

/// The type of a frame of the page protocol. The number is the byte on the wire. The append protocol uses none of these numbers,
/// so that a connection to the wrong port ends at its first frame.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum PageMessageType {
    /// First frame on a connection, from the reader.
    PageHello = 0x40,
    /// Reader asks for blocks.
    GetPages = 0x41,
    /// Reader asks for the lengths of all relations.
    GetSizes = 0x42,
    /// Reader asks for the metadata: everything that is not blocks.
    GetMetadata = 0x43,
    /// Reader asks that a position stays readable.
    TakeLease = 0x44,
    /// Writer hands in a file of PGDATA that is not in WAL.
    PutAdvisory = 0x45,
    /// Reader asks for the position that belongs to a time.
    FindLsn = 0x46,
    /// Compute writes, reads or removes scratch objects.
    Scratch = 0x47,
    /// Server introduces itself: its first answer.
    PageWelcome = 0xC0,
    Pages = 0xC1,
    /// Lengths of relations.
    Sizes = 0xC2,
    MetadataPart = 0xC3,
    /// The requested position stays readable.
    LeaseGranted = 0xC4,
    /// The server has taken the file.
    AdvisoryTaken = 0xC5,
    /// The position that belongs to a time.
    LsnFound = 0xC6,
    /// The server reports its progress.
    PageProgress = 0xC7,
    /// Scratch objects were written or removed.
    ScratchDone = 0xC8,
    /// A request failed, or the connection ends.
    PageFailed = 0xCF,
}

/// A frame of the page protocol.
pub type PageFrame<'a> = Frame<'a, PageMessageType>;
/// Cuts a byte stream into frames of the page protocol; make one with `default()`. Its buffer holds at most one frame
/// and one read: 8.1 MiB on a connection that hands in advisory files or scratch objects, otherwise 1.3 MiB.
pub type PageFrameReader = FrameReader<PageMessageType>;

/// Largest body of frames with few fixed fields, and of the welcome.
const SMALL_BODY_BYTES_MAX: u32 = 1 << 10;
/// Largest body of frames with pages (half a MiB), lists and error texts.
const BODY_BYTES_MAX: u32 = 1 << 20;
/// Largest body of a frame with an advisory file: the file, its name and the other fields.
const ADVISORY_BODY_BYTES_MAX: u32 = super::ADVISORY_BYTES_MAX as u32 + SMALL_BODY_BYTES_MAX;
/// Largest body of a frame with a scratch object.
const SCRATCH_BODY_BYTES_MAX: u32 = (super::SCRATCH_PAGES_MAX * super::PAGE_BYTES) as u32 + SMALL_BODY_BYTES_MAX;

impl PageMessageType {
    /// Every type, for tests and fuzzing.
    pub const ALL: [PageMessageType; 18] = [
        PageMessageType::PageHello,
        PageMessageType::GetPages,
        PageMessageType::GetSizes,
        PageMessageType::GetMetadata,
        PageMessageType::TakeLease,
        PageMessageType::PutAdvisory,
        PageMessageType::FindLsn,
        PageMessageType::PageWelcome,
        PageMessageType::Pages,
        PageMessageType::Sizes,
        PageMessageType::MetadataPart,
        PageMessageType::LeaseGranted,
        PageMessageType::AdvisoryTaken,
        PageMessageType::LsnFound,
        PageMessageType::PageProgress,
        PageMessageType::PageFailed,
        PageMessageType::Scratch,
        PageMessageType::ScratchDone,
    ];
}

impl FrameType for PageMessageType {
    fn from_byte(byte: u8) -> Option<Self> {
        PageMessageType::ALL.into_iter().find(|known| *known as u8 == byte)
    }

    fn byte(self) -> u8 {
        self as u8
    }

    fn max_body_bytes(self) -> u32 {
        match self {
            PageMessageType::PageHello
            | PageMessageType::GetPages
            | PageMessageType::GetSizes
            | PageMessageType::GetMetadata
            | PageMessageType::TakeLease
            | PageMessageType::FindLsn
            | PageMessageType::PageWelcome
            | PageMessageType::LeaseGranted
            | PageMessageType::AdvisoryTaken
            | PageMessageType::LsnFound
            | PageMessageType::ScratchDone
            | PageMessageType::PageProgress => SMALL_BODY_BYTES_MAX,
            PageMessageType::Pages
            | PageMessageType::Sizes
            | PageMessageType::MetadataPart
            | PageMessageType::PageFailed => BODY_BYTES_MAX,
            PageMessageType::PutAdvisory => ADVISORY_BODY_BYTES_MAX,
            PageMessageType::Scratch => SCRATCH_BODY_BYTES_MAX,
        }
    }
}
