//! Follows the agent's configuration file, which the operator may write again while the agent runs.
//!
//! The agent follows the list of safekeepers, since they are replaced one by one, and the settings that PostgreSQL can change
//! while it runs. All else but the time for which a replica keeps WAL applies from the agent's next start.

use std::{
    collections::BTreeMap,
    fs,
    time::{Duration, Instant},
};

use compute_cache::disk_bytes;
use compute_postgres::{
    Postgres, Stamp, program, restore,
    settings::{self, CheckedSettings},
    stamp,
};
use sha2::{Digest, Sha256};

use super::{Agent, AttemptError, wal_closing::KEEP_MS};
use crate::config::Config;

/// Pause before settings are written again after a failure. Without it the next attempt would wait for a change of the file,
/// perhaps for months.
const WRITE_RETRY_PAUSE: Duration = Duration::from_secs(5);

/// How far the agent has followed the file.
#[derive(Default)]
pub(super) struct FollowedSettings {
    /// The file's stamp when it was last read.
    stamp: Option<Stamp>,
    /// The settings that PostgreSQL has last checked.
    asked: BTreeMap<String, String>,
    /// `asked` when the settings file was last written.
    written: Option<BTreeMap<String, String>>,
    /// The checked settings that PostgreSQL accepts.
    accepted: BTreeMap<String, String>,
    /// The checked settings that PostgreSQL refuses, each with the reason.
    refused: BTreeMap<String, String>,
    /// When to try again after settings could not be written.
    again: Option<Instant>,
    /// The stamp of `hba_file` when it was last read.
    hba_stamp: Option<Stamp>,
    /// The SHA-256 of `hba_file`, in hexadecimal; `None` if it cannot be read.
    hba_sha256: Option<String>,
    /// Whether settings or access rules have changed since the status last showed them.
    is_unreported: bool,
    /// The command line of PostgreSQL's last start.
    pub(super) arguments: Vec<String>,
}

impl Agent {
    /// Reads the configuration file, and takes over its safekeepers, its reloadable settings and [`KEEP_MS`]. A file that cannot
    /// be read changes nothing.
    pub(super) fn reread_configuration(&mut self) {
        let Some(file) = &self.settings.config.file else { return };
        match Config::load(file) {
            Ok(mut found) => {
                let known = &mut self.settings.config;
                if found.safekeepers != known.safekeepers {
                    let members: Vec<u32> = found.safekeepers.iter().map(|one| one.member.0).collect();
                    tracing::info!(?members, "the configuration file names other safekeepers");
                    known.safekeepers = found.safekeepers;
                }
                known.postgres.reloadable = found.postgres.reloadable;
                known.postgres.parameters.extend(found.postgres.parameters.remove_entry(KEEP_MS));
                self.publish_safekeepers();
            }
            // The file may be half written, or made for a newer program: the next check or the next start says more.
            Err(error) => tracing::info!(%error, "safekeepers and settings stay those that are known"),
        }
    }

    /// While PostgreSQL runs: gives it the settings of a changed configuration file.
    ///
    /// The status shows settings and access rules only after PostgreSQL was told to read them: commands wait for that.
    pub(super) fn follow_settings(&mut self, postgres: &Postgres) {
        self.write_changed_settings();
        self.read_changed_hba();
        if self.followed.is_unreported && !postgres.is_reload_due() {
            self.followed.is_unreported = false;
            // Set all under one lock: no reader of the status may see the followed settings without the refused ones.
            let mut fields = self.status.fields();
            fields.followed_settings.clone_from(&self.followed.written);
            fields.refused_settings.clone_from(&self.followed.refused);
            fields.hba_sha256.clone_from(&self.followed.hba_sha256);
        }
    }

    fn read_changed_hba(&mut self) {
        let Some(file) = &self.settings.config.postgres.hba_file else { return };
        let seen = stamp(file).ok().flatten();
        if seen != self.followed.hba_stamp {
            self.followed.hba_stamp = seen;
            // PostgreSQL logs why it cannot read the file.
            let digest = fs::read(file).ok().map(Sha256::digest);
            self.followed.hba_sha256 = digest.map(|digest| digest.iter().map(|byte| format!("{byte:02x}")).collect());
            self.followed.is_unreported = true;
        }
    }

    fn write_changed_settings(&mut self) {
        let seen = self.settings.config.file.as_deref().and_then(|file| stamp(file).ok().flatten());
        let is_due = self.followed.again.is_some_and(|again| again <= Instant::now());
        if seen == self.followed.stamp && !is_due {
            return;
        }
        // Read the stamp before the file: if the file changes meanwhile, the next check sees it.
        self.followed.stamp = seen;
        self.reread_configuration();
        if self.settings.config.postgres.reloadable == self.followed.asked && !is_due {
            return;
        }
        self.followed.again = None;
        if let Err(error) = self.write_settings() {
            tracing::warn!("PostgreSQL does not have its changed settings yet: {error}");
            self.followed.again = Some(Instant::now() + WRITE_RETRY_PAUSE);
        }
    }

    /// Writes the settings file that PostgreSQL reads at its start and whenever the file changes (`Launch::watched`). Leaves out
    /// the settings that PostgreSQL refuses: a running server would ignore them, but the next start would fail.
    pub(super) fn write_settings(&mut self) -> Result<(), AttemptError> {
        let config = &self.settings.config.postgres;
        if config.reloadable != self.followed.asked {
            let executable = config.bin_dir.join("postgres");
            let mut given = config.reloadable.clone();
            let mut checked = CheckedSettings::default();
            for (name, missing) in program::remove_missing_libraries(&executable, &self.data_dir.pgdata(), &mut given) {
                let missing: Vec<_> = missing.iter().map(|library| format!("{library:?}")).collect();
                let why = format!("there is no library {}, so only the others are loaded", missing.join(" or "));
                checked.refused.insert(name.to_owned(), why);
            }
            checked.add(&Vec::from_iter(given), &|some| program::refusal_reason(&executable, some))?;
            for (name, why) in &checked.refused {
                tracing::warn!(name, why, "PostgreSQL does not accept a setting, and runs without it");
            }
            self.followed.asked.clone_from(&config.reloadable);
            self.followed.accepted = checked.accepted;
            self.followed.refused = checked.refused;
        }
        let path = self.data_dir.pgdata().join(settings::FILE);
        let [included, _] = self.configuration_files();
        let (arguments, lag_bytes) = (&self.followed.arguments, self.settings.config.backpressure.durable_lag_bytes);
        let slot_bytes = self.settings.budgets.map_or(lag_bytes, |budgets| lag_bytes.min(budgets.slot_bytes_max()));
        let text = settings::slot_limit(arguments, slot_bytes, disk_bytes(&self.data_dir.pgdata())?)
            + &settings::file(&self.followed.accepted, arguments, &included, self.settings.has_lz4);
        restore::replace_as_user(&path, text.as_bytes(), self.settings.user.as_ref())?;
        self.followed.written = Some(self.followed.asked.clone());
        self.followed.is_unreported = true;
        Ok(())
    }
}
