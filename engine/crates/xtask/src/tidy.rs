//! `xtask tidy`: checks that rustc and clippy do not make.

use crate::{Findings, output, root};
use std::{collections::BTreeSet, fs, path::Path, process::Command};

/// Crates without side effects: `#![no_std]`, no unsafe code, no dependency that uses the operating system.
const PURE: &[&str] = &[
    "pgtypes",
    "wal",
    "pgformat",
    "pgpage",
    "redo",
    "metadata",
    "layers",
    "filter",
    "shard",
    "backup",
    "backup-stream",
    "consensus",
    "logstore",
    "shardstore",
    "wire",
    "vfs-abi",
];

/// Crates that a pure crate may not depend on, not even indirectly.
const IMPURE: &[&str] = &["tokio", "compio", "libc", "mio", "rustls", "getrandom", "rand", "driver", "futures-util"];

/// A longer file is reported as a hint to split it, not as an error.
const LINES_MAX: usize = 800;

/// Words that must not remain in the code. Written in two parts, so that the check does not find this list.
const LEFTOVERS: &[&str] = &[
    concat!("dbg", "!("),
    concat!("todo", "!("),
    concat!("unimplemented", "!("),
    concat!("#[ign", "ore"),
    concat!("TO", "DO"),
    concat!("FIX", "ME"),
    concat!("XX", "X:"),
];

/// Runs all checks.
pub fn check() -> Result<Findings, String> {
    let mut findings = Findings::default();
    let listing = output(Command::new("git").arg("-C").arg(root()).args(["ls-files", "-co", "--exclude-standard"]))?;
    let mut files = vec![];
    for path in listing.lines().filter(|path| root().join(path).is_file()) {
        // Skip files that are not text, such as images and fuzzing corpora.
        if let Ok(text) = fs::read_to_string(root().join(path)) {
            files.push((path.to_owned(), text));
        }
    }
    for name in PURE {
        check_pure(name, &files, &mut findings)?;
    }
    let known: BTreeSet<&str> = listing.lines().collect();
    for (path, text) in &files {
        if PURE.iter().any(|name| path.starts_with(&format!("engine/crates/{name}/src/"))) {
            check_docs(path, text, &mut findings);
        }
        if path.ends_with(".rs") {
            check_leftovers(path, text, &mut findings);
            let lines = text.lines().count();
            if lines > LINES_MAX {
                findings.notes.push(format!("{path}: {lines} lines; split it where a part has a name of its own"));
            }
        }
        check_documents(path, text, &known, &mut findings);
    }
    check_dead_files(&files, &mut findings);
    check_silent_tests(&files, &mut findings);
    Ok(findings)
}

fn check_pure(name: &str, files: &[(String, String)], findings: &mut Findings) -> Result<(), String> {
    let path = format!("engine/crates/{name}/src/lib.rs");
    let Some((_, text)) = files.iter().find(|(known, _)| *known == path) else {
        findings.problem(format!("{path}: the pure crate {name} is missing"));
        return Ok(());
    };
    for attribute in ["#![no_std]", "#![forbid(unsafe_code)]"] {
        if !text.lines().any(|line| line.trim() == attribute) {
            findings.problem(format!("{path}: a pure crate says {attribute}"));
        }
    }
    // Only `normal` dependencies count: tests of pure crates may use std and other crates. The target is fixed, because on arm64
    // the hash functions of `wire` depend on libc, only to ask which instructions the processor has.
    let tree = output(Command::new(env!("CARGO")).current_dir(root().join("engine")).args([
        "tree",
        "--offline",
        "--target",
        "x86_64-unknown-linux-gnu",
        "--package",
        name,
        "--edges",
        "normal",
        "--prefix",
        "none",
        "--format",
        "{p}",
    ]))?;
    let names: BTreeSet<&str> = tree.lines().filter_map(|line| line.split_whitespace().next()).collect();
    for impure in IMPURE.iter().filter(|impure| names.contains(*impure)) {
        findings.problem(format!("{name} is pure, but depends on {impure}"));
    }
    Ok(())
}

/// Every public type of a pure crate needs a doc comment. The lint `missing_docs` would also demand one for every field and
/// variant, even if the name says enough.
fn check_docs(path: &str, text: &str, findings: &mut Findings) {
    let mut has_docs = false;
    for (number, line) in text.lines().map(str::trim).enumerate() {
        let is_type =
            ["pub struct ", "pub enum ", "pub trait ", "pub type "].iter().any(|start| line.starts_with(start));
        if is_type && !has_docs {
            findings.problem(format!("{path}:{}: a public type of a pure crate has no documentation", number + 1));
        }
        // There may be attributes between the comment and the type.
        has_docs = line.starts_with("///") || (has_docs && line.starts_with("#["));
    }
}

fn check_leftovers(path: &str, text: &str, findings: &mut Findings) {
    for (number, line) in text.lines().enumerate() {
        for leftover in LEFTOVERS.iter().filter(|leftover| line.contains(*leftover)) {
            findings.problem(format!("{path}:{}: {leftover} is left over", number + 1));
        }
    }
}

/// Every file in `docs/` that is mentioned anywhere must exist.
fn check_documents(path: &str, text: &str, known: &BTreeSet<&str>, findings: &mut Findings) {
    for (number, line) in text.lines().enumerate() {
        for document in documents(line) {
            if !known.contains(document) {
                findings.problem(format!("{path}:{}: {document} does not exist", number + 1));
            }
        }
    }
}

