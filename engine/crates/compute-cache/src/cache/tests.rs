//! Tests the cache between a block map, used as PostgreSQL uses it, and a page server that speaks the protocol over TCP.

mod hot_blocks;

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    fs::{self, File},
    os::unix::fs::{FileExt, MetadataExt},
    path::PathBuf,
    rc::Rc,
    sync::{
        Arc, Mutex,
        atomic::{AtomicUsize, Ordering::SeqCst},
        mpsc::{channel, sync_channel},
    },
    thread,
    time::Duration,
};

use compute_postgres::Futex;
use driver::{Connection, Listener};
use layers::{HashRange, ShardGeneration, ShardId, Striping, stripe_hash};
use pageclient::{ClientConfig, PageClient};
use pgtypes::{LogId, Lsn, SystemId, Term};
use vfs_abi::blocks::{FileKey, FileRef, Hold, Kind, Layout, Purpose, WriteClaim, WriteOutcome};
use wire::page::{
    AdvisoryTaken, GetPages, LeaseGranted, NEWEST, PageErrorCode, PageFailed, PageFrameReader, PageMessage,
    PageWelcome, Pages, ReaderRole, Scratch, ScratchAction, decode, encode_to_vec,
};

use super::{files::relation_path, *};
use crate::{AdvisoryFiles, PagesCommand, PagesThread, limits::Evict};

const BASE: u64 = 0x100_0000;
/// The bytes of blocks that a test writes.
const WRITTEN: u8 = 0xEE;
const KEY: FileKey = FileKey { tablespace: 1663, database: 5, relation: 16384, fork: 0, segment: 0 };

/// The page server's answer to a request.
enum Say {
    Pages,
    Failed(PageErrorCode),
    Nothing,
}

type Answers = Rc<RefCell<dyn FnMut(&GetPages) -> Say>>;

/// A page server. Each byte of page `n` is the low byte of `n`.
#[derive(Clone)]
struct Server {
    range: HashRange,
    asked: Rc<RefCell<Vec<GetPages>>>,
    /// The positions of all leases, and the names of all advisory files, that the server has taken.
    leases: Rc<RefCell<Vec<Lsn>>>,
    files: Rc<RefCell<Vec<String>>>,
    say: Answers,
    scratch: Rc<RefCell<BTreeMap<u64, Vec<u8>>>>,
    refuses_scratch: Rc<Cell<bool>>,
}

impl Server {
    fn start(say: impl FnMut(&GetPages) -> Say + 'static) -> (Server, String) {
        Self::start_shard(HashRange::ALL, say)
    }

    fn start_shard(range: HashRange, say: impl FnMut(&GetPages) -> Say + 'static) -> (Server, String) {
        let listener = Listener::listen("127.0.0.1:0").expect("listening");
        let address = listener.local_address().expect("bound").to_string();
        let say = Rc::new(RefCell::new(say));
        let server = Server {
            range,
            asked: Rc::default(),
            leases: Rc::default(),
            files: Rc::default(),
            say,
            scratch: Rc::default(),
            refuses_scratch: Rc::default(),
        };
        let accepting = server.clone();
        drop(driver::spawn(async move {
            while let Ok(connection) = listener.accept().await {
                drop(driver::spawn(accepting.clone().talk(connection)));
            }
        }));
        (server, address)
    }

    fn answer_scratch(&self, Scratch { id, action, .. }: Scratch<'_>) -> Vec<u8> {
        let mut objects = self.scratch.borrow_mut();
        let encoded = |message: PageMessage<'_>| encode_to_vec(&message).expect("encoded");
        let failed = |code| encoded(PageMessage::PageFailed(PageFailed { id, code, text: "as the test says".into() }));
        match action {
            _ if self.refuses_scratch.get() => return failed(PageErrorCode::Busy),
            ScratchAction::Put { object, pages } => drop(objects.insert(object, pages.to_vec())),
            ScratchAction::Get { object, first, count } => {
                let Some(pages) = objects.get(&object) else { return failed(PageErrorCode::LayerLost) };
                let pages = &pages[usize::from(first) * 8192..][..usize::from(count) * 8192];
                return encoded(PageMessage::Pages(Pages::new(id, Lsn::INVALID, pages)));
            }
            ScratchAction::Remove(removed) => objects.retain(|object, _| !removed.contains(object)),
            ScratchAction::RemoveAll => objects.clear(),
        }
        encoded(PageMessage::ScratchDone(id))
    }

