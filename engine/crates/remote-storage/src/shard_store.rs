//! The objects of one shard in the object store, and who may write and remove them.
//!
//! [`ShardStore`] reads. Writing needs a [`ShardOwner`], which comes from a claim. Two page servers may both believe that they
//! own the shard. The older owner cannot harm the newer one: every object that it writes has its generation in the name, the
//! highest manifest counts, and no manifest that it writes after a newer claim lets it remove anything (crate `shardstore`).

use std::{path::Path, sync::Arc};

use layers::{LayerId, Manifest, ManifestError, ShardGeneration, ShardId};
use pgtypes::LogId;
use thiserror::Error;
use tokio::sync::OnceCell;

use crate::{
    borrowed::Lender,
    claim::{self, ClaimNonce},
    error::StorageError,
    keys::{self, Kind, ManifestVersion},
    storage::{PutNew, RemoteStorage},
};

/// How many manifests are kept, and how many objects with files that are not in WAL: the newest, and the one before it for
/// troubleshooting.
const VERSIONS_KEPT: usize = 2;
/// How many claims are kept, besides the import's. Only the highest counts, but a listing is no snapshot: it could miss both a
/// claim that is created meanwhile and one that is removed.
const CLAIMS_KEPT: usize = 16;
/// How often the newest manifest may vanish between listing and reading, because its owner goes on writing.
const NEWEST_TRIES_MAX: u32 = 10;

/// Why an operation on a shard failed.
#[derive(Debug, Error)]
pub enum ShardError {
    /// An operation of the object store failed. Not `transparent`: code that walks the causes of an error has to find the
    /// [`StorageError`].
    #[error("{0}")]
    Storage(#[from] StorageError),
    /// The shard has another owner, with a higher or the same generation: this one has to stop.
    #[error("shard {shard:08x}: generation {generation} is not the owner: {newest} is claimed", shard = shard.0,
        generation = generation.0, newest = newest.0)]
    NotOwner {
        shard: ShardId,
        /// Generation of the caller.
        generation: ShardGeneration,
        /// The highest generation that is claimed.
        newest: ShardGeneration,
    },
    /// Another disk has claimed this generation: the operator gave it to two page servers.
    #[error("shard {shard:08x}: generation {generation} was claimed from another disk: it was given out twice; a new one is needed",
        shard = shard.0, generation = generation.0)]
    OtherClaim { shard: ShardId, generation: ShardGeneration },
    /// A claim is damaged, or has another version of the format.
    #[error("{key}: {what}")]
    Claim { key: String, what: String },
    /// A manifest is damaged or malformed. The shard does not open; an operator has to look at it.
    #[error("{key}: {source}")]
    Manifest { key: String, source: ManifestError },
    /// A manifest belongs to another shard, or the caller tries to write one for another owner.
    #[error("{key}: {what}")]
    WrongManifest { key: String, what: &'static str },
    /// The store has a layer with this name and other bytes: one name was given to two layers.
    #[error("{key} is there with other bytes")]
    LayerDiffers { key: String },
    /// The shard map or the branch list is damaged, or has another format.
    #[error("{key}: {cause}")]
    Map { key: String, cause: String },
    /// The newest manifest was replaced again and again before it could be read.
    #[error("{0}: manifests come and go faster than they can be read")]
    ManifestsChange(String),
}

impl ShardError {
    /// Whether an operator has to provide credentials or rights.
    pub fn is_denied(&self) -> bool {
        matches!(self, ShardError::Storage(error) if error.is_denied())
    }
}

/// The objects of a shard, for reading.
#[derive(Clone, Debug)]
pub struct ShardStore {
    storage: RemoteStorage,
    log: LogId,
    shard: ShardId,
    /// The backup that the lakebase borrows layers from, if any. Looked up when a layer is first missing.
    lender: Arc<OnceCell<Option<Lender>>>,
}

impl ShardStore {
    /// Opens the shard `shard` of `log`. Reads nothing from the store yet.
    pub fn new(storage: RemoteStorage, log: LogId, shard: ShardId) -> ShardStore {
        ShardStore { storage, log, shard, lender: Arc::default() }
    }

