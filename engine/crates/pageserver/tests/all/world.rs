//! Real page server processes over a directory of objects, fed by real safekeepers, and a model of every written page.

use std::{
    collections::BTreeMap,
    io::{Read, Write},
    net::TcpStream,
    os::unix::process::ExitStatusExt,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
};

use layers::{
    HashRange, Key, LayerId, LayerIdentity, LayerWriter, Manifest, Metadata, ShardGeneration, ShardId, Striping,
    ValueKind,
};
use metadata::Counters;
use pageserver::config::Config;
use pgformat::{CheckPoint, ServerSettings, sample};
use pgtypes::{FrameSummary, Lsn, PgMajor, PgTimeline};
use remote_storage::{ClusterDescription, RemoteStorage, ShardRange, ShardStore, block_on};
use serde_json::Value;
use wal::{Fork, RecordSpec, RelFileLocator, rmgr};
use wire::page::{
    GetPages, NEWEST, PageErrorCode, PageFailed, PageFrameReader, PageHello, PageMessage, ReaderRole, decode,
    encode_to_vec,
};

use crate::{
    harness::{Cluster, PATIENCE, SEGMENT_BYTES, START, SYSTEM, Variant, Writer, eventually, log},
    soak::amount,
};

/// Environment variable with the configuration file of a child process.
const CONFIG: &str = "PAGESERVER_TEST_CONFIG";
pub const STRIPING: Striping = Striping { stripe_blocks: 64 };
pub const SHARD: ShardId = ShardId(7);
/// The whole hash space, so that the shard has the metadata, too.
pub const RANGE: HashRange = HashRange { begin: 0, end: 1 << 32 };
pub const RELATION: RelFileLocator = RelFileLocator { tablespace: 1663, database: 5, relation: 16_384 };
/// Number of blocks that tests write; they lie in several stripes.
pub const BLOCKS: u32 = 300;
/// Record of resource manager XLOG with the image of a page (`XLOG_FPI`).
const FPI: u8 = 0xB0;

/// Runs a page server in the child processes. Does nothing in an ordinary test run, where the variable is not set.
#[test]
fn child_process_runs_a_page_server() {
    if let Ok(path) = std::env::var(CONFIG) {
        tracing_subscriber::fmt().with_writer(std::io::stderr).with_ansi(false).init();
        if let Err(error) = pageserver::run(Config::load(Path::new(&path)).unwrap()) {
            eprintln!("ended: {error}");
            std::process::exit(3);
        }
    }
}

/// `count` pseudorandom blocks, which depend on the seed.
pub fn some_blocks(seed: u32, count: u32) -> impl Iterator<Item = u32> {
    (0..count).map(move |number| (number.wrapping_mul(7919) ^ seed.wrapping_mul(104_729)) % BLOCKS)
}

/// Contents of a page in this version. Half of it does not compress.
pub fn contents(block: u32, version: u64) -> Vec<u8> {
    let mut random = (u64::from(block) << 32 | version).wrapping_mul(0x9E37_79B9_7F4A_7C15) | 1;
    let mut page = vec![0; 8192];
    // A page header that redo and checksums accept: lower, upper, special, and page size with layout version.
    page[12..20].copy_from_slice(&[24, 0, 0, 32, 0, 32, 4, 32]);
    page[14..16].copy_from_slice(&8192u16.to_le_bytes());
    page[16..18].copy_from_slice(&8192u16.to_le_bytes());
    page[18..20].copy_from_slice(&(8192u16 | 4).to_le_bytes());
    for word in page[24..4096].as_chunks_mut::<8>().0 {
        random ^= random << 13;
        random ^= random >> 7;
        random ^= random << 17;
        word.copy_from_slice(&random.to_le_bytes());
    }
    page
}

