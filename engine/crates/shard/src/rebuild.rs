//! Rebuilds a page, or another value, from the values of its key.

use alloc::{boxed::Box, string::String, vec::Vec};

use layers::{Key, KeyKind, Metadata, ValueKind};
use metadata::{SLRU_PAGE_BYTES, apply_slru};
use pgtypes::Lsn;
use redo::{Applied, BlockTag, Context, PAGE_BYTES, Page, apply, blocks_of};
use wal::{Record, STORED_HEADER_BYTES};

use crate::{
    error::{PoisonCause, RebuildError},
    length_lists::rebuild_list,
    metadata_state::metadata_slru,
};

/// Every cluster has data checksums or runs with `wal_log_hints = on`. Import refuses other clusters.
const CONTEXT: Context = Context { hint_bits_logged: true };

/// Marks a poisoned value, in the two bytes that are zero in every stored record.
const POISON_MARK: [u8; 2] = [0xFF; 2];

/// Longest text of a poisoned value. It keeps the value shorter than a page, so that an image layer's reader does not take it for
/// one.
const POISON_TEXT_BYTES_MAX: usize = 2048;

/// The result of rebuilding a key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Rebuilt {
    /// A page of a relation or an SLRU. Its checksum is not set.
    Page(Box<Page>),
    /// The value of a key that is no page.
    Bytes(Vec<u8>),
    /// The key has no value. A block within its fork's length is then all zeros.
    Absent,
}

/// Whether the page exists.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Presence {
    /// The page was written into the buffer.
    Present,
    /// The page was never written, or its last value says that it was removed. The buffer is all zeros.
    Absent,
}

/// Rebuilds `key` from `chain`: its values from the oldest to the newest, above the floor and up to the position that is read.
/// The chain may begin before the last value that starts the page.
///
/// # Errors
/// The page is poisoned: [`RebuildError`] names the value that does not fit.
pub fn rebuild<'a>(
    key: Key,
    chain: impl IntoIterator<Item = (Lsn, ValueKind, &'a [u8])>,
) -> Result<Rebuilt, RebuildError> {
    if let Ok(KeyKind::Block { .. } | KeyKind::Slru(..)) = key.kind() {
        let mut page = Box::new(Page::ZERO);
        return Ok(match rebuild_page(key, chain, &mut page)? {
            Presence::Present => Rebuilt::Page(page),
            Presence::Absent => Rebuilt::Absent,
        });
    }
    if let Ok(KeyKind::Metadata(Metadata::Lengths { .. })) = key.kind() {
        return rebuild_list(key, chain);
    }
    let Some((lsn, kind, value)) = chain.into_iter().last() else { return Ok(Rebuilt::Absent) };
    match kind {
        ValueKind::Image => Ok(Rebuilt::Bytes(Vec::from(value))),
        ValueKind::Absent => Ok(Rebuilt::Absent),
        ValueKind::Record | ValueKind::InitRecord => {
            Err(RebuildError { key, lsn, cause: PoisonCause::UnexpectedRecord })
        }
    }
}

/// Like [`rebuild`], for a block or an SLRU page: writes into a buffer, whatever it contained.
///
/// # Errors
/// As [`rebuild`], or `key` is not that of a page. Do not use the contents of `page` after an error.
pub fn rebuild_page<'a>(
    key: Key,
    chain: impl IntoIterator<Item = (Lsn, ValueKind, &'a [u8])>,
    page: &mut Page,
) -> Result<Presence, RebuildError> {
    page.0.fill(0);
    let mut presence = Ok(Presence::Absent);
    // One record for the whole chain, to reuse its memory.
    let mut record = Record::default();
    for (lsn, kind, value) in chain {
        let error = |cause| RebuildError { key, lsn, cause };
        presence = match kind {
            ValueKind::Absent => {
                page.0.fill(0);
                Ok(Presence::Absent)
            }
            ValueKind::Image => match <&[u8; PAGE_BYTES]>::try_from(value) {
                Ok(image) => {
                    page.0 = *image;
                    Ok(Presence::Present)
                }
                Err(_) => Err(error(poison_of(value).unwrap_or(PoisonCause::ImageLength(value.len())))),
            },
            // After an error, only a value that starts the page makes it readable again.
            ValueKind::Record if presence.is_err() => presence,
            ValueKind::Record => replay(key, lsn, value, &mut record, page).map_err(error),
            ValueKind::InitRecord => {
                page.0.fill(0);
                replay(key, lsn, value, &mut record, page).map_err(error)
            }
        };
    }
    presence
}

fn replay(key: Key, lsn: Lsn, value: &[u8], record: &mut Record, page: &mut Page) -> Result<Presence, PoisonCause> {
    if let Some(cause) = poison_of(value) {
        return Err(cause);
    }
    // Pass no start position: it matters only for checkpoint records, which change no page.
    record.set_stored(Lsn::INVALID, lsn, value)?;
    match key.kind() {
        Ok(KeyKind::Block { relation, fork, block }) => {
            let tag = BlockTag { relation, fork, block };
            let mut touches = 0;
            for touch in blocks_of(record).filter(|touch| touch.tag == tag) {
                // PostgreSQL skips such a record after a crash, when pages on its disk are ahead of the log. Here it is an error:
                // a chain has each record once, and images (imported, copied, or made of records) are no newer than their
                // position in the chain.
                if apply(record, &touch, page, &CONTEXT)? == Applied::AlreadyThere {
                    return Err(PoisonCause::AlreadyThere);
                }
                touches += 1;
            }
            if touches == 0 { Err(PoisonCause::NotTouched) } else { Ok(Presence::Present) }
        }
        Ok(KeyKind::Slru(slru, number)) => {
            const { assert!(PAGE_BYTES == SLRU_PAGE_BYTES) };
            apply_slru(record, metadata_slru(slru), number, &mut page.0)?;
            Ok(Presence::Present)
        }
        _ => Err(PoisonCause::Key),
    }
}

/// The cause that a poisoned value holds; `None` for other values.
fn poison_of(value: &[u8]) -> Option<PoisonCause> {
    let is_poison = value.get(STORED_HEADER_BYTES - 2..STORED_HEADER_BYTES) == Some(&POISON_MARK);
    is_poison.then(|| PoisonCause::Poisoned(String::from_utf8_lossy(&value[STORED_HEADER_BYTES..]).into_owned()))
}

/// A value that poisons its page: stored for a block whose contents are not known, as a `Record`, or as an `Image` in an image
/// layer. [`RebuildError`] repeats `cause`. A new image of the page, or a record that initializes it, ends the poisoning.
pub fn poison(cause: &str) -> Vec<u8> {
    let cause = &cause[..cause.floor_char_boundary(POISON_TEXT_BYTES_MAX)];
    let mut value = Vec::with_capacity(STORED_HEADER_BYTES + cause.len());
    value.extend_from_slice(&[0; STORED_HEADER_BYTES - 2]);
    value.extend_from_slice(&POISON_MARK);
    value.extend_from_slice(cause.as_bytes());
    value
}
