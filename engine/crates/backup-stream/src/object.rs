//! The name and the bytes of an object of the stream (`docs/formats/stream.md`). Knows nothing about which may follow which.

use alloc::{format, string::String, vec, vec::Vec};

use pgtypes::{BranchId, ClusterId, LogId, Lsn};

pub const HEADER_BYTES: usize = 140;
/// The most WAL in one object.
pub const WAL_BYTES_MAX: usize = 32 << 20;

const MAGIC: [u8; 8] = *b"LBSTREAM";
const VERSION: u32 = 1;

/// What an object says, besides the fields that all have.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Kind {
    /// Has the WAL from `begin` to `end`, which may be none.
    Wal,
    /// A planned move: the log has ended here. No WAL follows unless the move is cancelled.
    End,
    /// The planned move does not take place.
    Cancel,
    /// The lakebase `by` takes over. No object follows, unless [`Header::is_provisional_seal`]. `is_planned`: the log has an `End`.
    Seal { by: ClusterId, is_planned: bool },
}

/// All of an object but its WAL. It describes the whole stream up to there, so a writer reads only the newest one.
///
/// A *run* is a row of objects with the WAL of one log, without a gap.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Header {
    /// From 1.
    pub number: u64,
    pub kind: Kind,
    pub log: LogId,
    /// Number of the run's first object, and the position at which that begins.
    pub run_first: u64,
    pub run_begin: Lsn,
    /// Half-open. Either may lie within a record.
    pub begin: Lsn,
    pub end: Lsn,
    /// Every commit that was acknowledged before this Unix time, by a shipper's clock, ends at or before `end`. 0: unknown.
    pub complete_ms: u64,
    /// Unix time at which its writer made the object. 0 marks a provisional seal.
    pub written_ms: u64,
    /// Number of the last planned move that has ended the log or was cancelled. 0: none.
    pub handover: u64,
    /// Unless a later object comes, no commit is acknowledged more than this after the moment up to which this one has them all.
    /// 0: without limit.
    pub max_loss_ms: u32,
}

/// Why bytes are not the object that was asked for.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ObjectError {
    #[error("its header is damaged")]
    Header,
    #[error("its WAL is damaged")]
    Wal,
    #[error("it has format {0}, and this engine reads {VERSION}: use a newer one")]
    Version(u32),
    #[error("it has the contents of another object")]
    Misplaced,
}

/// The name of an object. Names fall as numbers rise, so a list begins with the newest object.
pub fn name_of(number: u64) -> String {
    format!("{:016x}", !number)
}

/// The reverse of [`name_of`]; `None` for any other name.
pub fn number_of(name: &str) -> Option<u64> {
    let is_digits = name.len() == 16 && name.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
    u64::from_str_radix(name, 16).ok().map(|inverse| !inverse).filter(|number| is_digits && *number != 0)
}

impl Header {
    /// Stands for the newest object of a stream that has none. It has the number 0, and a log that no lakebase has.
    pub fn before_first(cluster: ClusterId) -> Header {
        Header {
            number: 0,
            kind: Kind::Wal,
            log: LogId { cluster, branch: BranchId::default() },
            run_first: 1,
            run_begin: Lsn::INVALID,
            begin: Lsn::INVALID,
            end: Lsn::INVALID,
            complete_ms: 0,
            written_ms: 0,
            handover: 0,
            max_loss_ms: 0,
        }
    }

    /// Whether this is a seal whose lakebase does not exist yet, and never will unless the next object confirms the seal.
    ///
    /// The mark is no new kind, because earlier engines must still see a seal, and fence their lakebase.
    pub fn is_provisional_seal(&self) -> bool {
        matches!(self.kind, Kind::Seal { .. }) && self.written_ms == 0
    }

