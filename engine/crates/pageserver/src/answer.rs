//! Answers the requests of readers.

mod from_memory;

use std::{collections::BTreeMap, time::Duration};

use futures_util::future::Either;
use identity::Call;
use layers::{Key, KeyKind, Slru};
use pgtypes::Lsn;
use redo::{PAGE_BYTES, Page};
use shard::{Advisory, Presence, Rebuilt, StripeOf, is_kept_by_itself, rebuild_page};
use shardstore::Standing;
use wal::{Fork, RelFileLocator};
use wire::page::{
    AdvisoryTaken, FindLsn, GetMetadata, GetPages, GetSizes, LeaseGranted, LsnFound, MetadataPart, NEWEST,
    PageErrorCode, PageFailed, PageMessage, Pages, ReaderRole, SIZES_MAX, Sizes, StripeLength, TakeLease,
    metadata_parts, slru_of,
};

use crate::{
    feed::register,
    layer_files::LayerFault,
    metrics::ReasonLabels,
    owner::Owner,
    read::{Found, ReadFault},
    scratch::{self, ScratchRequest},
    served_page::finish_page,
    server::{ANSWERS_BYTES_MAX, Session, check_term},
    working::Working,
};

pub use from_memory::answer_from_memory;

/// Pages of one request that are made before other tasks of the core get their turn.
const PAGES_AT_A_TIME: usize = 16;

/// Stripe lengths that are collected before other tasks of the core get their turn.
const SIZES_PER_TURN: usize = 4096;

/// Metadata values that are read and sent as one group. With SLRU pages a group has 8 MiB.
const METADATA_AT_A_TIME: usize = 1024;

const MOVED: &str = "a split or merge has moved the metadata and the files outside WAL to another shard";

/// A request of a reader.
pub enum Request {
    Pages(GetPages),
    Sizes(GetSizes),
    Metadata(GetMetadata),
    Lease(TakeLease),
    Advisory {
        /// Id of the request.
        id: u64,
        file: Advisory,
    },
    /// The position that belongs to a time.
    Find(FindLsn),
    Scratch(ScratchRequest),
}

impl Request {
    /// The request in a message; `None` if the message is no request.
    pub fn of(message: PageMessage<'_>) -> Option<Request> {
        Some(match message {
            PageMessage::GetPages(request) => Request::Pages(request),
            PageMessage::GetSizes(request) => Request::Sizes(request),
            PageMessage::GetMetadata(request) => Request::Metadata(request),
            PageMessage::TakeLease(request) => Request::Lease(request),
            PageMessage::PutAdvisory(put) => Request::Advisory {
                id: put.id,
                file: Advisory { name: put.name.to_owned(), contents: put.contents.to_vec() },
            },
            PageMessage::FindLsn(request) => Request::Find(request),
            PageMessage::Scratch(request) => Request::Scratch(request.into()),
            _ => return None,
        })
    }

    fn id(&self) -> u64 {
        match self {
            Request::Pages(request) => request.id,
            Request::Sizes(request) => request.id,
            Request::Metadata(request) => request.id,
            Request::Lease(request) => request.id,
            Request::Advisory { id, .. } => *id,
            Request::Find(request) => request.id,
            Request::Scratch(request) => request.id,
        }
    }
}

/// Code and text of an error, as the reader gets them.
pub type Failure = (PageErrorCode, String);

/// Label of an error code in the metrics.
pub fn label_of(code: PageErrorCode) -> ReasonLabels {
    let reason = match code {
        PageErrorCode::NotYetThere => "not_yet_there",
        PageErrorCode::BelowHorizon => "below_horizon",
        PageErrorCode::WrongShardOwner => "wrong_shard_owner",
        PageErrorCode::StaleTerm => "stale_term",
        PageErrorCode::Poisoned => "poisoned",
        PageErrorCode::LayerLost => "layer_lost",
        PageErrorCode::Busy => "busy",
        PageErrorCode::BadRequest => "bad_request",
        PageErrorCode::Stopping => "stopping",
        PageErrorCode::NoSuchBlock => "no_such_block",
        PageErrorCode::WrongVersion => "wrong_version",
        PageErrorCode::UnknownLog => "unknown_log",
        PageErrorCode::NotAllowed => "not_allowed",
        PageErrorCode::Internal | PageErrorCode::Other(_) => "internal",
    };
    ReasonLabels { reason }
}

