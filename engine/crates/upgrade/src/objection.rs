//! Turns the output and the files of a failed `pg_upgrade` into one line that names the cause and the way out.

use std::{fs, path::Path};

use compute_postgres::program::Release;

/// Lines of a list of objects that are quoted.
const LINES_MAX: usize = 4;
/// `pg_upgrade` ends the line of a failed check with one of these words, and explains it below.
const MARKS: [&str; 2] = ["fatal\n", "*failure*\n"];

/// `output` is what `pg_upgrade` has printed. It names the files with the details.
pub(crate) fn describe(output: &str, old: Release, new: Release) -> String {
    let is_file = |word: &&str| [".txt", ".log"].iter().any(|end| word.ends_with(end)) && Path::new(word).is_absolute();
    let named = output.lines().flat_map(|line| line.trim().split('"')).filter(is_file);
    let details: Vec<String> =
        named.filter_map(|path| fs::read(path).ok()).map(|it| String::from_utf8_lossy(&it).into()).collect();
    explain(output, &details.concat(), old, new)
}

fn explain(output: &str, details: &str, old: Release, new: Release) -> String {
    let error = details
        .lines()
        .find_map(|line| ["ERROR:  ", "FATAL:  "].iter().find_map(|mark| Some(line.split_once(mark)?.1)));
    let listed = one_line(&details.lines().take(LINES_MAX).collect::<Vec<_>>().join("; "));
    if output.contains("references loadable libraries") {
        let library = details.lines().find_map(|line| line.split('"').nth(1)).unwrap_or("a library");
        let database = details.lines().find_map(|line| line.strip_prefix("In database: ")).unwrap_or_default();
        return format!(
            "PostgreSQL {new} cannot load {library}, which the database {database} uses ({}): install that extension for {}, or \
             drop it",
            error.unwrap_or(&listed),
            new.major
        );
    }
    if output.contains("contains prepared transactions") {
        return "there are prepared transactions: end those of pg_prepared_xacts by COMMIT PREPARED or ROLLBACK PREPARED".to_owned();
    }
    match error {
        Some(error) if details.contains("pg_restore: error") && error.starts_with("unrecognized parameter") => format!(
            "PostgreSQL {new} cannot restore the catalogs of {old} ({error}): use a release of {} that came out with {old} or later",
            new.major
        ),
        Some(error) => format!("pg_upgrade from {old} to {new} has failed: {error}"),
        None => {
            let explained = MARKS.iter().find_map(|mark| output.split_once(mark)).map_or(output, |(_, rest)| rest);
            let words = explained.lines().filter(|line| !line.trim().starts_with('/') && *line != "Failure, exiting");
            format!(
                "pg_upgrade from {old} to {new} objects: {} {listed}",
                one_line(&words.collect::<Vec<_>>().join(" "))
            )
            .trim_end()
            .to_owned()
        }
    }
}

fn one_line(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use pgtypes::PgMajor;

    use super::*;

    #[test]
    fn failures_name_their_cause() {
        let (old, new) = (Release { major: PgMajor::V17, minor: 12 }, Release { major: PgMajor::V18, minor: 6 });
        for (output, details, expected) in [
            (
                "Restoring database schemas in the new cluster\n*failure*\n",
                "pg_restore: error: could not execute query: ERROR:  unrecognized parameter \"pg_attver\"\n",
                "\"pg_attver\"): use a release of 18 that came out with 17.12 or later",
            ),
            (
                "Checking for reg* data types in user tables   fatal\n\nYour installation contains one of the reg* data\ntypes. A list \
                 is in the file:\n    /x/tables.txt\nFailure, exiting\n",
                "In database: app\n  public.t.c\n",
                "objects: Your installation contains one of the reg* data types. A list is in the file: In database: app; public.t.c",
            ),
        ] {
            let text = explain(output, details, old, new);
            assert!(text.ends_with(expected), "{text}");
        }
    }
}