    /// The bytes of the object.
    ///
    /// # Panics
    /// If `wal` is not as long as the header says, or longer than [`WAL_BYTES_MAX`].
    pub fn encode(&self, wal: &[u8]) -> Vec<u8> {
        assert_eq!(Some(wal.len()), self.wal_bytes(), "the header describes the WAL");
        let (kind, by) = match self.kind {
            Kind::Wal => (1, ClusterId::default()),
            Kind::End => (2, ClusterId::default()),
            Kind::Cancel => (3, ClusterId::default()),
            Kind::Seal { by, is_planned } => (4 + u32::from(is_planned), by),
        };
        let Header { number, log, run_first, run_begin, begin, end, complete_ms, written_ms, handover, .. } = *self;
        let numbers = [number, run_first, run_begin.0, begin.0, end.0, complete_ms, written_ms, handover];
        let mut object = MAGIC.to_vec();
        object.extend([VERSION, kind].map(u32::to_le_bytes).as_flattened());
        object.extend([log.cluster.0, log.branch.0, by.0].as_flattened());
        object.extend(numbers.map(u64::to_le_bytes).as_flattened());
        object.extend([self.max_loss_ms, wal::crc32c(0, wal)].map(u32::to_le_bytes).as_flattened());
        object.extend(wal::crc32c(0, &object).to_le_bytes());
        if !wal.is_empty() {
            object.extend_from_slice(&lz4_flex::block::compress(wal));
        }
        object
    }

    /// Reads the header at the start of object `number` in the stream of `cluster`.
    ///
    /// # Errors
    /// [`ObjectError`].
    pub fn decode(object: &[u8], cluster: ClusterId, number: u64) -> Result<Header, ObjectError> {
        let bytes: &[u8; HEADER_BYTES] = object.first_chunk().ok_or(ObjectError::Header)?;
        let (small, large) = (|at| u32::from_le_bytes(field(bytes, at)), |at| u64::from_le_bytes(field(bytes, at)));
        if field(bytes, 0) != MAGIC || small(136) != wal::crc32c(0, &bytes[..136]) {
            return Err(ObjectError::Header);
        }
        if small(8) != VERSION {
            return Err(ObjectError::Version(small(8)));
        }
        let header = Header {
            kind: match small(12) {
                1 => Kind::Wal,
                2 => Kind::End,
                3 => Kind::Cancel,
                kind @ (4 | 5) => Kind::Seal { by: ClusterId(field(bytes, 48)), is_planned: kind == 5 },
                _ => return Err(ObjectError::Header),
            },
            log: LogId { cluster: ClusterId(field(bytes, 16)), branch: BranchId(field(bytes, 32)) },
            number: large(64),
            run_first: large(72),
            run_begin: Lsn(large(80)),
            begin: Lsn(large(88)),
            end: Lsn(large(96)),
            complete_ms: large(104),
            written_ms: large(112),
            handover: large(120),
            max_loss_ms: small(128),
        };
        if header.wal_bytes().is_none() || !(1..=header.number).contains(&header.run_first) {
            return Err(ObjectError::Header);
        }
        if (header.log.cluster, header.number) == (cluster, number) { Ok(header) } else { Err(ObjectError::Misplaced) }
    }

    /// Like [`Header::decode`] for a whole object, and also returns its WAL.
    ///
    /// # Errors
    /// [`ObjectError`].
    pub fn unpack(object: &[u8], cluster: ClusterId, number: u64) -> Result<(Header, Vec<u8>), ObjectError> {
        let header = Header::decode(object, cluster, number)?;
        let (mut wal, packed) = (vec![0; header.wal_bytes().ok_or(ObjectError::Header)?], &object[HEADER_BYTES..]);
        let length = if packed.is_empty() { Some(0) } else { lz4_flex::block::decompress_into(packed, &mut wal).ok() };
        let is_sound = length == Some(wal.len()) && wal::crc32c(0, &wal).to_le_bytes() == field(object, 132);
        if is_sound { Ok((header, wal)) } else { Err(ObjectError::Wal) }
    }

