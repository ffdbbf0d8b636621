//! Finds out which files of PGDATA have changed that are in no WAL, but that a cold start on another disk needs.
//!
//! The page service keeps them beside the pages (*advisory* state). This module does not know how they get there.

use std::{
    collections::BTreeMap,
    fs, io,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use backup::{CONFIGURATION_FILES, STATISTICS_FILES, SmallFile, StatisticsFile, UnloggedNote, password_history};
use compute_postgres::{FileRights, Stamp, User, drained_slots, stamp};
use wal::crc32c;
use wire::page::ADVISORY_BYTES_MAX;

/// How often the password history is read although its stamp is the same. credcheck writes it through `mmap`, which does not always
/// change the stamp.
const HISTORY_INTERVAL: Duration = Duration::from_secs(5);

/// A file whose present version the page service does not have.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ChangedFile {
    /// Path relative to PGDATA.
    pub name: &'static str,
    pub contents: Vec<u8>,
    /// `None` if PGDATA does not have the file.
    stamp: Option<Stamp>,
}

impl ChangedFile {
    /// The file with this note, which exists only in the page service.
    pub fn of_unlogged(note: &UnloggedNote) -> Self {
        Self { name: UnloggedNote::PATH, contents: note.to_bytes(), stamp: None }
    }

    /// Whether the page service is to remove the file.
    pub fn is_removal(&self) -> bool {
        self.stamp.is_none() && self.contents.is_empty()
    }
}

/// The version of a file that the page service has.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Kept {
    stamp: Stamp,
    checksum: u32,
    bytes: usize,
}

/// The advisory files of one PGDATA, and what the page service has of them.
pub struct AdvisoryFiles {
    pgdata: PathBuf,
    user: Option<User>,
    kept: BTreeMap<&'static str, Kept>,
    /// What the page service has from an earlier stop. Statistics must not come back after a crash of this writer, and the note of
    /// unlogged relations would keep their scratch objects for ever.
    outdated: Vec<&'static str>,
    /// The password history as it was last read, if nothing was left to upload then.
    history: Option<(Kept, Instant)>,
}

impl AdvisoryFiles {
    /// Creates the state for a PGDATA that was just made from the page service's files, so nothing has changed yet. PostgreSQL
    /// runs as `user`.
    ///
    /// # Errors
    /// A file cannot be read.
    pub fn after_cold_start(pgdata: &Path, user: Option<&User>) -> io::Result<Self> {
        let mut outdated = Vec::new();
        for statistics in &STATISTICS_FILES {
            match stamp(&pgdata.join(statistics.path()))? {
                Some(found) if found.bytes > ADVISORY_BYTES_MAX as u64 => outdated.extend(statistics.parts),
                Some(_) => outdated.push(statistics.path()),
                None => {}
            }
        }
        outdated.extend(stamp(&pgdata.join(UnloggedNote::PATH))?.map(|_| UnloggedNote::PATH));
        let mut files =
            Self { pgdata: pgdata.to_owned(), user: user.cloned(), kept: BTreeMap::new(), outdated, history: None };
        for file in files.changed()?.into_iter().chain(files.changed_history(Duration::ZERO)?) {
            files.mark_uploaded(&file);
        }
        Ok(files)
    }

    /// Whether the page service has the statistics of an earlier stop.
    pub fn has_statistics(&self) -> bool {
        self.outdated.contains(&STATISTICS_FILES[0].path())
    }

    /// Configuration files and the password history, if they changed since the page service got them, and empty files in place of
    /// outdated statistics. Mostly costs one `stat` for each unchanged file.
    ///
    /// # Errors
    /// A file cannot be read.
    pub fn changed_configuration(&mut self) -> io::Result<Vec<ChangedFile>> {
        self.changed_with_history(HISTORY_INTERVAL)
    }

    fn changed_with_history(&mut self, interval: Duration) -> io::Result<Vec<ChangedFile>> {
        let mut changed = self.changed()?;
        changed.extend(self.outdated.iter().map(|name| ChangedFile { name, contents: Vec::new(), stamp: None }));
        changed.extend(self.changed_history(interval)?);
        Ok(changed)
    }

