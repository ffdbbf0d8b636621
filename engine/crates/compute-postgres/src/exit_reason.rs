//! Finds the reason for which PostgreSQL has ended in its log, and the setting that the reason is about.
//!
//! Pure, except for [`read`]. The log also has the errors of sessions, which are not the reason.

use std::{
    collections::BTreeMap,
    fs::File,
    io::{self, Read, Seek, SeekFrom},
    path::Path,
};

/// Bytes that are read at the end of a log: a start that fails writes some ten lines.
const READ_BYTES: u64 = 64 << 10;

/// Start of the message for sessions that come before PostgreSQL is ready (`ProcessStartupPacket`, backend_startup.c).
const NOT_READY_PREFIX: &str = "the database system is ";

/// Reads the end of a log, from `begin` on.
///
/// # Errors
/// The log cannot be read.
pub fn read(log: &Path, begin: u64) -> io::Result<String> {
    let mut file = File::open(log)?;
    let size = file.metadata()?.len();
    // A log that is shorter than `begin` was rotated: read the new file from its start.
    let begin = if begin <= size { begin } else { 0 };
    file.seek(SeekFrom::Start(begin.max(size.saturating_sub(READ_BYTES))))?;
    let mut bytes = Vec::new();
    file.read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

/// The reason in the log of one run. `was_ready`: PostgreSQL has taken connections, so a FATAL line may be that of any session.
pub fn reason(log: &str, was_ready: bool) -> Option<String> {
    let (mut panic, mut fatal, mut crash, mut before) = (None, None, None, "");
    for line in log.lines() {
        if let Some((_, text)) = line.split_once("PANIC:  ") {
            panic = Some(text);
        } else if let Some((_, text)) = line.split_once("FATAL:  ") {
            if !text.starts_with(NOT_READY_PREFIX) {
                // If a configuration file has errors, the line before says what is wrong with it.
                fatal = Some(if text.ends_with("contains errors") && !before.is_empty() { before } else { text });
            }
        } else if let Some((_, text)) = line.split_once("LOG:  ") {
            // A process such as the startup process has ended. PostgreSQL logs no such line for a session that ends in this way
            // (`LogChildExit`, postmaster.c).
            if crash.is_none() && text.contains(" process (PID ") && text.contains(") exited with exit code ") {
                crash = fatal.or(Some(text));
            } else if crash.is_none() && text.contains(" (PID ") && text.contains(") was terminated by signal ") {
                // This is a crash of any child. PostgreSQL 18 calls a session "client backend", not "server process".
                crash = Some(text);
            }
            before = text;
        } else if let Some(text) = line.strip_prefix("postgres: ") {
            // PostgreSQL prints some fatal errors without a time and a level, such as settings that contradict each other
            // (`PostmasterMain`, postmaster.c).
            fatal = Some(text);
        }
    }
    panic.or(crash).or(fatal.filter(|_| !was_ready)).map(without_process_id)
}

/// Removes `(PID n)`: the process id changes with each start, and repeated failures of the same kind must give the same text.
fn without_process_id(text: &str) -> String {
    match text.split_once(" (PID ").and_then(|(before, rest)| Some((before, rest.split_once(')')?.1))) {
        Some((before, behind)) => format!("{before}{behind}"),
        None => text.to_owned(),
    }
}

/// The HINT lines of a log, joined. Most of them name a setting in quotes.
pub fn hints(log: &str) -> String {
    log.lines().filter_map(|line| Some(line.split_once("HINT:  ")?.1)).collect::<Vec<_>>().join(" ")
}

/// What to do about the setting whose name or value is quoted in `message`; `None` if `message` is about something else.
///
/// `user` are the settings of `[postgres.parameters]`, which override files. `files` are the texts of PGDATA's configuration
/// files; later files override earlier ones.
pub fn advice(message: &str, user: &BTreeMap<String, String>, files: &[String]) -> Option<String> {
    // Try the quoted words in order: PostgreSQL names the most relevant one first.
    message.split('"').skip(1).step_by(2).find_map(|word| advice_on(word, user, files))
}

fn advice_on(word: &str, user: &BTreeMap<String, String>, files: &[String]) -> Option<String> {
    const PLACE: &str = "spec.postgres.parameters of the manifest";
    let is_meant = |name: &str, value: &str| {
        name.eq_ignore_ascii_case(word) || value.split(',').any(|part| part.trim().trim_matches('"') == word)
    };
    if word.is_empty() {
        return None;
    }
    if let Some((name, value)) = user.iter().find(|(name, value)| is_meant(name, value)) {
        return Some(format!(". {name} = '{value}' is from {PLACE}: correct it there"));
    }
    files.iter().rev().flat_map(|file| file.lines().rev()).find_map(|line| {
        let (name, value) = line.split_once('=')?;
        let (name, value) = (name.trim(), value.trim().trim_matches('\''));
        let is_outranked = user.keys().any(|known| known.eq_ignore_ascii_case(name));
        if name.starts_with('#') || is_outranked || !is_meant(name, value) {
            return None;
        }
        let example = if name.ends_with("_libraries") { "\"\"" } else { "VALUE" };
        Some(format!(
            ". {name} = '{value}' is from ALTER SYSTEM, or came with the database: write one that works, `{name}: {example}`, below \
             {PLACE}, which counts more"
        ))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const MISSING: &str = "could not access file \"no_such_library\": No such file or directory";

    /// Regression: the status said only "ended with status 1", while the reason was in a log in the data directory of the
    /// compute.
    #[test]
    fn reason_ignores_errors_of_sessions() {
        let line = |text: &str| format!("2026-12-22 09:17:27.811 GMT [7056] {text}\n");
        let late = line("FATAL:  the database system is starting up");
        let login = line("FATAL:  password authentication failed for user \"app\"");
        let killed = "server process (PID 41) was terminated by signal 9: Killed";
        for (log, was_ready, expected) in [
            (line(&format!("FATAL:  {MISSING}")) + &line("LOG:  database system is shut down"), false, Some(MISSING)),
            (line(&format!("FATAL:  {MISSING}")) + &late, false, Some(MISSING)),
            (late.clone(), false, None),
            (login.clone(), true, None),
            (
                login.clone() + &line(&format!("LOG:  {killed}")),
                true,
                Some("server process was terminated by signal 9: Killed"),
            ),
            (
                line("LOG:  client backend (PID 41) was terminated by signal 9: Killed"),
                true,
                Some("client backend was terminated by signal 9: Killed"),
            ),
            (
                line("PANIC:  could not write to file \"pg_wal/xlogtemp.29\": No space left on device")
                    + &line("LOG:  checkpointer process (PID 29) was terminated by signal 6: Aborted")
                    + &login,
                true,
                Some("could not write to file \"pg_wal/xlogtemp.29\": No space left on device"),
            ),
            (
                line("FATAL:  maximum number of prepared transactions reached")
                    + &line("HINT:  Increase \"max_prepared_transactions\" (currently 1).")
                    + &line("LOG:  startup process (PID 33) exited with exit code 1"),
                true,
                Some("maximum number of prepared transactions reached"),
            ),
            (
                "postgres: \"superuser_reserved_connections\" (3) must be less\n".to_owned(),
                false,
                Some("\"superuser_reserved_connections\" (3) must be less"),
            ),
            (
                line("LOG:  invalid value for parameter \"work_mem\": \"lots\"")
                    + &line("FATAL:  configuration file \"/pgdata/postgresql.auto.conf\" contains errors"),
                false,
                Some("invalid value for parameter \"work_mem\": \"lots\""),
            ),
        ] {
            assert_eq!(expected, reason(&log, was_ready).as_deref(), "{log}");
        }
    }

    #[test]
    fn advice_names_the_setting_and_where_to_correct_it() {
        let files = [
            "shared_preload_libraries = 'old'\n".to_owned(),
            "# Do not edit this file manually!\nwork_mem = 'lots'\nshared_preload_libraries = 'auto_explain, no_such_library'\n"
                .to_owned(),
        ];
        let found = |message: &str, user: &[(&str, &str)]| {
            let user = user.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
            advice(message, &user, &files).unwrap_or_default()
        };
        let work_mem = "invalid value for parameter \"work_mem\": \"lots\"";
        for (message, user, expected) in [
            (MISSING, vec![], "write one that works, `shared_preload_libraries: \"\"`, below"),
            (MISSING, vec![], "shared_preload_libraries = 'auto_explain, no_such_library' is from ALTER SYSTEM"),
            (work_mem, vec![], "write one that works, `work_mem: VALUE`, below"),
            (work_mem, vec![("work_mem", "lots")], "work_mem = 'lots' is from spec.postgres.parameters"),
        ] {
            let said = found(message, &user);
            assert!(said.contains(expected), "{said}");
        }
        assert_eq!("", found(MISSING, &[("Shared_Preload_Libraries", "auto_explain")]));
        assert_eq!("", found("could not map anonymous shared memory: Cannot allocate memory", &[]));
        let log = "FATAL:  could not map anonymous shared memory\nHINT:  Reduce it, perhaps by reducing \"work_mem\" or \"a\".\n";
        assert!(found(&hints(log), &[]).contains("work_mem = 'lots'"));
        assert!(found(&hints(log), &[("a", "1")]).contains("work_mem = 'lots'"));
    }

    #[test]
    fn only_the_log_of_the_present_run_is_read() {
        let path = std::env::temp_dir().join(format!("lakebase-exit-reason-{}", std::process::id()));
        std::fs::write(&path, "before\nnow\n").expect("written");
        assert_eq!("now\n", read(&path, 7).expect("read"));
        assert_eq!("before\nnow\n", read(&path, 700).expect("read"));
        std::fs::remove_file(path).expect("removed");
    }
}
