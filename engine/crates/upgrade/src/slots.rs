//! Decides whether the logical slots can come along. The new primary creates them again, before anything may write: a slot needs WAL
//! of its own major.

use std::fs;

use compute_postgres::{
    drained_slots, program,
    standby_settings::{Configured, raised_for_slots},
};
use metadata::Slot;
use shard::{Advisory, MetadataListing};
use transfer::export::ExportedCatalogs;

use crate::{Failure, Upgrade};

/// Lists the slots to create: `docs/formats/slots.md`. The operator reads it (`postgres/declare/first_start.py`).
const FILE: &str = "pg_stat/lakebase_upgraded_slots";

/// The file with the slots that the new primary has to create.
///
/// # Errors
/// A slot cannot come along.
pub(crate) fn to_create(upgrade: &Upgrade, old: &ExportedCatalogs) -> Result<Advisory, Failure> {
    let mut listing = MetadataListing::default();
    for (key, value) in &old.metadata {
        listing.add(*key, value.clone())?;
    }
    let checkpoint_lsn = listing.counters.as_ref().ok_or("the counters of pg_control are missing")?.checkpoint_lsn;
    let drained = listing.advisory.iter().find(|file| file.name == drained_slots::FILE);
    let drained = drained.map(|file| String::from_utf8_lossy(&file.contents)).unwrap_or_default();
    // An empty file would count as a removed one.
    let mut contents = String::from("name\tdatabase\ttwo_phase\tfailover\tplugin\n");
    for value in &listing.slots {
        let slot = Slot::parse(value)?;
        let (name, plugin, (two_phase, failover)) = (slot.name, String::from_utf8_lossy(slot.plugin()), slot.options());
        if !slot.is_persistent {
            continue;
        }
        if slot.restart_lsn.is_none() {
            return Err(format!("the logical slot {name} is invalid: drop it").into());
        }
        let setting = [("session_preload_libraries".to_owned(), plugin.to_string())].into();
        if program::missing_library(&upgrade.programs.new_bin.join("postgres"), &old.directory, &setting).is_some() {
            return Err(format!(
                "the new PostgreSQL lacks {plugin}, the plugin of the logical slot {name}: install it, or drop the slot"
            )
            .into());
        }
        if upgrade.branch.name.is_empty() && !drained_slots::names(&drained, checkpoint_lsn, name) {
            return Err(format!(
                "the consumer of the logical slot {name} did not have every change when the primary stopped: let it run and \
                 catch up, or drop the slot"
            )
            .into());
        }
        contents += &format!("{name}\t{}\t{two_phase}\t{failover}\t{plugin}\n", slot.database());
    }
    // The old primary's agent may have raised settings for its slots. The new one starts without any.
    let files = ["postgresql.conf", "postgresql.auto.conf"]
        .map(|name| fs::read_to_string(old.directory.join(name)).unwrap_or_default());
    let configured = Configured { user: &upgrade.parameters.iter().cloned().collect(), files: &files };
    if let Some(name) = raised_for_slots(contents.lines().count() - 1, configured).keys().next() {
        return Err(format!("{name} is too low for the logical slots: declare it in the manifest, or drop them").into());
    }
    Ok(Advisory { name: FILE.to_owned(), contents: contents.into_bytes() })
}
