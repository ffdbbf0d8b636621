//! Finds out whether a database may have subscriptions as of a position, from the length of `pg_subscription` alone.

use std::rc::Rc;

use layers::{Edit, Key, LayerMap, Manifest, Metadata};
use pgtypes::Lsn;
use shard::{Rebuilt, StripeSize};
use wal::{Fork, RelFileLocator};

use crate::{layer_reader::Image, owner::Owner};

/// `GLOBALTABLESPACE_OID` and `SubscriptionRelationId`.
const GLOBAL_TABLESPACE: u32 = 1664;
const SUBSCRIPTIONS: u32 = 6100;

impl Owner {
    /// Whether `pg_subscription` has a block as of `lsn`; `true` if that cannot be read. `shards` are the manifests of all serving
    /// shards, whose layers stay meanwhile. Only for the shard with hash 0.
    pub async fn may_have_subscriptions(self: &Rc<Self>, shards: &[Manifest], lsn: Lsn) -> bool {
        let length = self.subscriptions_length(shards, lsn).await;
        let unknown = |error: &String| tracing::warn!(%error, "cannot read pg_subscription, so the branch is assumed to have subscriptions");
        length.inspect_err(unknown) != Ok(0)
    }

    async fn subscriptions_length(self: &Rc<Self>, shards: &[Manifest], lsn: Lsn) -> Result<u32, String> {
        let map = Key::metadata(Metadata::RelationMap { tablespace: GLOBAL_TABLESPACE, database: 0 });
        let map = self.bytes_at(map, lsn).await?;
        let relation = file_number(&map, SUBSCRIPTIONS).ok_or("global/pg_filenode.map does not name it")?;
        let relation = RelFileLocator { tablespace: GLOBAL_TABLESPACE, database: 0, relation };
        let key = self.striping.stripe_size(relation, Fork::Main, 0);
        let size = match shards.iter().find(|shard| shard.range.contains(key)) {
            Some(other) if !self.range().contains(key) => self.bytes_of_other_shard(other, key, lsn).await?,
            _ => self.bytes_at(key, lsn).await?,
        };
        StripeSize::from_bytes(&size).map(|size| size.length).map_err(|error| error.to_string())
    }

    async fn bytes_at(&self, key: Key, lsn: Lsn) -> Result<Vec<u8>, String> {
        match self.lookup.value(key, lsn).await.map_err(|fault| fault.to_string())? {
            Rebuilt::Bytes(bytes) => Ok(bytes),
            Rebuilt::Absent | Rebuilt::Page(_) => Err(format!("{key:?} does not exist")),
        }
    }

    /// Reads a value from object storage. That takes the indexes of the layers above the key's newest image, about ten.
    async fn bytes_of_other_shard(&self, shard: &Manifest, key: Key, lsn: Lsn) -> Result<Vec<u8>, String> {
        let mut map = LayerMap::new(shard.range.keys(), shard.horizon);
        map.apply(&Edit { remove: Vec::new(), add: shard.layers.clone() }).map_err(|error| error.to_string())?;
        let reader = self.layer_reader(map);
        let image = driver::unblock(move || reader.image(key, lsn)).await.map_err(|error| error.to_string())?;
        Image::sound(image).ok_or_else(|| format!("{key:?} does not exist"))
    }
}

/// The file of a catalog according to a `pg_filenode.map` (`RelMapFile`): a magic number, a count, and pairs of oid and file.
fn file_number(map: &[u8], oid: u32) -> Option<u32> {
    let numbers: Vec<u32> = map.as_chunks().0.iter().map(|bytes| u32::from_le_bytes(*bytes)).collect();
    let [_, count, pairs @ ..] = &numbers[..] else { return None };
    pairs.as_chunks::<2>().0.iter().take(*count as usize).find(|[mapped, _]| *mapped == oid).map(|[_, file]| *file)
}
