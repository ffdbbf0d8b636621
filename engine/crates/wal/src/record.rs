//! A whole record: block references with their images and data, and the main data.
//!
//! Written after `DecodeXLogRecord` (`access/transam/xlogreader.c`) and `access/xlogrecord.h`.

use alloc::vec::Vec;
use core::ops::Range;

use crate::{
    RecordFault, RecordInfo,
    facts::part_id,
    format::{u16_at, u32_at},
    image::{BlockImage, Compression},
};

const BLOCK_BYTES: u16 = 8192;

/// Payload memory that a record keeps for reuse: 64 KiB, or seven page images. A single record may have a gigabyte, whose memory
/// is freed.
const KEPT_BYTES_MAX: usize = 64 << 10;

/// Flags of a block reference (`fork_flags`). The lower four bits are the fork.
pub(crate) mod block_flags {
    pub const FORK_MASK: u8 = 0x0F;
    pub const HAS_IMAGE: u8 = 0x10;
    pub const HAS_DATA: u8 = 0x20;
    pub const WILL_INIT: u8 = 0x40;
    pub const SAME_REL: u8 = 0x80;
}

/// Flags of a page image (`bimg_info`).
pub(crate) mod image_flags {
    pub const HAS_HOLE: u8 = 0x01;
    pub const APPLY: u8 = 0x02;
    pub const PGLZ: u8 = 0x04;
    pub const LZ4: u8 = 0x08;
    pub const ZSTD: u8 = 0x10;
}

/// Identifies the files of a relation (`RelFileLocator`).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct RelFileLocator {
    pub tablespace: u32,
    /// 0 for relations that all databases share.
    pub database: u32,
    pub relation: u32,
}

/// One of a relation's files (`ForkNumber`).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Fork {
    Main = 0,
    FreeSpaceMap = 1,
    VisibilityMap = 2,
    /// Copied over an unlogged relation after a crash.
    Init = 3,
}

/// Reference to a block that a record changes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct BlockRef {
    /// Number of this reference within the record.
    pub id: u8,
    pub relation: RelFileLocator,
    pub fork: Fork,
    pub block: u32,
    /// Redo initialises the page and does not need its earlier content.
    pub will_init: bool,
    pub(crate) image: Option<ImageRef>,
    pub(crate) data: Part,
}

/// Range of a payload. Lengths in records have 32 bits.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Part {
    start: u32,
    length: u32,
}

impl Part {
    fn of_length(length: u32) -> Part {
        Part { start: 0, length }
    }

    pub(crate) fn len(self) -> usize {
        self.length as usize
    }

    pub(crate) fn range(self) -> Range<usize> {
        self.start as usize..self.start as usize + self.len()
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct ImageRef {
    pub(crate) hole: Range<u16>,
    pub(crate) compression: Option<Compression>,
    pub(crate) apply: bool,
    pub(crate) bytes: Part,
}

/// A decoded record.
///
/// The default is empty, for use with [`crate::Decoder::poll_into`] and [`Record::set_stored`].
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Record {
    pub info: RecordInfo,
    pub origin: Option<u16>,
    /// The top-level transaction. Only in the first record of a subtransaction, with `wal_level = logical`.
    pub toplevel_xid: Option<u32>,
    /// At most 33, ascending by `id`.
    pub blocks: Vec<BlockRef>,
    pub(crate) payload: Vec<u8>,
    main_data: Part,
}

impl Record {
    /// The data that belongs to none of the blocks.
    pub fn main_data(&self) -> &[u8] {
        &self.payload[self.main_data.range()]
    }

    /// The data for one of this record's blocks; may be empty.
    pub fn block_data(&self, block: &BlockRef) -> &[u8] {
        &self.payload[block.data.range()]
    }

    /// The page image for one of this record's blocks.
    pub fn block_image(&self, block: &BlockRef) -> Option<BlockImage<'_>> {
        block.image.as_ref().map(|image| BlockImage {
            hole: image.hole.clone(),
            compression: image.compression,
            apply: image.apply,
            bytes: &self.payload[image.bytes.range()],
        })
    }

    /// Empties the payload. Keeps its memory unless that is unusually large.
    pub(crate) fn clear_payload(&mut self) {
        if self.payload.capacity() > KEPT_BYTES_MAX {
            self.payload = Vec::new();
        }
        self.payload.clear();
    }

    /// Everything after the record header.
    pub fn payload(&self) -> &[u8] {
        &self.payload
    }
}

/// The part headers at the start of a payload.
pub(crate) struct Headers<'a>(pub(crate) &'a [u8]);

impl<'a> Headers<'a> {
    fn take(&mut self, length: usize) -> Result<&'a [u8], RecordFault> {
        let (taken, rest) = self.0.split_at_checked(length).ok_or(RecordFault::Length)?;
        self.0 = rest;
        Ok(taken)
    }

    pub(crate) fn u8(&mut self) -> Result<u8, RecordFault> {
        Ok(self.take(1)?[0])
    }

    pub(crate) fn u16(&mut self) -> Result<u16, RecordFault> {
        Ok(u16_at(self.take(2)?, 0))
    }

    pub(crate) fn u32(&mut self) -> Result<u32, RecordFault> {
        Ok(u32_at(self.take(4)?, 0))
    }
}