    fn wal_bytes(&self) -> Option<usize> {
        usize::try_from(self.end.0.checked_sub(self.begin.0)?).ok().filter(|bytes| *bytes <= WAL_BYTES_MAX)
    }
}

fn field<const N: usize>(header: &[u8], at: usize) -> [u8; N] {
    core::array::from_fn(|index| header[at + index])
}

#[cfg(test)]
mod tests {
    use super::*;

    const WAL: &[u8] = include_bytes!("../../../../tests/compat/stream/v1-wal");
    const SEAL: &[u8] = include_bytes!("../../../../tests/compat/stream/v1-seal");
    const PROVISIONAL_SEAL: &[u8] = include_bytes!("../../../../tests/compat/stream/v1-provisional-seal");
    const CLUSTER: ClusterId = ClusterId([1; 16]);
    const HEADER: Header = Header {
        number: 7,
        kind: Kind::Wal,
        log: LogId { cluster: CLUSTER, branch: BranchId([2; 16]) },
        run_first: 3,
        run_begin: Lsn(0x100_0000),
        begin: Lsn(0x200_0000),
        end: Lsn(0x200_0040),
        complete_ms: 1_800_000_000_000,
        written_ms: 1_800_000_000_250,
        handover: 4,
        max_loss_ms: 10_000,
    };

    #[test]
    fn version_1_is_read_and_written() {
        let wal = b"lakebase".repeat(8);
        assert_eq!(Ok((HEADER, wal.clone())), Header::unpack(WAL, CLUSTER, 7));
        // Another release of the compressor may pack the WAL differently.
        assert_eq!(WAL[..HEADER_BYTES], HEADER.encode(&wal)[..HEADER_BYTES]);
        assert_eq!(Ok((HEADER, wal.clone())), Header::unpack(&HEADER.encode(&wal), CLUSTER, 7));
        let kind = Kind::Seal { by: ClusterId([3; 16]), is_planned: true };
        let seal = Header { number: 9, kind, begin: HEADER.end, ..HEADER };
        assert_eq!(Ok((seal, Vec::new())), Header::unpack(SEAL, CLUSTER, 9));
        assert_eq!(SEAL, seal.encode(&[]));
        let provisional = Header::decode(PROVISIONAL_SEAL, CLUSTER, 9).unwrap();
        assert_eq!(Header { written_ms: 0, ..seal }, provisional);
        assert!(provisional.is_provisional_seal() && !seal.is_provisional_seal());
    }

    #[test]
    fn damaged_misplaced_and_later_objects_are_refused() {
        for at in 0..WAL.len() {
            let mut flipped = WAL.to_vec();
            flipped[at] ^= 1 << (at % 8);
            // Some bits of an LZ4 block have no meaning.
            let (read, sound) = (Header::unpack(&flipped, CLUSTER, 7), Header::unpack(WAL, CLUSTER, 7));
            assert!(read.is_err() || (at >= HEADER_BYTES && read == sound), "{at}");
            assert!(Header::unpack(&WAL[..at], CLUSTER, 7).is_err(), "{at}");
        }
        assert_eq!(Err(ObjectError::Misplaced), Header::decode(WAL, CLUSTER, 8));
        assert_eq!(Err(ObjectError::Misplaced), Header::decode(WAL, ClusterId([9; 16]), 7));
        let mut later = SEAL[..136].to_vec();
        later[8] = 2;
        later.extend(wal::crc32c(0, &later).to_le_bytes());
        assert_eq!(Err(ObjectError::Version(2)), Header::decode(&later, CLUSTER, 9));
    }

    #[test]
    fn newer_objects_have_lower_names() {
        assert_eq!("fffffffffffffffe", name_of(1));
        assert!(name_of(256) < name_of(255));
        assert_eq!(Some(256), number_of(&name_of(256)));
        for other in ["", "fffffffffffffffe#12", "FFFFFFFFFFFFFFFE", "+ffffffffffffffe", "ffffffffffffffff"] {
            assert_eq!(None, number_of(other), "{other}");
        }
    }
}
