//! The parts that the tests of the replication server share: a log in memory, a server on the thread of the test, and a client
//! that speaks the replication protocol byte by byte.
//!
//! Knows nothing about the single tests in `../tests.rs`.

use std::{
    cell::{Cell, RefCell},
    rc::Rc,
    sync::Arc,
    time::Duration,
};

use consensus::message::TimelineEntry;
use driver::{Connection, Event, Listener};
use pgtypes::{BranchId, ClusterId, LogId, Lsn, PgMajor, PgTimeline, SystemId};
use wire::append::FollowersReport;

use crate::followers::{Admission, FollowError, FollowedLog, FollowerMetrics, Followers, OfferedLogs, SlotLimits};

const SEGMENT_BYTES: u64 = 16 << 20;
pub(super) const START: Lsn = Lsn(0x100_0000);
pub(super) const LIMITS: SlotLimits = SlotLimits { lag_bytes_max: 1 << 20, silence_max: Duration::from_secs(3600) };

/// A log in memory. The byte at each position is computed from the position.
pub(super) struct MemoryLog {
    pub(super) oldest: Cell<Lsn>,
    pub(super) readable: Cell<Lsn>,
    /// Committed beyond `readable`: the WAL is on other safekeepers, but not durable on this one.
    committed: Cell<Lsn>,
    timelines: RefCell<Vec<TimelineEntry>>,
    slots: RefCell<Vec<(String, Lsn)>>,
    pub(super) needed_by_others: Cell<Lsn>,
    pub(super) disk_failed: Cell<bool>,
    pub(super) followers: Cell<FollowersReport>,
    pub(super) changed: Event,
}

fn byte_at(lsn: u64) -> u8 {
    (lsn ^ (lsn >> 8) ^ (lsn >> 16)) as u8
}

pub(super) fn bytes(begin: Lsn, end: Lsn) -> Vec<u8> {
    (begin.0..end.0).map(byte_at).collect()
}

pub(super) fn log_id() -> LogId {
    LogId { cluster: ClusterId([1; 16]), branch: BranchId([2; 16]) }
}

impl MemoryLog {
    pub(super) fn new(readable: u64) -> Rc<Self> {
        let first = TimelineEntry { timeline: PgTimeline(1), start_lsn: START, history_file: Vec::new() };
        Rc::new(Self {
            oldest: Cell::new(START),
            readable: Cell::new(START.advance(readable)),
            committed: Cell::default(),
            timelines: RefCell::new(vec![first]),
            slots: RefCell::default(),
            needed_by_others: Cell::new(START),
            disk_failed: Cell::new(false),
            followers: Cell::default(),
            changed: Event::new(),
        })
    }

    pub(super) fn commit(&self, end: Lsn) {
        self.readable.set(end);
        self.changed.set();
    }

    /// Commits WAL that only other safekeepers have on disk.
    pub(super) fn commit_elsewhere(&self, end: Lsn) {
        self.committed.set(end);
        self.changed.set();
    }

    pub(super) fn begin_timeline(&self, timeline: u32, start_lsn: Lsn) {
        let history_file = format!("1\t{start_lsn}\tno recovery target specified\n").into_bytes();
        let entry = TimelineEntry { timeline: PgTimeline(timeline), start_lsn, history_file };
        self.timelines.borrow_mut().push(entry);
        self.changed.set();
    }
}

impl FollowedLog for MemoryLog {
    type Bytes = Vec<u8>;

    fn id(&self) -> LogId {
        log_id()
    }

    fn system(&self) -> SystemId {
        SystemId(7_300_000_000_000_000_001)
    }

    fn major(&self) -> PgMajor {
        PgMajor::V17
    }

    fn segment_bytes(&self) -> u64 {
        SEGMENT_BYTES
    }

    fn oldest_lsn(&self) -> Lsn {
        self.oldest.get()
    }

    fn readable_lsn(&self) -> Lsn {
        self.readable.get()
    }

    fn readable_from(&self, _begin: Lsn) -> Lsn {
        self.readable.get().max(self.committed.get())
    }

    fn is_closed(&self) -> bool {
        false
    }

    fn with_timelines<T>(&self, look: impl FnOnce(&[TimelineEntry]) -> T) -> T {
        look(&self.timelines.borrow())
    }

    fn until<T>(&self, condition: impl FnMut() -> Option<T>) -> impl Future<Output = T> {
        self.changed.until(condition)
    }

