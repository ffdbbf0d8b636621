//! Requests as they are sent, and the assembly of their answers.

use std::mem;

use layers::Key;
use pgtypes::Lsn;
use wal::{Fork, RelFileLocator};
use wire::{
    append::WireError,
    page::{
        FindLsn, GetMetadata, GetPages, GetSizes, MetadataJoin, PAGE_BYTES, PageMessage, PutAdvisory, Scratch,
        ScratchAction, StripeLength, TakeLease, encode_to_vec,
    },
};

/// The most stripe lengths that one shard may return: 2^26 stripes are 1 PiB.
const LENGTHS_MAX: usize = 1 << 26;

/// A request to one shard.
#[derive(Clone, Copy)]
pub enum Request<'a> {
    Pages {
        relation: RelFileLocator,
        fork: Fork,
        first_block: u32,
        count: u16,
        request_lsn: Lsn,
        not_modified_since: Lsn,
    },
    Sizes(Lsn),
    Metadata {
        at: Lsn,
        slrus: bool,
    },
    Lease {
        lsn: Lsn,
        seconds: u32,
    },
    Advisory {
        name: &'a str,
        contents: &'a [u8],
    },
    FindLsn(i64),
    Scratch {
        space: u128,
        action: &'a ScratchAction<'a>,
    },
}

impl Request<'_> {
    /// The encoded message.
    pub fn encode(&self, id: u64) -> Result<Vec<u8>, WireError> {
        encode_to_vec(&match *self {
            Request::Pages { relation, fork, first_block, count, request_lsn, not_modified_since } => {
                let get = GetPages { id, relation, fork, first_block, count, request_lsn, not_modified_since };
                PageMessage::GetPages(get)
            }
            Request::Sizes(at) => PageMessage::GetSizes(GetSizes { id, at }),
            Request::Metadata { at, slrus } => PageMessage::GetMetadata(GetMetadata { id, at, slrus }),
            Request::Lease { lsn, seconds } => PageMessage::TakeLease(TakeLease { id, lsn, seconds }),
            Request::Advisory { name, contents } => PageMessage::PutAdvisory(PutAdvisory { id, name, contents }),
            Request::FindLsn(timestamp) => PageMessage::FindLsn(FindLsn { id, timestamp }),
            Request::Scratch { space, action } => PageMessage::Scratch(Scratch { id, space, action: action.clone() }),
        })
    }

    /// An empty [`Gather`] for the answer to this request.
    pub fn gather(&self) -> Gather {
        match *self {
            Request::Pages { count, .. } => Gather::Pages { count },
            Request::Sizes(_) => Gather::Sizes(None, Vec::new()),
            Request::Metadata { .. } => Gather::Metadata(MetadataJoin::default()),
            Request::Lease { .. } => Gather::Lease,
            Request::Advisory { .. } => Gather::Advisory,
            Request::FindLsn(_) => Gather::FindLsn,
            Request::Scratch { action: ScratchAction::Get { count, .. }, .. } => Gather::Pages { count: *count },
            Request::Scratch { .. } => Gather::Scratch,
        }
    }
}

/// The parts of an answer that have arrived.
pub enum Gather {
    Pages { count: u16 },
    Sizes(Option<Lsn>, Vec<StripeLength>),
    Metadata(MetadataJoin),
    Lease,
    Advisory,
    FindLsn,
    Scratch,
}

/// A complete answer.
#[derive(Debug)]
pub enum Answer {
    Pages { lsn: Lsn, bytes: Vec<u8> },
    Sizes { lsn: Lsn, entries: Vec<StripeLength> },
    Metadata { lsn: Lsn, values: Vec<(Key, Vec<u8>)> },
    Lease { lsn: Lsn, seconds: u32 },
    Advisory { lsn: Lsn },
    FindLsn { lsn: Lsn, commit_timestamp: i64 },
    ScratchDone,
}

/// The result of adding a part to an answer.
pub enum Gathered {
    /// More parts follow.
    Partly,
    Whole(Answer),
    /// A checksum does not match: the bytes were damaged on their way, or in the server. Ask again.
    Damaged,
    /// The part does not belong to an answer to this request.
    Unfit(String),
}

impl Gather {
    /// Starts again after the connection broke: the answer will be sent from its beginning.
    pub fn reset(&mut self) {
        match self {
            Gather::Sizes(lsn, entries) => (*lsn, *entries) = (None, Vec::new()),
            Gather::Metadata(join) => *join = MetadataJoin::default(),
            Gather::Pages { .. } | Gather::Lease | Gather::Advisory | Gather::FindLsn | Gather::Scratch => {}
        }
    }

    /// Adds the next part of the answer.
    pub fn add(&mut self, message: &PageMessage<'_>) -> Gathered {
        match (self, message) {
            (Gather::Pages { count }, PageMessage::Pages(pages)) => {
                if pages.bytes.len() != usize::from(*count) * PAGE_BYTES {
                    return Gathered::Unfit(format!("{} bytes for {count} pages", pages.bytes.len()));
                }
                if !pages.is_intact() {
                    return Gathered::Damaged;
                }
                Gathered::Whole(Answer::Pages { lsn: pages.lsn, bytes: pages.bytes.to_vec() })
            }
            (Gather::Sizes(lsn, entries), PageMessage::Sizes(sizes)) => {
                if *lsn.get_or_insert(sizes.lsn) != sizes.lsn {
                    return Gathered::Unfit("lengths as of different positions".to_owned());
                }
                if entries.len() + sizes.entries.len() > LENGTHS_MAX {
                    return Gathered::Unfit(format!("more than {LENGTHS_MAX} lengths"));
                }
                entries.extend_from_slice(&sizes.entries);
                match sizes.last {
                    true => Gathered::Whole(Answer::Sizes { lsn: sizes.lsn, entries: mem::take(entries) }),
                    false => Gathered::Partly,
                }
            }
            (Gather::Metadata(join), PageMessage::MetadataPart(part)) => match join.add(part) {
                Ok(None) => Gathered::Partly,
                Ok(Some((lsn, values))) => Gathered::Whole(Answer::Metadata { lsn, values }),
                Err(error) => Gathered::Unfit(error.to_string()),
            },
            (Gather::Lease, PageMessage::LeaseGranted(lease)) => {
                Gathered::Whole(Answer::Lease { lsn: lease.lsn, seconds: lease.seconds })
            }
            (Gather::Advisory, PageMessage::AdvisoryTaken(taken)) => {
                Gathered::Whole(Answer::Advisory { lsn: taken.lsn })
            }
            (Gather::FindLsn, PageMessage::LsnFound(found)) => {
                Gathered::Whole(Answer::FindLsn { lsn: found.lsn, commit_timestamp: found.commit_timestamp })
            }
            (Gather::Scratch, PageMessage::ScratchDone(_)) => Gathered::Whole(Answer::ScratchDone),
            (_, message) => Gathered::Unfit(format!("unexpected {:?}", message.message_type())),
        }
    }
}