/// The payload of a record with the uncompressed image of `page`.
pub fn image_payload(block: u32, page: &[u8]) -> Vec<u8> {
    let mut payload = vec![0, 0x10, 0, 0];
    payload.extend_from_slice(&(page.len() as u16).to_le_bytes());
    payload.extend_from_slice(&[0, 0, 0x02]);
    for number in [RELATION.tablespace, RELATION.database, RELATION.relation, block] {
        payload.extend_from_slice(&number.to_le_bytes());
    }
    payload.extend_from_slice(page);
    payload
}

/// Positions and versions of each block, oldest first.
pub type History = BTreeMap<u32, Vec<(Lsn, u64)>>;

pub struct World {
    pub cluster: Cluster,
    pub writer: Writer,
    pub server: PageServer,
    pub objects: PathBuf,
    pub history: History,
    version: u64,
    _root: Root,
}

struct Root(PathBuf);

impl Drop for Root {
    fn drop(&mut self) {
        std::fs::remove_dir_all(&self.0).unwrap();
    }
}

impl World {
    pub fn new(name: &str) -> World {
        World::begin(name, false)
    }

    /// Like `World::new`, with safekeepers that archive sealed segments in the same object storage.
    pub fn with_archive(name: &str) -> World {
        World::begin(name, true)
    }

    fn begin(name: &str, with_archive: bool) -> World {
        let root = std::env::temp_dir().join(format!("pageserver-{name}-{}", std::process::id()));
        std::fs::create_dir(&root).unwrap();
        let root = Root(root);
        let mut cluster = Cluster::new(name, Variant::default());
        let objects = root.0.join("objects");
        genesis(&objects);
        for safekeeper in cluster.safekeepers.iter_mut().filter(|_| with_archive) {
            safekeeper.kill();
            let path = safekeeper.directory.join("safekeeper.toml");
            let mut config = std::fs::File::options().append(true).open(path).unwrap();
            writeln!(config, "[archive]\nobject_storage = \"file://{}\"", objects.display()).unwrap();
            safekeeper.start();
        }
        let writer = Writer::elect(&cluster, 1);
        let safekeepers = cluster.safekeepers.iter().map(|safekeeper| safekeeper.append).collect();
        let server = PageServer::new(&root.0, "a", &objects, safekeepers);
        World { cluster, writer, server, objects, history: History::new(), version: 0, _root: root }
    }

    /// A page server with its own object storage and disk, which also starts at the beginning of the log. The previous server
    /// must have stopped.
    pub fn fresh_server(&self, name: &str) -> PageServer {
        let objects = self._root.0.join(format!("objects-{name}"));
        genesis(&objects);
        let mut server = self.server.another(name);
        server.objects = objects;
        server
    }

    /// Takes the running page server out of the world, and leaves one of the same shard that is not started.
    pub fn take_server(&mut self) -> PageServer {
        let spare = self.server.another("spare");
        std::mem::replace(&mut self.server, spare)
    }

    /// Writes `cluster.json`, without which the shards cannot change.
    pub fn describe(&self) {
        let description = ClusterDescription {
            version: 1,
            cluster: log().cluster,
            branch: log().branch,
            system_id: SYSTEM,
            postgres_version: 170_011,
            segment_bytes: SEGMENT_BYTES as u32,
            start_lsn: START,
            timeline: PgTimeline(1),
            next_full_xid: 4,
            stripe_blocks: STRIPING.stripe_blocks,
            checksums: true,
            shards: vec![ShardRange { shard: SHARD.0, begin: RANGE.begin, end: RANGE.end }],
        };
        let storage = RemoteStorage::open(&format!("file://{}", self.objects.display())).unwrap();
        block_on(description.put(&storage)).unwrap();
    }

    /// Writes a record that changes no block of the model; returns its end, after it is committed.
    pub fn write_record(&mut self, record: RecordSpec<'_>) -> Lsn {
        self.writer.put(record);
        self.propose()
    }

    /// Waits until the writer's whole log is committed; returns its end.
    pub fn propose(&mut self) -> Lsn {
        let end = self.writer.propose();
        self.writer.run(|this| this.committed >= end);
        self.tell_commit(end);
        end
    }

