//! `global/pg_control`: a reader with all of PostgreSQL's checks, and a writer.
//!
//! Source: `catalog/pg_control.h` and `ReadControlFile` (`access/transam/xlog.c`).

use pgtypes::{Lsn, PgMajor, PgTimeline, SystemId};
use thiserror::Error;
use wal::{crc32c, segment_bytes_valid};

use crate::{
    bytes::{i32_at, put, put_i32, put_u32, put_u64, u32_at, u64_at},
    checkpoint::{CHECKPOINT_BYTES, CheckPoint, WalLevel},
};

/// Bytes of the file (`PG_CONTROL_FILE_SIZE`): the data, then zeros.
pub const CONTROL_FILE_BYTES: usize = 8192;
/// Bytes of the data, which is all that PostgreSQL reads (`sizeof(ControlFileData)`).
pub const CONTROL_DATA_BYTES: usize = 296;

const CHECKPOINT_OFFSET: usize = 40;
const NONCE_BYTES: usize = 32;
/// `FLOATFORMAT_VALUE`: reads differently on a machine with another floating-point format.
const FLOAT_FORMAT: f64 = 1_234_567.0;

/// What differs in the files of different majors.
struct Layout {
    /// `PG_CONTROL_VERSION`, the same in all minor releases.
    version: u32,
    /// Offsets.
    char_is_signed: Option<usize>,
    nonce: usize,
    crc: usize,
}

const fn layout(major: PgMajor) -> Layout {
    match major {
        PgMajor::V17 => Layout { version: 1700, char_is_signed: None, nonce: 256, crc: 288 },
        PgMajor::V18 => Layout { version: 1800, char_is_signed: Some(256), nonce: 257, crc: 292 },
    }
}

/// What the server was doing when it last wrote the file (`DBState`).
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum DatabaseState {
    /// Set by `initdb`'s bootstrap only: no server that ran has left it.
    StartingUp = 0,
    /// Shut down cleanly: the checkpoint is the last record.
    ShutDown = 1,
    /// A standby shut down cleanly.
    ShutDownInRecovery = 2,
    /// Stopped while it was shutting down.
    ShuttingDown = 3,
    /// In crash recovery, or stopped during it.
    InCrashRecovery = 4,
    /// A standby, or a restore from an archive.
    InArchiveRecovery = 5,
    /// Running, or stopped without a shutdown.
    InProduction = 6,
}

impl DatabaseState {
    const ALL: [DatabaseState; 7] = [
        DatabaseState::StartingUp,
        DatabaseState::ShutDown,
        DatabaseState::ShutDownInRecovery,
        DatabaseState::ShuttingDown,
        DatabaseState::InCrashRecovery,
        DatabaseState::InArchiveRecovery,
        DatabaseState::InProduction,
    ];
}

/// Settings of the primary that a standby compares with its own.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ServerSettings {
    pub wal_level: WalLevel,
    pub wal_log_hints: bool,
    pub max_connections: i32,
    pub max_worker_processes: i32,
    pub max_wal_senders: i32,
    pub max_prepared_transactions: i32,
    pub max_locks_per_transaction: i32,
    pub track_commit_timestamp: bool,
}

/// Contents of `pg_control`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ControlFile {
    pub major: PgMajor,
    pub system_id: SystemId,
    /// Format of the system catalogs (`CATALOG_VERSION_NO`).
    pub catalog_version: u32,
    pub state: DatabaseState,
    /// When PostgreSQL wrote the file, seconds since 1970 (`pg_time_t`).
    pub time: i64,
    /// Start of the last checkpoint record.
    pub checkpoint_lsn: Lsn,
    pub checkpoint: CheckPoint,
    /// Counter that stands in for LSNs on pages of unlogged relations.
    pub unlogged_lsn: Lsn,
    /// Position that recovery must reach before the data is consistent; invalid when not in archive recovery.
    pub min_recovery_point: Lsn,
    /// Timeline of `min_recovery_point`.
    pub min_recovery_timeline: PgTimeline,
    /// Redo position of the base backup that is being recovered; invalid without one, or when recovery has reached the backup's
    /// end.
    pub backup_start: Lsn,
    /// End of a base backup that was taken from a standby.
    pub backup_end: Lsn,
    /// Whether recovery has to meet the record that ends the backup.
    pub backup_end_required: bool,
    /// Settings at the server's last start.
    pub settings: ServerSettings,
    /// Blocks of 8 KiB in one segment file of a relation.
    pub relation_segment_blocks: u32,
    pub segment_bytes: u32,
    /// Bytes of an identifier (`NAMEDATALEN`), terminator included.
    pub name_bytes: u32,
    /// Columns that an index may have.
    pub index_columns_max: u32,
    /// Bytes of one chunk of an out-of-line (TOAST) value.
    pub toast_chunk_bytes: u32,
    /// Bytes of one chunk of a large object.
    pub large_object_chunk_bytes: u32,
    /// Whether functions pass 8-byte numbers by value.
    pub float8_by_value: bool,
    /// Version of data checksums, 0 when they are off.
    pub data_checksum_version: u32,
    /// Whether indexes order `char` as a signed type, as on the machine that made the database. 17 does not store it: false.
    pub char_is_signed: bool,
    /// Random bytes with which PostgreSQL answers logins of unknown users, so that clients cannot tell which users exist.
    pub mock_authentication_nonce: [u8; 32],
}

