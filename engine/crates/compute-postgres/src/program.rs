//! Asks the installed `postgres` program, without starting a server, for its version and whether it accepts settings.

use std::{
    collections::BTreeMap,
    fmt, fs, io,
    path::Path,
    process::{Command, Stdio},
};

use pgtypes::PgMajor;

/// A release of a supported major.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Release {
    pub major: PgMajor,
    pub minor: u32,
}

impl fmt::Display for Release {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.major, self.minor)
    }
}

/// The release from `postgres --version`.
///
/// # Errors
/// The program cannot be run, or it is no release of a supported major.
pub fn version(program: &Path) -> io::Result<Release> {
    let output = Command::new(program)
        .arg("--version")
        .stdin(Stdio::null())
        .output()
        .map_err(|error| io::Error::new(error.kind(), format!("{}: {error}", program.display())))?;
    let text = String::from_utf8_lossy(&output.stdout);
    parse_version(&text).map_err(|why| io::Error::other(format!("{}: {why}", program.display())))
}

/// Whether PostgreSQL was built with LZ4. False, too, if the program cannot be run.
pub fn has_lz4(program: &Path) -> bool {
    let (name, value) = crate::settings::WAL_COMPRESSION;
    matches!(refusal_reason(program, &BTreeMap::from([(name.to_owned(), value.to_owned())])), Ok(None))
}

/// Why PostgreSQL would refuse to start with these settings; `None` if it would start. Only checks them, in some 20 ms.
///
/// # Errors
/// The program cannot be run.
pub fn refusal_reason(program: &Path, settings: &BTreeMap<String, String>) -> io::Result<Option<String>> {
    let result = Command::new(program)
        // `-C` makes PostgreSQL print a setting and exit. It must be the first argument, or PostgreSQL would refuse to run as
        // root.
        .args(["-C", "config_file", "-D", "/", "-c", "config_file=/dev/null"])
        .args(settings.iter().flat_map(|(name, value)| ["-c".to_owned(), format!("{name}={value}")]))
        .env("LC_ALL", "C")
        .stdin(Stdio::null())
        .output();
    let output = match result {
        // An argument may have at most 128 KiB. Report a longer setting as refused: an error would prevent every start.
        Err(error) if error.raw_os_error() == Some(libc::E2BIG) => return Ok(Some("it is too long".to_owned())),
        result => result?,
    };
    Ok((!output.status.success()).then(|| fatal_message(&String::from_utf8_lossy(&output.stderr))))
}

/// A library that PostgreSQL should load but cannot find. Libraries for sessions are not checked at the start; if one is missing,
/// no client can log in. `None` as well if PostgreSQL may look for libraries in other directories than usual.
pub fn missing_library(program: &Path, pgdata: &Path, settings: &BTreeMap<String, String>) -> Option<String> {
    remove_missing_libraries(program, pgdata, &mut settings.clone()).into_values().flatten().next()
}

/// Takes each [`missing_library`] out of its list, so that PostgreSQL loads the others. Returns them by the name of the list.
pub fn remove_missing_libraries(
    program: &Path,
    pgdata: &Path,
    settings: &mut BTreeMap<String, String>,
) -> BTreeMap<&'static str, Vec<String>> {
    let mut removed = BTreeMap::new();
    // PostgreSQL follows links, too. In a pod, one leads to the installation with further extensions.
    let program = fs::canonicalize(program).unwrap_or_else(|_| program.to_owned());
    let Some(directory) = program.ancestors().nth(2).map(|root| root.join("lib")) else { return removed };
    let is_set =
        settings.contains_key("dynamic_library_path") || FILES.iter().any(|file| sets_path(&pgdata.join(file)));
    if is_set || !directory.join("plpgsql.so").exists() {
        return removed;
    }
    let exists = |below: &str, name: &str| {
        let path = match name.strip_prefix("$libdir/") {
            Some(name) => directory.join(name),
            None => directory.join(below).join(name),
        };
        path.exists() || path.with_added_extension("so").exists()
    };
    for (setting, below) in LIBRARY_LISTS {
        let Some(list) = settings.get_mut(setting) else { continue };
        let name = |entry: &str| entry.trim_matches(|c: char| c == '"' || c.is_ascii_whitespace()).to_owned();
        let entries = list.split(',').filter(|entry| !name(entry).is_empty());
        let (found, missing): (Vec<_>, Vec<_>) = entries.partition(|entry| exists(below, &name(entry)));
        if !missing.is_empty() {
            removed.insert(setting, missing.into_iter().map(name).collect());
            *list = found.join(",").trim().to_owned();
        }
    }
    removed
}

/// The settings that list libraries, each with its directory below `$libdir`.
const LIBRARY_LISTS: [(&str, &str); 3] =
    [("shared_preload_libraries", ""), ("session_preload_libraries", ""), ("local_preload_libraries", "plugins")];

/// Configuration files of PGDATA: the one that came with the database, and that of `ALTER SYSTEM`.
const FILES: [&str; 2] = ["postgresql.conf", "postgresql.auto.conf"];

/// Whether the file sets the path of libraries, or includes other files that may.
fn sets_path(file: &Path) -> bool {
    let text = fs::read_to_string(file).unwrap_or_default().to_ascii_lowercase();
    text.lines()
        .map(str::trim_start)
        .any(|line| line.starts_with("dynamic_library_path") || line.starts_with("include"))
}