    /// Writes the next version of each block, and waits until that is committed; returns the end.
    pub fn write(&mut self, blocks: impl IntoIterator<Item = u32>) -> Lsn {
        let writer = &mut self.writer;
        let mut end = writer.wal_start.advance(writer.wal.len() as u64);
        for block in blocks {
            self.version += 1;
            let payload = image_payload(block, &contents(block, self.version));
            writer.generator.append(RecordSpec { rmgr: rmgr::XLOG, info: FPI, xid: 0, payload: &payload });
            writer.wal.extend(writer.generator.take_bytes());
            end = writer.wal_start.advance(writer.wal.len() as u64);
            self.history.entry(block).or_default().push((end, self.version));
        }
        writer.proposer.handle_wal(writer.wal_start, end, driver::now());
        writer.run(|this| this.committed >= end);
        self.tell_commit(end);
        end
    }

    /// Runs the proposer until the safekeepers know the commit position. While a test waits, the proposer does not run.
    fn tell_commit(&mut self, end: Lsn) {
        let safekeepers = &self.cluster.safekeepers;
        self.writer.run(|_| safekeepers.iter().filter(|s| s.child.is_some()).all(|s| s.position("commit_lsn") >= end));
    }

    /// Waits until everything that was written is durable in object storage.
    pub fn freeze(&self) {
        let end = self.end();
        eventually("everything to be ingested", || self.server.position("ingested_lsn") >= end);
        // With failing object storage this can take longer than the HTTP request may last.
        let (status, answer) = self.server.try_call("POST", "/v1/freeze").unwrap();
        assert!([200, 504].contains(&status), "{status} {answer}");
        eventually("everything to be durable", || self.server.position("durable_lsn") >= end);
        // The position moves as soon as the manifest is written. The server replaces or releases the local layer a step later.
        eventually("no layer to wait for its upload", || self.server.status()["waiting_layers"] == 0);
    }

    pub fn end(&self) -> Lsn {
        self.writer.wal_start.advance(self.writer.wal.len() as u64)
    }

    /// Compares every block with the model as of `lsn`.
    pub fn check(&self, lsn: Lsn) {
        self.check_shard(&self.server, lsn);
    }

    /// Compares every block of one shard with the model as of `lsn`.
    fn check_shard(&self, server: &PageServer, lsn: Lsn) {
        let mut reader = server.reader(ReaderRole::Tool);
        let is_here = |block: u32| server.range.contains(STRIPING.block(RELATION, Fork::Main, block));
        for (block, history) in self.history.iter().filter(|(block, _)| is_here(**block)) {
            let version = history.iter().rev().find(|(at, _)| *at <= lsn).map(|(_, version)| *version);
            let answer = reader.page(*block, lsn, lsn);
            match (version, answer) {
                (Some(version), Ok(page)) => check_page(*block, version, &page),
                // Before its first write the block lies behind the end of the fork, or is empty.
                (None, Err(PageFailed { code: PageErrorCode::NoSuchBlock, .. })) => {}
                (None, Ok(page)) => assert!(page.iter().all(|byte| *byte == 0), "block {block} at {lsn}"),
                (version, answer) => panic!("block {block} at {lsn}: version {version:?}: {answer:?}"),
            }
        }
    }

    /// Compares every block with the model from `from` on: at the ends and in the middle, or in a soak at `count` positions.
    pub fn check_history(&self, from: Lsn, count: usize) {
        self.check_shards(std::slice::from_ref(&self.server), from, count);
    }

    /// Like [`World::check_history`], for shards that together have all blocks.
    pub fn check_shards(&self, servers: &[PageServer], from: Lsn, count: usize) {
        let mut positions: Vec<Lsn> =
            self.history.values().flatten().map(|(lsn, _)| *lsn).filter(|lsn| *lsn >= from).collect();
        positions.sort();
        let step = (positions.len() / amount(2, count)).max(1);
        for lsn in positions.into_iter().step_by(step).chain([self.end()]) {
            servers.iter().for_each(|server| self.check_shard(server, lsn));
        }
    }
}

