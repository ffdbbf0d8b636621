//! Copies of the agent's certificates for PostgreSQL's WAL receiver. PostgreSQL's user may not read the agent's key, and libpq
//! accepts only a key that belongs to the user itself.
//!
//! A WAL receiver reads the files whenever it connects. A connection may outlive the certificate that it began with.

use std::{
    fs,
    path::Path,
    time::{Duration, Instant},
};

use compute_postgres::{
    Stamp,
    restore::{self, RestoreError},
    stamp,
};
use identity::TlsFiles;

use super::Agent;

/// How often a running replica checks for renewed certificates. They arrive months before the old ones expire.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// The versions of the certificates that a running replica has copies of.
pub(super) struct CopiedCertificates {
    stamps: [Option<Stamp>; 3],
    checked_at: Instant,
}

impl CopiedCertificates {
    /// Creates the state for a replica that was just started. The first check copies the files once more, since they may have
    /// changed during the start.
    pub(super) fn new() -> Self {
        Self { stamps: [None; 3], checked_at: Instant::now() }
    }
}

impl Agent {
    /// Copies CA, certificate and key; returns the paths of the copies, relative to PGDATA. The WAL receiver cuts its connection
    /// string after 1,023 bytes (`MAXCONNINFO`, walreceiver.h), which three whole paths can exceed.
    ///
    /// # Errors
    /// A file cannot be read or written.
    pub(super) fn copy_certificates(&self, files: &TlsFiles) -> Result<[String; 3], RestoreError> {
        let user = self.settings.user.as_ref();
        let directory = self.data_dir.postgres_tls();
        restore::make_user_directory(&directory, 0o700, user)?;
        let from_pgdata = Path::new("..").join(directory.file_name().expect("it lies beside PGDATA"));
        let copy = |path: &Path, name: &str| -> Result<String, RestoreError> {
            let contents = fs::read(path).map_err(|source| RestoreError::Io { path: path.to_owned(), source })?;
            restore::replace_as_user(&directory.join(name), &contents, user)?;
            Ok(from_pgdata.join(name).display().to_string())
        };
        Ok([copy(&files.ca, "ca.pem")?, copy(&files.certificate, "certificate.pem")?, copy(&files.key, "key.pem")?])
    }

    /// Copies renewed certificates. If that fails, the next check tries again.
    pub(super) fn follow_certificates(&self, copied: &mut CopiedCertificates) {
        if copied.checked_at.elapsed() < POLL_INTERVAL {
            return;
        }
        copied.checked_at = Instant::now();
        let Some(files) = self.settings.config.tls_files() else { return };
        // Read the stamps before the files: if a file changes meanwhile, as in the middle of a renewal, the next check sees it.
        let seen = [&files.ca, &files.certificate, &files.key].map(|path| stamp(path).ok().flatten());
        if seen == copied.stamps {
            return;
        }
        match self.copy_certificates(&files) {
            Ok(_) => copied.stamps = seen,
            Err(error) => tracing::warn!("the WAL receiver does not have the renewed certificates yet: {error}"),
        }
    }
}
