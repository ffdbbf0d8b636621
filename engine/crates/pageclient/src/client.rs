//! The client: sends requests to all shards as if they were one server.

use std::{
    cell::{Cell, Ref, RefCell},
    pin::pin,
    rc::Rc,
    time::Duration,
};

use driver::Event;
use futures_util::future::{select, try_join_all};
use layers::{Key, ShardId, Slru, stripe_hash};
use pgtypes::{Instant, Lsn};
use wire::{
    append::WireError,
    page::{PAGE_BYTES, PAGES_MAX, PageErrorCode, PageProgress, ReaderRole, ScratchAction, slru_of},
};

use crate::{
    config::{ClientConfig, ShardAddress},
    error::{BlockRead, Cause, PageError, RequestName},
    handover::{Handover, first_answer},
    link::{AttemptError, Link, joint_progress},
    request::{Answer, Request},
    shard_map::{ShardMap, ShardMapError},
    sizes::{self, ForkLengths},
};

/// Pause before a request that the server could not answer yet is sent again. It doubles up to [`PAUSE_MAX`].
const PAUSE_MIN: Duration = Duration::from_millis(5);
/// Longest pause between two attempts of a request.
const PAUSE_MAX: Duration = Duration::from_millis(500);

/// Longest wait for the next part of an answer that has begun to arrive.
const PARTS_LIMIT: Duration = Duration::from_secs(5);

/// Blocks of a relation, as the page service returned them.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Pages {
    /// The pages are as of this position. If the newest pages were requested, it is the lowest of the shards' positions.
    pub lsn: Lsn,
    /// The pages, one after the other.
    pub bytes: Vec<u8>,
}

/// All cluster state that is not in relations: metadata values and SLRU pages.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Metadata {
    /// The values are as of this position.
    pub lsn: Lsn,
    /// Sorted by key.
    pub values: Vec<(Key, Vec<u8>)>,
}

/// A lease: all shards keep pages from this position on readable.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Lease {
    /// The position. If the newest was requested, it is the highest of the shards' positions, which the other shards have yet to
    /// reach.
    pub lsn: Lsn,
    /// Duration from the request on; the shortest of those that the shards granted.
    pub seconds: u32,
}

/// What the client shares with its links to the shards.
pub struct Shared {
    pub config: ClientConfig,
    /// Current role of the reader.
    pub role: Cell<ReaderRole>,
    /// Set when a shard has made progress.
    pub progressed: Event,
    /// See [`PageClient::most_ingested`].
    pub most_ingested: Cell<Lsn>,
    /// See [`PageClient::metadata_connections`].
    pub metadata_connections: Cell<u64>,
    pub handover: Handover,
    map: RefCell<Option<Rc<ShardMap>>>,
    /// Set when the shard map was replaced.
    moved: Event,
    /// Set once the term of this writer is over, with the reason.
    term_over: RefCell<Option<String>>,
}

impl Shared {
    pub fn map(&self) -> Rc<ShardMap> {
        Rc::clone(self.map.borrow().as_ref().expect("set by new, for the client's life"))
    }

    /// Ends the writer's term: fails all requests, and all later ones.
    pub fn end_term(&self, text: String) {
        let cause = Cause::StaleTerm(self.term_over.borrow_mut().get_or_insert(text).clone());
        // `None` while the client is being dropped.
        let Some(map) = self.map.borrow().clone() else { return };
        for link in map.links() {
            link.fail_all(|| AttemptError::Final(cause.clone()));
        }
    }

    fn stale_term(&self) -> Option<Cause> {
        self.term_over.borrow().as_ref().map(|text| Cause::StaleTerm(text.clone()))
    }
}

/// Reads from the page servers of one lakebase. It stays on its core; share it by `Rc`.
///
/// Dropping the client closes its connections. Dropping the future of a request cancels the request.
pub struct PageClient {
    shared: Rc<Shared>,
}

impl PageClient {
    /// A client without connections. The first request opens them, or [`PageClient::connect`].
    ///
    /// # Errors
    /// The shards leave a gap in the hash space, or overlap.
    pub fn new(config: ClientConfig) -> Result<PageClient, ShardMapError> {
        let shards = config.shards.clone();
        let shared = Rc::new(Shared {
            role: Cell::new(config.role),
            config,
            progressed: Event::new(),
            most_ingested: Cell::new(Lsn::INVALID),
            metadata_connections: Cell::new(0),
            handover: Handover::default(),
            map: RefCell::new(None),
            moved: Event::new(),
            term_over: RefCell::new(None),
        });
        let map = ShardMap::new(shards, |shard| Link::new(shard, Rc::clone(&shared)))?;
        *shared.map.borrow_mut() = Some(Rc::new(map));
        Ok(PageClient { shared })
    }