pub fn check_page(block: u32, version: u64, page: &[u8]) {
    let expected = contents(block, version);
    assert!(expected[10..] == page[10..], "block {block} is not of version {version}");
    let page = page.try_into().unwrap();
    assert!(pgformat::is_page_sound(page, block), "checksum of block {block}");
}

/// Creates the objects that an import leaves: an image layer as of the beginning of the log, which has only a checkpoint, and a
/// manifest.
fn genesis(objects: &Path) {
    std::fs::create_dir(objects).unwrap();
    let storage = RemoteStorage::open(&format!("file://{}", objects.display())).unwrap();
    let owner = block_on(ShardStore::new(storage, log(), SHARD).claim(ShardGeneration(0))).unwrap();
    let id = LayerId { branch: log().branch, shard: SHARD, generation: ShardGeneration(0), number: 1 };
    let identity = LayerIdentity { cluster: log().cluster, id, stripe_blocks: STRIPING.stripe_blocks };
    let keys = RANGE.keys();
    let mut writer = LayerWriter::image(identity, keys.begin, START);
    writer.push(Key::metadata(Metadata::Checkpoint), START, ValueKind::Image, &counters().to_bytes()).unwrap();
    let finished = writer.finish(Key::MAX).unwrap();
    let path = objects.with_extension("layer");
    std::fs::write(&path, &finished.output).unwrap();
    block_on(owner.put_layer(id, &path)).unwrap();
    let through = FrameSummary { record_end: START, timeline: PgTimeline(1), max_full_xid: 3, ..Default::default() };
    let manifest = Manifest {
        major: PgMajor::V17,
        log: log(),
        shard: SHARD,
        generation: ShardGeneration(0),
        sequence: 1,
        range: RANGE,
        stripe_blocks: STRIPING.stripe_blocks,
        system_id: SYSTEM,
        segment_bytes: SEGMENT_BYTES as u32,
        checksums: true,
        horizon: START,
        through,
        next_layer: 2,
        map_version: 0,
        knows_branches: false,
        has_length_lists: false,
        layers: vec![finished.file.description],
    };
    block_on(owner.put_manifest(&manifest)).unwrap();
}

/// The counters of a new cluster.
fn counters() -> Counters {
    let checkpoint = CheckPoint { next_full_xid: 600, ..sample::CHECKPOINT };
    let settings = ServerSettings { wal_log_hints: true, ..sample::SETTINGS };
    Counters { checkpoint, checkpoint_lsn: START, settings }
}

pub struct PageServer {
    pub directory: PathBuf,
    pub shard: ShardId,
    pub range: HashRange,
    pub generation: u64,
    pub settings: BTreeMap<&'static str, String>,
    pub environment: BTreeMap<&'static str, String>,
    pub cache_bytes: String,
    pub history_bytes: String,
    pub lease_period: String,
    pub block_cache_bytes: String,
    pub index_cache_bytes: String,
    pub wait_limit: String,
    pub objects: PathBuf,
    safekeepers: Vec<u16>,
    /// Makes the configuration file from the usual one.
    pub rewrite: Box<dyn Fn(String) -> String + Send + Sync>,
    pub pages: u16,
    pub admin: u16,
    metrics: u16,
    child: Option<Child>,
}