    async fn read(&self, begin: Lsn, max: usize) -> Result<Vec<u8>, FollowError> {
        if begin < self.oldest.get() {
            return Err(FollowError::Removed { begin, oldest: self.oldest.get() });
        }
        Ok(bytes(begin, begin.advance(max as u64).min(self.readable_from(begin))))
    }

    fn needed_by_others(&self) -> Lsn {
        self.needed_by_others.get()
    }

    fn slots(&self) -> Vec<(String, Lsn)> {
        self.slots.borrow().clone()
    }

    fn slot(&self, name: &str) -> Option<Lsn> {
        self.slots.borrow().iter().find(|(slot, _)| slot == name).map(|(_, lsn)| *lsn)
    }

    fn set_slot(&self, name: &str, confirmed_lsn: Lsn) -> bool {
        let mut slots = self.slots.borrow_mut();
        slots.retain(|(slot, _)| slot != name);
        slots.push((name.to_owned(), confirmed_lsn));
        self.changed.set();
        true
    }

    async fn slots_durable(&self) -> bool {
        !self.disk_failed.get()
    }

    fn remove_slot(&self, name: &str) -> bool {
        let mut slots = self.slots.borrow_mut();
        let before = slots.len();
        slots.retain(|(slot, _)| slot != name);
        slots.len() < before
    }

    fn set_followers(&self, report: FollowersReport) {
        self.followers.set(report);
        self.changed.set();
    }
}

/// A replication server on the thread of the test.
pub(super) struct Server {
    pub(super) followers: Rc<Followers>,
    pub(super) log: Rc<MemoryLog>,
    address: String,
}

impl Server {
    pub(super) fn start(log: Rc<MemoryLog>) -> Server {
        Self::start_with(log, None, vec![log_id()])
    }

    pub(super) fn start_with(log: Rc<MemoryLog>, users_file: Option<std::path::PathBuf>, logs: Vec<LogId>) -> Server {
        let admission = Admission::new(None, users_file, LIMITS, FollowerMetrics::default()).unwrap();
        Self::serve(log, admission, logs)
    }

    pub(super) fn serve(log: Rc<MemoryLog>, admission: Arc<Admission>, logs: Vec<LogId>) -> Server {
        let followers = Followers::new(admission);
        let listener = Listener::listen("127.0.0.1:0").unwrap();
        let address = listener.local_address().unwrap().to_string();
        let (serving, served) = (followers.clone(), log.clone());
        driver::spawn(async move {
            for number in 0..u64::MAX {
                let connection = listener.accept().await.unwrap();
                let (followers, log, logs) = (serving.clone(), served.clone(), logs.clone());
                driver::spawn(async move {
                    let logs = OfferedLogs { all: logs, default: None };
                    let Some(mut admitted) = followers.admit(connection, async move || logs).await else { return };
                    // Every second connection moves to another owner, as a connection moves to the core that owns its log.
                    if number % 2 == 0 {
                        admitted = admitted.detach().unwrap().attach().unwrap();
                    }
                    followers.serve(admitted, Some(log)).await;
                });
            }
        });
        Server { followers, log, address }
    }

    pub(super) async fn connect(&self) -> Client {
        let connection = driver::connect(&self.address, Duration::from_secs(5)).await.unwrap();
        Client { connection, received: Vec::new() }
    }

    /// Connects a client and logs it in, so that it may send commands.
    pub(super) async fn log_in(&self) -> Client {
        let mut client = self.connect().await;
        client.send_startup(&[("user", "rep"), ("replication", "true")]).await;
        client.until_ready().await;
        client
    }
}

pub(super) struct Client {
    pub(super) connection: Connection,
    pub(super) received: Vec<u8>,
}

type ServerMessage = (u8, Vec<u8>);

impl Client {
    pub(super) async fn send_bytes(&mut self, bytes: Vec<u8>) {
        self.connection.write_all(bytes).await.0.unwrap();
    }

    pub(super) async fn send_startup(&mut self, parameters: &[(&str, &str)]) {
        let mut body = (3u32 << 16).to_be_bytes().to_vec();
        for (name, value) in parameters {
            body.extend_from_slice(format!("{name}\0{value}\0").as_bytes());
        }
        body.push(0);
        let mut packet = (4 + body.len() as u32).to_be_bytes().to_vec();
        packet.append(&mut body);
        self.send_bytes(packet).await;
    }

    pub(super) async fn send(&mut self, kind: u8, body: &[u8]) {
        let mut message = vec![kind];
        message.extend_from_slice(&(4 + body.len() as u32).to_be_bytes());
        message.extend_from_slice(body);
        self.send_bytes(message).await;
    }

