//! The operator's part in branches: it makes them of any branch, makes any of them main, and removes them, in any order.
//!
//! It is more careless than the product's. It asks replaced page servers too, repeats requests that are still under way, and removes
//! branches whose page servers run. The expiry of a branch is a removal like any other.

use std::rc::Rc;

use layers::{HashRange, ShardId};
use pgtypes::{BranchId, Lsn};
use shardstore::{Branch, BranchList, BranchStep, Span};

use super::{rows, server::Server, world::World};

/// No branch is added to a list with this many.
const LISTED_MAX: usize = 4;

/// Sends the requests of one round. `added` counts the branches that were asked for.
pub fn take_steps(world: &Rc<World>, added: &mut u8) {
    let list = world.store.borrow().list().clone();
    for unmade in list.branches.iter().filter(|branch| !branch.is_made) {
        if world.hopeless.borrow().contains(&unmade.id) {
            remove(world, unmade.id);
        } else if world.chance(40) {
            make(world, unmade);
        }
    }
    if !world.fault(world.plan.branching) {
        return;
    }
    let Some(any) = world.pick(&list.branches) else { return };
    match world.range(0, 8) {
        0 => make_main(world, &list, any.id),
        1 | 2 => remove(world, any.id),
        _ if any.is_made && list.branches.len() < LISTED_MAX => {
            *added += 1;
            make(world, &new_branch(world, any, *added));
        }
        _ => {}
    }
}

/// A branch at the end or at the beginning of the parent's log, or up to a long delay before that.
fn new_branch(world: &World, parent: &Branch, number: u8) -> Branch {
    let behind = if world.chance(50) { 0 } else { world.long_delay() / 4 };
    let end = if world.chance(15) { parent.start_lsn } else { world.log_end(parent.id) };
    let lsn = Lsn(end.0 - behind);
    let ranges = rows::divide(world, HashRange::ALL, world.range(1, 3));
    Branch {
        // Above and below the ids of their parents, since layers are sorted by them.
        id: BranchId([number.wrapping_mul(97), number + 2, 0xFF, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0]),
        parent: Some(parent.id),
        lsn,
        created_ms: world.tasks.now(),
        keeps_history: world.chance(40),
        start_lsn: lsn.advance(world.range(1, 40)),
        shards: ranges.into_iter().zip(0..).map(|(range, shard)| Span { shard: ShardId(shard), range }).collect(),
        ..parent.clone()
    }
}

fn make(world: &World, branch: &Branch) {
    let of_parent = |server: &Server| Some(server.branch) == branch.parent;
    let servers: Vec<Rc<Server>> = world.servers.borrow().clone();
    for server in servers.iter().filter(|server| server.is_attached() && of_parent(server) && !world.fault(10)) {
        server.share(branch.lsn);
    }
    if let Some(server) = with_metadata(world, of_parent) {
        let branch = branch.clone();
        server.serve(async move |server| _ = server.make_branch(branch).await);
    }
}

fn remove(world: &World, branch: BranchId) {
    if let Some(server) = with_metadata(world, |server| server.branch != branch) {
        server.serve(async move |server| _ = server.remove_branch(branch).await);
    }
}

fn make_main(world: &World, list: &BranchList, branch: BranchId) {
    if let Some(server) = with_metadata(world, |_| true) {
        let step = BranchStep::Main { branch, from: list.main, previous_expires_ms: 1 };
        server.serve(async move |server| _ = server.take_branch_step(&step).await);
    }
}

/// Any attached page server with hash 0 for which `is_wanted` holds.
fn with_metadata(world: &World, is_wanted: impl Fn(&Server) -> bool) -> Option<Rc<Server>> {
    let servers = world.servers.borrow();
    let fit = servers.iter().filter(|server| server.is_attached() && server.span.range.begin == 0 && is_wanted(server));
    world.pick(&fit.cloned().collect::<Vec<_>>()).cloned()
}