    pub fn storage(&self) -> &RemoteStorage {
        &self.storage
    }

    pub(crate) fn log(&self) -> LogId {
        self.log
    }

    /// Another shard of the same log.
    pub fn of_shard(&self, shard: ShardId) -> ShardStore {
        ShardStore { shard, ..self.clone() }
    }

    fn directory(&self, kind: Kind) -> String {
        keys::directory(self.log, self.shard, kind)
    }

    /// The highest generation that is claimed.
    ///
    /// # Errors
    /// See [`StorageError`].
    pub async fn newest_claim(&self) -> Result<Option<ShardGeneration>, StorageError> {
        Ok(self.claims().await?.pop())
    }

    /// The generations that are claimed, ascending.
    async fn claims(&self) -> Result<Vec<ShardGeneration>, StorageError> {
        let objects = self.storage.list(&self.directory(Kind::Claims)).await?;
        let mut claims: Vec<_> =
            objects.iter().filter_map(|claim| keys::number(keys::name(&claim.key))).map(ShardGeneration).collect();
        claims.sort_unstable();
        Ok(claims)
    }

    /// Removes the oldest of `claims`, since each manifest lists them all. If that fails, the next owner removes them.
    async fn remove_old_claims(&self, claims: &[ShardGeneration]) {
        // Generation 0 marks the shards of the import (`requests.rs`).
        let old = claims[..claims.len().saturating_sub(CLAIMS_KEPT)].iter().filter(|generation| generation.0 > 0);
        let old: Vec<_> = old.map(|generation| keys::claim(self.log, self.shard, *generation)).collect();
        if !old.is_empty()
            && let Err(error) = self.storage.delete(old).await
        {
            tracing::warn!(shard = self.shard.0, %error, "old claims stay for now");
        }
    }

    /// Claims the shard for `generation` with a new random nonce. For owners that never restart with the same claim.
    ///
    /// # Errors
    /// As [`ShardStore::claim_as`].
    pub async fn claim(&self, generation: ShardGeneration) -> Result<ShardOwner, ShardError> {
        let nonce = ClaimNonce::random().map_err(|error| StorageError::Unavailable {
            operation: crate::Operation::PutNew,
            key: keys::claim(self.log, self.shard, generation),
            attempts: 0,
            cause: format!("random number: {error}"),
        })?;
        self.claim_as(generation, nonce).await
    }

    /// Claims the shard for `generation`, which must be higher than every existing claim. From then on, no older owner removes a
    /// layer that the newest manifest names.
    ///
    /// # Errors
    /// [`ShardError::NotOwner`]: the same or a higher generation is claimed already, by another process or by an earlier run of
    /// this one. After a [`StorageError`] the claim may have been written nevertheless: [`ShardStore::claim_again`] finds out.
    pub async fn claim_as(&self, generation: ShardGeneration, nonce: ClaimNonce) -> Result<ShardOwner, ShardError> {
        self.check_no_claim_from(generation.0, generation).await?;
        let key = keys::claim(self.log, self.shard, generation);
        match self.storage.put_new(&key, claim::encode(generation, nonce)).await? {
            // No other process knows the nonce. If the same bytes are there already, a proxy has sent the request twice.
            PutNew::Created | PutNew::AlreadyThere { same: true } => {}
            PutNew::AlreadyThere { same: false } => return Err(self.not_owner(generation, generation)),
        }
        // Check for higher claims again. An owner that claimed a higher generation meanwhile may not have seen this claim, so
        // this owner gives up.
        let claims = self.claims().await?;
        if let Some(newest) = claims.last().filter(|newest| **newest > generation) {
            return Err(self.not_owner(generation, *newest));
        }
        self.remove_old_claims(&claims).await;
        Ok(ShardOwner { store: self.clone(), generation })
    }