impl Record {
    /// Parses the payload. Allocates only if the record has more blocks than any record parsed here before.
    ///
    /// # Errors
    /// If PostgreSQL's reader would refuse the payload. The fields of this record are undefined then.
    pub(crate) fn parse(&mut self) -> Result<(), RecordFault> {
        self.origin = None;
        self.toplevel_xid = None;
        self.blocks.clear();
        let mut headers = Headers(&self.payload);
        // Total length of the parts announced so far. The parts follow the headers, so the headers end when only this much is
        // left.
        let mut announced = 0;
        let mut main_data_length = 0;
        while headers.0.len() > announced {
            match headers.u8()? {
                part_id::DATA_SHORT => main_data_length = u32::from(headers.u8()?),
                part_id::DATA_LONG => main_data_length = headers.u32()?,
                part_id::ORIGIN => {
                    self.origin = Some(headers.u16()?);
                    continue;
                }
                part_id::TOPLEVEL_XID => {
                    self.toplevel_xid = Some(headers.u32()?);
                    continue;
                }
                id if id <= part_id::BLOCK_MAX && self.blocks.last().is_none_or(|last| last.id < id) => {
                    let block = parse_block(id, &mut headers, self.blocks.last())?;
                    announced += block.data.len() + block.image.as_ref().map_or(0, |image| image.bytes.len());
                    self.blocks.push(block);
                    continue;
                }
                id => return Err(RecordFault::Id(id)),
            }
            // The length of the main data is the last header.
            break;
        }
        if headers.0.len() != announced.checked_add(main_data_length as usize).ok_or(RecordFault::Length)? {
            return Err(RecordFault::Length);
        }

        let mut at = u32::try_from(self.payload.len() - headers.0.len()).map_err(|_| RecordFault::Length)?;
        // The offsets cannot overflow: the total of the parts was compared with the rest of the payload above.
        let mut place = |part: &mut Part| {
            part.start = at;
            at += part.length;
        };
        for block in &mut self.blocks {
            if let Some(image) = &mut block.image {
                place(&mut image.bytes);
            }
            place(&mut block.data);
        }
        self.main_data = Part::of_length(main_data_length);
        place(&mut self.main_data);
        Ok(())
    }
}

/// Parses the header of a block reference. The offsets of its parts are filled in later.
pub(crate) fn parse_block(
    id: u8,
    headers: &mut Headers<'_>,
    before: Option<&BlockRef>,
) -> Result<BlockRef, RecordFault> {
    let fault = RecordFault::Block(id);
    let flags = headers.u8()?;
    let fork = match flags & block_flags::FORK_MASK {
        0 => Fork::Main,
        1 => Fork::FreeSpaceMap,
        2 => Fork::VisibilityMap,
        3 => Fork::Init,
        _ => return Err(fault),
    };
    let data_length = headers.u16()?;
    if (flags & block_flags::HAS_DATA != 0) != (data_length > 0) {
        return Err(fault);
    }
    let image = if flags & block_flags::HAS_IMAGE != 0 { Some(parse_image(id, headers)?) } else { None };
    let relation = if flags & block_flags::SAME_REL == 0 {
        RelFileLocator { tablespace: headers.u32()?, database: headers.u32()?, relation: headers.u32()? }
    } else {
        before.ok_or(fault)?.relation
    };
    Ok(BlockRef {
        id,
        relation,
        fork,
        block: headers.u32()?,
        will_init: flags & block_flags::WILL_INIT != 0,
        image,
        data: Part::of_length(data_length.into()),
    })
}

fn parse_image(id: u8, headers: &mut Headers<'_>) -> Result<ImageRef, RecordFault> {
    let (length, hole_offset, info) = (headers.u16()?, headers.u16()?, headers.u8()?);
    let has_hole = info & image_flags::HAS_HOLE != 0;
    let compression = match info & (image_flags::PGLZ | image_flags::LZ4 | image_flags::ZSTD) {
        0 => None,
        image_flags::PGLZ => Some(Compression::Pglz),
        image_flags::LZ4 => Some(Compression::Lz4),
        image_flags::ZSTD => Some(Compression::Zstd),
        _ => return Err(RecordFault::Block(id)),
    };
    let hole_length = match compression {
        None => BLOCK_BYTES.checked_sub(length).ok_or(RecordFault::Block(id))?,
        Some(_) if has_hole => headers.u16()?,
        Some(_) => 0,
    };
    let hole_end = hole_offset.checked_add(hole_length).filter(|end| *end <= BLOCK_BYTES);
    let hole = hole_offset..hole_end.ok_or(RecordFault::Block(id))?;
    let consistent = if has_hole { hole_offset > 0 && hole_length > 0 } else { hole == (0..0) };
    let shorter = compression.is_none() || length < BLOCK_BYTES;
    if !consistent || !shorter {
        return Err(RecordFault::Block(id));
    }
    let apply = info & image_flags::APPLY != 0;
    Ok(ImageRef { hole, compression, apply, bytes: Part::of_length(length.into()) })
}