impl PageServer {
    pub fn new(root: &Path, name: &str, objects: &Path, safekeepers: Vec<u16>) -> PageServer {
        let directory = root.join(name);
        std::fs::create_dir(&directory).unwrap();
        let [pages, admin, metrics] = [(); 3].map(|()| crate::harness::free_port());
        let settings = BTreeMap::from([
            ("freeze_bytes", "\"256KiB\"".to_owned()),
            ("freeze_interval", "\"3600s\"".to_owned()),
            ("layer_bytes_target", "\"256KiB\"".to_owned()),
        ]);
        PageServer {
            directory,
            shard: SHARD,
            range: RANGE,
            generation: 1,
            settings,
            environment: BTreeMap::new(),
            cache_bytes: "1GiB".to_owned(),
            history_bytes: "1GiB".to_owned(),
            lease_period: "5s".to_owned(),
            block_cache_bytes: "64MiB".to_owned(),
            index_cache_bytes: "1GiB".to_owned(),
            wait_limit: "30s".to_owned(),
            objects: objects.to_owned(),
            safekeepers,
            rewrite: Box::new(|config| config),
            pages,
            admin,
            metrics,
            child: None,
        }
    }

    /// A further owner of the same shard, with its own disk.
    pub fn another(&self, name: &str) -> PageServer {
        let root = self.directory.parent().unwrap();
        let mut other = PageServer::new(root, name, &self.objects, self.safekeepers.clone());
        other.generation = self.generation + 1;
        other
    }

    /// The first owner of a new shard.
    pub fn heir(&self, shard: ShardId, range: HashRange) -> PageServer {
        let mut heir = self.another(&format!("shard-{}", shard.0));
        (heir.shard, heir.range, heir.generation) = (shard, range, 1);
        heir
    }

    pub fn spawn(&mut self) {
        let settings: Vec<_> = self.settings.iter().map(|(key, value)| format!("{key} = {value}\n")).collect();
        let safekeepers: Vec<_> =
            self.safekeepers.iter().map(|port| format!("[[safekeepers]]\nappend = \"127.0.0.1:{port}\"\n")).collect();
        let config = format!(
            "cluster = \"{}\"\nbranch = \"{}\"\nshard = {}\ngeneration = {}\nbegin = {}\nend = {}\ndata_dir = \"data\"\ncache_bytes = \"{}\"\n\
             block_cache_bytes = \"{}\"\nindex_cache_bytes = \"{}\"\nwait_limit = \"{}\"\n\
             object_storage = \"file://{}\"\n{}[listen]\npages = \"127.0.0.1:{}\"\nadmin = \"127.0.0.1:{}\"\n\
             metrics = \"127.0.0.1:{}\"\n[tls]\nmode = \"off\"\ni_know_this_is_insecure = true\n\
             [retention]\nhistory_bytes = \"{}\"\nlease_period = \"{}\"\n[ingest]\n{}",
            log().cluster,
            log().branch,
            self.shard.0,
            self.generation,
            self.range.begin,
            self.range.end,
            self.cache_bytes,
            self.block_cache_bytes,
            self.index_cache_bytes,
            self.wait_limit,
            self.objects.display(),
            safekeepers.concat(),
            self.pages,
            self.admin,
            self.metrics,
            self.history_bytes,
            self.lease_period,
            settings.concat(),
        );
        let mut config = (self.rewrite)(config);
        if !config.contains("\nhistory =") {
            // The default of a day would keep all that a test writes.
            config = config.replace("[retention]", "[retention]\nhistory = \"0s\"");
        }
        let path = self.directory.join("pageserver.toml");
        std::fs::write(&path, config).unwrap();
        let child = Command::new(std::env::current_exe().unwrap())
            .args(["--exact", "world::child_process_runs_a_page_server", "--nocapture"])
            .env(CONFIG, path)
            .envs(&self.environment)
            .stdout(Stdio::null())
            .stderr(std::fs::File::options().create(true).append(true).open(self.directory.join("log")).unwrap())
            .spawn();
        self.child = Some(child.unwrap());
    }

    pub fn start(&mut self) {
        self.spawn();
        eventually("the admin port of the page server to answer", || {
            let ended = self.child.as_mut().unwrap().try_wait().unwrap();
            assert_eq!(None, ended, "{}", self.log_text());
            self.try_call("GET", "/v1/status").is_some()
        });
    }

