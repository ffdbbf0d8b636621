//! Words what a verification has found. Pure.

use std::collections::{BTreeMap, BTreeSet};

use backup_store::Damage;
use layers::{Key, KeyKind};
use wal::RelFileLocator;

/// The error of a verification is cut here, so that it fits into a condition of the status.
const LINE_CHARS_MAX: usize = 440;
/// A list names this many, and counts the rest.
const NAMES_MAX: usize = 5;

/// Names a damaged object and what has data in its damaged blocks. `tables` has the name of each file's table, by the file's path;
/// a file that is not among them is named by its path.
pub(crate) fn of_damage(damage: &Damage, tables: &BTreeMap<String, String>) -> String {
    let name = |key: &Key| match file_of(*key).map(path_of) {
        Some(path) => tables.get(&path).cloned().unwrap_or_else(|| format!("the file {path}")),
        None => "metadata".to_owned(),
    };
    let names: BTreeSet<String> = damage.keys.iter().map(name).collect();
    match names.is_empty() {
        true => damage.to_string(),
        false => format!("{} is damaged in {}: {}", damage.object, list(&names), damage.cause),
    }
}

/// The file that a key belongs to; `None` for what is not a relation.
pub(crate) fn file_of(key: Key) -> Option<RelFileLocator> {
    match key.kind().ok()? {
        KeyKind::Block { relation, .. } | KeyKind::StripeSize { relation, .. } => Some(relation),
        KeyKind::Metadata(_) | KeyKind::Slru(..) => None,
    }
}

/// The path as `pg_relation_filepath` returns it. A lakebase has no other tablespaces.
fn path_of(file: RelFileLocator) -> String {
    match file.database {
        0 => format!("global/{}", file.relation),
        database => format!("base/{database}/{}", file.relation),
    }
}

/// Formats a list such as `a, b, c, d, e and 2 more`.
pub(crate) fn list(names: &BTreeSet<impl ToString>) -> String {
    let first = names.iter().take(NAMES_MAX).map(ToString::to_string).collect::<Vec<_>>().join(", ");
    if names.len() > NAMES_MAX { format!("{first} and {} more", names.len() - NAMES_MAX) } else { first }
}

/// The text as one line of at most [`LINE_CHARS_MAX`] characters.
pub(crate) fn last_line(text: &str) -> String {
    let line = printable(text);
    match line.chars().count() > LINE_CHARS_MAX {
        true => line.chars().take(LINE_CHARS_MAX - 1).chain(['…']).collect(),
        false => line,
    }
}

/// Replaces line ends and other control characters, which names of tables may have.
pub(crate) fn printable(text: &str) -> String {
    text.replace(char::is_control, " ")
}

#[cfg(test)]
mod tests {
    use layers::{Metadata, Striping};
    use wal::Fork;

    use super::*;

    #[test]
    fn damage_is_named_by_table_or_else_by_file() {
        let block = |database, relation, block| {
            Striping::DEFAULT.block(RelFileLocator { tablespace: 1663, database, relation }, Fork::Main, block)
        };
        let tables = BTreeMap::from([("base/5/16400".to_owned(), "app.public.orders".to_owned())]);
        for (keys, place) in [
            (vec![], ""),
            (vec![block(5, 16400, 0), block(5, 16400, 1)], " in app.public.orders"),
            (vec![block(6, 16400, 0)], " in the file base/6/16400"),
            (vec![block(0, 1260, 0), Key::metadata(Metadata::Checkpoint)], " in metadata, the file global/1260"),
        ] {
            let damage =
                Damage { object: "s3://b/layer".to_owned(), cause: "checksum".to_owned(), keys, is_archived: false };
            assert_eq!(format!("s3://b/layer is damaged{place}: checksum"), of_damage(&damage, &tables));
        }
    }

    #[test]
    fn lists_and_lines_are_bounded() {
        assert_eq!("1, 2, 3, 4, 5 and 2 more", list(&(1..=7).collect()));
        assert_eq!("a b [2J", last_line("a\nb\x1b[2J"));
        assert_eq!(LINE_CHARS_MAX, last_line(&"ä".repeat(1000)).chars().count());
    }
}
