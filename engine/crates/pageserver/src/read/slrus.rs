//! Finds out which SLRU pages exist at a position, without reading any of them.

use futures_util::{StreamExt, stream};
use layers::{KeyRange, LayerDescription, LayerKind};
use pgtypes::Lsn;
use shard::SlruPages;

use super::{ATTEMPTS_MAX, Lookup, ReadFault};
use crate::layer_files::LayerFault;

/// Indexes that are loaded, and held, at the same time.
const INDEXES_AT_ONCE: usize = 8;

impl Lookup {
    /// The SLRU pages as of `lsn`, which is ingested. Ingest knows them for recent positions.
    ///
    /// # Errors
    /// [`ReadFault`], also if a layer is lost: a page that is not listed would be taken for zeros.
    pub async fn slru_pages_at(&self, lsn: Lsn) -> Result<SlruPages, ReadFault> {
        let known = self.intake.ingest().slru_pages_at(lsn);
        match known {
            Some(pages) => Ok(pages),
            None => self.slru_pages_in_layers(lsn, false).await.map(|(pages, _)| pages),
        }
    }

    /// The SLRU pages as of `lsn` according to the layers' indexes, and whether these are all. With `lost_left_out`, lost layers
    /// are skipped.
    ///
    /// # Errors
    /// [`ReadFault`].
    pub async fn slru_pages_in_layers(&self, lsn: Lsn, lost_left_out: bool) -> Result<(SlruPages, bool), ReadFault> {
        'attempts: for _ in 0..ATTEMPTS_MAX {
            let slrus = KeyRange::slrus();
            let with_keys = |layer: &LayerDescription| (*layer, layer.keys.intersection(&slrus));
            let mut files: Vec<_> = self.state.borrow().map().layers_at(slrus, lsn).map(with_keys).collect();
            files.sort_by_key(|(layer, _)| (layer.kind == LayerKind::Delta, layer.lsns.through));
            let images: Vec<_> =
                files.iter().map(|(layer, _)| *layer).filter(|it| it.kind == LayerKind::Image).collect();
            let (mut pages, mut are_all) = (SlruPages::default(), true);
            // A frozen layer may become a file meanwhile, so keep what those in memory say now.
            let in_memory = self.state.borrow().slru_changes_in_memory(lsn);
            let loads = files.iter().map(async |(layer, keys)| (layer, *keys, self.need_index(layer.id).await));
            let mut loads = std::pin::pin!(stream::iter(loads).buffered(INDEXES_AT_ONCE));
            while let Some((layer, keys, index)) = loads.next().await {
                match index {
                    Ok(index) => pages.follow_layer((layer, keys), &index, &images, lsn),
                    Err(LayerFault::Gone(_)) => continue 'attempts,
                    Err(LayerFault::Lost { .. }) if lost_left_out => are_all = false,
                    Err(fault) => return Err(fault.into()),
                }
                driver::yield_now().await;
            }
            in_memory.into_iter().for_each(|(key, kind)| pages.follow(key, kind));
            return Ok((pages, are_all));
        }
        Err(ReadFault::Internal(format!("layers were replaced {ATTEMPTS_MAX} times while SLRU pages were listed")))
    }
}