    /// Kills the process with SIGKILL.
    pub fn kill(&mut self) {
        let mut child = self.child.take().unwrap();
        child.kill().unwrap();
        child.wait().unwrap();
    }

    /// Whether the process has ended without being killed by the test.
    pub fn has_ended(&mut self) -> bool {
        self.child.as_mut().unwrap().try_wait().unwrap().is_some()
    }

    /// Waits until the process ends by itself; returns its exit status, or the signal that ended it.
    pub fn wait_end(&mut self) -> (Option<i32>, Option<i32>) {
        let mut status = None;
        eventually("the page server to end", || {
            status = self.child.as_mut().unwrap().try_wait().unwrap();
            status.is_some()
        });
        self.child = None;
        let status = status.unwrap();
        (status.code(), status.signal())
    }

    /// Loses the disk, as when the machine is replaced. The next owner gets a new generation.
    pub fn lose_disk(&mut self) {
        assert!(self.child.is_none());
        std::fs::remove_dir_all(self.directory.join("data")).unwrap();
        self.generation += 1;
    }

    pub fn log_text(&self) -> String {
        std::fs::read_to_string(self.directory.join("log")).unwrap_or_default()
    }

    pub fn layers(&self) -> PathBuf {
        self.directory.join("data/layers")
    }

    pub fn try_call(&self, method: &str, path: &str) -> Option<(u16, Value)> {
        let (status, body) = self.http(self.admin, method, path, "")?;
        Some((status, serde_json::from_str(&body).ok()?))
    }

    /// Posts JSON; returns the status and the answer.
    pub fn post(&self, path: &str, body: &Value) -> (u16, Value) {
        let (status, answer) = self.http(self.admin, "POST", path, &body.to_string()).unwrap();
        (status, serde_json::from_str(&answer).unwrap())
    }

    fn http(&self, port: u16, method: &str, path: &str, body: &str) -> Option<(u16, String)> {
        let mut stream = TcpStream::connect(("127.0.0.1", port)).ok()?;
        let head = format!(
            "{method} {path} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\ncontent-type: application/json\r\n\
             content-length: {}\r\n\r\n{body}",
            body.len()
        );
        stream.write_all(head.as_bytes()).ok()?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer).ok()?;
        let status = answer.split(' ').nth(1)?.parse().ok()?;
        let (_, body) = answer.split_once("\r\n\r\n")?;
        Some((status, body.to_owned()))
    }

    pub fn call(&self, method: &str, path: &str) -> Value {
        let (status, answer) = self.try_call(method, path).unwrap();
        assert!((200..300).contains(&status), "{method} {path}: {status} {answer}");
        answer
    }

    pub fn status(&self) -> Value {
        self.call("GET", "/v1/status")
    }

    pub fn position(&self, key: &str) -> Lsn {
        self.status()[key].as_str().unwrap().parse().unwrap()
    }

    /// The value of a metric without labels.
    pub fn metric(&self, name: &str) -> f64 {
        self.try_metric(name).unwrap_or_else(|| panic!("no metric {name}"))
    }

    /// Like [`PageServer::metric`]; `None` if the server does not show the metric yet.
    pub fn try_metric(&self, name: &str) -> Option<f64> {
        let (_, text) = self.http(self.metrics, "GET", "/metrics", "").unwrap();
        let line = text.lines().find_map(|line| line.strip_prefix(&format!("lakebase_pageserver_{name} ")));
        line.map(|line| line.parse().unwrap())
    }

    /// Objects of the shard of this kind, sorted by name.
    pub fn objects_of(&self, kind: &str) -> Vec<PathBuf> {
        let directory = self.objects.join(format!("{}/shards/{:08x}/{kind}", log(), self.shard.0));
        let mut found: Vec<_> =
            std::fs::read_dir(directory).into_iter().flatten().map(|entry| entry.unwrap().path()).collect();
        // A write stages its object as `name#digits`. That file is no object, and stays if the server is killed meanwhile.
        found.retain(|path| !path.file_name().unwrap().to_str().unwrap().contains('#'));
        found.sort();
        found
    }

    pub fn reader(&self, role: ReaderRole) -> Reader {
        self.reader_of(ShardGeneration(0), role)
    }

    /// A reader that expects the owner with this generation; 0 accepts any.
    pub fn reader_of(&self, generation: ShardGeneration, role: ReaderRole) -> Reader {
        let mut stream = TcpStream::connect(("127.0.0.1", self.pages)).unwrap();
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        stream.set_nodelay(true).unwrap();
        let hello = PageHello { version: 1, log: log(), system_id: SYSTEM, shard: self.shard, generation, role };
        stream.write_all(&encode_to_vec(&PageMessage::PageHello(hello)).unwrap()).unwrap();
        Reader { stream, frames: PageFrameReader::default(), next_id: 1, database: RELATION.database }
    }
}