    async fn talk(self, mut connection: Connection) {
        let mut frames = PageFrameReader::default();
        loop {
            let mut out = Vec::new();
            while let Some(frame) = frames.next().expect("frames") {
                match decode(frame).expect("a message") {
                    PageMessage::PageHello(hello) => {
                        let lsn = Lsn(BASE);
                        let welcome = PageWelcome {
                            shard: hello.shard,
                            generation: ShardGeneration(1),
                            range: self.range,
                            stripe_blocks: Striping::DEFAULT.stripe_blocks,
                            ingested_lsn: lsn,
                            durable_lsn: lsn,
                            horizon_lsn: lsn,
                        };
                        out.extend(encode_to_vec(&PageMessage::PageWelcome(welcome)).expect("encoded"));
                    }
                    PageMessage::GetPages(get) => {
                        self.asked.borrow_mut().push(get);
                        let answer = match self.say.borrow_mut()(&get) {
                            Say::Pages => {
                                let blocks = get.first_block..get.first_block + u32::from(get.count);
                                let bytes = blocks.map(|block| [block as u8; 8192]).collect::<Vec<_>>().concat();
                                encode_to_vec(&PageMessage::Pages(Pages::new(get.id, Lsn(BASE), &bytes)))
                            }
                            Say::Failed(code) => {
                                let failed = PageFailed { id: get.id, code, text: "as the test says".into() };
                                encode_to_vec(&PageMessage::PageFailed(failed))
                            }
                            Say::Nothing => continue,
                        };
                        out.extend(answer.expect("encoded"));
                    }
                    PageMessage::TakeLease(take) => {
                        self.leases.borrow_mut().push(take.lsn);
                        let granted = LeaseGranted { id: take.id, lsn: take.lsn, seconds: take.seconds };
                        out.extend(encode_to_vec(&PageMessage::LeaseGranted(granted)).expect("encoded"));
                    }
                    PageMessage::PutAdvisory(file) => {
                        self.files.borrow_mut().push(file.name.to_owned());
                        let taken = AdvisoryTaken { id: file.id, lsn: Lsn(BASE) };
                        out.extend(encode_to_vec(&PageMessage::AdvisoryTaken(taken)).expect("encoded"));
                    }
                    PageMessage::Scratch(request) => out.extend(self.answer_scratch(request)),
                    message => panic!("unexpected {message:?}"),
                }
            }
            if !out.is_empty() && connection.write_all(out).await.0.is_err() {
                return;
            }
            let (read, buffer) = connection.read(frames.take_buffer(false)).await;
            frames.return_buffer(buffer);
            if !matches!(read, Ok(1..)) {
                return;
            }
        }
    }
}

const HALVES: [HashRange; 2] = [HashRange { begin: 0, end: 1 << 31 }, HashRange { begin: 1 << 31, end: 1 << 32 }];

/// Shards with these ranges and addresses, numbered from `first` on.
fn numbered(first: u32, shards: &[(HashRange, &str)]) -> Vec<ShardAddress> {
    let shard = |(number, (range, address)): (u32, &(HashRange, &str))| ShardAddress {
        shard: ShardId(number),
        generation: ShardGeneration(0),
        range: *range,
        address: (*address).to_owned(),
    };
    (first..).zip(shards).map(shard).collect()
}

fn client_config(shards: &[(HashRange, &str)]) -> ClientConfig {
    ClientConfig {
        log: LogId::default(),
        system_id: SystemId::default(),
        role: ReaderRole::Writer { term: Term(1) },
        striping: Striping::DEFAULT,
        shards: numbered(0, shards),
        tls: None,
        zone: pageclient::Zone::default(),
    }
}

/// The first block of a stripe that the shard with this range has.
fn block_in(range: HashRange) -> u32 {
    let is_there = |stripe: &u32| (range.begin..range.end).contains(&stripe_hash(KEY.relation, *stripe).into());
    2048 * (0..32).find(is_there).expect("one of 32")
}

struct Fixture {
    cache: Rc<Cache>,
    file: FileRef,
    path: PathBuf,
    pgdata: PathBuf,
    stale: Arc<Mutex<Vec<String>>>,
}

impl Drop for Fixture {
    fn drop(&mut self) {
        self.cache.end();
        fs::remove_dir_all(&self.pgdata).expect("removed");
    }
}

impl Fixture {
    /// A cache with one relation file of `blocks` absent blocks.
    fn new(address: &str, blocks: u32, cache_bytes: u64, fill_timeout: Duration) -> Self {
        Self::with_shards(&[(HashRange::ALL, address)], blocks, cache_bytes, fill_timeout)
    }

    fn with_shards(shards: &[(HashRange, &str)], blocks: u32, cache_bytes: u64, fill_timeout: Duration) -> Self {
        Self::with_role(vfs_abi::ROLE_WRITER, shards, blocks, cache_bytes, fill_timeout)
    }