/// The bytes are no `pg_control` of a supported major, or the server was built with options that this engine does not support.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
pub enum ControlError {
    #[error("pg_control has {0} bytes, expected {CONTROL_FILE_BYTES}")]
    TooShort(usize),
    /// Another major version wrote the file, or a machine of other endianness.
    #[error("pg_control is of version {0}, expected that of a supported PostgreSQL on a little-endian machine")]
    Version(u32),
    #[error("pg_control's checksum is {stored:08X}, expected {computed:08X}")]
    Crc { stored: u32, computed: u32 },
    #[error("pg_control has unknown state {0}")]
    State(u32),
    #[error("pg_control has unknown wal_level {0}")]
    WalLevel(i32),
    /// PostgreSQL was built with other options, or for another machine.
    #[error("pg_control: {what} is {found}, expected {expected}")]
    Build {
        /// Name of the option.
        what: &'static str,
        /// Its value in the file.
        found: u32,
        /// The only value that this engine supports.
        expected: u32,
    },
    /// A machine with another floating-point format wrote the file: `FLOATFORMAT_VALUE` reads differently.
    #[error("pg_control is of a machine with another floating-point format")]
    FloatFormat,
    /// Not a power of two between 1 MiB and 1 GiB.
    #[error("pg_control has invalid WAL segment size {0}")]
    SegmentSize(u32),
}

impl ControlFile {
    /// Reads the file.
    ///
    /// # Errors
    /// Checked in PostgreSQL's order: version before checksum, so that the error for a file of another version names the version.
    pub fn parse(file: &[u8]) -> Result<ControlFile, ControlError> {
        let Some((bytes, _)) = file.split_first_chunk::<CONTROL_DATA_BYTES>() else {
            return Err(ControlError::TooShort(file.len()));
        };
        let version = u32_at(bytes, 8);
        let major = PgMajor::ALL.into_iter().find(|major| layout(*major).version == version);
        let major = major.ok_or(ControlError::Version(version))?;
        let at = layout(major);
        let (stored, computed) = (u32_at(bytes, at.crc), crc32c(0, &bytes[..at.crc]));
        if stored != computed {
            return Err(ControlError::Crc { stored, computed });
        }
        for (what, at, expected) in
            [("maximum alignment", 204, 8), ("block size", 216, 8192), ("WAL page size", 224, 8192)]
        {
            let found = u32_at(bytes, at);
            if found != expected {
                return Err(ControlError::Build { what, found, expected });
            }
        }
        if f64::from_bits(u64_at(bytes, 208)) != FLOAT_FORMAT {
            return Err(ControlError::FloatFormat);
        }
        let segment_bytes = u32_at(bytes, 228);
        if !segment_bytes_valid(u64::from(segment_bytes)) {
            return Err(ControlError::SegmentSize(segment_bytes));
        }
        let state = u32_at(bytes, 16);
        let wal_level = |number| WalLevel::from_number(number).ok_or(ControlError::WalLevel(number));
        let mut checkpoint = [0; CHECKPOINT_BYTES];
        checkpoint.copy_from_slice(&bytes[CHECKPOINT_OFFSET..CHECKPOINT_OFFSET + CHECKPOINT_BYTES]);
        let mut nonce = [0; NONCE_BYTES];
        nonce.copy_from_slice(&bytes[at.nonce..][..NONCE_BYTES]);

        Ok(ControlFile {
            major,
            system_id: SystemId(u64_at(bytes, 0)),
            catalog_version: u32_at(bytes, 12),
            state: DatabaseState::ALL.get(state as usize).copied().ok_or(ControlError::State(state))?,
            time: u64_at(bytes, 24) as i64,
            checkpoint_lsn: Lsn(u64_at(bytes, 32)),
            checkpoint: CheckPoint::parse(&checkpoint).map_err(ControlError::WalLevel)?,
            unlogged_lsn: Lsn(u64_at(bytes, 128)),
            min_recovery_point: Lsn(u64_at(bytes, 136)),
            min_recovery_timeline: PgTimeline(u32_at(bytes, 144)),
            backup_start: Lsn(u64_at(bytes, 152)),
            backup_end: Lsn(u64_at(bytes, 160)),
            backup_end_required: bytes[168] != 0,
            settings: ServerSettings {
                wal_level: wal_level(i32_at(bytes, 172))?,
                wal_log_hints: bytes[176] != 0,
                max_connections: i32_at(bytes, 180),
                max_worker_processes: i32_at(bytes, 184),
                max_wal_senders: i32_at(bytes, 188),
                max_prepared_transactions: i32_at(bytes, 192),
                max_locks_per_transaction: i32_at(bytes, 196),
                track_commit_timestamp: bytes[200] != 0,
            },
            relation_segment_blocks: u32_at(bytes, 220),
            segment_bytes,
            name_bytes: u32_at(bytes, 232),
            index_columns_max: u32_at(bytes, 236),
            toast_chunk_bytes: u32_at(bytes, 240),
            large_object_chunk_bytes: u32_at(bytes, 244),
            float8_by_value: bytes[248] != 0,
            data_checksum_version: u32_at(bytes, 252),
            char_is_signed: at.char_is_signed.is_some_and(|at| bytes[at] != 0),
            mock_authentication_nonce: nonce,
        })
    }

