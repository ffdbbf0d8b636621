//! Chooses the backup that has a moment. Does no I/O.

use transfer::export::Moment;

use crate::{
    error::BackupError,
    record::{Summary, Time},
};

/// The backup to read, and how far.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Choice {
    pub number: u64,
    /// `None`: all of it.
    pub at: Option<Moment>,
}

/// Chooses among `backups`, oldest first. Only the layers can tell whether the history of the chosen one reaches back to a time.
///
/// # Errors
/// `Refused` if no backup has the moment.
pub fn choose(backups: &[Summary], at: Moment) -> Result<Choice, BackupError> {
    match at {
        Moment::Position(lsn) => {
            let found = backups.iter().rfind(|backup| (backup.oldest_lsn..=backup.lsn).contains(&lsn));
            let text = format!("no backup has position {lsn}: `lakebase backup list` shows the positions of each");
            found.map(|backup| Choice { number: backup.number, at: Some(at) }).ok_or(BackupError::Refused(text))
        }
        Moment::Time(time) => {
            let time = Time::of_postgres(time);
            // Of the backups that end late enough, the oldest reaches back furthest.
            let Some(backup) = backups.iter().find(|backup| backup.newest_commit >= Some(time)) else {
                let newest = backups.iter().filter_map(|backup| backup.newest_commit).max();
                let newest = newest.map_or_else(|| "unknown".to_owned(), |time| time.to_string());
                return Err(BackupError::Refused(format!(
                    "{time} is after the newest commit that is backed up ({newest}): name no moment to get all that there is"
                )));
            };
            Ok(Choice { number: backup.number, at: (backup.newest_commit != Some(time)).then_some(at) })
        }
    }
}

#[cfg(test)]
mod tests {
    use pgtypes::Lsn;

    use super::*;

    #[test]
    fn moment_is_taken_from_a_backup_that_has_it_or_refused() {
        let backups = [(1, 0, 10), (2, 5, 20), (3, 25, 30)].map(|(number, oldest, end)| {
            let created = Time::of_postgres(end as i64);
            Summary { number, created, oldest_lsn: Lsn(oldest), lsn: Lsn(end), newest_commit: Some(created), bytes: 0 }
        });
        for (at, number_and_is_whole) in [
            (Moment::Position(Lsn(7)), Some((2, false))),
            (Moment::Position(Lsn(22)), None),
            (Moment::Time(7), Some((1, false))),
            (Moment::Time(20), Some((2, true))),
            (Moment::Time(21), Some((3, false))),
            (Moment::Time(31), None),
        ] {
            let chosen = choose(&backups, at).ok().map(|choice| (choice.number, choice.at.is_none()));
            assert_eq!(number_and_is_whole, chosen, "{at:?}");
        }
    }
}
