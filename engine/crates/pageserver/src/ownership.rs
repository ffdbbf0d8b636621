//! Which errors of object storage end this process as the shard's owner. Callers retry after all other errors.

use remote_storage::ShardError;

use crate::start_error::StartError;

/// Whether the error means that another owner has the shard, or that this process must not continue as its owner.
pub fn ownership_lost(error: &ShardError) -> Option<StartError> {
    match error {
        ShardError::NotOwner { .. } | ShardError::OtherClaim { .. } => Some(StartError::Superseded(error.to_string())),
        ShardError::Claim { .. } => Some(StartError::Manifest(error.to_string())),
        // Two layers got the same name: an upload of an earlier life arrived late. The next start takes it into account.
        ShardError::LayerDiffers { .. } | ShardError::WrongManifest { .. } => {
            Some(StartError::Internal(error.to_string()))
        }
        ShardError::Storage(_)
        | ShardError::Manifest { .. }
        | ShardError::Map { .. }
        | ShardError::ManifestsChange(_) => None,
    }
}