    /// credcheck's password history, if it differs from the page service's. `interval`: how long an unchanged stamp is trusted.
    fn changed_history(&mut self, interval: Duration) -> io::Result<Option<ChangedFile>> {
        let (_rights, path) = (FileRights::of(self.user.as_ref())?, self.pgdata.join(password_history::PATH));
        let name = password_history::PACKED;
        let Some(stamp) = stamp(&path)? else {
            self.history = None;
            return Ok(self.kept.contains_key(name).then_some(ChangedFile { name, contents: Vec::new(), stamp: None }));
        };
        if self.history.is_some_and(|(last, read_at)| last.stamp == stamp && read_at.elapsed() < interval) {
            return Ok(None);
        }
        let is_too_long = stamp.bytes > password_history::BYTES_MAX;
        let read = || if is_too_long { Ok(Some(Vec::new())) } else { read_if_there(&path) };
        let Some(contents) = read()? else { return Ok(None) };
        let found = Kept { stamp, checksum: crc32c(0, &contents), bytes: contents.len() };
        let is_found = |other: &Kept| (other.checksum, other.bytes) == (found.checksum, found.bytes);
        if !self.history.is_some_and(|(last, _)| is_found(&last)) {
            // A change during the read could mix two states. Two equal reads give one state, such as a crash would leave.
            if read()?.as_ref() != Some(&contents) {
                return Ok(None);
            }
            match password_history::pack(&contents).filter(|_| !is_too_long) {
                None => warn_of_length(password_history::PATH, stamp.bytes),
                Some(packed) if self.kept.get(name).is_some_and(|kept| kept.checksum == crc32c(0, &packed)) => {}
                Some(contents) => {
                    self.history = None;
                    return Ok(Some(ChangedFile { name, contents, stamp: Some(stamp) }));
                }
            }
        }
        self.history = Some((found, Instant::now()));
        Ok(None)
    }

    /// After a clean stop: the changed configuration files, the statistics, and the drained slots.
    ///
    /// # Errors
    /// A file cannot be read.
    pub fn changed_at_stop(&mut self) -> io::Result<Vec<ChangedFile>> {
        let mut changed = self.changed_with_history(Duration::ZERO)?;
        for statistics in &STATISTICS_FILES {
            changed.extend(self.parts_of(statistics)?);
        }
        match self.drained_slots() {
            Ok(file) => changed.extend(file),
            // Only an upgrade needs the file, and it refuses to go on without it.
            Err(error) => tracing::info!(%error, "no logical slot counts as drained"),
        }
        Ok(changed)
    }

    fn parts_of(&self, statistics: &StatisticsFile) -> io::Result<Vec<ChangedFile>> {
        let (_rights, path) = (FileRights::of(self.user.as_ref())?, self.pgdata.join(statistics.path()));
        let Some(stamp) = stamp(&path)? else { return Ok(Vec::new()) };
        let contents = (stamp.bytes <= StatisticsFile::BYTES_MAX as u64).then(|| fs::read(&path)).transpose()?;
        let Some(parts) = contents.and_then(|contents| statistics.pack(contents)) else {
            warn_of_length(statistics.path(), stamp.bytes);
            return Ok(Vec::new());
        };
        Ok(parts.into_iter().map(|(name, contents)| ChangedFile { name, contents, stamp: Some(stamp) }).collect())
    }

    fn drained_slots(&self) -> io::Result<Option<ChangedFile>> {
        let (_rights, path) = (FileRights::of(self.user.as_ref())?, self.pgdata.join(drained_slots::FILE));
        let Some(text) = drained_slots::describe(&self.pgdata)? else { return Ok(None) };
        fs::write(&path, &text)?;
        Ok(Some(ChangedFile { name: drained_slots::FILE, contents: text.into_bytes(), stamp: stamp(&path)? }))
    }

