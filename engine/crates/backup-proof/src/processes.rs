//! Child processes of a verification: runs of this same program, which end when the verification does.

use std::{
    ffi::OsStr,
    fs::{self, File},
    io,
    os::unix::process::CommandExt,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    thread,
    time::{Duration, Instant},
};

use compute_postgres::session::text;

use crate::{Context, Failure, POLL_INTERVAL};

/// The running program, even if its file was replaced by a newer one.
const OWN_PROGRAM: &str = "/proc/self/exe";
/// See `fcntl(2)`; the crate `libc` lacks it.
const F_SETSIG: libc::c_int = 10;
/// A process that has not ended this long after SIGTERM is killed.
const STOP_TIME_MAX: Duration = Duration::from_secs(10);
/// The environment variables that every child gets. By the last one, the operator finds the processes of a job.
const HARMLESS_VARIABLES: [&str; 7] =
    ["PATH", "LOCPATH", "TZ", "LD_LIBRARY_PATH", "LD_PRELOAD", "LAKEBASE_IO", "LAKEBASE_MEMBER"];

/// Whether a child gets the environment variables that give access to object storage.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Keys {
    Given,
    Withheld,
}

/// A child process. Dropping it ends the process.
pub(crate) struct Process {
    name: &'static str,
    child: Child,
    /// The file with its standard output and error.
    output: PathBuf,
}

impl Process {
    /// Starts `lakebase NAME ARGUMENTS`, with its log in `directory`. The kernel kills the process when this one ends.
    pub(crate) fn start(directory: &Path, name: &'static str, arguments: &[&str], keys: Keys) -> Result<Self, Failure> {
        let output = directory.join(format!("{name}.log"));
        let file = File::create(&output).context(output.display())?;
        let mut command = Command::new(OWN_PROGRAM);
        command.arg0("lakebase").args(name.split(' ')).args(arguments);
        command.stdin(Stdio::piped()).stdout(file.try_clone()?).stderr(file);
        if keys == Keys::Withheld {
            command.env_clear().envs(std::env::vars_os().filter(|(name, _)| is_harmless(name)));
        }
        command.env("LAKEBASE_LOG", "warn");
        // The original's foreign servers are alive. dblink and postgres_fdw fail with this text, whatever address they are given.
        command.env("LAKEBASE_POSTGRES_SERVICE", "a verification connects to no other server");
        // SAFETY: the function only makes system calls that are allowed between fork and exec.
        unsafe { command.pre_exec(die_when_input_closes) };
        Ok(Process { name, child: command.spawn().context(format!("start {name}"))?, output })
    }

    /// The output of a process that has succeeded; `None` while it runs.
    ///
    /// # Errors
    /// The process has failed: its last line.
    pub(crate) fn result(&mut self) -> Result<Option<String>, Failure> {
        let Some(status) = self.child.try_wait().context(self.name)? else { return Ok(None) };
        let output = text(&fs::read(&self.output).context(self.output.display())?);
        if status.success() {
            return Ok(Some(output));
        }
        let reason = output.lines().rev().find_map(|line| line.strip_prefix("lakebase: "));
        Err(format!("{}: {}", self.name, reason.map_or_else(|| status.to_string(), str::to_owned)).into())
    }

    /// Returns an error unless the process still runs.
    pub(crate) fn check_running(&mut self) -> Result<(), Failure> {
        self.result()?.map_or(Ok(()), |_| Err(format!("{} has ended", self.name).into()))
    }

    /// The file with what the process has written so far.
    pub(crate) fn log(&self) -> &Path {
        &self.output
    }

    /// Asks first, because a killed PostgreSQL leaves its shared memory behind.
    fn stop(&mut self) -> io::Result<()> {
        if self.child.try_wait()?.is_none() {
            // SAFETY: no pointers. The child was not reaped, so the id is still its own.
            unsafe { libc::kill(self.child.id().cast_signed(), libc::SIGTERM) };
        }
        let asked = Instant::now();
        while self.child.try_wait()?.is_none() && asked.elapsed() < STOP_TIME_MAX {
            thread::sleep(POLL_INTERVAL);
        }
        self.child.kill()?;
        self.child.wait().map(drop)
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        if let Err(error) = self.stop() {
            eprintln!("lakebase: stop {}: {error}", self.name);
        }
    }
}

/// Has the kernel kill this process when the other end of the pipe on its standard input is closed. `PR_SET_PDEATHSIG` would not
/// do: it is cleared when an agent that runs as root takes the file rights of PostgreSQL's user.
fn die_when_input_closes() -> io::Result<()> {
    let own_id = std::process::id().cast_signed();
    for (request, value) in [(libc::F_SETOWN, own_id), (F_SETSIG, libc::SIGKILL), (libc::F_SETFL, libc::O_ASYNC)] {
        // SAFETY: no pointers.
        if unsafe { libc::fcntl(libc::STDIN_FILENO, request, value) } == -1 {
            return Err(io::Error::last_os_error());
        }
    }
    Ok(())
}

fn is_harmless(variable: &OsStr) -> bool {
    HARMLESS_VARIABLES.iter().any(|name| variable == *name)
}