    /// Takes up the claim of an earlier run of the same owner, which has ended and left `nonce` on its disk. A manifest of that
    /// run may still be on its way to the store; that is harmless. It takes the sequence that this run wants to write next, so
    /// this run gets [`ShardError::NotOwner`] and starts again from that manifest.
    ///
    /// # Errors
    /// [`ShardError::NotOwner`]: a higher generation is claimed, or this one is not. [`ShardError::OtherClaim`]: another disk was
    /// given the same generation and claimed it. [`ShardError::Claim`]: the claim cannot be read. Or see [`StorageError`].
    pub async fn claim_again(&self, generation: ShardGeneration, nonce: ClaimNonce) -> Result<ShardOwner, ShardError> {
        match self.newest_claim().await? {
            Some(newest) if newest == generation => {}
            newest => return Err(self.not_owner(generation, newest.unwrap_or_default())),
        }
        let key = keys::claim(self.log, self.shard, generation);
        let bytes = self.storage.get(&key).await?;
        match claim::decode(&bytes, generation) {
            Ok(found) if found == nonce => Ok(ShardOwner { store: self.clone(), generation }),
            Ok(_) => Err(ShardError::OtherClaim { shard: self.shard, generation }),
            Err(what) => Err(ShardError::Claim { key, what }),
        }
    }

    fn not_owner(&self, generation: ShardGeneration, newest: ShardGeneration) -> ShardError {
        ShardError::NotOwner { shard: self.shard, generation, newest }
    }

    /// Fails if a generation of at least `bound` is claimed.
    async fn check_no_claim_from(&self, bound: u64, generation: ShardGeneration) -> Result<(), ShardError> {
        match self.newest_claim().await? {
            Some(newest) if newest.0 >= bound => Err(self.not_owner(generation, newest)),
            _ => Ok(()),
        }
    }

    /// Versions of the existing manifests, ascending.
    ///
    /// # Errors
    /// See [`StorageError`].
    pub async fn manifest_versions(&self) -> Result<Vec<ManifestVersion>, StorageError> {
        self.versions(Kind::Manifests).await
    }

    async fn versions(&self, kind: Kind) -> Result<Vec<ManifestVersion>, StorageError> {
        let objects = self.storage.list(&self.directory(kind)).await?;
        let pairs = objects.iter().filter_map(|object| keys::pair(keys::name(&object.key)));
        let version = |(generation, sequence)| ManifestVersion { generation: ShardGeneration(generation), sequence };
        let mut versions: Vec<_> = pairs.map(version).collect();
        versions.sort_unstable();
        Ok(versions)
    }

    /// Reads the manifest with this version.
    ///
    /// # Errors
    /// It is missing, damaged, of another version of the format, or belongs to another shard.
    pub async fn manifest(&self, version: ManifestVersion) -> Result<Manifest, ShardError> {
        let key = keys::manifest(self.log, self.shard, version);
        let bytes = self.storage.get_large(&key).await?;
        let manifest = match Manifest::decode(&bytes) {
            Ok(manifest) => manifest,
            Err(source) => return Err(ShardError::Manifest { key, source }),
        };
        if (manifest.log, manifest.shard) != (self.log, self.shard) || version_of(&manifest) != version {
            return Err(ShardError::WrongManifest { key, what: "it is the manifest of another shard or version" });
        }
        Ok(manifest)
    }

    /// The newest manifest, which is the state of the shard; `None` if there never was one. A new owner has to read it after its
    /// claim, not before.
    ///
    /// # Errors
    /// It is damaged, or of another version of the format: an older manifest is never used instead. Or see [`StorageError`].
    pub async fn newest_manifest(&self) -> Result<Option<Manifest>, ShardError> {
        for _ in 0..NEWEST_TRIES_MAX {
            let Some(version) = self.manifest_versions().await?.pop() else { return Ok(None) };
            match self.manifest(version).await {
                // An older owner is still writing: it wrote two newer manifests and removed this one.
                Err(ShardError::Storage(StorageError::NotFound { .. })) => {}
                result => return result.map(Some),
            }
        }
        Err(ShardError::ManifestsChange(self.directory(Kind::Manifests)))
    }