    /// Replaces configuration files by the `newest` ones of the page service, except those that were changed here. `write`
    /// replaces a file. Returns the names of the replaced files.
    ///
    /// # Errors
    /// A file cannot be read or written.
    pub fn follow(
        &mut self,
        newest: &[SmallFile],
        write: impl Fn(&Path, &[u8]) -> io::Result<()>,
    ) -> io::Result<Vec<&'static str>> {
        let own: Vec<&str> = self.changed()?.iter().map(|file| file.name).collect();
        let parts = STATISTICS_FILES.iter().flat_map(|statistics| statistics.parts).chain([UnloggedNote::PATH]);
        self.outdated = parts.filter(|name| newest.iter().any(|file| file.path == *name)).collect();
        let mut replaced = Vec::new();
        for name in CONFIGURATION_FILES {
            let Some(file) = newest.iter().find(|file| file.path == name) else { continue };
            let known = self.kept.get(name).map(|kept| (kept.checksum, kept.bytes));
            if own.contains(&name) || known == Some((crc32c(0, &file.contents), file.contents.len())) {
                continue;
            }
            let path = self.pgdata.join(name);
            write(&path, &file.contents)?;
            self.mark_uploaded(&ChangedFile { name, contents: file.contents.clone(), stamp: stamp(&path)? });
            replaced.push(name);
        }
        Ok(replaced)
    }

    /// Records that the page service has this version of the file.
    pub fn mark_uploaded(&mut self, file: &ChangedFile) {
        let ChangedFile { name, stamp, ref contents } = *file;
        self.outdated.retain(|outdated| *outdated != name);
        if let Some(stamp) = stamp {
            self.kept.insert(name, Kept { stamp, checksum: crc32c(0, contents), bytes: contents.len() });
        } else {
            self.kept.remove(name);
        }
    }

    fn changed(&mut self) -> io::Result<Vec<ChangedFile>> {
        // Read with PostgreSQL's rights: what PostgreSQL may not read must not get into the next replica's PGDATA through the
        // page service.
        let _rights = FileRights::of(self.user.as_ref())?;
        let mut changed = Vec::new();
        for name in CONFIGURATION_FILES {
            let path = self.pgdata.join(name);
            let Some(stamp) = stamp(&path)? else { continue };
            if self.kept.get(name).is_some_and(|kept| kept.stamp == stamp) {
                continue;
            }
            let Some(contents) = read_if_there(&path)? else { continue };
            let checksum = crc32c(0, &contents);
            match self.kept.get_mut(name) {
                Some(kept) if (kept.checksum, kept.bytes) == (checksum, contents.len()) => kept.stamp = stamp,
                _ if contents.len() > ADVISORY_BYTES_MAX => {
                    warn_of_length(name, stamp.bytes);
                    self.kept.insert(name, Kept { stamp, checksum, bytes: contents.len() });
                }
                // Empty contents make the page service remove the file. That is right: PostgreSQL takes a missing file for an
                // empty one.
                _ => {
                    // An upload that fails may arrive all the same, so the earlier version counts as a change from now on.
                    self.kept.remove(name);
                    changed.push(ChangedFile { name, contents, stamp: Some(stamp) });
                }
            }
        }
        Ok(changed)
    }
}

/// `None` if the file is just being replaced by a rename: the next call finds the new file.
fn read_if_there(path: &Path) -> io::Result<Option<Vec<u8>>> {
    match fs::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        read => read.map(Some),
    }
}