    fn with_role(
        role: u32,
        shards: &[(HashRange, &str)],
        blocks: u32,
        cache_bytes: u64,
        fill_timeout: Duration,
    ) -> Self {
        static NUMBER: AtomicUsize = AtomicUsize::new(0);
        let number = NUMBER.fetch_add(1, SeqCst);
        let pgdata = std::env::temp_dir().join(format!("lakebase-cache-{}-{number}", std::process::id()));
        fs::create_dir_all(pgdata.join("base/5")).expect("created");
        let path = pgdata.join(relation_path(&KEY));
        File::create(&path).expect("created").set_len(u64::from(blocks) * 8192).expect("lengthened");
        let shared = SharedBlocks::create(Layout::new(64, 1024).expect("sizes")).expect("memory");
        shared.map().initialise(BASE, BASE);
        let file = shared.map().add_file(KEY, blocks, false, &Futex).expect("room");
        let client = PageClient::new(client_config(shards));
        let stale: Arc<Mutex<Vec<String>>> = Arc::default();
        let told = stale.clone();
        let setup = CacheSetup {
            blocks: shared,
            area: SharedArea::create(16 << 20, role, 1000).expect("memory"),
            pgdata: pgdata.clone(),
            user: None,
            unlogged: None,
            limits: CacheLimits {
                cache_bytes,
                block_map_bytes: 1024 * vfs_abi::blocks::CHUNK_BYTES,
                evict: Evict::AsNeeded,
                drop_writes: crate::DropWrites::Never,
                fill_timeout,
            },
            lag_limits: LagLimits::default(),
            proposer: Arc::default(),
            view: Arc::default(),
            on_stale_term: Arc::new(move |text| told.lock().expect("no panic").push(text)),
            on_lease_lost: Arc::new(|text| panic!("a writer has no lease of positions: {text}")),
        };
        let cache = Cache::start(Rc::new(client.expect("a map")), setup);
        Fixture { cache, file, path, pgdata, stale }
    }

    /// Requests blocks as a process of PostgreSQL does.
    fn request(&self, first: u32, end: u32) {
        let map = self.cache.setup.blocks.map();
        let requested = map.request(self.file, first, end, Purpose::Read, &Futex).expect("chunks");
        if requested.ring {
            self.cache.setup.blocks.doorbell().ring();
        }
        assert_eq!(None, requested.ring_full);
    }

    /// Writes blocks as a process of PostgreSQL does, without waiting for room. Each byte is [`WRITTEN`].
    fn write(&self, blocks: std::ops::Range<u32>, outcome: WriteOutcome) {
        let (map, file) =
            (self.cache.setup.blocks.map(), File::options().write(true).open(&self.path).expect("opened"));
        for block in blocks {
            assert_eq!(Ok(WriteClaim::Claimed), map.claim_write(self.file, block, block + 1, true, &Futex));
            file.write_all_at(&[WRITTEN; 8192], u64::from(block) * 8192).expect("written");
            map.finish_write(self.file, block, outcome, &Futex);
        }
    }

    /// Requests a block, and returns its first byte; `None` if its fill fails.
    async fn read(&self, block: u32) -> Option<u8> {
        self.request(block, block + 1);
        wait_for("the fill", || self.kinds([block]) != [Kind::Filling]).await;
        (self.kinds([block]) == [Kind::Present]).then(|| self.first_byte(block))
    }

    /// Replaces the shard map by shards with new numbers.
    fn reshard(&self, heirs: &[(HashRange, &str)]) {
        let heirs = numbered(10, heirs);
        self.cache.client.replace_shards(heirs.clone()).expect("a map");
        self.cache.replace_shards(&heirs);
    }

    fn kinds(&self, blocks: impl IntoIterator<Item = u32>) -> Vec<Kind> {
        let map = self.cache.setup.blocks.map();
        blocks.into_iter().map(|block| map.kind_of(self.file, block)).collect()
    }

    fn first_byte(&self, block: u32) -> u8 {
        let mut byte = [0];
        File::open(&self.path).expect("opened").read_exact_at(&mut byte, u64::from(block) * 8192).expect("read");
        byte[0]
    }
}

async fn wait_for(what: &str, mut condition: impl FnMut() -> bool) {
    for _ in 0..12_000 {
        if condition() {
            return;
        }
        driver::sleep(Duration::from_millis(5)).await;
    }
    panic!("not within a minute: {what}");
}

fn on_core(test: impl Future<Output = ()>) {
    driver::run_core(test).expect("a core");
}