    /// The newest object with the files that are not in WAL, with its version and its key (for messages); `None` if there never
    /// was one. A new owner has to read it after its claim, not before.
    ///
    /// # Errors
    /// See [`ShardError::ManifestsChange`] and [`StorageError`].
    pub async fn newest_files(&self) -> Result<Option<(ManifestVersion, String, bytes::Bytes)>, ShardError> {
        for _ in 0..NEWEST_TRIES_MAX {
            let Some(version) = self.versions(Kind::Files).await?.pop() else { return Ok(None) };
            let key = keys::files(self.log, self.shard, version);
            match self.storage.get_large(&key).await {
                Err(StorageError::NotFound { .. }) => {}
                result => return Ok(Some((version, key, result?))),
            }
        }
        Err(ShardError::ManifestsChange(self.directory(Kind::Files)))
    }

    /// Downloads a layer to a local file, which appears only when it is complete. Returns the length. The layer may belong to
    /// another shard or branch.
    ///
    /// # Errors
    /// See [`StorageError`].
    pub async fn get_layer(&self, id: LayerId, file: &Path) -> Result<u64, StorageError> {
        self.read_layer(id, async |storage, key| storage.download(key, file).await).await
    }

    /// Reads a range of a layer, half-open.
    ///
    /// # Errors
    /// See [`StorageError`].
    pub async fn get_layer_range(
        &self,
        id: LayerId,
        range: std::ops::Range<u64>,
    ) -> Result<bytes::Bytes, StorageError> {
        self.read_layer(id, async |storage, key| storage.get_range(key, range.clone()).await).await
    }

    /// Reads a layer from the lakebase's store, or else from the backup that it is borrowed from.
    async fn read_layer<T>(
        &self,
        id: LayerId,
        read: impl AsyncFn(&RemoteStorage, &str) -> Result<T, StorageError>,
    ) -> Result<T, StorageError> {
        let key = keys::layer(self.log.cluster, id);
        let mut result = read(&self.storage, &key).await;
        if !result.as_ref().is_err_and(StorageError::is_not_found) {
            return result;
        }
        let lender = self.lender.get_or_try_init(|| Lender::open(&self.storage, self.log.cluster)).await?;
        if let Some((lender, key)) = lender.as_ref().and_then(|lender| Some((lender, lender.keys.get(&id)?))) {
            result = read(&lender.storage, key).await;
        }
        let Err(failure) = result else { return result };
        // Since the first read, the layer may have been copied and the backup given up.
        read(&self.storage, &key).await.map_err(|error| if error.is_not_found() { failure } else { error })
    }

    /// All layers in the directory of this shard with their lengths, ascending. Includes layers that no manifest names: an owner
    /// leaves them behind if it dies between an upload and its next manifest.
    ///
    /// # Errors
    /// See [`StorageError`].
    pub async fn list_layers(&self) -> Result<Vec<(LayerId, u64)>, StorageError> {
        let layers = self.storage.list(&self.directory(Kind::Layers)).await?;
        let mut ids: Vec<_> = layers
            .iter()
            .filter_map(|layer| {
                let (generation, number) = keys::pair(keys::name(&layer.key))?;
                let id = LayerId {
                    branch: self.log.branch,
                    shard: self.shard,
                    generation: ShardGeneration(generation),
                    number,
                };
                Some((id, layer.bytes))
            })
            .collect();
        ids.sort_unstable();
        Ok(ids)
    }
}

fn version_of(manifest: &Manifest) -> ManifestVersion {
    ManifestVersion { generation: manifest.generation, sequence: manifest.sequence }
}

/// A shard as seen by a page server that claimed it. A newer owner may have claimed it since.
#[derive(Debug)]
pub struct ShardOwner {
    store: ShardStore,
    generation: ShardGeneration,
}

impl std::ops::Deref for ShardOwner {
    type Target = ShardStore;

    fn deref(&self) -> &ShardStore {
        &self.store
    }
}

impl ShardOwner {
    /// The generation that this owner claimed.
    pub fn generation(&self) -> ShardGeneration {
        self.generation
    }

    /// Checks that no newer owner has claimed the shard.
    ///
    /// # Errors
    /// [`ShardError::NotOwner`] if one has.
    pub async fn check_owner(&self) -> Result<(), ShardError> {
        self.check_no_claim_from(self.generation.0.saturating_add(1), self.generation).await
    }

