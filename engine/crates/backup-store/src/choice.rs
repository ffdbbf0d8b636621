//! Chooses the backup that has a moment. Does no I/O.

use pgtypes::Lsn;
use transfer::export::Moment;

use crate::{
    error::BackupError,
    quiet::Quiet,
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
/// `Refused` if no backup has the moment, or a restore in place makes it ambiguous.
pub fn choose(backups: &[Summary], marks: &[Quiet], at: Moment) -> Result<Choice, BackupError> {
    match at {
        Moment::Position(lsn) => {
            let mut found = backups.iter().rev().filter(|backup| (backup.oldest_lsn..=backup.lsn).contains(&lsn));
            let text = format!("no backup has position {lsn}: {}", nearest_earlier(backups, at));
            let newest = found.next().ok_or(BackupError::Refused(text))?;
            match found.find(|other| other.branched != newest.branched) {
                None => Ok(Choice { number: newest.number, at: Some(at) }),
                Some(other) => Err(BackupError::Refused(format!(
                    "backups {} and {} have position {lsn}, with a restore in place between them: name the backup's number, too",
                    other.number, newest.number
                ))),
            }
        }
        Moment::Time(time) => {
            let time = Time::of_postgres(time);
            // Of the backups that end late enough, the oldest reaches back furthest.
            let later = backups.iter().find(|backup| backup.newest_commit >= Some(time));
            let quiet = backups.iter().find(|backup| {
                backup.newest_commit.is_some_and(|commit| commit < time)
                    && marks.iter().any(|mark| mark.covers(backup.number, time))
            });
            // A mark compares the clocks of two machines, so a backup whose history has what followed is the better witness.
            let is_needed = |quiet: &&Summary| {
                later.is_none_or(|later| {
                    quiet.number < later.number && (later.branched != quiet.branched || later.oldest_lsn > quiet.lsn)
                })
            };
            let Some(backup) = quiet.filter(is_needed).or(later) else {
                let nearest = nearest_earlier(backups, at);
                return Err(BackupError::Refused(format!(
                    "{time} is after the newest commit that is backed up: {nearest}"
                )));
            };
            let earlier = backups.iter().rfind(|earlier| earlier.number < backup.number);
            // If the earlier backup has another log although this one existed by then, an undo came between them.
            let is_undone =
                |earlier: &Summary| earlier.branched != backup.branched && backup.branched < Some(earlier.created);
            let is_end = backup.newest_commit == Some(time);
            if !is_end && (Some(time) < backup.branched || earlier.is_some_and(is_undone)) {
                let other =
                    earlier.map_or_else(String::new, |it| format!(", or take number {} without a moment", it.number));
                return Err(BackupError::Refused(format!(
                    "a restore in place or an undo may have taken back the state of {time}: add the number {} to get what it has \
                     left of that time{other}",
                    backup.number
                )));
            }
            Ok(Choice { number: backup.number, at: (backup.newest_commit > Some(time)).then_some(at) })
        }
    }
}

/// Whether `at` lies behind the newest of `backups`, in the life of its log, so that only the stream can have it.
pub fn is_behind_newest(backups: &[Summary], at: Moment) -> bool {
    let Some((newest, older)) = backups.split_last() else { return false };
    match at {
        Moment::Position(lsn) => lsn > newest.lsn,
        Moment::Time(time) => {
            let time = Some(Time::of_postgres(time));
            // After a restore in place or an undo, another log may have been the main one until the backup was made.
            let is_switched = older.last().is_some_and(|before| before.branched != newest.branched);
            time > newest.newest_commit && time >= if is_switched { Some(newest.created) } else { newest.branched }
        }
    }
}

/// The number of an older backup that has position `lsn` although the newest ends before it. So it has another log than the stream.
pub fn other_log_at(backups: &[Summary], lsn: Lsn) -> Option<u64> {
    let found = backups.iter().rfind(|backup| (backup.oldest_lsn..=backup.lsn).contains(&lsn));
    found.filter(|_| is_behind_newest(backups, Moment::Position(lsn))).map(|backup| backup.number)
}

/// Advice for a moment that no backup has: names the newest of `backups` that ends before it.
pub fn nearest_earlier(backups: &[Summary], at: Moment) -> String {
    let nearest = backups.iter().rfind(|backup| match at {
        Moment::Position(lsn) => backup.lsn <= lsn,
        Moment::Time(time) => backup.newest_commit.unwrap_or(backup.created) <= Time::of_postgres(time),
    });
    let Some(Summary { number, created, lsn, newest_commit, .. }) = nearest else {
        return "choose a later moment; `lakebase backup list` shows all backups".to_owned();
    };
    let end = newest_commit.map_or_else(|| format!("position {lsn}"), |time| format!("the commit of {time}"));
    format!(
        "the nearest earlier state is backup {number}, made at {created:.19}Z, which ends with {end}; in place of the moment give \
         --number {number}, or `number: {number}` in a manifest"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn moment_is_taken_from_a_backup_that_has_it_or_refused() {
        // Backup 4 follows a restore in place to position 26 at the time 35, and backup 5 its undo.
        let backups = [(1, 0, 10), (2, 5, 20), (3, 25, 30), (4, 25, 40), (5, 25, 50)].map(|(number, oldest, end)| {
            let (created, branched) = (Time::of_postgres(end as i64), (number == 4).then(|| Time::of_postgres(35)));
            let (oldest_lsn, lsn) = (Lsn(oldest), Lsn(end));
            Summary {
                number,
                created,
                branched,
                oldest_lsn,
                lsn,
                newest_commit: Some(created),
                bytes: 0,
                kept_until: None,
            }
        });
        for (at, number_and_is_whole) in [
            (Moment::Position(Lsn(7)), Some((2, false))),
            (Moment::Position(Lsn(22)), None),
            (Moment::Time(7), Some((1, false))),
            (Moment::Time(20), Some((2, true))),
            (Moment::Time(21), Some((3, false))),
            (Moment::Position(Lsn(30)), None),
            (Moment::Time(31), None),
            (Moment::Time(36), Some((4, false))),
            (Moment::Time(41), None),
            (Moment::Time(50), Some((5, true))),
            (Moment::Time(51), None),
        ] {
            let chosen = choose(&backups, &[], at).ok().map(|choice| (choice.number, choice.at.is_none()));
            assert_eq!(number_and_is_whole, chosen, "{at:?}");
        }
        for (at, advice) in [(Moment::Position(Lsn(22)), "--number 2"), (Moment::Time(51), "--number 5")] {
            assert!(choose(&backups, &[], at).unwrap_err().to_string().contains(advice), "{at:?}");
        }
        assert!(nearest_earlier(&backups, Moment::Time(21)).contains("--number 2"));
        assert!(nearest_earlier(&backups, Moment::Time(9)).contains("later moment"));
    }

    #[test]
    fn stream_has_no_time_at_which_another_log_may_have_been_the_main_one() {
        let backup = |branched: Option<i64>| Summary {
            number: 1,
            created: Time::of_postgres(30),
            branched: branched.map(Time::of_postgres),
            oldest_lsn: Lsn(0),
            lsn: Lsn(10),
            newest_commit: Some(Time::of_postgres(10)),
            bytes: 0,
            kept_until: None,
        };
        // One log; a restore in place at the time 20; its undo at a time that no record has.
        for (backups, first) in [
            (vec![backup(None), backup(None)], 11),
            (vec![backup(Some(20))], 20),
            (vec![backup(Some(20)), backup(None)], 30),
        ] {
            assert_eq!(Some(first), (0..40).find(|time| is_behind_newest(&backups, Moment::Time(*time))));
            assert_eq!(Some(11), (0..40).find(|lsn| is_behind_newest(&backups, Moment::Position(Lsn(*lsn)))));
        }
    }

    #[test]
    fn position_behind_the_newest_backup_may_be_in_an_abandoned_log() {
        let backups = [(3, 1000), (4, 400)].map(|(number, end)| Summary {
            number,
            created: Time::of_postgres(30),
            branched: (number == 4).then(|| Time::of_postgres(20)),
            oldest_lsn: Lsn(0),
            lsn: Lsn(end),
            newest_commit: None,
            bytes: 0,
            kept_until: None,
        });
        assert_eq!([None, Some(3), None], [400, 700, 1001].map(|lsn| other_log_at(&backups, Lsn(lsn))));
    }

    #[test]
    fn quiet_time_is_taken_from_a_backup_that_was_complete_by_then() {
        let ms = |ms: i64| Time::of_postgres(ms * 1000);
        // The history of backup 3 does not reach back to backup 2. Backup 4 follows a restore in place at the time 42.
        let backups = [(1, 0, 10), (2, 0, 20), (3, 25, 30), (4, 25, 28)].map(|(number, oldest, end)| Summary {
            number,
            created: ms(number as i64 * 10 + 6),
            branched: (number == 4).then(|| ms(42)),
            oldest_lsn: Lsn(oldest),
            lsn: Lsn(end),
            newest_commit: Some(ms(end as i64)),
            bytes: 0,
            kept_until: None,
        });
        let marks = [1, 2, 3, 4].map(|backup| Quiet { backup, unix_ms: 946_684_800_005 + backup * 10 });
        for (time, number_and_is_whole) in [
            (12, Some((2, false))),
            (22, Some((2, true))),
            (29, Some((3, false))),
            (35, Some((3, true))),
            (36, None),
            (43, Some((4, true))),
            (46, None),
        ] {
            let chosen = choose(&backups, &marks, Moment::Time(time * 1000)).ok();
            assert_eq!(number_and_is_whole, chosen.map(|choice| (choice.number, choice.at.is_none())), "{time}");
        }
    }
}
