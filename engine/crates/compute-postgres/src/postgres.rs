//! Starts PostgreSQL, reports what becomes of it, and ends all its processes.
//!
//! `isolation.rs` is the process that this module starts, and that starts the postmaster. Each process of PostgreSQL inherits the
//! write end of a pipe: end of file at the read end proves that all of them have ended. Knows nothing about WAL or terms.

use std::{
    fs,
    io::{self, BufRead, BufReader, Read, Write},
    os::{
        fd::{AsRawFd, OwnedFd, RawFd},
        unix::{net::UnixStream, process::CommandExt},
    },
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak},
    thread,
    time::{Duration, Instant},
};

use crate::{
    descriptor::{owned, pipe},
    isolation::{
        FAST, IMMEDIATE, InitSpec, Isolation, IsolationChoice, KILL, PROMOTE, RELOAD, SPEC_BYTES_MAX, isolation_name,
    },
    json_log::JsonLog,
    postgres_log::{self, LOG_BYTES_MAX},
    preload::Preload,
    process_tree,
    restore::{RestoreError, write_as_user},
    stamp::{Stamp, stamp},
    user::User,
    write_back::WriteBack,
};

/// How long PostgreSQL's processes may take to end after SIGKILL before the agent logs the remaining ones.
const KILL_LIMIT: Duration = Duration::from_secs(10);

/// Environment variable by which a supervisor finds the processes of an agent that has died: `compute-init` may survive it while
/// it is frozen (`lakebase_operator/platform/local/members.py`).
const SUPERVISOR_MARK: &str = "LAKEBASE_MEMBER";

/// How often configuration files are checked for changes. A change takes effect after at most this time; each check costs a
/// `stat` per file.
const FILES_INTERVAL: Duration = Duration::from_millis(500);
/// The first checks come faster, for 10 s: the first client of a new branch waits for new access rules.
const EARLY_FILES_INTERVAL: Duration = Duration::from_millis(10);
const EARLY_FILES_CHECKS: usize = 1000;

/// What happens to PostgreSQL, in this order; `Gone` is always the last event.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum PostgresEvent {
    /// The postmaster runs under this process id.
    Postmaster(i32),
    /// PostgreSQL could not be started, or was killed because its disk cannot be trusted.
    Failed(String),
    /// The postmaster has ended.
    Ended(Ended),
    /// All processes of PostgreSQL have ended.
    Gone,
}

/// How the postmaster ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Ended {
    /// The postmaster exited with this status; 0 after a shutdown that has written its checkpoint.
    Exited(i32),
    /// The postmaster was ended by this signal.
    Signaled(i32),
}

/// The program to start, and how.
#[derive(Clone, Debug)]
pub struct Launch {
    /// Path of the agent's own program, which is started again as `compute-init`.
    pub helper: PathBuf,
    /// How the processes are kept together.
    pub isolation: Isolation,
    /// The user that PostgreSQL runs as, unless it is the agent's.
    pub user: Option<User>,
    /// The `postgres` program.
    pub program: PathBuf,
    /// The library that is preloaded into it.
    pub library: Option<PathBuf>,
    pub pgdata: PathBuf,
    /// Arguments of PostgreSQL, without those for PGDATA and for the check that the library is loaded.
    pub arguments: Vec<String>,
    /// Environment variables in addition to the agent's own.
    pub environment: Vec<(String, String)>,
    /// Descriptors that PostgreSQL inherits.
    pub inherited: Vec<RawFd>,
    /// Files that PostgreSQL reads again when they change.
    pub watched: Vec<PathBuf>,
    /// Where PostgreSQL's standard output and error go.
    pub log: LogTarget,
}

/// Where PostgreSQL's standard output and error go.
#[derive(Clone, Debug)]
pub enum LogTarget {
    /// Appended to a file of limited size, and with `copies_json` also written to the agent's standard output as JSON.
    File { path: PathBuf, copies_json: bool },
    /// The agent's standard error.
    Stderr,
}