#[test]
fn blocks_requested_together_share_a_request() {
    on_core(async {
        let (server, address) = Server::start(|_| Say::Pages);
        let fixture = Fixture::new(&address, 4096, 0, Duration::from_secs(60));
        fixture.request(10, 26);
        fixture.request(100, 101);
        wait_for("all blocks", || fixture.kinds((10..26).chain([100])).iter().all(|kind| *kind == Kind::Present)).await;
        assert_eq!(vec![10, 25, 100], [10, 25, 100].map(|block| fixture.first_byte(block)));
        assert_eq!(vec![Kind::Absent; 2], fixture.kinds([9, 26]));
        let asked: Vec<_> = server.asked.borrow().iter().map(|get| (get.first_block, get.count)).collect();
        assert_eq!(vec![(10, 16), (100, 1)], asked);
        let get = server.asked.borrow()[0];
        assert_eq!((NEWEST, Lsn(BASE)), (get.request_lsn, get.not_modified_since));
    });
}

/// Regression: page servers had the truncation of `pg_xact` before its files were removed, and `pg_basebackup` failed on one.
#[test]
fn read_of_a_missing_block_fails_only_if_its_file_keeps_it() {
    on_core(async {
        let (server, address) = Server::start(|_| Say::Failed(PageErrorCode::NoSuchBlock));
        let fixture = Fixture::new(&address, 4096, 0, Duration::from_secs(60));
        let map = fixture.cache.setup.blocks.map();
        fixture.request(4000, 4001);
        wait_for("the request", || !server.asked.borrow().is_empty()).await;
        driver::sleep(Duration::from_millis(100)).await;
        map.truncate(fixture.file, 4000, &Futex);
        assert_eq!(None, fixture.read(7).await);
        assert_eq!(1, map.counters().failures);
    });
}

/// More blocks than one request may contain and than may be on their way at once, across stripes.
#[test]
fn every_block_of_a_large_read_arrives() {
    on_core(async {
        let (server, address) = Server::start(|_| Say::Pages);
        let fixture = Fixture::new(&address, 4096, 0, Duration::from_secs(60));
        fixture.request(1, 3001);
        wait_for("all blocks", || fixture.kinds(1..3001).iter().all(|kind| *kind == Kind::Present)).await;
        assert!((1..3001).all(|block| fixture.first_byte(block) == block as u8));
        assert!(server.asked.borrow().iter().all(|get| get.count <= 64));
        let asked = server.asked.borrow();
        let blocks = asked.iter().flat_map(|get| get.first_block..get.first_block + u32::from(get.count));
        let mut times = [0; 4096];
        blocks.for_each(|block| times[block as usize] += 1);
        assert!(times[1..3001].iter().all(|times| *times == 1), "each once");
        assert!(times.iter().all(|times| *times <= 1), "what is read ahead, too");
    });
}

#[test]
fn frequent_misses_bring_their_neighbours() {
    on_core(async {
        let (_server, address) = Server::start(|_| Say::Pages);
        let fixture = Fixture::new(&address, 4096, 0, Duration::from_secs(60));
        (0..64).chain([100]).for_each(|miss| fixture.request(miss * 10, miss * 10 + 1));
        wait_for("the run", || fixture.kinds(992..1024).iter().all(|kind| *kind == Kind::Present)).await;
        assert!((992..1024).all(|block| fixture.first_byte(block) == block as u8));
        assert_eq!(vec![Kind::Absent; 3], fixture.kinds([631, 991, 1024]));
    });
}

#[test]
fn lost_page_does_not_fail_its_neighbours() {
    on_core(async {
        let lost = |get: &GetPages| (get.first_block..get.first_block + u32::from(get.count)).contains(&7);
        let (_server, address) = Server::start(move |get| match lost(get) {
            true => Say::Failed(PageErrorCode::Poisoned),
            false => Say::Pages,
        });
        let fixture = Fixture::new(&address, 4096, 0, Duration::from_secs(60));
        fixture.request(0, 16);
        wait_for("the failure", || fixture.kinds([7]) == [Kind::Failed]).await;
        let others = || fixture.kinds((0..7).chain(8..16)).iter().all(|kind| *kind == Kind::Present);
        wait_for("the others", others).await;
        assert_eq!(1, fixture.cache.setup.blocks.map().counters().failures);
    });
}