    /// Starts to connect to all shards, so that [`PageClient::progress`] becomes known.
    pub fn connect(&self) {
        self.shared.map().links().iter().for_each(Link::start);
    }

    /// Replaces the shard map, and connects to its new owners. Unchanged shards keep their connections; requests to all others go
    /// to the new owners. Shards that are not in the new map answer reads until their heirs do: see [`PageClient::handed_over`].
    ///
    /// # Errors
    /// As [`PageClient::new`]; the old map stays.
    pub fn replace_shards(&self, shards: Vec<ShardAddress>) -> Result<(), ShardMapError> {
        let old = self.shared.map();
        let map = ShardMap::new(shards, |shard| match old.links().iter().find(|link| *link.address() == shard) {
            Some(link) => Rc::clone(link),
            None => Link::new(shard, Rc::clone(&self.shared)),
        })?;
        let map = Rc::new(map);
        *self.shared.map.borrow_mut() = Some(Rc::clone(&map));
        Handover::begin(&self.shared, &old, &map);
        self.shared.moved.set();
        self.connect();
        Ok(())
    }

    /// Ends when the client is connected to no shard that has left the shard map so far; at most ten seconds after the map was
    /// replaced. The future does not keep the client alive.
    pub fn handed_over(&self) -> impl Future<Output = ()> + use<> {
        let (shared, parents) = (Rc::clone(&self.shared), self.shared.handover.parents());
        async move { shared.handover.changed.until(|| parents.iter().all(|link| link.is_closed()).then_some(())).await }
    }

    /// Changes the reader's role. Page servers learn of it through new connections, over which pending requests are sent again.
    pub fn change_role(&self, role: ReaderRole) {
        self.shared.role.set(role);
        let old = self.shared.map();
        let shards = old.links().iter().map(|link| link.address().clone()).collect();
        let map = ShardMap::new(shards, |shard| Link::new(shard, Rc::clone(&self.shared)));
        *self.shared.map.borrow_mut() = Some(Rc::new(map.expect("the same shards as before")));
        old.links().iter().for_each(|link| link.close());
        // A page server checks a writer's term only on connections that were opened in that role.
        self.shared.handover.end();
        self.shared.moved.set();
        self.connect();
    }

    /// The shards of the present map, in the order of their ranges.
    pub fn shards(&self) -> Vec<ShardId> {
        self.shared.map().links().iter().map(|link| link.address().shard).collect()
    }

    /// The hash by which a block of a relation is given to a shard.
    pub fn hash_of(&self, relation: u32, block: u32) -> u32 {
        stripe_hash(relation, self.shared.config.striping.stripe_of(block))
    }

    /// The shard that has this block of a relation.
    pub fn shard_of(&self, relation: u32, block: u32) -> ShardId {
        self.shared.map().link(self.hash_of(relation, block)).address().shard
    }

    /// The shard that has the metadata and the SLRUs.
    pub fn shard_of_metadata(&self) -> ShardId {
        self.shared.map().link(0).address().shard
    }