/// The documents that a line mentions, as paths from the root. Patterns with YYYY do not count.
fn documents(line: &str) -> impl Iterator<Item = &str> {
    let is_path = |c: char| c.is_ascii_alphanumeric() || matches!(c, '/' | '.' | '-' | '_');
    line.split(move |c| !is_path(c))
        .filter(|word| word.starts_with("docs/") && word.ends_with(".md") && !word.contains("YYYY"))
}

/// Every source file must be declared by a `mod` in its crate, except the roots. The same holds for files in `tests/all`, where
/// Cargo looks for no roots except `main.rs`.
fn check_dead_files(files: &[(String, String)], findings: &mut Findings) {
    for (path, _) in files.iter().filter(|(path, _)| path.starts_with("engine/crates/") && path.ends_with(".rs")) {
        let parts: Vec<&str> = path.split('/').collect();
        let (folder, inner) = match parts.as_slice() {
            [_, _, _, "src", inner @ ..] => ("src", inner),
            [_, _, _, "tests", "all", inner @ ..] => ("tests/all", inner),
            _ => continue,
        };
        if matches!(inner, ["lib.rs" | "main.rs"] | ["bin", ..]) {
            continue;
        }
        let stem = match inner {
            [.., folder, "mod.rs"] => folder,
            [.., file] => file.trim_end_matches(".rs"),
            [] => continue,
        };
        let prefix = format!("engine/crates/{}/{folder}/", parts[2]);
        let named = files.iter().any(|(other, text)| other.starts_with(&prefix) && declares(text, stem));
        if !named && Path::new(path).extension().is_some() {
            findings.problem(format!("{path}: no module declares it"));
        }
    }
}

/// If a Cargo.toml says `test = false`, the sources of that crate may not contain tests: they would never run.
fn check_silent_tests(files: &[(String, String)], findings: &mut Findings) {
    for (path, _) in
        files.iter().filter(|(path, text)| path.ends_with("/Cargo.toml") && text.contains("\ntest = false"))
    {
        let sources = path.replace("Cargo.toml", "src/");
        for (source, _) in
            files.iter().filter(|(source, text)| source.starts_with(&sources) && text.contains("#[test]"))
        {
            findings.problem(format!("{source}: its tests never run, since {path} says `test = false`"));
        }
    }
}

fn declares(text: &str, module: &str) -> bool {
    text.lines().any(|line| {
        line.trim_start()
            .trim_start_matches("pub(crate) ")
            .trim_start_matches("pub ")
            .strip_prefix("mod ")
            .is_some_and(|rest| rest.trim_end_matches(" {").trim_end_matches(';') == module)
            || line.contains(&format!("/{module}.rs\""))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn documents_are_found_in_prose_and_code() {
        // Replaced at run time, so that this file does not mention documents that do not exist.
        let line = |text: &str| text.replace("DOCS", "docs");
        let found = |text: &str| documents(&line(text)).map(str::to_owned).collect::<Vec<_>>();
        assert_eq!(
            vec![line("DOCS/formats/a-b.md"), line("DOCS/c.md")],
            found("see `DOCS/formats/a-b.md`, (DOCS/c.md).")
        );
        assert_eq!(Vec::<String>::new(), found("../DOCS/x.md https://host/DOCS/x.md DOCS/formats"));
    }

    #[test]
    fn modules_are_recognised() {
        assert!(declares("mod wal;", "wal"));
        assert!(declares("pub mod wal;", "wal"));
        assert!(declares("    pub(crate) mod wal;", "wal"));
        assert!(!declares("mod wall;", "wal"));
    }

    #[test]
    fn leftovers_are_named_with_their_line() {
        let mut findings = Findings::default();
        check_leftovers("a.rs", &format!("fine\n{}x)\n", LEFTOVERS[0]), &mut findings);
        assert_eq!(1, findings.problems.len());
        assert!(findings.problems[0].starts_with("a.rs:2:"));
    }

    #[test]
    fn tests_that_never_run_are_named() {
        let file = |path: &str, text: &str| (format!("engine/crates/{path}"), text.to_owned());
        let with = |manifest: &str| {
            let mut findings = Findings::default();
            let test = file("x/src/a.rs", "#[test]\nfn f() {}\n");
            check_silent_tests(&[file("x/Cargo.toml", manifest), test, file("x/tests/b.rs", "#[test]")], &mut findings);
            findings.problems.len()
        };
        assert_eq!(1, with("[lib]\ntest = false\n"));
        assert_eq!(0, with("[lib]\n"));
    }

    #[test]
    fn undeclared_files_are_dead() {
        let file = |path: &str, text: &str| (format!("engine/crates/x/src/{path}"), text.to_owned());
        let mut findings = Findings::default();
        check_dead_files(&[file("lib.rs", "mod a;\n"), file("a.rs", ""), file("b.rs", "")], &mut findings);
        assert_eq!(vec!["engine/crates/x/src/b.rs: no module declares it".to_owned()], findings.problems);
    }

    /// A test file that no `mod` declares would never run, and so never fail.
    #[test]
    fn tests_that_no_module_declares_are_dead() {
        let file = |path: &str, text: &str| (format!("engine/crates/x/{path}"), text.to_owned());
        let mut findings = Findings::default();
        let main = file("tests/all/main.rs", "mod a;\n");
        // A module with the same name in `src` does not count.
        let sources = file("src/lib.rs", "mod b;\n");
        let files = [main, sources, file("src/b.rs", ""), file("tests/all/a.rs", ""), file("tests/all/b.rs", "")];
        check_dead_files(&files, &mut findings);
        assert_eq!(vec!["engine/crates/x/tests/all/b.rs: no module declares it".to_owned()], findings.problems);
    }
}
