//! The *outline* of a lakebase's manifest, which a standby compares with its own (`docs/formats/backups.md`).
//!
//! An outline is a list `NAME=CHECK,NAME=CHECK`. The operator chooses the names and the checksums: they mean nothing here.

use std::collections::{BTreeMap, BTreeSet};

use remote_storage::PutNew;

use crate::{
    backups::{Backups, OUTLINES, numbers_among},
    error::{BackupError, ask},
};

const HEADER: &str = "outline 1\n";
/// Further differences are only counted: Kubernetes keeps 4 KiB of a job's report.
const DIFFERENCES_BYTES_MAX: usize = 1200;
/// How often the newest outline may be replaced and removed while it is looked for.
const READS_MAX: u32 = 3;

impl Backups {
    /// Makes this the newest outline, and removes the earlier ones if `prunes`.
    ///
    /// # Errors
    /// It is no outline, another process has taken its number, or the store fails.
    pub fn store_outline(&self, outline: &str, prunes: bool) -> Result<(), BackupError> {
        parse(outline).ok_or_else(malformed)?;
        let earlier = self.outline_numbers()?;
        let key = self.outline_key(earlier.last().map_or(1, |number| number.saturating_add(1)));
        let bytes = format!("{HEADER}{outline}\n").into_bytes();
        if ask(&self.storage, |storage| storage.put_new(&key, bytes))? == (PutNew::AlreadyThere { same: false }) {
            return Err(BackupError::Unsettled("another process stored an outline first: try again".to_owned()));
        }
        if prunes { self.delete(earlier.into_iter().map(|number| self.outline_key(number))) } else { Ok(()) }
    }

    /// Says how `own` differs from the newest outline; `None` if there is none.
    ///
    /// The answer is a list with commas, of `+NAME` if only `own` has a name, `-NAME` if only the stored outline has it, and
    /// `~NAME` if the checksums differ. If it is cut off, it ends with `*` and the number of further differences.
    ///
    /// # Errors
    /// One of the two is no outline, or the store fails.
    pub fn compare_outline(&self, own: &str) -> Result<Option<String>, BackupError> {
        let own = parse(own).ok_or_else(malformed)?;
        for _ in 0..READS_MAX {
            let Some(number) = self.outline_numbers()?.pop() else { return Ok(None) };
            let key = self.outline_key(number);
            let bytes = match ask(&self.storage, |storage| storage.get_large(&key)) {
                Err(error) if error.is_not_found() => continue,
                bytes => bytes?,
            };
            let stored = decode(&bytes).ok_or_else(|| {
                BackupError::Refused(format!("{} is damaged, or of a later release", self.storage.url_of(&key)))
            })?;
            return Ok(Some(differences(&stored, &own)));
        }
        Err(BackupError::Unsettled("outlines come and go faster than they can be read".to_owned()))
    }

    fn outline_numbers(&self) -> Result<Vec<u64>, BackupError> {
        Ok(numbers_among(&self.list(OUTLINES)?, ""))
    }

    fn outline_key(&self, number: u64) -> String {
        self.key(OUTLINES, format_args!("{number:016x}"))
    }
}

type Outline<'a> = BTreeMap<&'a str, &'a str>;

fn decode(bytes: &[u8]) -> Option<Outline<'_>> {
    parse(std::str::from_utf8(bytes).ok()?.strip_prefix(HEADER)?.strip_suffix('\n')?)
}

fn parse(text: &str) -> Option<Outline<'_>> {
    let is_plain = text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"%._-~:=,".contains(&byte));
    is_plain.then(|| text.split_terminator(',').map(|item| item.split_once('=')).collect())?
}

fn malformed() -> BackupError {
    BackupError::Refused("the outline is not of the form NAME=CHECK,NAME=CHECK".to_owned())
}

fn differences(stored: &Outline<'_>, own: &Outline<'_>) -> String {
    let names: BTreeSet<&str> = stored.keys().chain(own.keys()).copied().collect();
    let (mut listed, mut bytes, mut more) = (Vec::new(), 0, 0_usize);
    for name in names {
        let sign = match (stored.get(name), own.get(name)) {
            (theirs, ours) if theirs == ours => continue,
            (None, _) => '+',
            (_, None) => '-',
            _ => '~',
        };
        bytes += name.len() + 2;
        if bytes <= DIFFERENCES_BYTES_MAX {
            listed.push(format!("{sign}{name}"));
        } else {
            more += 1;
        }
    }
    listed.extend((more > 0).then(|| format!("*{more}")));
    listed.join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    const FIXTURE: &[u8] = include_bytes!("../../../../tests/compat/backup/v1.outline");

    #[test]
    fn differences_name_the_side_that_has_a_part() {
        let (stored, own) = (decode(FIXTURE).unwrap(), parse("pooler=0a1b2c3d,role%20ana=ffffffff,tenants=1").unwrap());

        assert_eq!(differences(&stored, &own), "-parameter%20work_mem,~role%20ana,+tenants");
        assert_eq!(differences(&stored, &stored), "");
    }

    #[test]
    fn differences_that_do_not_fit_are_counted() {
        let many = (100..400).map(|number| format!("name-{number}=1")).collect::<Vec<_>>().join(",");

        let found = differences(&Outline::new(), &parse(&many).unwrap());

        assert!(found.ends_with(",+name-219,*180"), "{found}");
    }

    #[test]
    fn cut_off_or_foreign_bytes_are_no_outline() {
        for bytes in [&FIXTURE[..FIXTURE.len() - 1], b"outline 2\na=1\n", b"outline 1\na\n", b"outline 1\n\"}=1\n"] {
            assert_eq!(decode(bytes), None);
        }
    }
}