    pub(super) async fn query(&mut self, command: &str) {
        self.send(b'Q', format!("{command}\0").as_bytes()).await;
    }

    pub(super) async fn confirm(&mut self, lsn: Lsn) {
        let mut status = vec![b'r'];
        for value in [lsn.0, lsn.0, lsn.0, 0] {
            status.extend_from_slice(&value.to_be_bytes());
        }
        // Asks for a keep-alive: its arrival tells the test that the server has read the status.
        status.push(1);
        self.send(b'd', &status).await;
    }

    /// The next message; `None` when the server has closed the connection.
    pub(super) async fn receive(&mut self) -> Option<ServerMessage> {
        loop {
            if let Some(&[kind, l0, l1, l2, l3]) = self.received.first_chunk::<5>() {
                let length = u32::from_be_bytes([l0, l1, l2, l3]) as usize;
                if self.received.len() > length {
                    let message = self.received.drain(..=length).skip(5).collect();
                    return Some((kind, message));
                }
            }
            let mut buffer = std::mem::take(&mut self.received);
            buffer.reserve(1 << 16);
            let read = self.connection.read(buffer);
            let (result, buffer) = driver::timeout(Duration::from_secs(20), read).await.expect("the server is silent");
            self.received = buffer;
            if !matches!(result, Ok(count) if count > 0) {
                return None;
            }
        }
    }

    pub(super) async fn expect(&mut self, kind: u8) -> Vec<u8> {
        let (found, body) = self.receive().await.expect("a message");
        assert_eq!(kind as char, found as char, "{}", String::from_utf8_lossy(&body));
        body
    }

    /// All messages before the next `ReadyForQuery`.
    pub(super) async fn until_ready(&mut self) -> Vec<ServerMessage> {
        let mut messages = Vec::new();
        loop {
            match self.receive().await.expect("a message") {
                (b'Z', _) => return messages,
                message => messages.push(message),
            }
        }
    }

    /// The SQLSTATE of the error with which the server answers `command`.
    pub(super) async fn error_of(&mut self, command: &str) -> String {
        self.query(command).await;
        let messages = self.until_ready().await;
        assert_eq!(1, messages.len(), "{command}: {messages:?}");
        sqlstate(&messages[0])
    }

    /// The only row with which the server answers `command`.
    pub(super) async fn row_of(&mut self, command: &str) -> Vec<Option<String>> {
        self.query(command).await;
        let messages = self.until_ready().await;
        let row = messages.iter().find(|(kind, _)| *kind == b'D');
        columns(&row.unwrap_or_else(|| panic!("{command}: {messages:?}")).1)
    }

    /// The WAL from `begin` to `end`; skips keep-alives.
    pub(super) async fn receive_wal(&mut self, begin: Lsn, end: Lsn) -> Vec<u8> {
        let mut wal = Vec::new();
        while begin.advance(wal.len() as u64) < end {
            let data = self.expect(b'd').await;
            if data[0] == b'w' {
                let start = u64::from_be_bytes(data[1..9].try_into().unwrap());
                assert_eq!(begin.0 + wal.len() as u64, start, "no gap and no overlap");
                wal.extend_from_slice(&data[25..]);
            }
        }
        wal
    }

    /// Checks that the next message is a keep-alive, and returns its WAL position.
    pub(super) async fn expect_keepalive(&mut self) -> Lsn {
        let data = self.expect(b'd').await;
        assert_eq!((b'k', 18), (data[0], data.len()));
        Lsn(u64::from_be_bytes(data[1..9].try_into().unwrap()))
    }
}

pub(super) fn columns(row: &[u8]) -> Vec<Option<String>> {
    let (count, mut rest) = row.split_at(2);
    let count = u16::from_be_bytes(count.try_into().unwrap());
    (0..count)
        .map(|_| {
            let (length, behind) = rest.split_at(4);
            let length = i32::from_be_bytes(length.try_into().unwrap());
            rest = behind;
            let (value, behind) = rest.split_at(length.max(0) as usize);
            rest = behind;
            (length >= 0).then(|| String::from_utf8(value.to_vec()).unwrap())
        })
        .collect()
}

pub(super) fn sqlstate((kind, body): &ServerMessage) -> String {
    assert_eq!(b'E', *kind, "{}", String::from_utf8_lossy(body));
    let field = body.split(|byte| *byte == 0).find(|field| field.first() == Some(&b'C')).unwrap();
    String::from_utf8(field[1..].to_vec()).unwrap()
}

pub(super) fn run(test: impl Future<Output = ()>) {
    driver::run_core(test).unwrap();
}