/// A waiting backend must get its error in time, and the next read must request the block again.
#[test]
fn silent_page_service_fails_reads_after_the_timeout() {
    on_core(async {
        let mut first = true;
        let (_server, address) = Server::start(move |_| match std::mem::replace(&mut first, false) {
            true => Say::Nothing,
            false => Say::Pages,
        });
        let fixture = Fixture::new(&address, 4096, 0, Duration::from_secs(1));
        fixture.request(3, 4);
        wait_for("the failure", || fixture.kinds([3]) == [Kind::Failed]).await;
        fixture.request(3, 4);
        wait_for("the block", || fixture.kinds([3]) == [Kind::Present]).await;
        assert_eq!(3, fixture.first_byte(3));
    });
}

/// The reads of a fenced writer's PostgreSQL end with that server; an error could reach a client before.
#[test]
fn stale_term_is_reported_once_and_fails_no_read() {
    on_core(async {
        let (_server, address) = Server::start(|_| Say::Failed(PageErrorCode::StaleTerm));
        let fixture = Fixture::new(&address, 4096, 0, Duration::from_secs(60));
        fixture.request(0, 1);
        fixture.request(9, 10);
        wait_for("the callback", || !fixture.stale.lock().expect("no panic").is_empty()).await;
        driver::sleep(Duration::from_millis(50)).await;
        assert_eq!(1, fixture.stale.lock().expect("no panic").len());
        assert_eq!(vec![Kind::Filling; 2], fixture.kinds([0, 9]));
    });
}

#[test]
fn cache_stays_below_its_limit_and_refetches_evicted_blocks() {
    on_core(async {
        const LIMIT: u64 = 16 << 20;
        let (_server, address) = Server::start(|_| Say::Pages);
        let fixture = Fixture::new(&address, 8192, LIMIT, Duration::from_secs(60));
        let map = fixture.cache.setup.blocks.map();
        for first in (0..8192).step_by(256) {
            fixture.request(first, first + 256);
            let done = || !fixture.kinds(first..first + 256).contains(&Kind::Filling);
            wait_for("a part of the file", done).await;
        }
        wait_for("room", || map.present_blocks() <= LIMIT / 8192).await;
        let used = fs::metadata(&fixture.path).expect("present").blocks() * 512;
        assert!(used <= LIMIT, "{used} bytes");
        let counters = map.counters();
        assert!(counters.evictions >= 6144, "{counters:?}");
        let evicted = (0..8192).find(|block| fixture.kinds([*block]) == [Kind::Absent]).expect("something left");
        assert_eq!(0, fixture.first_byte(evicted), "its bytes are gone");
        fixture.request(evicted, evicted + 1);
        wait_for("the block", || fixture.kinds([evicted]) == [Kind::Present]).await;
        assert_eq!(evicted as u8, fixture.first_byte(evicted));
    });
}

/// On a full disk XFS may free some extents of a run and fail at the next one. The run then counted as local, and PostgreSQL
/// would have read zeros, which it takes for empty pages. Here a device stands for such a file: punching fails, and the written
/// bytes are gone.
#[test]
fn blocks_damaged_by_a_failed_eviction_are_fetched_again() {
    on_core(async {
        let (_server, address) = Server::start(|_| Say::Pages);
        let fixture = Fixture::new(&address, 2048, 16 << 20, Duration::from_secs(60));
        fs::remove_file(&fixture.path).expect("removed");
        std::os::unix::fs::symlink("/dev/null", &fixture.path).expect("linked");
        fixture.request(0, 2048);
        wait_for("all blocks", || !fixture.kinds(0..2048).contains(&Kind::Filling)).await;
        wait_for("an eviction", || fixture.kinds(0..2048).contains(&Kind::Absent)).await;
    });
}

/// Writes 3,000 blocks into a cache of 2,048, and waits until the first 1,024 are in stored objects.
async fn overfilled(outcome: WriteOutcome) -> (Server, Fixture) {
    let (server, address) = Server::start(|_| Say::Pages);
    let fixture = Fixture::new(&address, 8192, 16 << 20, Duration::from_secs(60));
    fixture.write(0..3000, outcome);
    wait_for("room", || fixture.cache.setup.blocks.map().present_blocks() <= 1792).await;
    wait_for("the uploads", || server.scratch.borrow().len() == 2).await;
    // The answer to this read follows those to the uploads.
    fixture.read(8000).await;
    (server, fixture)
}