fn failure_of(fault: &ReadFault) -> Failure {
    let code = match fault {
        ReadFault::BelowHorizon { .. } | ReadFault::Before { .. } => PageErrorCode::BelowHorizon,
        ReadFault::OtherShard { .. } => PageErrorCode::WrongShardOwner,
        ReadFault::NoSuchBlock { .. } => PageErrorCode::NoSuchBlock,
        ReadFault::Layer(LayerFault::Lost { .. }) => PageErrorCode::LayerLost,
        // Object storage may answer again. The reader's deadline decides how long it waits.
        ReadFault::Layer(LayerFault::Unavailable { .. }) => PageErrorCode::Busy,
        ReadFault::Poisoned(_) => PageErrorCode::Poisoned,
        ReadFault::Layer(LayerFault::Gone(_)) | ReadFault::Internal(_) => PageErrorCode::Internal,
    };
    (code, fault.to_string())
}

/// Answers a request, or sends the reader an error.
pub async fn answer(owner: &Owner, session: &Session, request: Request) {
    let id = request.id();
    let result = match check_term(owner, session.role) {
        Err(failure) => Err(failure),
        Ok(()) => match request {
            Request::Pages(request) => match slru_of(request.relation) {
                Some(slru) => slru_pages(owner, session, slru, request).await,
                None => pages(owner, session, request).await,
            },
            Request::Sizes(request) => sizes(owner, session, request).await,
            Request::Metadata(request) => metadata(owner, session, request).await,
            Request::Lease(request) => lease(owner, session, request),
            Request::Advisory { id, file } => advisory(owner, session, id, &file).await,
            Request::Find(request) => find(owner, session, request).await,
            Request::Scratch(request) => scratch::answer(owner, session, request).await,
        },
    };
    if let Err((code, text)) = result {
        owner.process.metrics.failures.get_or_create(&label_of(code)).inc();
        // Lost layers and poisoned pages were already logged when they were found.
        if code == PageErrorCode::Internal && owner.process.notices.is_new(&text, driver::now()) {
            tracing::error!("a read failed: {text}");
        }
        session.outbox.push(&PageMessage::PageFailed(PageFailed { id, code, text }));
    }
}

/// Waits until the shard has ingested `lsn`, at most for the configured `wait_limit`.
async fn until_ingested(owner: &Owner, lsn: Lsn) -> Result<(), Failure> {
    until_ingested_within(owner, lsn, owner.process.config.wait_limit).await
}

/// Waits until `lsn` is ingested, for at most `limit`.
pub async fn until_ingested_within(owner: &Owner, lsn: Lsn, limit: Duration) -> Result<(), Failure> {
    if owner.positions.ingested() >= lsn {
        return Ok(());
    }
    let _waiting = owner.demand.want(lsn, owner.positions.ingested());
    let arrived =
        owner.tasks.until_some(|| (owner.positions.ingested() >= lsn || owner.tasks.is_stopping()).then_some(()));
    let (arrived, passed) = (std::pin::pin!(arrived), std::pin::pin!(driver::sleep(limit)));
    if let Either::Right(_) = futures_util::future::select(arrived, passed).await {
        owner.demand.give_up(lsn);
        let text = format!(
            "{lsn} was not ingested within {limit:?}: the shard is at {}, {} is committed as far as it knows",
            owner.positions.ingested(),
            owner.positions.commit_lsn()
        );
        return Err((PageErrorCode::NotYetThere, text));
    }
    match owner.positions.ingested() >= lsn {
        true => Ok(()),
        false => Err((PageErrorCode::Stopping, "this page server is stopping".to_owned())),
    }
}