/// PostgreSQL's reason for refusing to start, without the time before it.
fn fatal_message(log: &str) -> String {
    let message = log.lines().find_map(|line| Some(line.split_once("FATAL:  ")?.1));
    message.unwrap_or("PostgreSQL does not start with it").to_owned()
}

/// Parses a text like `postgres (PostgreSQL) 17.11 (Debian 17.11-0+deb13u1)`.
fn parse_version(text: &str) -> Result<Release, String> {
    let unknown = || format!("unknown answer to --version: {text:?}");
    let word = text.split_once("(PostgreSQL) ").and_then(|(_, rest)| rest.split_ascii_whitespace().next());
    let word = word.ok_or_else(unknown)?;
    let (major, rest) = word.split_at(word.find(|c: char| !c.is_ascii_digit()).unwrap_or(word.len()));
    let major = PgMajor::try_from(major.parse::<u32>().map_err(|_| unknown())?).map_err(|error| error.to_string())?;
    let minor = rest.strip_prefix('.').and_then(|minor| minor.parse().ok());
    Ok(Release {
        major,
        minor: minor.ok_or_else(|| format!("PostgreSQL {word} is no release: install one of {major}"))?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_read_or_refused_by_name() {
        for (version, expected) in [
            ("17.11 (Debian 17.11-0+deb13u1)", "17.11"),
            ("18.0", "18.0"),
            ("18beta1", "PostgreSQL 18beta1 is no release"),
            ("19rc1", "PostgreSQL 19 is not supported"),
            ("16.4", "PostgreSQL 16 is not supported"),
            ("", "unknown answer"),
        ] {
            let found = parse_version(&format!("postgres (PostgreSQL) {version}\n"));
            assert!(found.map_or_else(|why| why, |release| release.to_string()).starts_with(expected), "{version}");
        }
    }

    #[test]
    fn fatal_line_is_the_reason() {
        let log = "2026-12-21 03:17:27.811 GMT [7056] LOG:  skipping missing configuration file\n\
            2026-12-21 03:17:27.811 GMT [7056] FATAL:  invalid value for parameter \"work_mem\": \"lots\"\n\
            2026-12-21 03:17:27.811 GMT [7056] HINT:  Valid units for this parameter are \"B\", \"kB\".\n";
        assert_eq!("invalid value for parameter \"work_mem\": \"lots\"", fatal_message(log));
        assert_eq!("PostgreSQL does not start with it", fatal_message(""));
    }

    /// An error here would prevent every start, although PostgreSQL can do without the setting.
    #[test]
    fn setting_that_is_too_long_to_check_is_refused() {
        let of_length = |length| BTreeMap::from([("search_path".to_owned(), "x".repeat(length))]);
        let result = |length| refusal_reason(Path::new("true"), &of_length(length)).expect("run");
        assert_eq!((None, Some("it is too long".to_owned())), (result(1000), result(1 << 18)));
    }

    /// Regression: a library for sessions was missing on a replica. No client could log in, and the replica looked healthy.
    #[test]
    fn missing_library_is_named() {
        let root = std::env::temp_dir().join(format!("lakebase-libraries-{}", std::process::id()));
        let libraries = root.join("lib");
        fs::create_dir_all(libraries.join("plugins")).unwrap();
        for name in ["plpgsql.so", "auto_explain.so", "plugins/plain.so"] {
            fs::write(libraries.join(name), "").unwrap();
        }
        let absolute = libraries.join("plpgsql.so").display().to_string();
        let missing = |name: &str, value: &str| {
            missing_library(&root.join("bin/postgres"), &root, &BTreeMap::from([(name.to_owned(), value.to_owned())]))
        };
        for (name, value, expected) in [
            ("session_preload_libraries", "auto_explain, pg_hint_plan", Some("pg_hint_plan")),
            ("session_preload_libraries", "auto_explain,\"$libdir/plpgsql\"", None),
            ("shared_preload_libraries", &*absolute, None),
            ("shared_preload_libraries", "/nowhere/x.so", Some("/nowhere/x.so")),
            ("local_preload_libraries", "plain", None),
            ("local_preload_libraries", "auto_explain", Some("auto_explain")),
            ("search_path", "pg_hint_plan", None),
        ] {
            assert_eq!(expected, missing(name, value).as_deref(), "{name} = {value}");
        }
        let list = "shared_preload_libraries";
        let mut settings = BTreeMap::from([(list.to_owned(), "a, auto_explain,b,\"plpgsql\"".to_owned())]);
        let removed = remove_missing_libraries(&root.join("bin/postgres"), &root, &mut settings);
        assert_eq!(("a b", "auto_explain,\"plpgsql\""), (&*removed[list].join(" "), &*settings[list]));
        for directory in ["bin", "other/bin"] {
            fs::create_dir_all(root.join(directory)).unwrap();
        }
        fs::write(root.join("bin/postgres"), "").unwrap();
        std::os::unix::fs::symlink(root.join("bin/postgres"), root.join("other/bin/postgres")).unwrap();
        let unknown = BTreeMap::from([("shared_preload_libraries".to_owned(), "x".to_owned())]);
        assert_eq!(Some("x"), missing_library(&root.join("other/bin/postgres"), &root, &unknown).as_deref());
        for (text, expected) in [("#dynamic_library_path = ''\n", Some("x")), ("dynamic_library_path = '/opt'\n", None)]
        {
            fs::write(root.join("postgresql.conf"), text).unwrap();
            assert_eq!(expected, missing("session_preload_libraries", "x").as_deref(), "{text}");
        }
        fs::remove_dir_all(&root).unwrap();
    }
}