fn warn_of_length(name: &str, bytes: u64) {
    tracing::warn!(name, bytes, "too long for the page service: a later start will not have it");
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::symlink_trap::Trap;

    /// A replica has the configuration of the time when it was made; the primary's may have changed since.
    #[test]
    fn files_not_changed_here_follow_the_page_service() {
        let pgdata = std::env::temp_dir().join(format!("lakebase-follow-{}", std::process::id()));
        let _ = fs::remove_dir_all(&pgdata);
        fs::create_dir_all(&pgdata).expect("created");
        for name in ["pg_hba.conf", "postgresql.conf", "postgresql.auto.conf"] {
            fs::write(pgdata.join(name), "old").expect("written");
        }
        let mut files = AdvisoryFiles::after_cold_start(&pgdata, None).expect("read");
        fs::write(pgdata.join("postgresql.conf"), "changed here").expect("written");
        let file = |path: &str, contents: &str| SmallFile { path: path.into(), contents: contents.into() };
        let newest = [
            file("pg_hba.conf", "new"),
            file("pg_ident.conf", "new"),
            file("postgresql.conf", "new"),
            file("postgresql.auto.conf", "old"),
            file("pg_stat/pgstat.stat", "new"),
        ];
        let replaced = files.follow(&newest, |path, contents| fs::write(path, contents)).expect("written");
        assert_eq!(vec!["pg_hba.conf", "pg_ident.conf"], replaced);
        assert_eq!("new", fs::read_to_string(pgdata.join("pg_hba.conf")).expect("read"));
        let changed: Vec<_> = files.changed_configuration().expect("read").iter().map(|file| file.name).collect();
        assert_eq!(vec!["postgresql.conf", "pg_stat/pgstat.stat"], changed, "the statistics are withdrawn");
        fs::remove_dir_all(pgdata).expect("removed");
    }

    /// A superuser could replace the file by a link to the agent's key, and read the key on the next replica.
    #[test]
    fn files_unreadable_for_postgresql_are_not_handed_in() {
        let Some(trap) = Trap::new("advisory") else { return };
        let mut files = AdvisoryFiles::after_cold_start(&trap.pgdata, Some(&trap.user)).expect("read");
        trap.set("pg_ident.conf");
        let error = files.changed_configuration().expect_err("a file of root");
        assert_eq!(io::ErrorKind::PermissionDenied, error.kind());
        trap.assert_untouched();
    }

    #[test]
    fn changed_files_are_reported_until_they_are_kept() {
        let pgdata = std::env::temp_dir().join(format!("lakebase-advisory-{}", std::process::id()));
        let _ = fs::remove_dir_all(&pgdata);
        fs::create_dir_all(pgdata.join("pg_stat")).expect("created");
        fs::write(pgdata.join("pg_hba.conf"), "local all all trust").expect("written");
        let mut files = AdvisoryFiles::after_cold_start(&pgdata, None).expect("read");
        let names = |changed: &[ChangedFile]| changed.iter().map(|file| file.name).collect::<Vec<_>>();
        assert_eq!(Vec::<&str>::new(), names(&files.changed_configuration().expect("read")));

        // `ALTER SYSTEM` writes a new file and renames it.
        fs::write(pgdata.join("postgresql.auto.conf.tmp"), "work_mem = '1MB'").expect("written");
        fs::rename(pgdata.join("postgresql.auto.conf.tmp"), pgdata.join("postgresql.auto.conf")).expect("renamed");
        let changed = files.changed_configuration().expect("read");
        assert_eq!(vec!["postgresql.auto.conf"], names(&changed));
        assert_eq!(changed, files.changed_configuration().expect("read"), "named until it was kept");
        files.mark_uploaded(&changed[0]);
        assert!(files.changed_configuration().expect("read").is_empty());

        // A statement whose upload has failed puts the earlier version back.
        for contents in ["work_mem = '22MB'", "work_mem = '1MB'"] {
            fs::write(pgdata.join("postgresql.auto.conf"), contents).expect("written");
            assert_eq!(vec!["postgresql.auto.conf"], names(&files.changed_configuration().expect("read")));
        }
        files.mark_uploaded(&changed[0]);

        // The file is written again with the same contents: it has not changed.
        fs::write(pgdata.join("pg_hba.conf"), "local all all trust").expect("written");
        assert!(files.changed_configuration().expect("read").is_empty());

        fs::write(pgdata.join("pg_stat/pgstat.stat"), "statistics").expect("written");
        assert!(files.changed_configuration().expect("read").is_empty());
        assert_eq!(vec!["pg_stat/pgstat.stat"], names(&files.changed_at_stop().expect("read")));

        // Long statistics are packed, and the next writer withdraws all their parts.
        fs::write(pgdata.join("pg_stat/pgstat.stat"), vec![7; ADVISORY_BYTES_MAX + 1]).expect("written");
        let [packed] = &files.changed_at_stop().expect("read")[..] else { panic!("one part") };
        assert!(packed.contents.len() < 100_000);
        let mut next = AdvisoryFiles::after_cold_start(&pgdata, None).expect("read");
        assert_eq!(STATISTICS_FILES[0].parts.to_vec(), names(&next.changed_configuration().expect("read")));
        fs::remove_dir_all(pgdata).expect("removed");
    }
}