/// The page service has another byte for each block, and is asked only once it has all that is needed.
#[test]
fn uncommitted_and_held_blocks_come_back_as_they_were_written() {
    on_core(async {
        let (horizon, hold) = (BASE + 1000, Hold::Transactions);
        for outcome in [WriteOutcome::Evictable { horizon }, WriteOutcome::Held { horizon, hold }] {
            let (server, fixture) = overfilled(outcome).await;
            let map = fixture.cache.setup.blocks.map();
            assert_eq!(vec![Kind::Absent; 2], fixture.kinds([7, 1100]));
            assert_eq!([Some(WRITTEN); 2], [fixture.read(7).await, fixture.read(1100).await], "stored, and in memory");
            map.set_commit_lsn(horizon);
            if matches!(outcome, WriteOutcome::Held { .. }) {
                assert_eq!(Some(WRITTEN), fixture.read(300).await);
                map.set_ended_lsn(hold, horizon);
            }

            wait_for("the removal of the objects", || server.scratch.borrow().is_empty()).await;

            assert_eq!(Some(600u32 as u8), fixture.read(600).await);
            assert_eq!(
                Lsn(horizon),
                server.asked.borrow().iter().find(|get| get.first_block == 600).expect("asked").not_modified_since
            );
        }
    });
}

/// The page service would answer, with a wrong page.
#[test]
fn lost_or_damaged_copy_fails_the_read() {
    on_core(async {
        let (server, fixture) = overfilled(WriteOutcome::Unlogged).await;
        server.scratch.borrow_mut().pop_last();
        server.scratch.borrow_mut().first_entry().expect("one is left").get_mut()[5 * 8192 + 100] ^= 1;

        assert_eq!(
            [Some(WRITTEN), None, None],
            [fixture.read(200).await, fixture.read(5).await, fixture.read(700).await]
        );

        fixture.cache.end();
        wait_for("the removal of the space", || server.scratch.borrow().is_empty()).await;
    });
}

#[test]
fn writes_wait_and_reads_go_on_while_object_storage_is_away() {
    on_core(async {
        let (server, address) = Server::start(|_| Say::Pages);
        server.refuses_scratch.set(true);
        let fixture = Fixture::new(&address, 8192, 16 << 20, Duration::from_secs(60));
        let map = fixture.cache.setup.blocks.map();
        fixture.write(0..5000, WriteOutcome::Unlogged);
        wait_for("all uploads to begin", || !fixture.cache.scratch.has_room()).await;
        assert!(map.lacks_room(fixture.file, 5000, 5001).is_some());
        fixture.request(8000, 8001);
        fixture.request(7, 8);
        wait_for("both pages", || map.counters().fills == 2).await;

        server.refuses_scratch.set(false);

        wait_for("room", || map.lacks_room(fixture.file, 5000, 5001).is_none()).await;
    });
}

/// A checkpoint takes all room at once, for as long as it runs. Eviction must let fills in all the same.
#[test]
fn reads_go_on_while_a_checkpoint_keeps_the_cache_full() {
    on_core(async {
        const WRITES_MAX: usize = 100_000;
        let (_server, address) = Server::start(|_| Say::Pages);
        let fixture = Fixture::new(&address, 8192, 16 << 20, Duration::from_secs(60));
        let (blocks, file_ref) = (fixture.cache.setup.blocks.clone(), fixture.file);
        let file = File::options().write(true).open(&fixture.path).expect("opened");
        let writes = Arc::new(AtomicUsize::new(0));
        let counted = writes.clone();
        let checkpoint = thread::spawn(move || {
            let map = blocks.map();
            for block in (0..8000).step_by(2).cycle() {
                while map.lacks_room(file_ref, block, block + 1).is_some() && counted.load(SeqCst) < WRITES_MAX {
                    thread::yield_now();
                }
                if counted.fetch_add(1, SeqCst) >= WRITES_MAX {
                    return;
                }
                assert_eq!(Ok(WriteClaim::Claimed), map.claim_write(file_ref, block, block + 1, true, &Futex));
                file.write_all_at(&[WRITTEN; 8192], u64::from(block) * 8192).expect("written");
                map.finish_write(file_ref, block, WriteOutcome::Evictable { horizon: BASE }, &Futex);
            }
        });
        let map = fixture.cache.setup.blocks.map();
        wait_for("evictions", || map.counters().evictions > 0).await;

        fixture.request(8100, 8101);
        wait_for("the page", || map.counters().fills == 1).await;

        let writes_before_the_page = writes.swap(WRITES_MAX, SeqCst);
        checkpoint.join().expect("no panic");
        assert!(writes_before_the_page < WRITES_MAX);
    });
}

/// Regression: a portion punched all holes of the clock's choice, and the first session after a failover waited for seconds.
#[test]
fn portion_of_scattered_blocks_ends_in_time_and_the_next_goes_on() {
    on_core(async {
        let (_server, address) = Server::start(|_| Say::Pages);
        let fixture = Fixture::new(&address, 256, 0, Duration::from_secs(60));
        for block in (0..256).step_by(2) {
            fixture.write(block..block + 1, WriteOutcome::Evictable { horizon: BASE });
        }
        let mut position = eviction::Position::default();
        for _ in 0..2 {
            let evicted = eviction::evict(&fixture.cache, &mut position, 512, Duration::ZERO, true);
            assert_eq!(1, evicted.expect("holes"));
        }
        assert_eq!(vec![Kind::Absent, Kind::Absent, Kind::Present], fixture.kinds([0, 2, 4]));
    });
}