    /// Uploads a layer of this owner. Uploading the same file again succeeds.
    ///
    /// # Errors
    /// Another layer has this name, the file cannot be read, or see [`StorageError`].
    pub async fn put_layer(&self, id: LayerId, file: &Path) -> Result<(), ShardError> {
        let key = keys::layer(self.store.log.cluster, id);
        assert!(
            (id.branch, id.shard, id.generation) == (self.store.log.branch, self.store.shard, self.generation),
            "an owner names layers by its own branch, shard and generation"
        );
        match self.store.storage.upload_new(&key, file).await? {
            PutNew::Created | PutNew::AlreadyThere { same: true } => Ok(()),
            PutNew::AlreadyThere { same: false } => Err(ShardError::LayerDiffers { key }),
        }
    }

    /// Writes a manifest, checks that there is no newer claim, and removes all but the two newest manifests. For the import; a page
    /// server takes these steps through [`ShardOwner::carry_out`].
    ///
    /// # Errors
    /// The manifest belongs to another owner; [`ShardError::NotOwner`]: another process wrote a manifest with this generation and
    /// sequence, or there is a newer claim; or see [`StorageError`]: then the manifest may be durable nevertheless.
    pub async fn put_manifest(&self, manifest: &Manifest) -> Result<(), ShardError> {
        if !self.create_manifest(manifest).await? {
            return Err(self.store.not_owner(self.generation, self.generation));
        }
        self.check_owner().await?;
        self.remove_old(Kind::Manifests).await;
        Ok(())
    }

    /// Creates the object of a manifest; `false` if it exists with other bytes.
    pub(crate) async fn create_manifest(&self, manifest: &Manifest) -> Result<bool, ShardError> {
        let key = keys::manifest(self.store.log, self.store.shard, version_of(manifest));
        if (manifest.log, manifest.shard, manifest.generation) != (self.store.log, self.store.shard, self.generation) {
            return Err(ShardError::WrongManifest { key, what: "it is not this owner's" });
        }
        let bytes = manifest.encode().map_err(|source| ShardError::Manifest { key: key.clone(), source })?;
        Ok(!matches!(self.store.storage.put_new(&key, bytes).await?, PutNew::AlreadyThere { same: false }))
    }

    /// Writes an object with the files that are not in WAL under the next sequence of this owner. Then checks that there is no
    /// newer claim, so that the next owner is certain to read the object, and removes all but the two newest ones.
    ///
    /// # Errors
    /// [`ShardError::NotOwner`]: another process wrote an object with this generation and sequence, or there is a newer claim. Or
    /// see [`StorageError`]: then the object may be durable nevertheless, and only the same bytes may be written under this
    /// sequence again.
    pub async fn put_files(&self, sequence: u64, bytes: Vec<u8>) -> Result<(), ShardError> {
        let version = ManifestVersion { generation: self.generation, sequence };
        match self.store.storage.put_new(&keys::files(self.store.log, self.store.shard, version), bytes).await? {
            PutNew::Created | PutNew::AlreadyThere { same: true } => {}
            PutNew::AlreadyThere { same: false } => return Err(self.store.not_owner(self.generation, self.generation)),
        }
        // An owner that claims the shard after this check reads this object or a newer one.
        self.check_owner().await?;
        self.remove_old(Kind::Files).await;
        Ok(())
    }

    /// Removes all but the two newest objects of a kind. If that fails, the next call removes them.
    pub(crate) async fn remove_old(&self, kind: Kind) {
        let result = async {
            let versions = self.store.versions(kind).await?;
            let old = &versions[..versions.len().saturating_sub(VERSIONS_KEPT)];
            let key = |version| keys::versioned(self.store.log, self.store.shard, kind, version);
            self.store.storage.delete(old.iter().copied().map(key).collect()).await
        };
        if let Err(error) = result.await {
            tracing::warn!(shard = self.store.shard.0, %error, "old manifests or files stay for now");
        }
    }
}
