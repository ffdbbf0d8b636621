//! The proof that WAL may go. Only `machine.rs` makes it, from the answers of object storage.

use layers::Manifest;
use pgtypes::Lsn;

/// A manifest of this owner is in object storage, and no higher generation was claimed when the claims were listed afterwards.
/// Every later owner therefore starts from this manifest or from a successor of it.
///
/// The manifest that an owner finds at its start is no such proof: a replaced owner may still be writing one that ranks higher and
/// ends earlier.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Durable {
    end: Lsn,
}

impl Durable {
    /// `manifest` was written, and the listing of claims after that showed no newer owner.
    pub(crate) fn confirmed(manifest: &Manifest) -> Durable {
        Durable { end: manifest.through.record_end }
    }

    /// No owner of the shard will ever need WAL before this position.
    pub fn end(self) -> Lsn {
        self.end
    }
}