    /// Reads any number of blocks above 0. The read is divided at the bounds of stripes and at the request's limit, and all parts
    /// are requested at once.
    ///
    /// # Errors
    /// The error of the first part that failed, which can be a timeout at `deadline`. [`Cause::StaleTerm`] is final.
    pub async fn get_pages(&self, read: &BlockRead, deadline: Instant) -> Result<Pages, PageError> {
        let BlockRead { relation, fork, request_lsn, not_modified_since, .. } = *read;
        let name = || RequestName::Pages(*read);
        let piece = |first_block: u32, count: u16| async move {
            let stripe = self.shared.config.striping.stripe_of(first_block);
            let request = Request::Pages { relation, fork, first_block, count, request_lsn, not_modified_since };
            let hash = if slru_of(relation).is_some() { 0 } else { stripe_hash(relation.relation, stripe) };
            match self.call(hash, &request, &name, deadline).await? {
                Answer::Pages { lsn, bytes } => Ok(Pages { lsn, bytes }),
                answer => unreachable!("{answer:?} was not gathered for pages"),
            }
        };
        if read.count == 0 || read.first_block.checked_add(read.count).is_none() {
            let cause = Cause::Request(WireError::BadValue { field: "count" });
            return Err(self.error(self.shared.map().link(0), &name, cause));
        }
        let mut pieces = cut(read.first_block, read.count, self.shared.config.striping.stripe_blocks);
        match (pieces.next(), pieces.next()) {
            (Some((first_block, count)), None) => piece(first_block, count).await,
            (first, second) => {
                let pieces = first.into_iter().chain(second).chain(pieces);
                let parts = try_join_all(pieces.map(|(first_block, count)| piece(first_block, count))).await?;
                let mut pages = Pages { lsn: Lsn::MAX, bytes: Vec::with_capacity(read.count as usize * PAGE_BYTES) };
                for part in parts {
                    pages.lsn = pages.lsn.min(part.lsn);
                    pages.bytes.extend_from_slice(&part.bytes);
                }
                Ok(pages)
            }
        }
    }

    /// The lengths of all forks as of `at`, from all shards.
    ///
    /// # Errors
    /// A shard did not answer before `deadline`, or its lengths are invalid.
    pub async fn sizes(&self, at: Lsn, deadline: Instant) -> Result<ForkLengths, PageError> {
        let name = || RequestName::Sizes(at);
        let answers = self.call_all(&Request::Sizes(at), &name, deadline).await?;
        let mut lowest = Lsn::MAX;
        let mut stripes = Vec::new();
        for answer in answers {
            let Answer::Sizes { lsn, entries } = answer else { unreachable!("{answer:?} was not gathered for sizes") };
            lowest = lowest.min(lsn);
            stripes.extend(entries);
        }
        match sizes::merge(&stripes, self.shared.config.striping) {
            Ok((forks, gaps)) => Ok(ForkLengths { lsn: lowest, forks, gaps }),
            Err(text) => Err(self.error(self.shared.map().link(0), &name, Cause::Unfit(text))),
        }
    }

    /// All metadata as of `at`, from the shard that has it.
    ///
    /// # Errors
    /// There was no answer before `deadline`, or it was invalid.
    pub async fn metadata(&self, at: Lsn, deadline: Instant) -> Result<Metadata, PageError> {
        self.some_metadata(at, true, deadline).await
    }

    /// All metadata as of `at`, with the lists of the SLRUs' pages. Page servers of preview 4 have no lists, and serve no single
    /// pages of SLRUs: from them the answer has all pages instead.
    ///
    /// # Errors
    /// As [`PageClient::metadata`].
    pub async fn metadata_with_slru_lists(&self, at: Lsn, deadline: Instant) -> Result<Metadata, PageError> {
        let metadata = self.metadata_without_slrus(at, deadline).await?;
        match metadata.values.iter().any(|(key, _)| *key == Key::slru_list(Slru::TransactionStatus)) {
            true => Ok(metadata),
            false => self.metadata(at, deadline).await,
        }
    }

    /// Like [`PageClient::metadata`], but without SLRU pages, which are most of the data.
    ///
    /// # Errors
    /// As [`PageClient::metadata`].
    pub async fn metadata_without_slrus(&self, at: Lsn, deadline: Instant) -> Result<Metadata, PageError> {
        self.some_metadata(at, false, deadline).await
    }

    async fn some_metadata(&self, at: Lsn, slrus: bool, deadline: Instant) -> Result<Metadata, PageError> {
        match self.call(0, &Request::Metadata { at, slrus }, &|| RequestName::Metadata(at), deadline).await? {
            Answer::Metadata { lsn, values } => Ok(Metadata { lsn, values }),
            answer => unreachable!("{answer:?} was not gathered for metadata"),
        }
    }

    /// Takes a lease: all shards keep pages from `lsn` on (or from [`wire::page::NEWEST`]) readable for `seconds`. They may grant
    /// less time. A further lease replaces this one.
    ///
    /// # Errors
    /// A shard did not grant the lease. Other shards may have granted it, and keep it until it ends.
    pub async fn take_lease(&self, lsn: Lsn, seconds: u32, deadline: Instant) -> Result<Lease, PageError> {
        let answers = self.call_all(&Request::Lease { lsn, seconds }, &|| RequestName::Lease(lsn), deadline).await?;
        let mut lease = Lease { lsn: Lsn::INVALID, seconds: u32::MAX };
        for answer in answers {
            let Answer::Lease { lsn, seconds } = answer else {
                unreachable!("{answer:?} was not gathered for a lease")
            };
            lease = Lease { lsn: lease.lsn.max(lsn), seconds: lease.seconds.min(seconds) };
        }
        Ok(lease)
    }

