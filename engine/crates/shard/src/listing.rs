//! All metadata of a cluster as of one position, collected from the values of hash 0. Cold starts and exports begin with it.

use alloc::{
    collections::{BTreeMap, BTreeSet},
    vec::Vec,
};

use layers::{Key, KeyKind, Metadata, Slru};
use metadata::{Counters, Origins};
use redo::Database;

use crate::{
    advisory::{Advisory, AdvisoryError},
    metadata_state::{LoadError, origin_of_value},
    slru_pages::{SlruListError, SlruPages},
};

/// All metadata of a cluster as of one position.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct MetadataListing {
    /// Counters of `pg_control`. An undamaged lakebase always has them.
    pub counters: Option<Counters>,
    /// `pg_filenode.map` of each database; that of database 0 is the global map.
    pub relation_maps: BTreeMap<Database, Vec<u8>>,
    /// Databases that have a directory.
    pub databases: BTreeSet<Database>,
    /// Contents of the files in `pg_twophase`, by full transaction id.
    pub two_phase: BTreeMap<u64, Vec<u8>>,
    pub origins: Origins,
    /// The values of logical slots, which [`metadata::Slot`] reads.
    pub slots: Vec<Vec<u8>>,
    pub advisory: Vec<Advisory>,
    /// The SLRU pages whose contents are among the values.
    pub slru_pages: BTreeMap<(Slru, u32), Vec<u8>>,
    /// The SLRU pages that the page service has. `None` if it sent no lists, but all contents.
    pub listed_slru_pages: Option<SlruPages>,
}

/// A value of the listing is damaged.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ListingError {
    /// The value is one of metadata.
    #[error(transparent)]
    Metadata(#[from] LoadError),
    /// The value of a file outside WAL cannot be decoded.
    #[error(transparent)]
    Advisory(#[from] AdvisoryError),
    #[error(transparent)]
    SlruList(#[from] SlruListError),
    /// The key belongs to a relation, or to a later version of the engine.
    #[error("{0:?} is no key of metadata")]
    Key(Key),
}

impl MetadataListing {
    /// Adds a rebuilt value. The caller leaves out `Absent` ones.
    ///
    /// # Errors
    /// The value is damaged, or is not one of metadata.
    pub fn add(&mut self, key: Key, value: Vec<u8>) -> Result<(), ListingError> {
        let what = match key.kind() {
            Ok(KeyKind::Metadata(what)) => what,
            Ok(KeyKind::Slru(slru, _)) if key == Key::slru_list(slru) => {
                return Ok(self.listed_slru_pages.get_or_insert_default().add_list(slru, &value)?);
            }
            Ok(KeyKind::Slru(slru, page)) => {
                self.slru_pages.insert((slru, page), value);
                return Ok(());
            }
            _ => return Err(ListingError::Key(key)),
        };
        match what {
            Metadata::Checkpoint => self.counters = Some(Counters::from_bytes(&value).map_err(LoadError::from)?),
            Metadata::RelationMap { tablespace, database } => {
                self.relation_maps.insert(Database { tablespace, database }, value);
            }
            Metadata::Database { tablespace, database } => {
                self.databases.insert(Database { tablespace, database });
            }
            Metadata::TwoPhase(full_xid) => {
                self.two_phase.insert(full_xid, value);
            }
            Metadata::Origin(id) => {
                self.origins.0.insert(id, origin_of_value(&value)?);
            }
            Metadata::Advisory(_) => self.advisory.push(Advisory::from_bytes(&value)?),
            Metadata::Slot(_) => self.slots.push(value),
            Metadata::Notes { .. } | Metadata::Lengths { .. } => {}
        }
        Ok(())
    }
}