impl Drop for PageServer {
    fn drop(&mut self) {
        if let Some(mut child) = self.child.take() {
            child.kill().unwrap();
            child.wait().unwrap();
        }
        if std::thread::panicking() {
            eprintln!("--- page server {}\n{}", self.directory.display(), self.log_text());
        }
    }
}

pub struct Reader {
    stream: TcpStream,
    frames: PageFrameReader,
    next_id: u64,
    /// Database whose copy of [`RELATION`] is read.
    pub database: u32,
}

impl Reader {
    pub fn send(&mut self, message: &PageMessage<'_>) {
        self.stream.write_all(&encode_to_vec(message).unwrap()).unwrap();
    }

    /// Passes the next message to `take`, skipping welcome and progress messages.
    pub fn next<T>(&mut self, take: impl FnOnce(PageMessage<'_>) -> T) -> T {
        loop {
            while let Some(frame) = self.frames.next().unwrap() {
                match decode(frame).unwrap() {
                    PageMessage::PageWelcome(_) | PageMessage::PageProgress(_) => {}
                    message => return take(message),
                }
            }
            let mut buffer = vec![0; 1 << 16];
            let count = self.stream.read(&mut buffer).unwrap();
            assert!(count > 0, "closed");
            self.frames.feed(&buffer[..count]);
        }
    }

    /// Reads until a progress message arrives.
    pub fn progress(&mut self) {
        loop {
            while let Some(frame) = self.frames.next().unwrap() {
                if let PageMessage::PageProgress(_) = decode(frame).unwrap() {
                    return;
                }
            }
            let mut buffer = vec![0; 1 << 16];
            let count = self.stream.read(&mut buffer).unwrap();
            assert!(count > 0, "closed");
            self.frames.feed(&buffer[..count]);
        }
    }

    pub fn request(&mut self, block: u32, count: u16, lsn: Lsn, since: Lsn) -> u64 {
        let id = self.next_id;
        self.next_id += 1;
        self.send(&PageMessage::GetPages(GetPages {
            id,
            relation: RelFileLocator { database: self.database, ..RELATION },
            fork: Fork::Main,
            first_block: block,
            count,
            request_lsn: lsn,
            not_modified_since: since,
        }));
        id
    }

    pub fn answer(&mut self) -> (u64, Result<Vec<u8>, PageFailed>) {
        self.next(|message| match message {
            PageMessage::Pages(pages) => {
                assert!(pages.is_intact());
                (pages.id, Ok(pages.bytes.to_vec()))
            }
            PageMessage::PageFailed(failed) => (failed.id, Err(failed)),
            other => panic!("{other:?}"),
        })
    }

    pub fn page(&mut self, block: u32, lsn: Lsn, since: Lsn) -> Result<Vec<u8>, PageFailed> {
        let id = self.request(block, 1, lsn, since);
        let (answered, answer) = self.answer();
        assert_eq!(id, answered);
        answer
    }

    pub fn newest(&mut self, block: u32, since: Lsn) -> Result<Vec<u8>, PageFailed> {
        self.page(block, NEWEST, since)
    }
}
