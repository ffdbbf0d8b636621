//! The form in which records are sent to a shard and kept in layers: without the data of blocks that the shard does not have.
//!
//! Layout: `docs/formats/layers.md`, "Stored records". The payload keeps PostgreSQL's layout, so that the same parser reads both.

use alloc::vec::Vec;

use pgtypes::{Lsn, PgMajor, PgTimeline};

use crate::{
    RecordFault, RecordInfo,
    facts::part_id,
    format::{RECORD_HEADER_BYTES, u32_at},
    image::Compression,
    record::{BlockRef, ImageRef, Record, block_flags, image_flags},
};

/// Length of the header before a stored record's payload: `xid u32, info u8, rmgr u8, major u8`, a zero byte. The major is 0 for 17.
pub const STORED_HEADER_BYTES: usize = 8;

impl Record {
    /// Encodes the record with the data and images of only those blocks that `keep` selects.
    ///
    /// The references to all other blocks stay, because what a record does to one block may depend on the numbers of the others.
    /// It never depends on their data, which a test in `redo` checks. So replaying the stored record on a kept block gives the
    /// same page.
    pub fn to_stored(&self, keep: impl Fn(&BlockRef) -> bool) -> Vec<u8> {
        let mut out = Vec::new();
        self.append_stored(keep, &mut out);
        out
    }

    /// Appends the result of [`Record::to_stored`] to `out`.
    pub fn append_stored(&self, keep: impl Fn(&BlockRef) -> bool, out: &mut Vec<u8>) {
        let payload = self.payload();
        // There are at most 33 blocks: one bit each.
        let kept = self.blocks.iter().enumerate().fold(0u64, |kept, (at, block)| kept | u64::from(keep(block)) << at);
        let dropped = |(at, block): (usize, &BlockRef)| {
            if kept >> at & 1 == 1 { 0 } else { block.data.len() + block.image.as_ref().map_or(0, |i| i.bytes.len()) }
        };
        let dropped_bytes: usize = self.blocks.iter().enumerate().map(dropped).sum();
        out.reserve(STORED_HEADER_BYTES + payload.len() - dropped_bytes);
        out.extend_from_slice(&self.info.xid.to_le_bytes());
        let major = self.info.major.stated().unwrap_or(0) as u8;
        out.extend_from_slice(&[self.info.info, self.info.rmgr, major, 0]);
        if dropped_bytes == 0 {
            out.extend_from_slice(payload);
            return;
        }

        let mut before = None;
        for (at, block) in self.blocks.iter().enumerate() {
            put_block(out, block, kept >> at & 1 == 1, before);
            before = Some(block);
        }
        // Same order as in `XLogRecordAssemble`.
        if let Some(origin) = self.origin {
            out.push(part_id::ORIGIN);
            out.extend_from_slice(&origin.to_le_bytes());
        }
        if let Some(xid) = self.toplevel_xid {
            out.push(part_id::TOPLEVEL_XID);
            out.extend_from_slice(&xid.to_le_bytes());
        }
        let main_data = self.main_data();
        match u8::try_from(main_data.len()) {
            Ok(0) => {}
            Ok(length) => out.extend_from_slice(&[part_id::DATA_SHORT, length]),
            Err(_) => {
                out.push(part_id::DATA_LONG);
                // The cast loses nothing: the length of a record has 32 bits.
                out.extend_from_slice(&(main_data.len() as u32).to_le_bytes());
            }
        }
        for (at, block) in self.blocks.iter().enumerate() {
            if kept >> at & 1 == 1 {
                if let Some(image) = &block.image {
                    out.extend_from_slice(&payload[image.bytes.range()]);
                }
                out.extend_from_slice(&payload[block.data.range()]);
            }
        }
        out.extend_from_slice(main_data);
    }