/// Waits until everything is ingested that was acknowledged before this call. After a start this may be much, and the safekeeper
/// that feeds this shard may be behind. Therefore this asks a majority of the safekeepers for the end of the log.
pub async fn until_caught_up(owner: &Owner, limit: Duration) -> Result<(), Failure> {
    let process = &owner.process;
    if process.config.safekeepers.is_empty() {
        // This page server only reads object storage, and the archive there has no more WAL.
        return Ok(());
    }
    let (tls, stripe_blocks) = (process.tls.as_ref(), owner.striping.stripe_blocks);
    let asked = register(&process.config, tls, owner.system_id, stripe_blocks, |_| {}, || owner.tasks.is_stopping());
    let end = match driver::timeout(limit, asked).await {
        Some(Ok(registered)) => registered.flush_lsn,
        Some(Err(error)) => return Err((PageErrorCode::Stopping, error.to_string())),
        None => {
            let text =
                format!("no majority of the safekeepers answers; this page server has {}", owner.positions.ingested());
            return Err((PageErrorCode::NotYetThere, text));
        }
    };
    let here = "and this page server has it up to";
    let advice = "Only the next start of a compute settles the rest; until then ask for a position, not a time";
    until_ingested_within(owner, end, limit).await.map_err(|(code, text)| match code {
        PageErrorCode::NotYetThere => {
            (code, format!("safekeepers have WAL up to {end}, {here} {}. {advice}", owner.positions.ingested()))
        }
        _ => (code, text),
    })
}

/// Waits until the shard has ingested the position `at` of a base backup, and returns it; for [`NEWEST`] the newest ingested
/// position. Meanwhile ingest does not wait for compaction.
async fn base_backup_position(owner: &Owner, at: Lsn) -> Result<Lsn, Failure> {
    if at == NEWEST {
        return Ok(owner.positions.ingested());
    }
    let _waiting = owner.demand.begin_base_backup_wait();
    until_ingested(owner, at).await?;
    let horizon = owner.horizon();
    match at < horizon {
        true => Err(failure_of(&ReadFault::BelowHorizon { lsn: at, horizon })),
        false => Ok(at),
    }
}

async fn pages(owner: &Owner, session: &Session, request: GetPages) -> Result<(), Failure> {
    let begun = driver::now();
    let GetPages { id, relation, fork, first_block, count, .. } = request;
    let last = first_block.checked_add(u32::from(count) - 1);
    let stripe = owner.striping.stripe_of(first_block);
    if last.is_none_or(|last| owner.striping.stripe_of(last) != stripe) {
        let text = format!("{count} blocks from {first_block} on are not of one stripe");
        return Err((PageErrorCode::BadRequest, text));
    }
    until_ingested(owner, request.not_modified_since).await?;
    // Check again: during the wait, WAL of a later term may have arrived. Pages made from it are not part of this writer's log.
    check_term(owner, session.role)?;
    let lsn = request.request_lsn.min(owner.positions.ingested());
    let keys: Vec<Key> =
        (0..u32::from(count)).map(|number| owner.striping.block(relation, fork, first_block + number)).collect();
    let size = owner
        .lookup
        .stripe_at(keys[0], lsn)
        .await
        .map_err(|fault| describe(&fault, relation, fork, first_block, lsn))?;
    if let Some(size) = size.filter(|_| keys.len() > 1) {
        owner.lookup.prefetch(&keys, lsn, size.floor).await;
    }
    let mut bytes = Vec::with_capacity(keys.len() * PAGE_BYTES);
    for (keys, first) in keys.chunks(PAGES_AT_A_TIME).zip((first_block..=u32::MAX).step_by(PAGES_AT_A_TIME)) {
        let found =
            futures_util::future::join_all(keys.iter().map(|key| owner.lookup.find_page(*key, lsn, size))).await;
        // Pages are made outside the futures: a page within a future is copied whenever that future moves.
        for ((key, found), block) in keys.iter().zip(found).zip(first..=u32::MAX) {
            let made = found.and_then(|found| append_page(owner, *key, &found, &mut bytes));
            made.map_err(|fault| describe(&fault, relation, fork, block, lsn))?;
        }
        if keys.len() == PAGES_AT_A_TIME {
            driver::yield_now().await;
        }
    }
    send_pages(owner, session, (id, lsn), bytes, begun)
}