/// A transaction writes a block back and then reads its neighbour, which was evicted before. The neighbour's page must not wait
/// for WAL that is flushed only when that transaction ends. PostgreSQL's regression suite hung for 10 s at a time because of it.
#[test]
fn reads_never_wait_for_uncommitted_wal() {
    on_core(async {
        let (server, address) = Server::start(|_| Say::Pages);
        let fixture = Fixture::new(&address, 64, 0, Duration::from_secs(60));
        let map = fixture.cache.setup.blocks.map();
        let committed = BASE + 500;
        map.set_commit_lsn(committed);
        assert_eq!(Ok(WriteClaim::Claimed), map.claim_write(fixture.file, 0, 1, true, &Futex));
        map.finish_write(fixture.file, 0, WriteOutcome::Evictable { horizon: BASE + 1000 }, &Futex);
        fixture.request(1, 2);
        wait_for("the block", || fixture.kinds([1]) == [Kind::Present]).await;
        assert_eq!(Lsn(committed), server.asked.borrow()[0].not_modified_since);
    });
}

/// A sequential scan requests 128 KiB at a time and announces nothing.
#[test]
fn blocks_ahead_of_a_scan_are_fetched() {
    on_core(async {
        let (_server, address) = Server::start(|_| Say::Pages);
        let fixture = Fixture::new(&address, 100, 0, Duration::from_secs(60));
        for first in [0, 16] {
            fixture.request(first, first + 16);
            wait_for("a read", || fixture.kinds(first..first + 16).iter().all(|kind| *kind == Kind::Present)).await;
        }
        let present = |blocks: std::ops::Range<u32>| fixture.kinds(blocks).iter().all(|kind| *kind == Kind::Present);
        wait_for("what comes next", || present(32..64)).await;
        assert_eq!(vec![Kind::Absent; 36], fixture.kinds(64..100), "no more than was read");
        // These blocks are read without waiting.
        fixture.cache.setup.blocks.map().note_hits(fixture.file, 32, 48, 0);
        wait_for("what comes then", || present(64..96)).await;
        fixture.cache.setup.blocks.map().note_hits(fixture.file, 48, 96, 0);
        wait_for("all of the file", || present(96..100)).await;
        assert_eq!(99, fixture.first_byte(99));
    });
}

/// Regression: while one page server was away, two scans of its blocks were enough to block all reads, also of the catalogs that
/// new connections need.
#[test]
fn silent_shard_delays_no_reads_of_other_shards() {
    on_core(async {
        let (silent, silent_address) = Server::start_shard(HALVES[0], |_| Say::Nothing);
        let (_well, address) = Server::start_shard(HALVES[1], |_| Say::Pages);
        let shards = [(HALVES[0], &*silent_address), (HALVES[1], &*address)];
        let fixture = Fixture::with_shards(&shards, 32 * 2048, 0, Duration::from_secs(60));
        let [away, here] = HALVES.map(block_in);
        fixture.request(away, away + 2048);
        wait_for("requests to the silent one", || !silent.asked.borrow().is_empty()).await;
        fixture.request(here, here + 1);
        wait_for("the block", || fixture.kinds([here]) == [Kind::Present]).await;
        assert_eq!(vec![Kind::Filling; 2048], fixture.kinds(away..away + 2048));
    });
}

/// The read waits in the parent's queue, behind more blocks of the silent heir than may be on their way.
#[test]
fn silent_heir_delays_no_queued_reads_of_other_heirs() {
    on_core(async {
        let (_parent, parent_address) = Server::start(|_| Say::Nothing);
        let (_silent, silent_address) = Server::start_shard(HALVES[0], |_| Say::Nothing);
        let (_well, address) = Server::start_shard(HALVES[1], |_| Say::Pages);
        let fixture = Fixture::new(&parent_address, 32 * 2048, 0, Duration::from_secs(600));
        let [away, here] = HALVES.map(block_in);
        fixture.request(away, away + 2048);
        fixture.request(here, here + 1);
        wait_for("a full queue", || !fixture.cache.queues.borrow().has_room(ShardId(0))).await;
        fixture.reshard(&[(HALVES[0], &silent_address), (HALVES[1], &address)]);
        wait_for("the block", || fixture.kinds([here]) == [Kind::Present]).await;
        assert_eq!(vec![Kind::Filling; 2048], fixture.kinds(away..away + 2048));
    });
}

