//! Hands every command line that is not for the engine to the control plane: `lakebase up`, `--help`, completion, and typos.
//!
//! The control plane is written in Python. This module replaces the process with `lakebase-operator local`, so the engine's own
//! commands never wait for an interpreter. Knows nothing about the control plane's commands.

use std::ffi::OsString;
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};

use clap::Subcommand;

/// The word before an engine command. It is optional: scripts were written without it, and pods may run an older engine.
pub(crate) const ENGINE: &str = "engine";

const OPERATOR: &str = "lakebase-operator";

/// Links may form a loop. The kernel gives up after as many.
const LINKS_MAX: usize = 40;

/// A command name that both programs have, and what marks a line without [`ENGINE`] as the engine's.
struct Shared {
    name: &'static str,
    /// The engine's command requires one of these options, and the control plane's has none of them.
    options: &'static [&'static str],
    /// Subcommands that only the engine has.
    subcommands: &'static [&'static str],
}

const SHARED: &[Shared] = &[
    Shared { name: "status", options: &["--safekeeper", "--pageserver", "--compute"], subcommands: &[] },
    Shared { name: "fence", options: &["--safekeeper"], subcommands: &[] },
    Shared { name: "branch", options: &["--pageserver"], subcommands: &["remove", "help"] },
    Shared {
        name: "backup",
        options: &["--from", "--object-storage"],
        subcommands: &["prove", "prune", "restore", "stream", "help"],
    },
    Shared { name: "export", options: &["--to"], subcommands: &[] },
];

/// The control plane cannot be started, as in the engine's image, which has no Python.
#[derive(Debug, thiserror::Error)]
pub(crate) enum NoOperator {
    #[error(
        "a command that is not in `lakebase engine` needs {}, which cannot be run: {source}: install the wheel `lakebase`, \
         which has both programs",
        program.display()
    )]
    Missing { program: PathBuf, source: std::io::Error },
    #[error(
        "{} needs the Python {}, which this user cannot run: {source}: install Lakebase again, with a Python that all \
         users can run",
        program.display(),
        interpreter.display()
    )]
    Interpreter { program: PathBuf, interpreter: PathBuf, source: std::io::Error },
}

/// Turns `help COMMAND` into `COMMAND --help`, which both programs understand. `words` are without the program.
pub(crate) fn with_help_option(mut words: Vec<OsString>) -> Vec<OsString> {
    if words.first().is_some_and(|first| first == "help") {
        words.remove(0);
        words.push("--help".into());
    }
    words
}

pub(crate) fn is_for_engine(words: &[OsString]) -> bool {
    let words: Vec<_> = words.iter().map(|word| word.to_string_lossy()).collect();
    let Some((command, rest)) = words.split_first() else { return false };
    let Some(shared) = SHARED.iter().find(|shared| shared.name == command) else {
        return matches!(&**command, ENGINE | "--version" | "-V") || crate::Command::has_subcommand(command);
    };
    let mut names = rest.iter().map(|word| word.split_once('=').map_or(&**word, |(name, _)| name));
    rest.first().is_some_and(|word| shared.subcommands.contains(&&**word))
        || names.any(|name| shared.options.contains(&name))
}

/// Replaces this process with the control plane. Returns only if that fails.
pub(crate) fn run(words: &[OsString]) -> NoOperator {
    // The path of the running program has its links resolved, so it leads from pipx's link into the virtual environment.
    let beside = std::env::current_exe().ok().map(|program| program.with_file_name(OPERATOR));
    let program = beside.filter(|path| path.exists()).unwrap_or_else(|| PathBuf::from(OPERATOR));
    // With LAKEBASE_COMMAND, usage lines and advice name the command that the user typed.
    let source =
        std::process::Command::new(&program).arg("local").args(words).env("LAKEBASE_COMMAND", "lakebase").exec();
    match broken_interpreter(&program) {
        Some(interpreter) => NoOperator::Interpreter { program, interpreter, source },
        None => NoOperator::Missing { program, source },
    }
}

/// Returns the interpreter of a script that is executable itself, with its links followed as far as this user can.
fn broken_interpreter(script: &Path) -> Option<PathBuf> {
    // The kernel reports a missing or closed interpreter as if the script were.
    if !script.is_absolute() || std::fs::metadata(script).ok()?.mode() & 0o111 == 0 {
        return None;
    }
    let text = std::fs::read_to_string(script).ok()?;
    let first = PathBuf::from(text.strip_prefix("#!")?.split_whitespace().next()?);
    std::iter::successors(Some(first), |link| Some(link.parent()?.join(link.read_link().ok()?))).take(LINKS_MAX).last()
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    fn stays(line: &str) -> bool {
        is_for_engine(&with_help_option(line.split_whitespace().map(OsString::from).collect()))
    }

    #[test]
    fn other_lines_go_to_the_control_plane() {
        for line in [
            "",
            "--help",
            "help",
            "help status",
            "restor",
            "logs",
            "psql -- --compute",
            "status --help",
            "fence --release",
            "branch create dev",
            "branch --name remove",
            "backup list",
            "export dir",
        ] {
            assert!(!stays(line), "{line}");
        }
    }

    #[test]
    fn engine_commands_stay_with_the_engine() {
        for line in [
            "--version",
            "engine",
            "engine status --help",
            "help engine branch create",
            "help log",
            "safekeeper --config f",
            "history-relay",
            "status --json --compute u",
            "status --pageserver=u",
            "fence --term 2 --safekeeper u",
            "branch create --name pr-1 --pageserver u",
            "branch remove --help",
            "backup list --from u",
            "backup prove --help",
            "export --backup u --to dir",
        ] {
            assert!(stays(line), "{line}");
        }
    }

    /// Otherwise a valid line of an older script would reach the control plane.
    #[test]
    fn shared_commands_require_an_option_that_marks_them() {
        let engine = crate::Arguments::command();
        for shared in SHARED {
            let command = engine.find_subcommand(shared.name).unwrap();
            let marks = |option: &clap::Arg| shared.options.contains(&&*format!("--{}", option.get_long().unwrap()));
            let inner = command.get_subcommands().flat_map(|inner| inner.get_subcommands().chain([inner]));
            for leaf in inner.chain([command]).filter(|leaf| !leaf.has_subcommands()) {
                let by_id = |id| leaf.get_arguments().find(|option| option.get_id() == id).unwrap();
                let alone = leaf.get_arguments().any(|option| option.is_required_set() && marks(option));
                let in_group =
                    leaf.get_groups().any(|group| group.is_required_set() && group.get_args().map(by_id).all(marks));
                assert!(alone || in_group, "{} {}", shared.name, leaf.get_name());
            }
        }
    }
}
