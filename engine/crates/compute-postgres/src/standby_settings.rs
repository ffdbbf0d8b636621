//! Finds the settings with which a server must be started higher than configured, and when that is no longer necessary.
//!
//! Pure. PostgreSQL refuses to replay a log with lower settings than its writer had (`CheckRequiredParameterValues`,
//! xlogrecovery.c), since its tables of transactions and locks could be too small for the log. A writer needs higher settings
//! only while there are prepared transactions or logical slots.

use std::collections::BTreeMap;

use pgformat::{ServerSettings, WalLevel};
use pgtypes::PgMajor;

/// Names of these settings, with the defaults of PostgreSQL or of the agent (`settings.rs`).
const COMPARED: [(&str, i32); 5] = [
    ("max_connections", 100),
    ("max_worker_processes", 8),
    ("max_wal_senders", 10),
    ("max_prepared_transactions", 0),
    ("max_locks_per_transaction", 64),
];

/// The values of a server, in the order of [`COMPARED`].
fn values(settings: &ServerSettings) -> [i32; 5] {
    [
        settings.max_connections,
        settings.max_worker_processes,
        settings.max_wal_senders,
        settings.max_prepared_transactions,
        settings.max_locks_per_transaction,
    ]
}

/// The configuration of a server.
#[derive(Clone, Copy, Debug)]
pub struct Configured<'a> {
    /// The parameters in the agent's configuration.
    pub user: &'a BTreeMap<String, String>,
    /// The texts of PGDATA's configuration files; later files override earlier ones. Files that these include are ignored.
    pub files: &'a [String],
}

impl Configured<'_> {
    /// The settings that are configured lower than `required` (in the order of [`COMPARED`]), with the required values.
    fn lower_than(&self, required: [i32; 5]) -> BTreeMap<String, i32> {
        COMPARED.into_iter().zip(required).filter_map(|(setting, required)| self.raise(setting, required)).collect()
    }

    /// The name and the required value of a setting, if it is configured lower.
    fn raise(&self, (name, default): (&str, i32), required: i32) -> Option<(String, i32)> {
        // PostgreSQL itself refuses a value that is not a number.
        let own = self.value(name).map_or(Some(default), |value| value.trim().parse().ok())?;
        (own < required).then(|| (name.to_owned(), required))
    }

    fn value(&self, name: &str) -> Option<&str> {
        self.parameter(name).or_else(|| self.files.iter().rev().find_map(|file| value_in(file, name)))
    }

    fn parameter(&self, name: &str) -> Option<&str> {
        self.user.iter().rfind(|(key, _)| key.eq_ignore_ascii_case(name)).map(|(_, value)| value.as_str())
    }
}

/// The settings with which a replica must be started higher than configured. `written` are the settings of servers that wrote the
/// log.
pub fn raised(written: &[ServerSettings], configured: Configured<'_>) -> BTreeMap<String, i32> {
    let highest = |index: usize| written.iter().map(|settings| values(settings)[index]).max().unwrap_or(0);
    configured.lower_than(std::array::from_fn(highest))
}

/// The settings that must be raised for a writer that starts with `count` prepared transactions. With less room for them and
/// their locks than the server had that prepared them, PostgreSQL does not start (`PrepareRedoAdd`, twophase.c;
/// `lock_twophase_recover`, lock.c), and no client could finish them.
pub fn raised_for_prepared(
    count: usize,
    written: &ServerSettings,
    configured: Configured<'_>,
) -> BTreeMap<String, i32> {
    if count == 0 {
        return BTreeMap::new();
    }
    let mut needed = *written;
    // A copy starts without workers, so that no scheduler runs in it. Further connections make as much room for locks.
    if configured.value("max_worker_processes") == Some("0") {
        needed.max_connections += std::mem::take(&mut needed.max_worker_processes);
    }
    raised(&[needed], configured)
}

/// The settings that must be raised for a writer that starts with `count` logical slots. PostgreSQL would not start
/// (`RestoreSlotFromDisk`, slot.c), and no client could drop them. `wal_level` has PostgreSQL's number for `logical`.
pub fn raised_for_slots(count: usize, configured: Configured<'_>) -> BTreeMap<String, i32> {
    // The agent always puts `wal_level` on the command line, so the files do not count.
    let is_logical = configured.parameter("wal_level").is_some_and(|level| level.eq_ignore_ascii_case("logical"));
    let level = (count > 0 && !is_logical).then(|| ("wal_level".to_owned(), WalLevel::Logical as i32));
    configured.raise(("max_replication_slots", 10), count as i32).into_iter().chain(level).collect()
}

/// The room for replication origins that 18 needs to have as much as 17, which takes it from `max_replication_slots`; `None` if it is
/// configured. With too little, PostgreSQL does not start (`StartupReplicationOrigin`, origin.c).
pub fn room_for_origins(major: PgMajor, configured: Configured<'_>) -> Option<(String, i32)> {
    const ORIGINS: &str = "max_active_replication_origins";
    let slots: i32 = configured.value("max_replication_slots")?.trim().parse().ok()?;
    (major >= PgMajor::V18 && slots > 10 && configured.value(ORIGINS).is_none()).then(|| (ORIGINS.to_owned(), slots))
}

/// The settings for the `pg_control` of a standby that begins at a shutdown checkpoint. Nothing from before the checkpoint has to
/// be replayed, and the next server logged its own settings right behind it. So the settings in [`COMPARED`] are taken from
/// `newest`, and the rest from `before`.
pub fn after_shutdown_checkpoint(before: ServerSettings, newest: ServerSettings) -> ServerSettings {
    ServerSettings {
        max_connections: newest.max_connections,
        max_worker_processes: newest.max_worker_processes,
        max_wal_senders: newest.max_wal_senders,
        max_prepared_transactions: newest.max_prepared_transactions,
        max_locks_per_transaction: newest.max_locks_per_transaction,
        ..before
    }
}