/// One run of PostgreSQL.
pub struct Postgres {
    child: Child,
    kill_switch: KillSwitch,
    disk: WriteBack,
    files: Arc<WatchedFiles>,
}

/// The files that PostgreSQL reads again when they change.
struct WatchedFiles {
    paths: Vec<PathBuf>,
    /// Their stamps when PostgreSQL was last told to read them.
    loaded: Mutex<Vec<Option<Stamp>>>,
}

impl WatchedFiles {
    fn loaded(&self) -> MutexGuard<'_, Vec<Option<Stamp>>> {
        self.loaded.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Kills PostgreSQL from any thread, at once.
#[derive(Clone)]
pub struct KillSwitch(Arc<Processes>);

struct Processes {
    isolation: Isolation,
    helper: u32,
    helper_fd: OwnedFd,
    init: OnceLock<OwnedFd>,
    control: UnixStream,
    /// Why the local disk cannot be trusted any more.
    disk_fault: OnceLock<io::Error>,
}

impl Postgres {
    /// Starts PostgreSQL. A thread of its own calls `on_event`.
    ///
    /// Call this from a thread that lives as long as the agent: the kernel kills PostgreSQL when that thread ends.
    ///
    /// # Errors
    /// The helper process cannot be started.
    pub fn launch(launch: &Launch, mut on_event: impl FnMut(PostgresEvent) + Send + 'static) -> io::Result<Self> {
        // Read the stamps before PostgreSQL reads the files, so that every later change is noticed.
        let files = Arc::new(WatchedFiles { paths: launch.watched.clone(), loaded: stamps(&launch.watched).into() });
        let (agent_end, init_end) = UnixStream::pair()?;
        let (alive_read, alive_write) = pipe()?;
        let pgdata = launch.pgdata.display().to_string();
        let mut arguments = vec!["-D".to_owned(), pgdata, "-c".to_owned(), vfs_abi::CHALLENGE.to_owned()];
        arguments.extend_from_slice(&launch.arguments);
        let preload = launch.library.as_deref().map(Preload::of).transpose()?.unwrap_or_default();
        let spec = InitSpec {
            isolation: launch.isolation,
            user: launch.user.clone(),
            program: launch.program.clone(),
            arguments,
            environment: [launch.environment.clone(), preload.environment].concat(),
            directory: launch.pgdata.clone(),
        };
        // Send the spec through the socket and not as an argument: `ps` shows arguments to all users.
        let spec = serde_json::to_vec(&spec).map_err(io::Error::other)?;
        if spec.len() > SPEC_BYTES_MAX {
            return Err(io::Error::other("postgres.parameters: too long"));
        }
        (&agent_end).write_all(&(spec.len() as u32).to_ne_bytes())?;
        (&agent_end).write_all(&spec)?;
        let (stdout, stderr) = match &launch.log {
            LogTarget::File { path, copies_json } => {
                let json = copies_json.then(JsonLog::start).transpose()?;
                // The thread ends with the last process of PostgreSQL.
                let (write, _thread) = postgres_log::start(path, LOG_BYTES_MAX, json)?;
                (Stdio::from(write.try_clone()?), Stdio::from(write))
            }
            LogTarget::Stderr => {
                // SAFETY: no pointers.
                let copy = owned(unsafe { libc::fcntl(2, libc::F_DUPFD_CLOEXEC, 3) })?;
                (Stdio::from(copy.try_clone()?), Stdio::from(copy))
            }
        };
        let mut passed = launch.inherited.clone();
        passed.extend([init_end.as_raw_fd(), alive_write.as_raw_fd()]);
        passed.extend(preload.directory.as_ref().map(AsRawFd::as_raw_fd));
        let mut command = Command::new(&launch.helper);
        command
            .arg0("lakebase")
            .args(["compute-init", &init_end.as_raw_fd().to_string()])
            .stdin(Stdio::null())
            .stdout(stdout)
            .stderr(stderr);
        for (name, _) in std::env::vars_os() {
            // Remove the variables that would reach PostgreSQL's own libpq, or the library.
            let is_lakebase = name.as_encoded_bytes().starts_with(b"LAKEBASE_") && name != SUPERVISOR_MARK;
            if name.as_encoded_bytes().starts_with(b"PG") || is_lakebase {
                command.env_remove(name);
            }
        }
        // SAFETY: the closure only calls fcntl, which is allowed between fork and exec.
        unsafe {
            command.pre_exec(move || {
                for fd in &passed {
                    if libc::fcntl(*fd, libc::F_SETFD, 0) == -1 {
                        return Err(io::Error::last_os_error());
                    }
                }
                Ok(())
            });
        }
        // Open PGDATA before PostgreSQL writes, and twice: the kernel reports a write error once to each descriptor.
        let [disk, watched_disk] = [WriteBack::of(&launch.pgdata)?, WriteBack::of(&launch.pgdata)?];
        let child = command.spawn()?;
        drop((init_end, alive_write));
        let processes = Processes {
            isolation: launch.isolation,
            helper: child.id(),
            helper_fd: pidfd(child.id() as i32)?,
            init: OnceLock::new(),
            control: agent_end.try_clone()?,
            disk_fault: OnceLock::new(),
        };
        let kill_switch = KillSwitch(Arc::new(processes));
        let watched = kill_switch.clone();
        thread::Builder::new()
            .name("postgres-watch".into())
            .spawn(move || watch(BufReader::new(agent_end), alive_read, &watched, &mut on_event))?;
        let processes = Arc::downgrade(&kill_switch.0);
        // This thread ends when the last `KillSwitch` is dropped.
        thread::Builder::new().name("postgres-disk".into()).spawn(move || {
            let fault = watched_disk.watch(|| processes.strong_count() == 0);
            if let (Some(fault), Some(processes)) = (fault, processes.upgrade()) {
                // No other thread sets `disk_fault`, so setting it cannot fail.
                let _set = processes.disk_fault.set(fault);
                KillSwitch(processes).kill();
            }
        })?;
        if !launch.watched.is_empty() {
            let (files, pgdata, processes) = (files.clone(), launch.pgdata.clone(), Arc::downgrade(&kill_switch.0));
            // This thread, too, ends when the last `KillSwitch` is dropped.
            thread::Builder::new()
                .name("postgres-files".into())
                .spawn(move || reload_when_changed(&files, &pgdata, &processes))?;
        }
        Ok(Self { child, kill_switch, disk, files })
    }