    /// Hands in an advisory file of PGDATA; returns the position from which on new data directories contain it. Only the writer
    /// may do this.
    ///
    /// # Errors
    /// There was no answer before `deadline`; [`Cause::Request`] for a file above [`wire::page::ADVISORY_BYTES_MAX`].
    pub async fn put_advisory(&self, name: &str, contents: &[u8], deadline: Instant) -> Result<Lsn, PageError> {
        let request = Request::Advisory { name, contents };
        match self.call(0, &request, &|| RequestName::Advisory(name.to_owned()), deadline).await? {
            Answer::Advisory { lsn } => Ok(lsn),
            answer => unreachable!("{answer:?} was not gathered for a file"),
        }
    }

    /// Writes, reads or removes scratch objects through the shard that has `hash`; any shard will do. Returns the pages of a read.
    ///
    /// # Errors
    /// There was no answer before `deadline`; [`PageErrorCode::LayerLost`] if the object of a read is missing or too short.
    pub async fn scratch(
        &self,
        hash: u32,
        space: u128,
        action: &ScratchAction<'_>,
        deadline: Instant,
    ) -> Result<Vec<u8>, PageError> {
        match self.call(hash, &Request::Scratch { space, action }, &|| RequestName::Scratch, deadline).await? {
            Answer::Pages { bytes, .. } => Ok(bytes),
            Answer::ScratchDone => Ok(Vec::new()),
            answer => unreachable!("{answer:?} was not gathered for scratch objects"),
        }
    }

    /// Finds the last position up to which no transaction ended after `timestamp` (microseconds since 2000-01-01 UTC); returns it
    /// with the time at which the last transaction before it ended.
    ///
    /// # Errors
    /// There was no answer before `deadline`, or the time lies before the horizon.
    pub async fn find_lsn(&self, timestamp: i64, deadline: Instant) -> Result<(Lsn, i64), PageError> {
        match self.call(0, &Request::FindLsn(timestamp), &|| RequestName::FindLsn(timestamp), deadline).await? {
            Answer::FindLsn { lsn, commit_timestamp } => Ok((lsn, commit_timestamp)),
            answer => unreachable!("{answer:?} was not gathered for a time"),
        }
    }

    /// Progress of the whole page service: the lowest ingested and durable positions of all shards, and their highest horizon.
    /// `None` until every shard was connected once ([`PageClient::connect`]). After the shard map was replaced, the former owners
    /// stand in for a new one until it has answered. Each position may then move backwards.
    pub fn progress(&self) -> Option<PageProgress> {
        joint_progress(self.shared.map().links())
    }

    /// The highest position that any shard has reported as ingested, also shards of earlier maps. The log is committed up to
    /// there.
    pub fn most_ingested(&self) -> Lsn {
        self.shared.most_ingested.get()
    }

    /// How many connections were opened to shards that keep the advisory files, under all maps. If that shard restarts or is
    /// replaced, it may lose files that it got since its last layer, and a new connection is the only sign of that. Each change
    /// sets [`PageClient::progressed`].
    pub fn metadata_connections(&self) -> u64 {
        self.shared.metadata_connections.get()
    }

    /// Set when [`PageClient::progress`] may have changed.
    pub fn progressed(&self) -> &Event {
        &self.shared.progressed
    }