/// A setting with which the present replica was started higher than the next one would be, because the log needs less by now.
pub fn no_longer_needed<'a>(
    present: &'a BTreeMap<String, i32>,
    wanted: &BTreeMap<String, i32>,
) -> Option<(&'a str, i32)> {
    let is_outlived = |(name, value): &(&String, &i32)| wanted.get(*name).is_none_or(|wanted| wanted < *value);
    present.iter().find(is_outlived).map(|(name, value)| (name.as_str(), *value))
}

/// The last value of a setting in a configuration file. Lines have the form `name = value`; the equals sign and quotes are
/// optional.
fn value_in<'a>(file: &'a str, name: &str) -> Option<&'a str> {
    let value = |line: &'a str| {
        let line = line.split('#').next().unwrap_or_default().trim();
        let (key, value) = line.split_once(|c: char| c == '=' || c.is_ascii_whitespace())?;
        let value = value.trim_start().trim_start_matches('=').trim().trim_matches('\'');
        key.eq_ignore_ascii_case(name).then_some(value)
    };
    file.lines().rev().find_map(value)
}

#[cfg(test)]
mod tests {
    use pgformat::WalLevel;

    use super::*;

    fn written(max_connections: i32, max_locks_per_transaction: i32) -> ServerSettings {
        ServerSettings {
            wal_level: WalLevel::Replica,
            wal_log_hints: true,
            max_connections,
            max_worker_processes: 8,
            max_wal_senders: 10,
            max_prepared_transactions: 0,
            max_locks_per_transaction,
            track_commit_timestamp: false,
        }
    }

    #[test]
    fn settings_are_raised_to_the_highest_of_the_log() {
        let user = |value: &str| BTreeMap::from([("Max_Connections".to_owned(), value.to_owned())]);
        let file = |text: &str| vec!["max_connections = 400".to_owned(), text.to_owned()];
        let log = [written(300, 64), written(200, 64)];
        for (user, files, expected) in [
            (BTreeMap::new(), vec![], Some(300)),
            (user("50"), vec![], Some(300)),
            (user("300"), vec![], None),
            (user("50"), file(""), Some(300)),
            (BTreeMap::new(), file(""), None),
            (BTreeMap::new(), file("max_connections='20' # few\n#max_connections = 900"), Some(300)),
            (BTreeMap::new(), file("MAX_CONNECTIONS 500\nmax_connections_x = 1"), None),
        ] {
            let found = raised(&log, Configured { user: &user, files: &files });
            assert_eq!(expected, found.get("max_connections").copied(), "{user:?} {files:?}");
            assert_eq!(usize::from(expected.is_some()), found.len());
        }
    }

    #[test]
    fn origins_have_the_room_of_slots_unless_it_is_configured() {
        let user = BTreeMap::from([("max_replication_slots".to_owned(), "20".to_owned())]);
        let room = |major, file: &str| {
            room_for_origins(major, Configured { user: &user, files: &[file.to_owned()] }).map(|it| it.1)
        };
        assert_eq!((None, Some(20)), (room(PgMajor::V17, ""), room(PgMajor::V18, "")));
        assert_eq!(None, room(PgMajor::V18, "max_active_replication_origins = 5"));
    }

    /// With lower settings than those under which the transactions were prepared, PostgreSQL does not start: `maximum number of
    /// prepared transactions reached`, or `out of shared memory` for their locks.
    #[test]
    fn writer_has_room_for_its_prepared_transactions() {
        let user = BTreeMap::from([("max_locks_per_transaction".to_owned(), "64".to_owned())]);
        let written = ServerSettings { max_prepared_transactions: 3, ..written(100, 1024) };
        let of = |count| raised_for_prepared(count, &written, Configured { user: &user, files: &[] });
        assert_eq!(BTreeMap::new(), of(0));
        let expected = [("max_locks_per_transaction", 1024), ("max_prepared_transactions", 3)];
        assert_eq!(BTreeMap::from(expected.map(|(name, value)| (name.to_owned(), value))), of(1));
    }

    /// Regression: pglogical's workers ran in a new branch that had a prepared transaction.
    #[test]
    fn writer_without_workers_gets_none_for_its_prepared_transactions() {
        let user = BTreeMap::from([("max_worker_processes".to_owned(), "0".to_owned())]);
        let written = written(100, 64);
        let raised = raised_for_prepared(1, &written, Configured { user: &user, files: &[] });
        assert_eq!(BTreeMap::from([("max_connections".to_owned(), 108)]), raised);
    }

    /// Regression: `max_connections` was lowered from 200 to 50, but every server kept 200 for good: each checkpoint had the
    /// settings of the writer before.
    #[test]
    fn lowered_setting_applies_from_a_shutdown_checkpoint_on() {
        let behind = after_shutdown_checkpoint(
            ServerSettings { track_commit_timestamp: true, ..written(200, 64) },
            written(50, 64),
        );
        assert_eq!(ServerSettings { track_commit_timestamp: true, ..written(50, 64) }, behind);
    }

    #[test]
    fn raised_setting_is_outlived_when_the_log_needs_less() {
        let of = |value| BTreeMap::from([("max_connections".to_owned(), value)]);
        assert_eq!(Some(("max_connections", 200)), no_longer_needed(&of(200), &BTreeMap::new()));
        assert_eq!(Some(("max_connections", 200)), no_longer_needed(&of(200), &of(60)));
        assert_eq!([None, None], [no_longer_needed(&of(200), &of(200)), no_longer_needed(&of(200), &of(300))]);
        assert_eq!(None, no_longer_needed(&BTreeMap::new(), &of(60)));
    }
}
