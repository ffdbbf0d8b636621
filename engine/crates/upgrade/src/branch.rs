//! Lists the new branch, writes its first manifests, and marks it as made: the steps that a page server takes for any other branch
//! (`docs/internals/branches.md`), in the same order.

use std::{
    fs, thread,
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};

use layers::{Key, LayerId, LayerIdentity, Manifest, Metadata, ShardGeneration, ShardId, derive_branch};
use metadata::Counters;
use pgformat::ControlFile;
use remote_storage::{BranchLists, ShardStore, block_on};
use shard::{Advisory, FILES_OUTSIDE_WAL};
use shardstore::{Branch, BranchStep, Branching, BranchingError, Parents};
use transfer::{PgData, Progress, export::ExportedCatalogs, import::Changes};

use crate::{Failure, Upgrade};

/// The parent's shards have this long to share their layers, which may be gigabytes.
const PARENTS_TIME_MAX: Duration = Duration::from_secs(600);
const PARENTS_PAUSE: Duration = Duration::from_millis(50);
/// The file of `pg_subscription` after `initdb`.
const SUBSCRIPTIONS: &str = "global/6100";

/// Makes the branch, and returns the bytes of its layers.
pub(crate) fn make(
    upgrade: &Upgrade,
    old: &ExportedCatalogs,
    new: &PgData,
    mut changes: Changes<'_>,
    progress: &dyn Progress,
) -> Result<u64, Failure> {
    let (parent, id) = (upgrade.export.client.log, upgrade.branch.id);
    let branch = describe(upgrade, old, new);
    let contents = ControlFile { system_id: branch.system_id, ..new.control.clone() }.to_bytes().to_vec();
    let template = Advisory { name: FILES_OUTSIDE_WAL[0].to_owned(), contents };
    changes.set(template.key(), template.to_bytes()?);
    let counters = Counters::from_control(&new.control).of_new_log(branch.timeline);
    changes.set(Key::metadata(Metadata::Checkpoint), counters.to_bytes());

    let lists = BranchLists::new(upgrade.storage.clone(), parent.cluster);
    let list = block_on(lists.take_step(&BranchStep::Add(Box::new(branch.clone()))))?;
    if list.get(id) != Some(&branch) {
        return Err(format!("branch {id} exists already: choose another UUID").into());
    }
    let store = ShardStore::new(upgrade.storage.clone(), parent, ShardId(0));
    let parents = shared_manifests(&store, Branching::new(list.made(parent.branch)?, &branch), progress)?;
    if parents.iter().any(|parent| parent.has_length_lists) {
        changes.continue_length_lists();
    }
    let mut bytes = 0;
    for span in &branch.shards {
        let layer = LayerId { branch: id, shard: span.shard, generation: ShardGeneration(0), number: 1 };
        let stripe_blocks = upgrade.export.client.striping.stripe_blocks;
        let identity = LayerIdentity { cluster: parent.cluster, id: layer, stripe_blocks };
        let (bridge, file) = changes.bridge(identity, span.range, old.at)?;
        bytes += bridge.file_bytes;
        block_on(lists.put_first(&derive_branch(&parents, &branch.point(), span.range, bridge)?, layer, file))?;
    }
    let has_subscriptions = fs::metadata(new.directory.join(SUBSCRIPTIONS))?.len() > 0;
    block_on(lists.take_step(&BranchStep::Made { branch: id, has_subscriptions }))?;
    Ok(bytes)
}

/// The entry of the branch list.
fn describe(upgrade: &Upgrade, old: &ExportedCatalogs, new: &PgData) -> Branch {
    let wanted = &upgrade.branch;
    Branch {
        id: wanted.id,
        parent: Some(upgrade.export.client.log.branch),
        name: wanted.name.clone(),
        lsn: old.at,
        commit_ms: wanted.commit_ms,
        // A clock before 1970 gives an unknown time.
        created_ms: SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |passed| passed.as_millis() as u64),
        expires_ms: wanted.expires_ms,
        is_made: false,
        has_subscriptions: true,
        keeps_history: wanted.name.is_empty(),
        system_id: Branch::system_id_of(wanted.id),
        major: new.control.major,
        start_lsn: new.log_start(),
        timeline: Branch::FIRST_TIMELINE,
        next_full_xid: new.control.checkpoint.next_full_xid,
        shards: wanted.shards.clone(),
    }
}

/// The manifests of all serving shards of the parent, once they have the branch point.
fn shared_manifests(
    store: &ShardStore,
    mut search: Branching,
    progress: &dyn Progress,
) -> Result<Vec<Manifest>, Failure> {
    let began = Instant::now();
    loop {
        match search.handle_answer(block_on(store.read(search.request()))?) {
            Ok(Parents::Continue) => {}
            Ok(Parents::Ready(parents)) => return Ok(parents),
            Err(BranchingError::NotShared(_)) if began.elapsed() < PARENTS_TIME_MAX && !progress.is_interrupted() => {
                thread::sleep(PARENTS_PAUSE)
            }
            Err(error) => return Err(error.into()),
        }
    }
}