    /// Whether a watched file has changed, and PostgreSQL has not been told to read it yet.
    pub fn is_reload_due(&self) -> bool {
        stamps(&self.files.paths) != *self.files.loaded()
    }

    /// Asks PostgreSQL to end its sessions, write a checkpoint and shut down.
    pub fn stop(&self) {
        self.kill_switch.0.send_request(FAST);
    }

    /// Asks PostgreSQL to end without a checkpoint.
    pub fn stop_immediately(&self) {
        self.kill_switch.0.send_request(IMMEDIATE);
    }

    /// Asks PostgreSQL to read its configuration again.
    pub fn reload(&self) {
        self.kill_switch.0.send_request(RELOAD);
    }

    /// Ends the WAL receiver, if there is one. PostgreSQL starts another one, which makes a new connection. A WAL receiver that
    /// connects to a frozen server would wait for ever (`libpqrcv_connect` has no time limit).
    ///
    /// False if the WAL receiver was left alone, because it has all WAL of its timeline and waits until that is replayed.
    /// PostgreSQL requests the next timeline only then, whichever process receives it.
    pub fn end_wal_receiver(&self) -> bool {
        for process in process_tree::descendants(self.kill_switch.0.helper as i32) {
            let title = fs::read(format!("/proc/{}/cmdline", process.pid)).unwrap_or_default();
            let title = String::from_utf8_lossy(&title);
            if is_wal_receiver(&title) {
                if waits_for_replay(&title) {
                    return false;
                }
                // SAFETY: no pointers. A process that ended meanwhile is no error.
                unsafe { libc::kill(process.pid, libc::SIGTERM) };
            }
        }
        true
    }

