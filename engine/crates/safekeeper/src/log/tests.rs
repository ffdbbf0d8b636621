//! A log on a real core: what it keeps, which tasks it wakes first, and that its timer never blocks the core.

use std::{path::Path, time::Duration};

use consensus::{AcceptorIdentity, Member};
use driver::DriverKind;
use pgtypes::{BranchId, ClusterId, DiskId, FrameSummary, MemberId, PgMajor, PgTimeline};
use prometheus_client::registry::Registry;

use super::*;
use crate::{
    config::Config,
    core::{Core, Cores},
    data_dir::DataDir,
    followers::{Admission, FollowerMetrics, SlotLimits},
    metrics::Metrics,
    process::Parts,
    spares::Spares,
};

const ID: LogId = LogId { cluster: ClusterId([1; 16]), branch: BranchId([2; 16]) };
const CONFIG: &str = r#"
    member = 1
    data_dir = "data"
    [listen]
    append = "127.0.0.1:0"
    replication = "127.0.0.1:0"
    admin = "127.0.0.1:0"
    metrics = "127.0.0.1:0"
    [tls]
    mode = "off"
    i_know_this_is_insecure = true
"#;

fn core(root: &Path) -> Rc<Core> {
    let config = Config::parse(CONFIG, root).unwrap();
    let data_dir = DataDir::open(&config.data_dir).unwrap();
    let metrics = Metrics::register(&mut Registry::default());
    let limits = SlotLimits { lag_bytes_max: 0, silence_max: Duration::ZERO };
    let parts = Parts {
        spares: Spares::open(data_dir.spares(), true, 0, 0, metrics.clone()).unwrap(),
        admission: Admission::new(None, None, limits, FollowerMetrics::default()).unwrap(),
        config,
        data_dir,
        tls: None,
        driver: DriverKind::Polling,
        direct_io: false,
        append_port: 0,
        replication_port: 0,
        metrics,
    };
    Core::new(Process::new(parts), Cores::new(1).0, 0)
}

/// A log that does not exist yet, of a server whose WAL segments have `segment_bytes`.
fn machine(member: MemberId, disk: DiskId, segment_bytes: u64) -> Log {
    let start = FrameSummary { record_end: Lsn(segment_bytes), timeline: PgTimeline(1), ..FrameSummary::default() };
    let identity =
        AcceptorIdentity { major: PgMajor::V17, log: ID, system: SystemId(1), member, disk, segment_bytes, start };
    let members = vec![Member { member, disk, address: "127.0.0.1:1".to_owned() }];
    let configuration = Configuration { generation: Generation(1), members, new_members: None };
    Log::create(identity, configuration, driver::now()).unwrap()
}

/// A log that has started, and has nothing else to do.
async fn begun(core: &Rc<Core>) -> Rc<LogRunner> {
    let directory = core.process.data_dir.log(ID);
    std::fs::create_dir_all(directory.join("wal")).unwrap();
    let machine = machine(core.process.member(), core.process.disk(), 16 << 20);
    let log = core.start_log(ID, machine, LogFiles::new(ID, directory, false));
    log.until(|machine| machine.is_ready().then_some(())).await;
    log
}

/// Runs `body` beside the timers of a core. A core that never gives other tasks a turn does not end, so its thread is not
/// joined.
fn beside_timers<F: Future<Output = ()>>(name: &str, body: impl FnOnce(Rc<Core>) -> F + Send + 'static) {
    let root = std::env::temp_dir().join(format!("log-{name}-{}", std::process::id()));
    std::fs::create_dir(&root).unwrap();
    let (ended, ending) = std::sync::mpsc::channel();
    let directory = root.clone();
    std::thread::spawn(move || {
        let with_timers = async move {
            let core = core(&directory);
            driver::spawn(core.clone().run_timers());
            body(core).await;
        };
        driver::run_core(with_timers).unwrap();
        ended.send(()).unwrap();
    });
    let result = ending.recv_timeout(Duration::from_secs(20));
    std::fs::remove_dir_all(&root).unwrap();
    result.expect("the core gets on");
}

/// Regression: with segments of 64 MiB, a standby that had lost its connection asked for ever for WAL that its own confirmations
/// had let go.
#[test]
fn whole_segment_of_a_follower_is_kept() {
    const MIB: u64 = 1 << 20;
    let mut log = machine(MemberId(1), DiskId([1; 16]), 64 * MIB);
    assert_eq!(Lsn::INVALID, horizon(&log));
    let cases = [("archive", 208, 192), ("@standby", 190, 128), ("@standby", 192, 192)];
    for (name, confirmed_mib, expected_mib) in cases {
        log.set_consumer(name, Lsn(confirmed_mib * MIB), driver::now()).unwrap();
        assert_eq!(Lsn(expected_mib * MIB), horizon(&log), "{name} at {confirmed_mib} MiB");
    }
}

/// Regression: a safekeeper that was told to stop while its disk was slow never stopped, and kept a processor busy.
#[test]
fn timer_of_a_closing_log_does_not_block() {
    beside_timers("closes", async |core| {
        let log = begun(&core).await;
        log.operate(OpId(u64::MAX), async |_| {
            driver::sleep(Duration::from_millis(100)).await;
            OpResult::Done
        });
        let due = Some(driver::now().after(Duration::from_millis(10)));
        core.timers.set(ID, log.timer.replace(due), due);
        log.close(ErrorCode::Stopping, "the test ends").await;
    });
}

/// A client that reads from a replica waits for what followers are sent. No client waits for what page servers are sent.
#[test]
fn followers_are_woken_before_page_servers() {
    beside_timers("first", async |core| {
        let log = begun(&core).await;
        let (order, committed) = (Rc::new(RefCell::new(Vec::new())), Rc::new(Cell::new(false)));
        let tasks = ["page server", "follower"].map(|who| {
            let (log, order, committed) = (log.clone(), order.clone(), committed.clone());
            driver::spawn(async move {
                let condition = || committed.get().then_some(());
                match who {
                    "follower" => log.until_as_follower(condition).await,
                    _ => log.until(|_| condition()).await,
                }
                order.borrow_mut().push(who);
            })
        });
        driver::sleep(Duration::from_millis(10)).await;
        committed.set(true);
        log.wake();
        for task in tasks {
            task.await;
        }
        assert_eq!(["follower", "page server"], order.borrow()[..]);
    });
}

#[test]
fn timer_without_a_log_does_not_block() {
    beside_timers("absent", async |core| {
        core.timers.set(ID, None, Some(driver::now()));
        driver::sleep(Duration::from_millis(10)).await;
    });
}
