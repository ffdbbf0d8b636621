//! A page server's part in branches, in the order of `pageserver/src/branches.rs` and `remote-storage/src/branch_lists.rs`.

use std::rc::Rc;

use layers::{DeriveError, LayerId, LsnRange, Manifest, ShardGeneration, derive_branch};
use pgtypes::{BranchId, Lsn};
use shardstore::{Answer, Branch, BranchList, BranchStep, Branching, BranchingError, Parents, ShardMachine};

use super::{
    cases::Case,
    rows,
    server::{PAUSE, Server},
    store::Write,
};

/// How often the parent's manifests are found not shared before the request is refused.
const WAITS_MAX: u32 = 6;

impl Server {
    /// `POST /v1/share`, without its waits. It takes no lease, so that horizons also pass branch points.
    pub fn share(self: &Rc<Self>, lsn: Lsn) {
        self.wanted.set(self.wanted.get().max(lsn));
        self.tell(ShardMachine::handle_share);
    }

    /// `PUT /v1/branches/{branch}`; `None` if it is refused, or fails.
    pub async fn make_branch(self: &Rc<Self>, new: Branch) -> Option<()> {
        let (world, id) = (&self.world, new.id);
        let list = self.take_branch_step(&BranchStep::Add(Box::new(new))).await?;
        let branch = list.get(id).filter(|branch| !branch.is_made)?;
        self.share(branch.lsn);
        let parents = self.shared_manifests(Branching::new(list.get(self.branch)?, branch), id).await?;
        for span in &branch.shards {
            // In the product the log is created later, and keeps its WAL for the first shards from its beginning.
            world.safekeepers(id).register(span.shard, ShardGeneration(0));
            // Attempts differ in the files outside WAL that they give to the shard with hash 0.
            let number = if span.range.begin == 0 { world.range(1, 1 << 32) } else { 1 };
            let id = LayerId { branch: id, shard: span.shard, generation: ShardGeneration(0), number };
            let bridge = rows::bridge(id, span.range.keys(), LsnRange { after: branch.lsn, through: branch.start_lsn });
            let derived = derive_branch(&parents, &branch.point(), span.range, bridge);
            let manifest = derived.inspect_err(|error| world.fail(format!("{self} cannot derive: {error}"))).ok()?;
            world.write(self, Write::Layer(bridge)).await?;
            let is_own = world.write(self, Write::Manifest(Rc::new(manifest))).await?;
            world.count_if(!is_own, Case::BranchResumed);
        }
        self.take_branch_step(&BranchStep::Made { branch: id, has_subscriptions: false }).await.map(drop)
    }

    /// `DELETE /v1/branches/{branch}`; `None` if it is refused, or fails.
    pub async fn remove_branch(self: &Rc<Self>, branch: BranchId) -> Option<()> {
        let stored = self.world.read(|store| store.stored_branches()).await?;
        self.take_branch_step(&BranchStep::Remove { branch, stored }).await?;
        self.begin_sweep();
        Some(())
    }

    /// Takes a step unless the list has its result; returns a list that has it. `None` if it is refused, or fails.
    pub async fn take_branch_step(self: &Rc<Self>, step: &BranchStep) -> Option<Rc<BranchList>> {
        let world = &self.world;
        loop {
            let list = world.read(|store| store.list().clone()).await?;
            self.tell(|machine| machine.handle_list(BranchList::clone(&list)));
            self.process.is_running().then_some(())?;
            let Some(next) = list.after(step).ok()? else { return Some(list) };
            // After the faults only what is half done is finished: anything else could disturb the rest at the end of the run.
            let is_finishing = match step {
                BranchStep::Made { .. } => true,
                BranchStep::Remove { branch, .. } => list.get(*branch).is_some_and(|branch| !branch.is_made),
                BranchStep::Add(_) | BranchStep::Main { .. } => false,
            };
            (world.has_faults() || is_finishing).then_some(())?;
            let is_first = world.write(self, Write::List(Rc::new(next))).await?;
            world.count_if(!is_first, Case::ListStepOvertaken);
        }
    }

    async fn shared_manifests(self: &Rc<Self>, mut search: Branching, child: BranchId) -> Option<Vec<Manifest>> {
        let world = &self.world;
        let mut waits = 0;
        while waits < WAITS_MAX {
            let request = search.request();
            match search.handle_answer(world.read(|store| store.answer(request)).await.unwrap_or(Answer::Failed)) {
                Ok(Parents::Continue) => {}
                Ok(Parents::Ready(parents)) => return Some(parents),
                Err(BranchingError::NotShared(_)) => {
                    waits += 1;
                    world.tasks.sleep(PAUSE).await;
                }
                Err(BranchingError::Derive(DeriveError::BeforeHistory { .. })) => {
                    world.count(Case::BranchBeforeHistory);
                    world.hopeless.borrow_mut().insert(child);
                    break;
                }
                Err(error) => {
                    world.fail(format!("{self} cannot make a branch: {error}"));
                    break;
                }
            }
        }
        None
    }
}