    /// Ends the WAL senders, for which a stop waits. Their consumers continue with the next writer. Physical ones have yet to
    /// send the shutdown checkpoint, and are ended only `with_physical`.
    pub fn end_wal_senders(&self, with_physical: bool) {
        for process in process_tree::descendants(self.kill_switch.0.helper as i32) {
            let title = fs::read(format!("/proc/{}/cmdline", process.pid)).unwrap_or_default();
            let title = String::from_utf8_lossy(&title);
            if has_title(&title, "walsender") && (with_physical || !title.contains(" streaming ")) {
                // SAFETY: no pointers. A process that ended meanwhile is no error.
                unsafe { libc::kill(process.pid, libc::SIGTERM) };
            }
        }
    }

    /// Asks a standby to become a primary (`pg_promote`): creates the file, then sends the signal. PostgreSQL runs as `user`.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn promote(&self, pgdata: &Path, user: Option<&User>) -> Result<(), RestoreError> {
        write_as_user(&pgdata.join("promote"), b"", user)?;
        self.kill_switch.0.send_request(PROMOTE);
        Ok(())
    }

    /// A handle that kills PostgreSQL from any thread.
    pub fn kill_switch(&self) -> KillSwitch {
        self.kill_switch.clone()
    }

    /// Reaps the helper process after [`PostgresEvent::Gone`]. The result tells whether everything that PostgreSQL wrote is on
    /// the disk.
    ///
    /// # Errors
    /// `waitpid(2)` fails.
    pub fn reap(mut self) -> io::Result<WriteBack> {
        self.child.wait().map(|_| self.disk)
    }
}

impl KillSwitch {
    /// Sends SIGKILL to every process of PostgreSQL. [`PostgresEvent::Gone`] reports when they have ended.
    pub fn kill(&self) {
        let processes = &*self.0;
        match processes.isolation {
            Isolation::PidNamespace | Isolation::UserNamespace => {
                // When process 1 ends, the kernel ends all processes of its namespace; when the helper ends, process 1 does, too.
                match processes.init.get() {
                    Some(init) => send_sigkill(init),
                    // A process 1 that was just forked has not asked to end with the helper yet, and would start PostgreSQL.
                    None => processes.send_request(KILL),
                }
                send_sigkill(&processes.helper_fd);
            }
            Isolation::ProcessTree => {
                // Leave the head of the tree alive: orphans become its children, and it kills and reaps them.
                processes.send_request(KILL);
                for process in process_tree::descendants(processes.helper as i32) {
                    // SAFETY: no pointers. A process that ended meanwhile is no error.
                    unsafe { libc::kill(process.pid, libc::SIGKILL) };
                }
            }
        }
    }
}

impl Processes {
    /// Sends a one-byte request to `compute-init`. If that process has ended, the watch thread reports it.
    fn send_request(&self, byte: u8) {
        if let Err(error) = (&self.control).write_all(&[byte]) {
            tracing::debug!(%error, "PostgreSQL's init is gone");
        }
    }

    /// The postmaster's process id outside the namespace, where `compute-init` calls it `pid`.
    fn outside_pid(&self, pid: i32) -> i32 {
        if self.isolation == Isolation::ProcessTree {
            return pid;
        }
        // At this moment the helper's only child is process 1 of the namespace, whose only child is the postmaster.
        let found = process_tree::descendants(self.helper as i32);
        let init = found.iter().find(|process| process.parent == self.helper as i32);
        let postmaster = init.and_then(|init| found.iter().find(|process| process.parent == init.pid));
        postmaster.map_or(pid, |process| process.pid)
    }
}