#[test]
fn heirs_get_the_lease_of_a_replica_at_once() {
    on_core(async {
        let (_parent, address) = Server::start(|_| Say::Pages);
        let [(left, left_address), (right, right_address)] =
            HALVES.map(|half| Server::start_shard(half, |_| Say::Pages));
        let shards = [(HashRange::ALL, &*address)];
        let fixture = Fixture::with_role(vfs_abi::ROLE_REPLICA, &shards, 64, 0, Duration::from_secs(60));
        wait_for("the first block, which a replica fetches", || fixture.kinds([0]) == [Kind::Present]).await;
        fixture.reshard(&[(HALVES[0], &left_address), (HALVES[1], &right_address)]);
        let leased = wait_for("leases", || [&left, &right].iter().all(|heir| *heir.leases.borrow() == [Lsn(BASE)]));
        driver::timeout(Duration::from_secs(5), leased).await.expect("before the next regular renewal");
    });
}

/// The heir may have read the parent's files before the parent took the newest one.
#[test]
fn heir_gets_the_files_that_its_parent_has_taken() {
    on_core(async {
        let [(parent, parent_address), (heir, heir_address)] = [(); 2].map(|()| Server::start(|_| Say::Pages));
        let pgdata = std::env::temp_dir().join(format!("lakebase-heir-{}", std::process::id()));
        fs::create_dir_all(&pgdata).expect("created");
        let mut advisory = AdvisoryFiles::after_cold_start(&pgdata, None).expect("read");
        fs::write(pgdata.join("pg_hba.conf"), "changed").expect("written");
        let files = advisory.changed_configuration().expect("read");
        fs::remove_dir_all(pgdata).expect("removed");
        let mut pages = PagesThread::start().expect("a thread");
        pages.send(PagesCommand::Begin(Box::new(client_config(&[(HashRange::ALL, &parent_address)])))).expect("sent");
        let (reply, uploaded) = sync_channel(1);
        pages.send(PagesCommand::UploadFiles { files, reply }).expect("sent");
        wait_for("the upload", || uploaded.try_recv().is_ok()).await;
        assert!(!parent.files.borrow().is_empty());

        let (tell, handed_over) = channel();
        let shards = numbered(10, &[(HashRange::ALL, &heir_address)]);
        let on_handed_over = Box::new(move || tell.send(()).expect("heard"));
        pages.send(PagesCommand::ReplaceShards { shards, on_handed_over }).expect("sent");
        wait_for("the end of the handover", || handed_over.try_recv().is_ok()).await;
        wait_for("the file", || heir.files.borrow().contains(&"pg_hba.conf".to_owned())).await;
        assert_eq!(2, pages.metadata_connections());
    });
}

/// If a PostgreSQL process is killed while it holds the lock of the map, the lock is never freed. The agent waited for it, and
/// the next start waited for the agent.
#[test]
fn agent_does_not_wait_for_the_map_lock() {
    on_core(async {
        let (_server, address) = Server::start(|_| Say::Pages);
        let fixture = Fixture::new(&address, 4096, 0, Duration::from_secs(60));
        fixture.request(16, 1000);
        wait_for("a read", || fixture.kinds(16..1000).iter().all(|kind| *kind == Kind::Present)).await;
        let blocks = fixture.cache.setup.blocks.clone();
        // A claim that changes nothing takes the chunks of the next read, for which this thread would wait for the lock.
        let claim = |block| blocks.map().claim_skip(fixture.file, block, false, &Futex);
        (1024..2048).step_by(128).filter_map(claim).for_each(|claim| blocks.map().finish_skip(claim, None, &Futex));
        let ((locked, is_locked), (unlock, told)) = (channel(), channel());
        let holder = thread::spawn(move || {
            blocks.map().remove_file(&FileKey { relation: 1, ..KEY }, &Futex, |_| {
                locked.send(()).expect("heard");
                told.recv_timeout(Duration::from_secs(20)).is_ok()
            })
        });
        is_locked.recv().expect("the lock");
        fixture.request(1000, 2040);
        // Block 2047 is the last in its chunk of the block map, and the next chunk is not allocated yet.
        wait_for("what comes next", || fixture.kinds([2047]) == [Kind::Present]).await;
        fixture.request(0, 1);
        wait_for("another read", || fixture.kinds([0]) == [Kind::Present]).await;
        assert!(unlock.send(()).is_ok() && holder.join().expect("no panic"), "the agent has waited for the lock");
    });
}
