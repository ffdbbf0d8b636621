//! Tests that every process of PostgreSQL ends when it must, however it was started, and whichever process dies first.
//!
//! The processes are real: a script plays the postmaster, and its children play backends, each in a session of its own like
//! PostgreSQL's. This program plays three parts: the test, the agent that is killed, and the helper (`compute-init`).

use std::{
    fs,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    process::{Child, Command, ExitCode, Stdio},
    sync::mpsc::{Receiver, channel},
    thread::sleep,
    time::{Duration, Instant},
};

use compute_postgres::{
    Ended, Isolation, IsolationChoice, Launch, LogTarget, Postgres, PostgresEvent, choose_isolation, init_main,
    isolation_name,
};

/// The last backend should end within a second after the agent; a loaded machine gets ten.
const LIMIT: Duration = Duration::from_secs(10);

/// A postmaster with two backends, one of which was started by another process.
const SERVER: &str = "setsid sleep MARK & (setsid sleep MARK &) ; trap 'exit 0' INT; sleep MARK & wait";
/// A postmaster that ends and leaves a backend behind.
const LEAVING: &str = "setsid sleep MARK & sleep 0.2; exit 3";
/// A postmaster that ignores signals.
const DEAF: &str = "trap '' INT QUIT TERM; setsid sleep MARK & while :; do sleep 1; done";

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    match arguments.first().map(String::as_str) {
        Some("compute-init") => ExitCode::from(u8::try_from(init_main(&arguments[1..])).unwrap_or(u8::MAX)),
        Some("play-agent") => play_agent(&arguments[1], Path::new(&arguments[2])),
        // Tools that run tests one by one ask for a list of them.
        Some("--list") => {
            println!("isolation: test");
            ExitCode::SUCCESS
        }
        _ => run_all(),
    }
}

fn run_all() -> ExitCode {
    let own = PathBuf::from("/proc/self/exe");
    let found = choose_isolation(&own, IsolationChoice::Auto).expect("one way is always there");
    let mut ways = vec![Isolation::ProcessTree];
    if found != Isolation::ProcessTree {
        ways.push(found);
    }
    for way in ways {
        println!("isolation: {}", isolation_name(way));
        killed_at_once(way);
        killed_while_it_starts(way);
        gone_with_the_agent(way);
        nothing_is_left_behind(way);
        graceful_stop(way);
        a_missing_program_is_reported(way);
    }
    ExitCode::SUCCESS
}

/// The agent kills PostgreSQL, as it does when the writer is fenced.
fn killed_at_once(way: Isolation) {
    for script in [SERVER, DEAF] {
        let server = Script::new("kill", script);
        let (postgres, events) = server.launch(way);
        server.wait_for_backends();

        let started = Instant::now();
        postgres.kill_switch().kill();

        assert_eq!(Some(PostgresEvent::Gone), last(&events));
        assert_eq!(0, server.processes(), "{way:?}");
        println!("  killed in {:?}", started.elapsed());
        postgres.reap().expect("reaped");
    }
}

/// Regression: a grant reached a replica in the moment of its start. PostgreSQL outlived the kill, and the agent waited for ever.
fn killed_while_it_starts(way: Isolation) {
    let server = Script::new("starting", DEAF);
    for step in 0..50 {
        let (postgres, events) = server.launch(way);
        sleep(Duration::from_micros(step * 100));

        postgres.kill_switch().kill();

        let last = std::iter::from_fn(|| events.recv_timeout(LIMIT).ok()).last();
        assert_eq!(Some(PostgresEvent::Gone), last, "{way:?}, step {step}");
        postgres.reap().expect("reaped");
    }
}

/// `kill -9` of the agent: only the kernel and the helper are left to end PostgreSQL.
fn gone_with_the_agent(way: Isolation) {
    let server = Script::new("agent", SERVER);
    let mut agent: Child = Command::new("/proc/self/exe")
        .args(["play-agent", isolation_name(way)])
        .arg(&server.directory)
        .stdin(Stdio::null())
        .spawn()
        .expect("spawned");
    server.wait_for_backends();

    let started = Instant::now();
    agent.kill().expect("killed");
    agent.wait().expect("reaped");

    wait_until("all processes to end", || server.processes() == 0);
    println!("  gone {:?} after the agent", started.elapsed());
}

/// The agent restores PGDATA after the end is reported: a backend that still writes would write into the copy.
fn nothing_is_left_behind(way: Isolation) {
    let server = Script::new("leaving", LEAVING);
    let (postgres, events) = server.launch(way);

    let all: Vec<PostgresEvent> = events.iter().collect();

    assert!(all.contains(&PostgresEvent::Ended(Ended::Exited(3))), "{all:?}");
    assert_eq!(Some(&PostgresEvent::Gone), all.last());
    assert_eq!(0, server.processes(), "{way:?}");
    postgres.reap().expect("reaped");
}

