//! Writes a layer file as a stream of bytes.

use alloc::vec::Vec;

use pgtypes::Lsn;

use crate::{
    block,
    error::PutError,
    format::{ByteRange, HEADER_BYTES, LayerFile, TRAILER_BYTES, encode_header, encode_trailer},
    identity::{LayerDescription, LayerId, LayerIdentity, LayerKind, LsnRange, ValueKind},
    index::{Index, VALUES_MAX},
    key::{Key, KeyRange},
};

/// Longest value: PostgreSQL's longest record, with room for the header of a stored record.
pub const VALUE_BYTES_MAX: usize = 1 << 30;

/// A block of a delta layer ends with the key that brings it to this size, so that a read of one key needs one block.
const BLOCK_BYTES_SOFT: usize = 8 << 10;
/// Within a key, a block ends at this size, so that a page with many changes does not make it grow without bound.
const BLOCK_BYTES_HARD: usize = 32 << 10;

/// A layer after its last value was written.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FinishedLayer {
    /// Header and trailer, as [`LayerFile::decode`] would return them.
    pub file: LayerFile,
    /// The index, as [`Index::decode`] would return it.
    pub index: Index,
    /// The last bytes of the file, behind those that were taken before.
    pub output: Vec<u8>,
}

/// Writes a layer file as a stream. Holds in memory one block, the index, and the output that was not taken yet.
#[derive(Debug)]
pub struct LayerWriter {
    identity: LayerIdentity,
    kind: LayerKind,
    level: u8,
    begin: Key,
    lsns: LsnRange,
    seed: u32,
    /// Bytes of the file so far, taken or still in `output`.
    offset: u64,
    /// Bytes of the values so far, before compression.
    raw_bytes: u64,
    output: Vec<u8>,
    block: Vec<u8>,
    index: Index,
    last: Option<(Key, Lsn)>,
}

impl LayerWriter {
    /// Begins a delta layer of `level` with keys from `begin` on.
    pub fn delta(identity: LayerIdentity, level: u8, begin: Key, lsns: LsnRange) -> LayerWriter {
        LayerWriter::new(identity, LayerKind::Delta, level, begin, lsns)
    }

    /// Begins an image layer at `lsn` with keys from `begin` on.
    pub fn image(identity: LayerIdentity, begin: Key, lsn: Lsn) -> LayerWriter {
        LayerWriter::new(identity, LayerKind::Image, 1, begin, LsnRange { after: lsn, through: lsn })
    }

    fn new(identity: LayerIdentity, kind: LayerKind, level: u8, begin: Key, lsns: LsnRange) -> LayerWriter {
        let (output, seed) = encode_header(&identity, kind);
        LayerWriter {
            identity,
            kind,
            level,
            begin,
            lsns,
            seed,
            offset: HEADER_BYTES as u64,
            raw_bytes: 0,
            output,
            block: Vec::new(),
            index: Index::new(seed, lsns.after),
            last: None,
        }
    }

    /// Adds a value. In an image layer `lsn` has to be the layer's, and `kind` an image.
    ///
    /// # Errors
    /// The value does not follow the previous one (by key, then LSN), is outside of the layer or too large, or the layer is full.
    /// Nothing was added.
    pub fn push(&mut self, key: Key, lsn: Lsn, kind: ValueKind, value: &[u8]) -> Result<(), PutError> {
        let fits = match self.kind {
            LayerKind::Delta => self.lsns.contains(lsn),
            LayerKind::Image => lsn == self.lsns.through && kind == ValueKind::Image,
        };
        if !fits || key < self.begin || key == Key::MAX {
            return Err(PutError::OutOfRange);
        }
        if self.last.is_some_and(|last| (key, lsn) <= last) {
            return Err(PutError::OutOfOrder);
        }
        if value.len() > VALUE_BYTES_MAX {
            return Err(PutError::TooLarge(value.len()));
        }
        if self.index.value_count() == VALUES_MAX {
            return Err(PutError::Full);
        }
        let same_key = self.last.is_some_and(|(last, _)| last == key);
        let full = match self.kind {
            // Each page gets a block of its own, so that a read of one page reads nothing else.
            LayerKind::Image => !self.block.is_empty(),
            LayerKind::Delta if same_key => self.block.len() + value.len() > BLOCK_BYTES_HARD,
            LayerKind::Delta => self.block.len() >= BLOCK_BYTES_SOFT,
        };
        if full && self.last.is_some() {
            self.end_block();
        }
        self.index.push(key, lsn, kind, self.block.len() as u32, value.len() as u32);
        self.block.extend_from_slice(value);
        self.raw_bytes += value.len() as u64;
        self.last = Some((key, lsn));
        Ok(())
    }

    fn end_block(&mut self) {
        let bytes = block::encode(self.seed, self.offset, &self.block);
        let place = ByteRange { offset: self.offset, bytes: bytes.len() as u32 };
        self.index.end_block(place, self.block.len() as u32);
        self.offset += bytes.len() as u64;
        self.output.extend_from_slice(&bytes);
        self.block.clear();
    }

    /// Takes the bytes that were written since the last call, in file order.
    pub fn take_output(&mut self) -> Vec<u8> {
        core::mem::take(&mut self.output)
    }

    /// Length of the file so far, without the index. Callers compare it with the size at which they begin the next layer.
    pub fn bytes(&self) -> u64 {
        self.offset + self.block.len() as u64
    }

    /// Total length of the values so far, before compression.
    pub fn raw_bytes(&self) -> u64 {
        self.raw_bytes
    }

    /// Name of the layer that is being written.
    pub fn id(&self) -> LayerId {
        self.identity.id
    }

    /// Whether the layer has [`VALUES_MAX`] values and takes no more.
    pub fn is_full(&self) -> bool {
        self.index.value_count() == VALUES_MAX
    }

    /// The key of the last value.
    pub fn last_key(&self) -> Option<Key> {
        self.last.map(|(key, _)| key)
    }

    /// Ends the layer, which covers keys up to `end`.
    ///
    /// # Errors
    /// `end` is not behind the last key and the layer's first key.
    pub fn finish(mut self, end: Key) -> Result<FinishedLayer, PutError> {
        let keys = KeyRange { begin: self.begin, end };
        if keys.is_empty() || self.last.is_some_and(|(key, _)| key >= end) {
            return Err(PutError::OutOfRange);
        }
        if self.index.has_open_block() {
            self.end_block();
        }
        self.index.complete(self.kind);
        let framed = block::encode(self.seed, self.offset, &self.index.encode());
        let place = ByteRange { offset: self.offset, bytes: framed.len() as u32 };
        let description = LayerDescription {
            id: self.identity.id,
            kind: self.kind,
            level: self.level,
            keys,
            lsns: self.lsns,
            file_bytes: self.offset + framed.len() as u64 + TRAILER_BYTES as u64,
            values: u64::from(self.index.value_count()),
            chain_max: self.index.chain_max(),
            is_cut: false,
        };
        let key_count = self.index.key_count();
        self.output.extend_from_slice(&framed);
        self.output.extend_from_slice(&encode_trailer(self.seed, &description, place, key_count));
        let file = LayerFile { identity: self.identity, description, index: place, keys: key_count, seed: self.seed };
        Ok(FinishedLayer { file, index: self.index, output: self.output })
    }
}