/// Answers a request for pages of an SLRU. A page that does not exist is an error: zeros would say that its transactions aborted.
async fn slru_pages(owner: &Owner, session: &Session, slru: Slru, request: GetPages) -> Result<(), Failure> {
    let begun = driver::now();
    until_ingested(owner, request.not_modified_since).await?;
    check_term(owner, session.role)?;
    let lsn = request.request_lsn.min(owner.positions.ingested());
    let keys: Vec<Key> = (request.first_block..).take(request.count.into()).map(|page| Key::slru(slru, page)).collect();
    if keys.len() > 1 {
        owner.lookup.prefetch(&keys, lsn, Lsn::INVALID).await;
    }
    let mut bytes = Vec::with_capacity(keys.len() * PAGE_BYTES);
    // One after the other: a page of `pg_xact` may have 32,768 records.
    for key in keys {
        match owner.lookup.value(key, lsn).await.map_err(|fault| failure_of(&fault))? {
            Rebuilt::Page(page) => bytes.extend_from_slice(&page.0),
            Rebuilt::Absent | Rebuilt::Bytes(_) => return Err(failure_of(&ReadFault::NoSuchBlock { key, lsn })),
        }
        driver::yield_now().await;
    }
    send_pages(owner, session, (request.id, lsn), bytes, begun)
}

fn send_pages(
    owner: &Owner,
    session: &Session,
    (id, lsn): (u64, Lsn),
    bytes: Vec<u8>,
    begun: pgtypes::Instant,
) -> Result<(), Failure> {
    let metrics = &owner.process.metrics;
    metrics.pages.inc_by((bytes.len() / PAGE_BYTES) as u64);
    let message = PageMessage::Pages(Pages::new(id, lsn, &bytes));
    let mut head = Vec::new();
    if let Err(error) = wire::page::encode(&message, &mut head) {
        return Err((PageErrorCode::Internal, error.to_string()));
    }
    session.outbox.push_encoded(head, bytes);
    metrics.read_seconds.observe(driver::now().since(begun).as_secs_f64());
    Ok(())
}

/// Makes a page of its values, and appends it with its checksum.
fn append_page(owner: &Owner, key: Key, found: &Found, bytes: &mut Vec<u8>) -> Result<(), ReadFault> {
    let mut page = Page::ZERO;
    let presence = rebuild_page(key, found.values(), &mut page).map_err(|error| owner.lookup.poisoned(error))?;
    if presence == Presence::Present {
        finish_page(key, &mut page, owner.checksums);
    }
    bytes.extend_from_slice(&page.0);
    Ok(())
}

/// Puts the relation's name, as PostgreSQL writes it, before the error text of a page.
fn describe(fault: &ReadFault, relation: RelFileLocator, fork: Fork, block: u32, lsn: Lsn) -> Failure {
    let (code, text) = failure_of(fault);
    let RelFileLocator { tablespace, database, relation } = relation;
    (code, format!("relation {tablespace}/{database}/{relation}, fork {fork:?}, block {block} at {lsn}: {text}"))
}

