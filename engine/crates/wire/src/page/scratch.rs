//! Requests about scratch objects, in which a compute keeps pages that the page service cannot make of WAL.
//!
//! Any page server of the log passes them on to object storage. Knows nothing about what the pages are.

use alloc::vec::Vec;

use super::{PAGE_BYTES, PAGES_MAX};
use crate::{
    append::WireError,
    bytes::{FieldReader, Put},
};

/// Most pages of a scratch object: 4 MiB.
pub const SCRATCH_PAGES_MAX: usize = 512;
/// Most objects that one request removes, as in one request to S3.
pub const SCRATCH_REMOVALS_MAX: usize = 1000;

/// A request about the scratch objects of one run of PostgreSQL.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Scratch<'a> {
    pub id: u64,
    /// A random number that names the run's objects.
    pub space: u128,
    pub action: ScratchAction<'a>,
}

/// What to do with scratch objects.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ScratchAction<'a> {
    /// Creates an object of up to [`SCRATCH_PAGES_MAX`] pages. A repetition must have the same pages.
    Put { object: u64, pages: &'a [u8] },
    /// Reads 1 to [`PAGES_MAX`] pages of an object, from its page `first` on. The answer is [`super::Pages`].
    Get { object: u64, first: u16, count: u16 },
    /// Removes up to [`SCRATCH_REMOVALS_MAX`] objects.
    Remove(Vec<u64>),
    /// Removes all objects of the space.
    RemoveAll,
}

impl<'a> Scratch<'a> {
    /// Encodes the body behind the id.
    pub(super) fn put(&self, body: &mut Vec<u8>) -> Result<(), WireError> {
        self.action.check()?;
        body.put(&self.space.to_le_bytes());
        match &self.action {
            ScratchAction::Put { object, pages } => {
                body.put_u8(1);
                body.put_u64(*object);
                body.put(pages);
            }
            ScratchAction::Get { object, first, count } => {
                body.put_u8(2);
                body.put_u64(*object);
                body.put_u16(*first);
                body.put_u16(*count);
            }
            ScratchAction::Remove(objects) => {
                body.put_u8(3);
                body.put_count(objects.len());
                objects.iter().for_each(|object| body.put_u64(*object));
            }
            ScratchAction::RemoveAll => body.put_u8(4),
        }
        Ok(())
    }

    /// Decodes the body behind the id.
    pub(super) fn take(id: u64, fields: &mut FieldReader<'a>) -> Result<Self, WireError> {
        let space = u128::from_le_bytes(fields.array("space")?);
        let action = match fields.u8("action")? {
            1 => ScratchAction::Put { object: fields.u64("object")?, pages: fields.rest() },
            2 => ScratchAction::Get {
                object: fields.u64("object")?,
                first: fields.u16("first")?,
                count: fields.u16("count")?,
            },
            3 => {
                let count = fields.count(size_of::<u64>(), "objects")?;
                ScratchAction::Remove((0..count).map(|_| fields.u64("objects")).collect::<Result<_, _>>()?)
            }
            4 => ScratchAction::RemoveAll,
            _ => return Err(WireError::BadValue { field: "action" }),
        };
        action.check()?;
        Ok(Scratch { id, space, action })
    }
}

impl ScratchAction<'_> {
    fn check(&self) -> Result<(), WireError> {
        let (is_valid, field) = match self {
            ScratchAction::Put { pages, .. } => {
                (pages.len().is_multiple_of(PAGE_BYTES) && pages.len() <= SCRATCH_PAGES_MAX * PAGE_BYTES, "pages")
            }
            ScratchAction::Get { count, .. } => ((1..=PAGES_MAX).contains(count), "count"),
            ScratchAction::Remove(objects) => (objects.len() <= SCRATCH_REMOVALS_MAX, "objects"),
            ScratchAction::RemoveAll => (true, "action"),
        };
        if is_valid { Ok(()) } else { Err(WireError::BadValue { field }) }
    }
}