fn watch(
    mut control: BufReader<UnixStream>,
    alive: OwnedFd,
    kill_switch: &KillSwitch,
    on_event: &mut dyn FnMut(PostgresEvent),
) {
    let mut line = String::new();
    loop {
        line.clear();
        match control.read_line(&mut line) {
            Ok(0) | Err(_) => break,
            Ok(_) => {}
        }
        let (word, rest) = line.trim_end().split_once(' ').unwrap_or((line.trim_end(), ""));
        match (word, rest.parse::<i32>()) {
            ("init", Ok(pid)) => match pidfd(pid) {
                Ok(fd) => drop(kill_switch.0.init.set(fd)),
                Err(error) => tracing::debug!(%error, pid, "PostgreSQL's init has ended already"),
            },
            ("postmaster", Ok(pid)) => on_event(PostgresEvent::Postmaster(kill_switch.0.outside_pid(pid))),
            ("exit", Ok(status)) => on_event(PostgresEvent::Ended(Ended::Exited(status))),
            ("signal", Ok(number)) => on_event(PostgresEvent::Ended(Ended::Signaled(number))),
            ("failed", _) => on_event(PostgresEvent::Failed(rest.to_owned())),
            _ => tracing::warn!(line = line.trim_end(), "PostgreSQL's init says something unknown"),
        }
    }
    wait_until_gone(alive, kill_switch);
    if let Some(fault) = kill_switch.0.disk_fault.get() {
        on_event(PostgresEvent::Failed(format!("the local disk does not keep what PostgreSQL writes: {fault}")));
    }
    on_event(PostgresEvent::Gone);
}

/// Waits until all processes that inherited the pipe's other end have ended. Kills those that remain.
fn wait_until_gone(alive: OwnedFd, kill_switch: &KillSwitch) {
    let mut alive = fs::File::from(alive);
    let started = Instant::now();
    let mut logged = false;
    loop {
        let mut polled = libc::pollfd { fd: alive.as_raw_fd(), events: libc::POLLIN, revents: 0 };
        // SAFETY: one valid entry.
        let ready = unsafe { libc::poll(&raw mut polled, 1, 100) };
        if ready > 0 && matches!(alive.read(&mut [0; 1]), Ok(0)) {
            return;
        }
        kill_switch.kill();
        if !logged && started.elapsed() > KILL_LIMIT {
            logged = true;
            let left = process_tree::descendants(kill_switch.0.helper as i32);
            tracing::error!(?left, "processes of PostgreSQL do not end although they were killed");
        }
    }
}

/// The stamps of the files; `None` for a missing file.
fn stamps(files: &[PathBuf]) -> Vec<Option<Stamp>> {
    files.iter().map(|file| stamp(file).ok().flatten()).collect()
}

/// Makes PostgreSQL read its configuration again whenever one of the files changes. Returns when PostgreSQL has ended.
fn reload_when_changed(files: &WatchedFiles, pgdata: &Path, processes: &Weak<Processes>) {
    for interval in
        std::iter::repeat_n(EARLY_FILES_INTERVAL, EARLY_FILES_CHECKS).chain(std::iter::repeat(FILES_INTERVAL))
    {
        thread::sleep(interval);
        let Some(processes) = processes.upgrade() else { return };
        let seen = stamps(&files.paths);
        // Before the postmaster has written its state, it may not handle the signal yet (`PostmasterMain`).
        if seen != *files.loaded() && postmaster_status(pgdata).is_some() {
            tracing::info!(files = ?files.paths, "configuration has changed: PostgreSQL reads it again");
            processes.send_request(RELOAD);
            *files.loaded() = seen;
        }
    }
}

fn pidfd(pid: i32) -> io::Result<OwnedFd> {
    // SAFETY: no pointers.
    let fd = unsafe { libc::syscall(libc::SYS_pidfd_open, pid, 0) };
    owned(fd as libc::c_int)
}

