//! Reads the lengths of all stripes as of a position: from their lists (`shard/src/length_lists.rs`), and where there is none, from
//! the indexes of all layers.

use futures_util::{StreamExt, TryStreamExt};
use layers::{Key, KeyRange};
use pgtypes::Lsn;
use shard::{ListPart, Rebuilt, StripeSize, listed_lengths};

use super::{Lookup, ReadFault, START_READS_AT_A_TIME};
use crate::{layer_files::LayerFault, state::KeyClass};

/// What the lists say as of a position.
#[derive(Default)]
pub struct Listed {
    pub lengths: Vec<(Key, StripeSize)>,
    /// The parts whose lists were read.
    pub parts: Vec<ListPart>,
    /// The other keys of the shard.
    pub unlisted: Vec<KeyRange>,
}

impl Lookup {
    /// The lengths of all stripes of the shard as of `lsn`.
    ///
    /// # Errors
    /// [`ReadFault`].
    pub async fn lengths_at(&self, lsn: Lsn) -> Result<Vec<(Key, StripeSize)>, ReadFault> {
        let Listed { mut lengths, unlisted, .. } = self.listed_at(lsn).await?;
        let keys = self.length_keys_in(&unlisted, lsn, false).await?;
        for (key, value) in self.values_of(&keys, lsn).await? {
            let size =
                StripeSize::from_bytes(&value).map_err(|error| ReadFault::Internal(format!("{key:?}: {error}")))?;
            lengths.push((key, size));
        }
        Ok(lengths)
    }

    /// Reads the shard's lists as of `lsn`. One that is lost or damaged counts as missing, since it holds only copies.
    ///
    /// # Errors
    /// Object storage does not answer, or the position is below the horizon.
    pub async fn listed_at(&self, lsn: Lsn) -> Result<Listed, ReadFault> {
        let (range, has_lists) = (self.process.config.range(), self.intake.has_length_lists());
        let read = async |part: ListPart| {
            if !has_lists || !part.is_within(range) {
                return Ok(None);
            }
            match self.value(part.key(), lsn).await {
                Ok(Rebuilt::Bytes(list)) => Ok(listed_lengths(&list)),
                Ok(_) | Err(ReadFault::Poisoned(_) | ReadFault::Layer(LayerFault::Lost { .. })) => Ok(None),
                Err(fault) => Err(fault),
            }
        };
        let reads = futures_util::stream::iter(ListPart::overlapping(range).map(read));
        let lists: Vec<_> = reads.buffered(START_READS_AT_A_TIME).try_collect().await?;
        let mut listed = Listed::default();
        for (part, list) in ListPart::overlapping(range).zip(lists) {
            let keys = part.range().keys().intersection(&range.keys());
            match (list, listed.unlisted.last_mut()) {
                (Some(lengths), _) => {
                    listed.lengths.extend(lengths);
                    listed.parts.push(part);
                }
                (None, Some(last)) if last.end == keys.begin => last.end = keys.end,
                (None, _) => listed.unlisted.push(keys),
            }
        }
        Ok(listed)
    }

    /// The keys of the lengths within `ranges`, including `Absent` ones. Skips layers whose indexes are lost if `lost_left_out` is set.
    ///
    /// # Errors
    /// [`ReadFault`].
    pub async fn length_keys_in(
        &self,
        ranges: &[KeyRange],
        lsn: Lsn,
        lost_left_out: bool,
    ) -> Result<Vec<Key>, ReadFault> {
        let mut keys = Vec::new();
        for range in ranges {
            keys.extend(self.keys_in(*range, lsn, KeyClass::StripeSizes, lost_left_out).await?);
        }
        Ok(keys)
    }
}
