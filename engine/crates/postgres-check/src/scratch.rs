//! The scratch database. Its server runs in single-user mode: one process, which takes no connections and ends with its input.

use std::{
    fs::{self, File},
    io,
    os::unix::{
        fs::{PermissionsExt, chown},
        process::CommandExt,
    },
    path::{Path, PathBuf},
    process::{Command, Stdio},
    thread,
    time::{Duration, Instant},
};

use crate::{CheckError, Installation, io_error};

/// A program that runs for longer is killed, and the check fails. Each takes about a second on an idle machine.
const RUN_TIME_MAX: Duration = Duration::from_secs(300);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

const INITDB_OPTIONS: &[&str] = &[
    "--data-checksums",
    "--encoding=UTF8",
    "--locale=C",
    "--wal-segsize=1",
    "--no-sync",
    "--auth=reject",
    "--set=shared_buffers=16MB",
    // In a pod that was given no huge pages, an attempt to use those of the node ends with SIGBUS.
    "--set=huge_pages=off",
];
const SETTINGS: &[&str] = &[
    "exit_on_error=on",
    "fsync=off",
    "jit=off",
    // As in a compute: this kind leaves nothing in /dev/shm.
    "dynamic_shared_memory_type=mmap",
    // As in a compute, so that the only page images are those to compare with.
    "full_page_writes=off",
    "wal_consistency_checking=all",
    "wal_level=logical",
    "wal_keep_size=1GB",
    "max_prepared_transactions=2",
    "track_commit_timestamp=on",
];

/// A directory that is removed with this value.
pub(crate) struct Scratch<'a> {
    installation: &'a Installation,
    root: PathBuf,
}

impl<'a> Scratch<'a> {
    /// Replaces what a check that was killed has left in `root`.
    pub(crate) fn create(installation: &'a Installation, root: &Path) -> Result<Self, CheckError> {
        let create = || {
            fs::remove_dir_all(root).or_else(|error| match error.kind() {
                io::ErrorKind::NotFound => Ok(()),
                _ => Err(error),
            })?;
            fs::create_dir(root)?;
            let scratch = Scratch { installation, root: std::path::absolute(root)? };
            fs::set_permissions(root, fs::Permissions::from_mode(0o755))?;
            fs::create_dir(scratch.pgdata())?;
            if let Some(user) = &installation.user {
                chown(scratch.pgdata(), Some(user.uid), Some(user.gid))?;
            }
            Ok(scratch)
        };
        create().map_err(io_error(root.display()))
    }

    pub(crate) fn pgdata(&self) -> PathBuf {
        self.root.join("pgdata")
    }

    pub(crate) fn initdb(&self) -> Result<(), CheckError> {
        let run = || self.wait_for(self.command("initdb")?.args(INITDB_OPTIONS).stdin(Stdio::null()));
        run().map_err(io_error("initdb"))
    }

    /// Runs statements, one in each line, and shuts the database down.
    pub(crate) fn run(&self, statements: &str) -> Result<(), CheckError> {
        let run = || {
            let input = self.root.join("input.sql");
            fs::write(&input, statements)?;
            let mut command = self.command("postgres")?;
            command.arg("--single").args(SETTINGS.iter().flat_map(|setting| ["-c", setting])).arg("postgres");
            self.wait_for(command.stdin(File::open(input)?))
        };
        run().map_err(io_error("the workload"))
    }

    fn command(&self, name: &str) -> io::Result<Command> {
        let mut command = Command::new(self.installation.bin_dir.join(name));
        for (name, _) in std::env::vars_os().filter(|(name, _)| name.as_encoded_bytes().starts_with(b"PG")) {
            command.env_remove(name);
        }
        command.env("PGDATA", self.pgdata()).env("LC_ALL", "C").current_dir(&self.root);
        // A Ctrl-C at the agent's terminal is not for this program.
        command.process_group(0);
        match &self.installation.user {
            Some(user) => drop(command.uid(user.uid).gid(user.gid)),
            None => drop(command.envs(compute_postgres::name_own_user(&self.root)?)),
        }
        // SAFETY: the closure makes one system call. It runs after the change of the user, which would undo it.
        unsafe {
            command.pre_exec(|| match libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL) {
                0 => Ok(()),
                _ => Err(io::Error::last_os_error()),
            });
        }
        Ok(command)
    }

    /// Runs a program to its end. The error of a failed one has its reason.
    fn wait_for(&self, command: &mut Command) -> io::Result<()> {
        let log = self.root.join("log");
        let mut child = command.stdout(Stdio::null()).stderr(File::create(&log)?).spawn()?;
        let began = Instant::now();
        let status = loop {
            if let Some(status) = child.try_wait()? {
                break status;
            }
            if began.elapsed() > RUN_TIME_MAX {
                child.kill()?;
                child.wait()?;
                return Err(io::Error::other(format!("not finished after {RUN_TIME_MAX:?}")));
            }
            thread::sleep(POLL_INTERVAL);
        };
        if status.success() {
            return Ok(());
        }
        let log = String::from_utf8_lossy(&fs::read(&log)?).into_owned();
        let reason = ["FATAL:  ", "PANIC:  ", "error: "].iter().find_map(|mark| log.split_once(mark)?.1.lines().next());
        Err(io::Error::other(reason.map_or_else(|| status.to_string(), str::to_owned)))
    }
}

impl Drop for Scratch<'_> {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir_all(&self.root) {
            tracing::warn!(%error, path = %self.root.display(), "the files of the check stay behind");
        }
    }
}