    /// The reason why this writer's term is over; `None` while it lasts. Afterwards every request fails with
    /// [`Cause::StaleTerm`].
    pub fn term_over(&self) -> Option<Ref<'_, str>> {
        Ref::filter_map(self.shared.term_over.borrow(), |text| text.as_deref()).ok()
    }

    /// Sends the request to all shards at once, and again if the shard map changes meanwhile: answers from the shards of two maps
    /// may cover some hashes twice and others not at all.
    async fn call_all(
        &self,
        request: &Request<'_>,
        name: &dyn Fn() -> RequestName,
        deadline: Instant,
    ) -> Result<Vec<Answer>, PageError> {
        loop {
            let map = self.shared.map();
            let calls = map.links().iter().map(|link| {
                let hash =
                    u32::try_from(link.address().range.begin).expect("a shard that holds something begins below 2^32");
                self.call(hash, request, name, deadline)
            });
            let answers = try_join_all(calls).await?;
            if Rc::ptr_eq(&map, &self.shared.map()) {
                return Ok(answers);
            }
        }
    }

    /// Sends a request to the shard that has `hash`, and repeats it until the deadline. An answer in many parts may take longer,
    /// as long as parts keep arriving.
    async fn call(
        &self,
        hash: u32,
        request: &Request<'_>,
        name: &dyn Fn() -> RequestName,
        deadline: Instant,
    ) -> Result<Answer, PageError> {
        let mut last = None;
        let mut pause = PAUSE_MIN;
        let mut at_parent = None;
        loop {
            let map = self.shared.map();
            let link = map.link(hash);
            if let Some(cause) = self.shared.stale_term() {
                return Err(self.error(link, name, cause));
            }
            let late = |last: Option<Cause>| {
                let cause = last.unwrap_or_else(|| Cause::Deadline { last: link.last_error() });
                self.error(link, name, cause)
            };
            if deadline.since(driver::now()).is_zero() {
                return Err(late(last));
            }
            if at_parent.is_none() && !link.is_connected() {
                at_parent = self.shared.handover.ask_parent(hash, request);
            }
            let parts = Rc::new(Cell::new(None));
            let outcome = {
                let attempt = pin!(link.call(request, parts.clone()));
                let mut answer = pin!(first_answer(attempt, &mut at_parent));
                loop {
                    let heard: Option<Instant> = parts.get();
                    let until = heard.map_or(deadline, |at| deadline.max(at.after(PARTS_LIMIT)));
                    let left = until.since(driver::now());
                    if left.is_zero() {
                        break None;
                    }
                    if let Some(outcome) = driver::timeout(left, answer.as_mut()).await {
                        break Some(outcome);
                    }
                }
            };
            let cause = match outcome {
                Some(Ok(answer)) => return Ok(answer),
                Some(Err(AttemptError::Final(cause))) => return Err(self.error(link, name, cause)),
                Some(Err(AttemptError::Moved)) => continue,
                Some(Err(AttemptError::Leaving(sent))) => {
                    at_parent = Some(sent);
                    continue;
                }
                Some(Err(AttemptError::Again(cause))) => cause,
                None => return Err(late(last)),
            };
            let pause_over = driver::sleep(pause.min(deadline.since(driver::now())));
            match cause {
                // Only another shard map can help, so do not wait longer than until it arrives.
                Cause::Server { code: PageErrorCode::WrongShardOwner, .. } => {
                    let moved = self.shared.moved.until(|| (!Rc::ptr_eq(&map, &self.shared.map())).then_some(()));
                    select(pin!(moved), pin!(pause_over)).await;
                }
                _ => pause_over.await,
            }
            pause = (pause * 2).min(PAUSE_MAX);
            last = Some(cause);
        }
    }

    #[cold]
    fn error(&self, link: &Link, name: &dyn Fn() -> RequestName, cause: Cause) -> PageError {
        let address = link.address();
        PageError { request: name(), shard: address.shard, address: address.address.clone(), cause }
    }
}

impl Drop for PageClient {
    fn drop(&mut self) {
        // Links and `Shared` refer to each other: break the cycle.
        self.shared.handover.end();
        if let Some(map) = self.shared.map.borrow_mut().take() {
            map.links().iter().for_each(|link| link.close());
        }
    }
}

/// Divides a read into parts, each with first block and length. No part crosses the end of a stripe or exceeds a request's limit.
fn cut(first_block: u32, count: u32, stripe_blocks: u32) -> impl Iterator<Item = (u32, u16)> {
    let end = u64::from(first_block) + u64::from(count);
    let mut next = u64::from(first_block);
    std::iter::from_fn(move || {
        let first = u32::try_from(next).ok().filter(|_| next < end)?;
        let stripe_end = (next / u64::from(stripe_blocks) + 1) * u64::from(stripe_blocks);
        let piece_end = end.min(stripe_end).min(next + u64::from(PAGES_MAX));
        let blocks = u16::try_from(piece_end - next).expect("at most the limit of a request");
        next = piece_end;
        Some((first, blocks))
    })
}