async fn sizes(owner: &Owner, session: &Session, request: GetSizes) -> Result<(), Failure> {
    let lsn = base_backup_position(owner, request.at).await?;
    let empty = Sizes { id: request.id, lsn, entries: Vec::new(), last: false };
    let _working = Working::begin(owner, session, PageMessage::Sizes(empty));
    let mut entries: Vec<StripeLength> = Vec::new();
    let entry =
        |of: StripeOf, length: u32| StripeLength { relation: of.relation, fork: of.fork, stripe: of.stripe, length };
    if owner.files.has_lost() {
        // Ingest may lack lengths that are in a lost layer, or hold greater ones for them. So look into the layers first: this
        // fails if one that is needed is lost.
        let unlisted = owner.lookup.listed_at(lsn).await.map_err(|fault| failure_of(&fault))?.unlisted;
        owner.lookup.length_keys_in(&unlisted, lsn, false).await.map_err(|fault| failure_of(&fault))?;
        owner.lookup.check_unreadable().await.map_err(|fault| failure_of(&fault))?;
    }
    if owner.positions.applied() <= lsn {
        let ingest = owner.intake.ingest();
        entries.extend(ingest.sizes().map(|(of, size)| entry(of, size.length)));
    } else {
        for (key, size) in owner.lookup.lengths_at(lsn).await.map_err(|fault| failure_of(&fault))? {
            if let Ok(KeyKind::StripeSize { relation, fork, stripe }) = key.kind() {
                entries.push(entry(StripeOf { relation, fork, stripe }, size.length));
            }
        }
    }
    let mut parts = entries.chunks(SIZES_MAX.min(SIZES_PER_TURN)).peekable();
    let part = |entries: &[StripeLength], last| {
        PageMessage::Sizes(Sizes { id: request.id, lsn, entries: entries.to_vec(), last })
    };
    if parts.peek().is_none() {
        session.outbox.push(&part(&[], true));
    }
    while let Some(entries) = parts.next() {
        send_part(session, &part(entries, parts.peek().is_none())).await;
    }
    Ok(())
}

async fn metadata(owner: &Owner, session: &Session, request: GetMetadata) -> Result<(), Failure> {
    if owner.range().begin != 0 {
        let text = "the metadata is on the shard that begins with hash 0".to_owned();
        return Err((PageErrorCode::WrongShardOwner, text));
    }
    // A compute would start with configuration files that the heir may have replaced since. An export that began here may finish.
    if owner.standing() == Standing::Leaving && session.role != ReaderRole::Tool {
        return Err((PageErrorCode::WrongShardOwner, MOVED.to_owned()));
    }
    let lsn = base_backup_position(owner, request.at).await?;
    let empty = MetadataPart { id: request.id, lsn, pieces: Vec::new(), last: false };
    let _working = Working::begin(owner, session, PageMessage::MetadataPart(empty));
    // Files that wait for a position are newer than those in layers.
    let newer = if lsn >= owner.positions.ingested() { owner.intake.waiting_advisories() } else { BTreeMap::new() };
    let mut keys = owner.lookup.metadata_keys_at(lsn, false).await.map_err(|fault| failure_of(&fault))?;
    let slrus = owner.lookup.slru_pages_at(lsn).await.map_err(|fault| failure_of(&fault))?;
    // An empty list is sent, too: by the lists a reader knows that it may ask for single pages.
    let lists: BTreeMap<Key, Vec<u8>> = match request.slrus {
        true => BTreeMap::new(),
        false => Slru::ALL.into_iter().map(|slru| (Key::slru_list(slru), slrus.list(slru))).collect(),
    };
    if request.slrus {
        keys.extend(slrus.keys());
    }
    keys.extend(newer.keys().chain(lists.keys()));
    keys.sort_unstable();
    keys.dedup();
    let mut chunks = keys.chunks(METADATA_AT_A_TIME).peekable();
    if chunks.peek().is_none() {
        session.outbox.push(&PageMessage::MetadataPart(MetadataPart {
            id: request.id,
            lsn,
            pieces: vec![],
            last: true,
        }));
    }
    while let Some(keys) = chunks.next() {
        let older: Vec<Key> =
            keys.iter().filter(|key| !newer.contains_key(key) && !lists.contains_key(key)).copied().collect();
        let values = owner.lookup.values_of(&older, lsn).await.map_err(|fault| failure_of(&fault))?;
        let mut borrowed: Vec<(Key, &[u8])> = values.iter().map(|(key, value)| (*key, &value[..])).collect();
        let new = keys.iter().filter_map(|key| newer.get_key_value(key)).filter(|(_, value)| !value.is_empty());
        let new = new.chain(keys.iter().filter_map(|key| lists.get_key_value(key)));
        borrowed.extend(new.map(|(key, value)| (*key, &value[..])));
        borrowed.sort_unstable_by_key(|(key, _)| *key);
        for part in metadata_parts(request.id, lsn, &borrowed, chunks.peek().is_none()) {
            send_part(session, &PageMessage::MetadataPart(part)).await;
        }
        if session.outbox.is_closed() {
            return Ok(());
        }
    }
    Ok(())
}