    /// The whole file in PostgreSQL's layout, checksum included; padding is zero.
    pub fn to_bytes(&self) -> [u8; CONTROL_FILE_BYTES] {
        let mut file = [0; CONTROL_FILE_BYTES];
        let (bytes, at) = (&mut file[..], layout(self.major));
        put_u64(bytes, 0, self.system_id.0);
        put_u32(bytes, 8, at.version);
        put_u32(bytes, 12, self.catalog_version);
        put_u32(bytes, 16, self.state as u32);
        put_u64(bytes, 24, self.time as u64);
        put_u64(bytes, 32, self.checkpoint_lsn.0);
        put(bytes, CHECKPOINT_OFFSET, &self.checkpoint.to_bytes());
        put_u64(bytes, 128, self.unlogged_lsn.0);
        put_u64(bytes, 136, self.min_recovery_point.0);
        put_u32(bytes, 144, self.min_recovery_timeline.0);
        put_u64(bytes, 152, self.backup_start.0);
        put_u64(bytes, 160, self.backup_end.0);
        bytes[168] = u8::from(self.backup_end_required);
        put_i32(bytes, 172, self.settings.wal_level as i32);
        bytes[176] = u8::from(self.settings.wal_log_hints);
        put_i32(bytes, 180, self.settings.max_connections);
        put_i32(bytes, 184, self.settings.max_worker_processes);
        put_i32(bytes, 188, self.settings.max_wal_senders);
        put_i32(bytes, 192, self.settings.max_prepared_transactions);
        put_i32(bytes, 196, self.settings.max_locks_per_transaction);
        bytes[200] = u8::from(self.settings.track_commit_timestamp);
        put_u32(bytes, 204, 8);
        put_u64(bytes, 208, FLOAT_FORMAT.to_bits());
        put_u32(bytes, 216, 8192);
        put_u32(bytes, 220, self.relation_segment_blocks);
        put_u32(bytes, 224, 8192);
        put_u32(bytes, 228, self.segment_bytes);
        put_u32(bytes, 232, self.name_bytes);
        put_u32(bytes, 236, self.index_columns_max);
        put_u32(bytes, 240, self.toast_chunk_bytes);
        put_u32(bytes, 244, self.large_object_chunk_bytes);
        bytes[248] = u8::from(self.float8_by_value);
        put_u32(bytes, 252, self.data_checksum_version);
        if let Some(at) = at.char_is_signed {
            bytes[at] = u8::from(self.char_is_signed);
        }
        put(bytes, at.nonce, &self.mock_authentication_nonce);
        let crc = crc32c(0, &bytes[..at.crc]);
        put_u32(bytes, at.crc, crc);
        file
    }
}
