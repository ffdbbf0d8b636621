//! Logical replication slots in the log: the record that the preloaded library writes when PostgreSQL saves or drops one
//! (`docs/formats/slots.md`), and PostgreSQL's own record of a rewritten catalog, which decoding needs as a file.

use alloc::{format, string::String};

use pgtypes::Lsn;
use wal::{Record, RecordHeader, crc32c, rmgr};

use crate::{Change, MetadataError, reader::Reader};

/// The first bytes of the record's main data. `vfs/src/slots.rs` writes them.
const SAVED: &[u8] = b"LBSLOT1S";
const DROPPED: &[u8] = b"LBSLOT1D";

/// `sizeof(ReplicationSlotOnDisk)`, `SLOT_MAGIC` and `SLOT_VERSION` (slot.c).
const STATE_BYTES: usize = 200;
const MAGIC: u32 = 0x0105_1CA1;
const VERSION: u32 = 5;
/// `NAMEDATALEN`.
const NAME_BYTES: usize = 64;
/// Offsets in the state file: 16 more than in `ReplicationSlotPersistentData`.
const DATABASE: usize = 80;
const INVALIDATED: usize = 104;
const TWO_PHASE: usize = 128;
const PLUGIN: usize = 129;
const FAILOVER: usize = 194;

/// `sizeof(LogicalRewriteMappingData)`.
const MAPPING_ENTRY_BYTES: usize = 36;

/// A slot as PostgreSQL has saved it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Slot<'a> {
    /// Only lower-case letters, digits and underscores, so it is safe in a path.
    pub name: &'a str,
    /// Only logical slots are in the log.
    pub is_logical: bool,
    /// False for a temporary slot, and for one that is still being created. Both end with their server.
    pub is_persistent: bool,
    /// Where decoding begins. `None` if the slot is invalid, and so needs no WAL.
    pub restart_lsn: Option<Lsn>,
    /// The consumer has all commits up to here.
    pub confirmed_lsn: Lsn,
    /// The file `state`, followed by the snapshot.
    pub value: &'a [u8],
}

impl<'a> Slot<'a> {
    /// Reads the value of a slot.
    ///
    /// # Errors
    /// The value does not begin with a state file of PostgreSQL.
    pub fn parse(value: &'a [u8]) -> Result<Slot<'a>, MetadataError> {
        let state = Reader::new(value).take(STATE_BYTES)?;
        let mut fields = Reader::new(state);
        if [fields.u32()?, fields.u32()?, fields.u32()?] != [MAGIC, crc32c(0, &state[8..]), VERSION] {
            return Err(MetadataError::Record("the state of a replication slot is damaged"));
        }
        fields.skip(4)?;
        let name = fields.take(NAME_BYTES)?.split(|byte| *byte == 0).next().unwrap_or_default();
        let is_allowed = |byte: &u8| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'_');
        let name = str::from_utf8(name).ok().filter(|_| !name.is_empty() && name.iter().all(is_allowed));
        let name = name.ok_or(MetadataError::Record("no replication slot can have this name"))?;
        let (is_logical, is_persistent) = (fields.u32()? != 0, fields.u32()? == 0);
        fields.skip(8)?;
        let (restart_lsn, is_valid) = (Lsn(fields.u64()?), fields.u32()? == 0);
        let restart_lsn = (is_valid && restart_lsn.is_valid()).then_some(restart_lsn);
        fields.skip(4)?;
        Ok(Slot { name, is_logical, is_persistent, restart_lsn, confirmed_lsn: Lsn(fields.u64()?), value })
    }

    /// OID of the slot's database.
    pub fn database(&self) -> u32 {
        u32::from_le_bytes(core::array::from_fn(|at| self.value[DATABASE + at]))
    }

    /// Why the slot is invalid, in the words of `pg_replication_slots`. `None` for a valid slot, and for an unknown cause.
    pub fn invalidation_reason(&self) -> Option<&'static str> {
        // `ReplicationSlotInvalidationCause` (slot.h): 17 counts the causes, and 18 gives each one a bit.
        match u32::from_le_bytes(core::array::from_fn(|at| self.value[INVALIDATED + at])) {
            1 => Some("wal_removed"),
            2 => Some("rows_removed"),
            3 | 4 => Some("wal_level_insufficient"),
            8 => Some("idle_timeout"),
            _ => None,
        }
    }

    /// Name of the output plugin's library.
    pub fn plugin(&self) -> &'a [u8] {
        self.value[PLUGIN..][..NAME_BYTES].split(|byte| *byte == 0).next().unwrap_or_default()
    }

    /// The options `two_phase` and `failover`.
    pub fn options(&self) -> (bool, bool) {
        (self.value[TWO_PHASE] != 0, self.value[FAILOVER] != 0)
    }

    /// The number in the slot's key: FNV-1a of its name.
    pub fn number(&self) -> u64 {
        let mix = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01B3);
        self.name.bytes().fold(0xCBF2_9CE4_8422_2325, mix)
    }

    /// The file `pg_replslot/NAME/state`.
    pub fn state(&self) -> &'a [u8] {
        &self.value[..STATE_BYTES]
    }

    /// Name and contents of the file in `pg_logical/snapshots` for `restart_lsn`. A slot that has never advanced has none.
    pub fn snapshot(&self) -> Option<(String, &'a [u8])> {
        let (lsn, contents) = (self.restart_lsn?.0, &self.value[STATE_BYTES..]);
        (!contents.is_empty()).then(|| (format!("{:X}-{:X}.snap", lsn >> 32, lsn as u32), contents))
    }
}

/// The change in an `XLOG_NOOP` record; `None` if an extension has written it.
pub(crate) fn slot_change(record: &Record) -> Result<Option<Change<'_>>, MetadataError> {
    Ok(match record.main_data().split_at_checked(SAVED.len()) {
        Some((SAVED, value)) => Some(Change::SaveSlot(Slot::parse(value)?)),
        Some((DROPPED, value)) => Some(Change::DropSlot(Slot::parse(value)?.number())),
        _ => None,
    })
}

/// A part of a file in `pg_logical/mappings`, which says where `VACUUM FULL` or `CLUSTER` has moved rows of a catalog.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RewriteMapping<'a> {
    pub file_name: String,
    /// Where the rewrite began. Slots that restart behind it do not need the file (`CheckPointLogicalRewriteHeap`).
    pub begin: Lsn,
    /// Offset of `entries` in the file.
    pub offset: u64,
    pub entries: &'a [u8],
}

impl<'a> RewriteMapping<'a> {
    /// Whether a record is an `XLOG_HEAP2_REWRITE`.
    pub fn is_in(header: &RecordHeader) -> bool {
        header.rmgr == rmgr::HEAP2 && header.info & 0x70 == 0
    }

    /// Reads such a record (`xl_heap_rewrite_mapping`).
    ///
    /// # Errors
    /// Its data end too early.
    pub fn of(record: &'a Record) -> Result<RewriteMapping<'a>, MetadataError> {
        let mut main = Reader::new(record.main_data());
        let (mapped_xid, database, relation, _padding) = (main.u32()?, main.u32()?, main.u32()?, main.u32()?);
        let (offset, count, _padding, begin) = (main.u64()?, main.u32()?, main.u32()?, main.u64()?);
        let (high, low, xid) = (begin >> 32, begin as u32, record.info.xid);
        Ok(RewriteMapping {
            file_name: format!("map-{database:x}-{relation:x}-{high:X}_{low:X}-{mapped_xid:x}-{xid:x}"),
            begin: Lsn(begin),
            offset,
            entries: main.take(count as usize * MAPPING_ENTRY_BYTES)?,
        })
    }
}