fn graceful_stop(way: Isolation) {
    let server = Script::new("stop", SERVER);
    let (postgres, events) = server.launch(way);
    server.wait_for_backends();

    postgres.stop();

    let all: Vec<PostgresEvent> = events.iter().collect();
    assert!(all.contains(&PostgresEvent::Ended(Ended::Exited(0))), "{all:?}");
    assert_eq!(0, server.processes(), "{way:?}");
    postgres.reap().expect("reaped");
}

fn a_missing_program_is_reported(way: Isolation) {
    let server = Script::new("missing", SERVER);
    fs::remove_file(server.program()).expect("removed");
    let (postgres, events) = server.launch(way);

    let all: Vec<PostgresEvent> = events.iter().collect();

    assert!(
        all.iter().any(|event| matches!(event, PostgresEvent::Failed(why) if why.contains("No such file"))),
        "{all:?}"
    );
    assert_eq!(Some(&PostgresEvent::Gone), all.last());
    postgres.reap().expect("reaped");
}

/// A script that plays the postmaster. Its processes have a unique number in their arguments.
struct Script {
    directory: PathBuf,
    mark: String,
    /// Number of processes with that number.
    marked: usize,
}

impl Script {
    fn new(name: &str, text: &str) -> Self {
        let directory = std::env::temp_dir().join(format!("lakebase-isolation-{name}-{}", std::process::id()));
        let _ = fs::remove_dir_all(&directory);
        fs::create_dir(&directory).expect("created");
        let elapsed = std::time::SystemTime::UNIX_EPOCH.elapsed().expect("after 1970");
        let mark = format!("{}.{}", 100_000 + elapsed.subsec_nanos() % 900_000, std::process::id());
        let script = Self { directory, mark, marked: text.matches("MARK").count() };
        fs::write(script.program(), format!("#!/bin/sh\n{}\n", text.replace("MARK", &script.mark))).expect("written");
        fs::set_permissions(script.program(), fs::Permissions::from_mode(0o755)).expect("executable");
        script
    }

    fn program(&self) -> PathBuf {
        self.directory.join("server")
    }

    fn launch(&self, way: Isolation) -> (Postgres, Receiver<PostgresEvent>) {
        let (sender, events) = channel();
        let postgres = Postgres::launch(&launch(&self.directory, way), move |event| {
            // The test may have dropped the receiver of events already.
            let _receiver_gone = sender.send(event);
        });
        (postgres.expect("launched"), events)
    }

    fn processes(&self) -> usize {
        let entries = fs::read_dir("/proc").expect("/proc").flatten();
        entries
            .filter(|entry| entry.file_name().to_string_lossy().bytes().all(|b| b.is_ascii_digit()))
            .filter_map(|entry| fs::read(entry.path().join("cmdline")).ok())
            .filter(|line| String::from_utf8_lossy(line).contains(&self.mark))
            .count()
    }

    /// Waits for all backends. The last one starts only after the postmaster has set up its signal handlers.
    fn wait_for_backends(&self) {
        wait_until("the backends to start", || self.processes() >= self.marked);
    }
}

impl Drop for Script {
    fn drop(&mut self) {
        fs::remove_dir_all(&self.directory).expect("removed");
    }
}

fn launch(directory: &Path, way: Isolation) -> Launch {
    Launch {
        library: None,
        helper: PathBuf::from("/proc/self/exe"),
        isolation: way,
        user: None,
        program: directory.join("server"),
        pgdata: directory.to_owned(),
        arguments: Vec::new(),
        environment: Vec::new(),
        inherited: Vec::new(),
        log: LogTarget::Stderr,
        watched: Vec::new(),
    }
}

fn play_agent(way: &str, directory: &Path) -> ExitCode {
    let ways = [Isolation::ProcessTree, Isolation::PidNamespace, Isolation::UserNamespace];
    let way = ways.into_iter().find(|known| isolation_name(*known) == way).expect("a known way");
    let _postgres = Postgres::launch(&launch(directory, way), |_| {}).expect("launched");
    loop {
        sleep(LIMIT);
    }
}

fn last(events: &Receiver<PostgresEvent>) -> Option<PostgresEvent> {
    let mut last = None;
    while let Ok(event) = events.recv_timeout(LIMIT) {
        last = Some(event);
    }
    last
}

fn wait_until(what: &str, condition: impl Fn() -> bool) {
    let deadline = Instant::now() + LIMIT;
    while !condition() {
        assert!(Instant::now() < deadline, "waited {LIMIT:?} for {what}");
        sleep(Duration::from_millis(5));
    }
}
