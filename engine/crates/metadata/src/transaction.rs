//! Records that commit or abort transactions.

use pgtypes::{Lsn, PgMajor};
use wal::{Record, rmgr, xact_info};

use crate::{
    MetadataError,
    reader::{Reader, u32s},
};

/// Flags of `xl_xact_xinfo`.
mod xinfo {
    pub const DBINFO: u32 = 1 << 0;
    pub const SUBXACTS: u32 = 1 << 1;
    pub const RELATIONS: u32 = 1 << 2;
    pub const INVALIDATIONS: u32 = 1 << 3;
    pub const TWO_PHASE: u32 = 1 << 4;
    pub const ORIGIN: u32 = 1 << 5;
    pub const GID: u32 = 1 << 7;
    pub const DROPPED_STATISTICS: u32 = 1 << 8;
}

/// Flag of records that list subtransactions.
pub(crate) const HAS_SUBXACTS: u32 = xinfo::SUBXACTS;

const LOCATOR_BYTES: usize = 12;
const INVALIDATION_BYTES: usize = 16;
/// `SHAREDINVALRELCACHE_ID`, the first byte of a message that goes on with a database and a relation (`storage/sinval.h`).
const RELATION_INVALIDATION: u8 = 0xFE;
/// Lower ids are reserved (`FirstNormalTransactionId`).
pub(crate) const FIRST_NORMAL_XID: u32 = 3;

/// `sizeof(xl_xact_stats_item)`.
const fn statistics_bytes(major: PgMajor) -> usize {
    match major {
        PgMajor::V17 => 12,
        PgMajor::V18 => 16,
    }
}

/// A commit or an abort.
#[derive(Clone, Copy, Debug)]
pub struct Ending<'a> {
    pub committed: bool,
    /// The transaction, or the subtransaction that was rolled back alone.
    pub xid: u32,
    subtransactions: &'a [u8],
    invalidations: &'a [u8],
    /// OID of its database. With `wal_level = logical` every commit names it.
    pub database: Option<u32>,
    /// Whether the transaction had been prepared.
    pub prepared: bool,
    /// Whether the record lists files of relations to remove.
    pub removes_files: bool,
    /// When the transaction ended on this server, in microseconds since 2000-01-01 UTC.
    pub ended_at: u64,
    /// The time that `pg_commit_ts` stores: the replication origin's if there is one.
    pub time: u64,
    /// Number of the replication origin, 0 for none.
    pub origin: u16,
    /// Position in the replication origin's log.
    pub origin_lsn: Option<Lsn>,
}

impl<'a> Ending<'a> {
    /// Reads a commit or abort record; `None` for other records.
    ///
    /// # Errors
    /// The record's data do not have the layout of its kind.
    pub fn of(record: &'a Record) -> Result<Option<Ending<'a>>, MetadataError> {
        if record.info.rmgr != rmgr::XACT {
            return Ok(None);
        }
        let (committed, prepared) = match record.info.info & xact_info::OPERATION_MASK {
            xact_info::COMMIT => (true, false),
            xact_info::COMMIT_PREPARED => (true, true),
            xact_info::ABORT => (false, false),
            xact_info::ABORT_PREPARED => (false, true),
            _ => return Ok(None),
        };
        let mut main = Reader::new(record.main_data());
        let ended_at = main.u64()?;
        let mut ending = Ending {
            committed,
            xid: record.info.xid,
            subtransactions: &[],
            invalidations: &[],
            database: None,
            prepared,
            removes_files: false,
            ended_at,
            time: ended_at,
            origin: record.origin.unwrap_or(0),
            origin_lsn: None,
        };
        let flags = if record.info.info & xact_info::HAS_INFO != 0 { main.u32()? } else { 0 };
        if flags & xinfo::DBINFO != 0 {
            ending.database = Some(main.u32()?);
            main.skip(4)?;
        }
        if flags & xinfo::SUBXACTS != 0 {
            let count = main.u32()? as usize;
            ending.subtransactions = main.take(count.saturating_mul(4))?;
        }
        if flags & xinfo::RELATIONS != 0 {
            ending.removes_files = true;
            main.skip_array(LOCATOR_BYTES)?;
        }
        if flags & xinfo::DROPPED_STATISTICS != 0 {
            main.skip_array(statistics_bytes(record.info.major))?;
        }
        if committed && flags & xinfo::INVALIDATIONS != 0 {
            let count = main.u32()? as usize;
            ending.invalidations = main.take(count.saturating_mul(INVALIDATION_BYTES))?;
        }
        if flags & xinfo::TWO_PHASE != 0 {
            ending.xid = main.u32()?;
            if flags & xinfo::GID != 0 {
                main.skip_string()?;
            }
        }
        if flags & xinfo::ORIGIN != 0 {
            ending.origin_lsn = Some(Lsn(main.u64()?));
            ending.time = main.u64()?;
        }
        Ok(Some(ending))
    }

    /// Ids of the transaction and its subtransactions, in ascending order as PostgreSQL assigned them.
    pub fn xids(&self) -> impl Iterator<Item = u32> + use<'a> {
        let all = core::iter::once(self.xid).chain(u32s(self.subtransactions));
        all.filter(|xid| *xid >= FIRST_NORMAL_XID)
    }

    /// Ids of the subtransactions.
    pub fn subtransactions(&self) -> impl Iterator<Item = u32> + use<'a> {
        u32s(self.subtransactions)
    }

    /// OIDs of the relations, in any database, whose definition or file a commit may have changed.
    pub fn invalidated_relations(&self) -> impl Iterator<Item = u32> + use<'a> {
        let messages = self.invalidations.as_chunks::<INVALIDATION_BYTES>().0.iter();
        messages.filter(|message| message[0] == RELATION_INVALIDATION).filter_map(|message| u32s(message).nth(2))
    }

    /// The id that was assigned last.
    pub fn newest_xid(&self) -> u32 {
        u32s(self.subtransactions).next_back().unwrap_or(self.xid)
    }
}