    /// Decodes the result of [`Record::to_stored`]. `start` and `end` are the record's positions in the log; `start` may be
    /// [`Lsn::INVALID`] if it is unknown.
    ///
    /// The previous record and the timeline are not stored: `info.prev` and `info.timeline` are invalid.
    ///
    /// # Errors
    /// The bytes are no stored record.
    pub fn from_stored(start: Lsn, end: Lsn, bytes: &[u8]) -> Result<Record, RecordFault> {
        let mut record = Record::default();
        record.set_stored(start, end, bytes)?;
        Ok(record)
    }

    /// Like [`Record::from_stored`], but decodes into this record and reuses its memory.
    ///
    /// # Errors
    /// The bytes are no stored record. The fields of this record are undefined then.
    pub fn set_stored(&mut self, start: Lsn, end: Lsn, bytes: &[u8]) -> Result<(), RecordFault> {
        let (header, payload) = bytes.split_first_chunk::<STORED_HEADER_BYTES>().ok_or(RecordFault::Length)?;
        let major = PgMajor::of_stated(Some(header[6].into()).filter(|number| *number != 0));
        let major = major.map_err(|_| RecordFault::Major(header[6]))?;
        self.set_payload(payload);
        self.parse()?;
        let total_len = u32::try_from(payload.len() + RECORD_HEADER_BYTES).map_err(|_| RecordFault::Length)?;
        self.info = RecordInfo {
            start,
            end,
            total_len,
            prev: Lsn::INVALID,
            rmgr: header[5],
            info: header[4],
            xid: u32_at(header, 0),
            timeline: PgTimeline(0),
            major,
            tablespace_location: false,
        };
        Ok(())
    }

    fn set_payload(&mut self, payload: &[u8]) {
        self.clear_payload();
        self.payload.extend_from_slice(payload);
    }
}

/// Writes a block reference (`XLogRecordBlockHeader` and what follows it).
fn put_block(out: &mut Vec<u8>, block: &BlockRef, keep: bool, before: Option<&BlockRef>) {
    let same_relation = before.is_some_and(|before| before.relation == block.relation);
    let image = block.image.as_ref().filter(|_| keep);
    let data_bytes = if keep { block.data.len() } else { 0 };
    let mut flags = block.fork as u8;
    for (set, flag) in [
        (image.is_some(), block_flags::HAS_IMAGE),
        (data_bytes > 0, block_flags::HAS_DATA),
        (block.will_init, block_flags::WILL_INIT),
        (same_relation, block_flags::SAME_REL),
    ] {
        flags |= if set { flag } else { 0 };
    }
    out.extend_from_slice(&[block.id, flags]);
    // The cast loses nothing: the length was read from 16 bits.
    out.extend_from_slice(&(data_bytes as u16).to_le_bytes());
    if let Some(image) = image {
        put_image(out, image);
    }
    if !same_relation {
        for number in [block.relation.tablespace, block.relation.database, block.relation.relation] {
            out.extend_from_slice(&number.to_le_bytes());
        }
    }
    out.extend_from_slice(&block.block.to_le_bytes());
}

/// Writes the header of a page image (`XLogRecordBlockImageHeader`).
fn put_image(out: &mut Vec<u8>, image: &ImageRef) {
    let has_hole = !image.hole.is_empty();
    let mut info = match image.compression {
        None => 0,
        Some(Compression::Pglz) => image_flags::PGLZ,
        Some(Compression::Lz4) => image_flags::LZ4,
        Some(Compression::Zstd) => image_flags::ZSTD,
    };
    info |= if has_hole { image_flags::HAS_HOLE } else { 0 };
    info |= if image.apply { image_flags::APPLY } else { 0 };
    // Fits, since the length was read from 16 bits.
    out.extend_from_slice(&(image.bytes.len() as u16).to_le_bytes());
    out.extend_from_slice(&image.hole.start.to_le_bytes());
    out.push(info);
    if has_hole && image.compression.is_some() {
        out.extend_from_slice(&(image.hole.len() as u16).to_le_bytes());
    }
}