/// Sends a part of a long answer, and waits until the outbox has room for the next one: the whole answer may exceed the outbox's
/// limit.
async fn send_part(session: &Session, part: &PageMessage<'_>) {
    session.outbox.push(part);
    driver::yield_now().await;
    session.outbox.until_below(ANSWERS_BYTES_MAX).await;
}

fn lease(owner: &Owner, session: &Session, request: TakeLease) -> Result<(), Failure> {
    let period = owner.process.config.retention.lease_period;
    let lsn = if request.lsn == NEWEST { owner.positions.ingested() } else { request.lsn };
    let horizon = owner.horizon();
    let granted = owner.history.lease(session.number, lsn, horizon);
    granted.map_err(|refused| {
        let code = match refused {
            layers::LeaseRefused::BelowHorizon { .. } => PageErrorCode::BelowHorizon,
            layers::LeaseRefused::TooMany => PageErrorCode::Busy,
        };
        (code, refused.to_string())
    })?;
    let seconds = request.seconds.min(u32::try_from(period.as_secs()).unwrap_or(u32::MAX));
    session.outbox.push(&PageMessage::LeaseGranted(LeaseGranted { id: request.id, lsn, seconds }));
    Ok(())
}

async fn advisory(owner: &Owner, session: &Session, id: u64, file: &Advisory) -> Result<(), Failure> {
    session
        .caller
        .authorize(Call::PutAdvisory, owner.log())
        .map_err(|error| (PageErrorCode::NotAllowed, error.to_string()))?;
    if owner.range().begin != 0 {
        let text = "files outside WAL are on the shard that begins with hash 0".to_owned();
        return Err((PageErrorCode::WrongShardOwner, text));
    }
    let bad = |error: &dyn std::fmt::Display| (PageErrorCode::BadRequest, error.to_string());
    file.to_bytes().map_err(|error| bad(&error))?;
    if !is_kept_by_itself(&file.name) {
        if !file.is_in_the_way() {
            owner.intake.put_file(file).map_err(|error| bad(&error))?;
        }
    } else if !owner.keep_file(file).await.map_err(|error| bad(&error))? {
        return Err(match owner.tasks.is_stopping() {
            true => (PageErrorCode::Stopping, "this page server is stopping".to_owned()),
            false => (PageErrorCode::WrongShardOwner, MOVED.to_owned()),
        });
    }
    let lsn = owner.positions.ingested();
    session.outbox.push(&PageMessage::AdvisoryTaken(AdvisoryTaken { id, lsn }));
    Ok(())
}

async fn find(owner: &Owner, session: &Session, request: FindLsn) -> Result<(), Failure> {
    if owner.range().begin != 0 {
        let text = "the times of commits are on the shard that begins with hash 0".to_owned();
        return Err((PageErrorCode::WrongShardOwner, text));
    }
    let locate = async || owner.lookup.locate(request.timestamp).await.map_err(|fault| failure_of(&fault));
    let mut located = locate().await?;
    if !located.is_settled {
        until_caught_up(owner, owner.process.config.wait_limit).await?;
        located = locate().await?;
    }
    let (lsn, commit_timestamp) = (located.lsn, located.last.map_or(0, |last| last.time));
    session.outbox.push(&PageMessage::LsnFound(LsnFound { id: request.id, lsn, commit_timestamp }));
    Ok(())
}