fn send_sigkill(process: &OwnedFd) {
    // SAFETY: a null siginfo is allowed. A process that has ended is no error.
    unsafe {
        libc::syscall(
            libc::SYS_pidfd_send_signal,
            process.as_raw_fd(),
            libc::SIGKILL,
            std::ptr::null::<libc::siginfo_t>(),
            0,
        );
    }
}

/// The best way to keep PostgreSQL's processes together on this machine, found by trying.
///
/// # Errors
/// The configuration demands a PID namespace, and the kernel does not allow one.
pub fn choose_isolation(helper: &Path, choice: IsolationChoice) -> io::Result<Isolation> {
    // SAFETY: no pointers.
    let root = unsafe { libc::geteuid() } == 0;
    let namespace = if root { Isolation::PidNamespace } else { Isolation::UserNamespace };
    // If the agent is process 1 of a container, its end ends all processes anyway.
    let wanted = match choice {
        IsolationChoice::ProcessTree => return Ok(Isolation::ProcessTree),
        IsolationChoice::Auto if std::process::id() == 1 => return Ok(Isolation::ProcessTree),
        IsolationChoice::Auto | IsolationChoice::PidNamespace => namespace,
    };
    let status = Command::new(helper)
        .args(["compute-init", "probe", isolation_name(wanted)])
        .stdin(Stdio::null())
        .stderr(Stdio::null())
        .status()?;
    match (status.success(), choice) {
        (true, _) => Ok(wanted),
        (false, IsolationChoice::Auto) => Ok(Isolation::ProcessTree),
        (false, _) => Err(io::Error::new(
            io::ErrorKind::PermissionDenied,
            "postgres.isolation = \"pid_namespace\": the kernel does not allow a PID namespace here",
        )),
    }
}

/// Whether a process title is that of a WAL receiver (`init_ps_display`; `cluster_name` may precede it).
fn is_wal_receiver(title: &str) -> bool {
    has_title(title, "walreceiver")
}

/// Whether a process of PostgreSQL is of this kind. `cluster_name` may come first.
fn has_title(title: &str, kind: &str) -> bool {
    let title = title.strip_prefix("postgres: ").unwrap_or_default();
    title.split(": ").any(|part| part.starts_with(kind))
}

/// Whether a WAL receiver with this title has reached the end of its timeline (`WalRcvWaitForStartPosition`).
fn waits_for_replay(title: &str) -> bool {
    title.trim_end_matches(['\0', ' ']).ends_with(" idle")
}

/// State of a running postmaster, from line 8 of `postmaster.pid` (`miscadmin.h`, LOCK_FILE_LINE_PM_STATUS): `starting`,
/// `stopping`, `ready`, `standby`.
pub fn postmaster_status(pgdata: &Path) -> Option<String> {
    let text = fs::read_to_string(pgdata.join("postmaster.pid")).ok()?;
    text.lines().nth(7).map(|line| line.trim().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wal_receiver_is_recognised_by_its_title() {
        for title in
            ["postgres: walreceiver ", "postgres: walreceiver streaming 0/3000148", "postgres: main: walreceiver "]
        {
            assert!(is_wal_receiver(title), "{title}");
        }
        for title in ["postgres: startup recovering 000000010000000000000003", "postgres: app db 127.0.0.1(1) idle", ""]
        {
            assert!(!is_wal_receiver(title), "{title}");
        }
        assert!(waits_for_replay("postgres: main: walreceiver idle\0\0"));
        assert!(!waits_for_replay("postgres: walreceiver streaming 0/3000148"));
    }

    #[test]
    fn postmaster_status_is_the_eighth_line() {
        let directory = std::env::temp_dir().join(format!("lakebase-pmstatus-{}", std::process::id()));
        fs::create_dir_all(&directory).expect("created");
        assert_eq!(None, postmaster_status(&directory));
        fs::write(directory.join("postmaster.pid"), "2\n/d\n1\n5432\n/s\n\n  1 2\nready   \n").expect("written");
        assert_eq!(Some("ready".to_owned()), postmaster_status(&directory));
        fs::remove_dir_all(directory).expect("removed");
    }
}
