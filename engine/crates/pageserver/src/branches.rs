//! The page server's part in branches: it shares its layers, makes a branch of its own branch, and stores the steps of the branch list.
//!
//! The operator decides on the steps. Why no layer is lost: `docs/internals/branches.md`. Read next: `bridge.rs`.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    rc::Rc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use admin::ApiError;
use axum::http::StatusCode;
use backup_store::FirstShard;
use layers::{DeriveError, Key, KeyKind, LeaseRefused, Manifest, Metadata, derive_branch};
use metadata::Counters;
use pgformat::ControlFile;
use pgtypes::{BranchId, Instant, Lsn};
use remote_storage::{BranchError, BranchListJson, BranchLists, ShardRange};
use shard::{Advisory, Rebuilt, last_xids};
use shardstore::{Branch, BranchList, BranchStep, BranchStepError, Branching, BranchingError, Parents, ShardMachine};

use crate::{
    answer::until_ingested_within, branch_routes::NewBranch, bridge, layer_files::LayerFault, owner::Owner,
    read::ReadFault,
};

/// Longest wait for WAL, for a flush, and for the manifests of other shards. After it the caller is told to ask again.
const PATIENCE: Duration = Duration::from_secs(2);

/// First pause while the other shards write their manifests. It grows by a half each time.
const PARENTS_PAUSE: Duration = Duration::from_millis(5);

/// A count of the bytes that branches hold alone is repeated no sooner than this, unless the list has changed.
const COUNT_INTERVAL: Duration = Duration::from_secs(60);

/// Set in the reader numbers of the leases for branches. Connections count from 1.
const BRANCH_LEASE: u64 = 1 << 63;

/// What the shard with hash 0 keeps for its work on branches.
#[derive(Default, Debug)]
pub struct Branches {
    /// Whether a step of the list is under way. Steps of one process would only overtake each other.
    is_stepping: Cell<bool>,
    is_counting: Cell<bool>,
    /// Version of the list at the last count, and the time of that count.
    counted: Cell<Option<(u64, Instant)>>,
    alone_bytes: RefCell<BTreeMap<BranchId, u64>>,
}

impl Branches {
    /// The list with the result of the last count.
    pub fn answer(&self, list: &BranchList) -> BranchListJson {
        BranchListJson::answer(list, &self.alone_bytes.borrow())
    }
}

impl Owner {
    /// Lets a branch be made at `lsn` for one lease period: object storage has the layers up to there, in a manifest that older
    /// engines refuse.
    ///
    /// # Errors
    /// For the caller of the admin port, as in all methods here.
    pub async fn share(&self, lsn: Lsn) -> Result<(), ApiError> {
        self.hold_branch_point(lsn).await?;
        self.storage.tell(ShardMachine::handle_share);
        let shared = async {
            (self.storage.durable() >= lsn || self.flush().await.is_some())
                && self.tasks.until(|| self.storage.manifest().knows_branches).await
        };
        match driver::timeout(PATIENCE, shared).await {
            Some(true) => Ok(()),
            _ => Err(not_yet(format!(
                "object storage has shard {} up to {} only",
                self.shard().0,
                self.storage.durable()
            ))),
        }
    }

    /// Makes a branch of this shard's branch, or goes on with one that is listed.
    pub async fn make_branch(self: &Rc<Self>, id: BranchId, new: NewBranch) -> Result<BranchList, ApiError> {
        let mut list = self.read_branch_list().await?;
        if list.removed.contains(&id) {
            return Err(refusal(BranchStepError::Removed(id).into()));
        }
        if list.get(id).is_none() {
            let branch = self.new_branch(id, new).await?;
            list = self.take_branch_step(&BranchStep::Add(Box::new(branch))).await?;
        }
        let own = self.log().branch;
        let Some(branch) = list.get(id).filter(|branch| branch.parent == Some(own)) else {
            return Err(bad_branch(format!("branch {id} exists, and is no child of {own}: choose another UUID")));
        };
        if branch.is_made {
            return Ok(list);
        }
        self.share(branch.lsn).await?;
        let parent = list.made(own).map_err(|error| refusal(error.into()))?;
        let parents = self.shared_manifests(Branching::new(parent, branch)).await?;
        let (written, has_subscriptions) =
            futures_util::join!(self.write_shards(branch, &parents), self.may_have_subscriptions(&parents, branch.lsn));
        written?;
        let list = self.take_branch_step(&BranchStep::Made { branch: id, has_subscriptions }).await?;
        tracing::info!(branch = %id, lsn = %branch.lsn, "a branch is made");
        Ok(list)
    }

    /// Removes a branch from the list, and starts a sweep for its objects.
    pub async fn remove_branch(self: &Rc<Self>, branch: BranchId) -> Result<BranchList, ApiError> {
        if branch == self.log().branch && branch != self.read_branch_list().await?.main {
            let text = format!("this page server belongs to branch {branch}: ask one of another branch");
            return Err(ApiError::conflict("is_own", text));
        }
        let stored =
            self.store.branch_lists().stored().await.map_err(|error| ApiError::unavailable(error.to_string()))?;
        let list = self.take_branch_step(&BranchStep::Remove { branch, stored }).await?;
        self.storage.begin_sweep();
        Ok(list)
    }

    /// Reads the list, and starts a count in the background if one is due.
    pub async fn list_branches(self: &Rc<Self>) -> Result<BranchList, ApiError> {
        let list = self.read_branch_list().await?;
        let is_fresh = |(version, at)| version == list.version && driver::now().since(at) < COUNT_INTERVAL;
        if !self.branches.is_counting.get() && !self.branches.counted.get().is_some_and(is_fresh) {
            let owner = self.clone();
            self.branches.is_counting.set(true);
            driver::spawn(async move { owner.count_in_turn().await });
        }
        Ok(list)
    }

    /// Counts the bytes that each branch holds alone, if this shard has the metadata. A failure shows in the status.
    pub async fn count_branches(&self) {
        // A lakebase without branches is counted only after the first `GET /v1/branches`.
        let is_wanted = self.storage.machine().branch_list().is_some() || self.branches.counted.get().is_some();
        if self.range().begin == 0 && is_wanted && self.tasks.until(|| !self.branches.is_counting.get()).await {
            self.branches.is_counting.set(true);
            self.count_in_turn().await;
        }
    }

    /// Takes a step of the branch list, unless the list has its result.
    pub async fn take_branch_step(&self, step: &BranchStep) -> Result<BranchList, ApiError> {
        self.tasks.until_some(|| (!self.branches.is_stepping.replace(true)).then_some(())).await;
        let result = self.store.branch_lists().take_step(step).await;
        self.branches.is_stepping.set(false);
        self.tasks.wake();
        self.learn(result)
    }

    async fn read_branch_list(&self) -> Result<BranchList, ApiError> {
        self.learn(self.store.branch_lists().current().await)
    }

    /// Passes a list to the machine. The process stops if its own branch is not in it.
    fn learn(&self, result: Result<BranchList, BranchError>) -> Result<BranchList, ApiError> {
        let list = result.map_err(refusal)?;
        self.storage.tell(|machine| machine.handle_list(list.clone()));
        Ok(list)
    }

    /// Counts, and then resets `is_counting`, which the caller has set.
    async fn count_in_turn(&self) {
        const TROUBLE: &str = "the bytes of branches cannot be counted";
        let count = async |lists: BranchLists| -> Result<_, BranchError> {
            let list = lists.current().await?;
            Ok((list.version, lists.alone_bytes(&list).await?))
        };
        match count(self.store.branch_lists()).await {
            Ok((version, alone_bytes)) => {
                self.branches.counted.set(Some((version, driver::now())));
                self.branches.alone_bytes.replace(alone_bytes);
                self.troubles.solved(TROUBLE);
            }
            Err(error) => self.troubles.report(TROUBLE, &error),
        }
        self.branches.is_counting.set(false);
        self.tasks.wake();
    }

    /// Waits until `lsn` is ingested, and keeps it readable for one lease period.
    async fn hold_branch_point(&self, lsn: Lsn) -> Result<(), ApiError> {
        if self.files.has_lost() {
            return Err(lost_layers());
        }
        let _waiting = self.demand.begin_base_backup_wait();
        if until_ingested_within(self, lsn, PATIENCE).await.is_err() {
            return Err(not_yet(format!(
                "shard {} has the log up to {}, not {lsn}",
                self.shard().0,
                self.positions.ingested()
            )));
        }
        let leased = self.history.lease(BRANCH_LEASE | lsn.0, lsn, self.horizon());
        leased.map_err(|refused| match refused {
            LeaseRefused::BelowHorizon { lsn, horizon } => before_history(lsn, horizon),
            LeaseRefused::TooMany => not_yet(refused),
        })
    }

    /// The entry of the list for a new branch.
    pub async fn new_branch(&self, id: BranchId, new: NewBranch) -> Result<Branch, ApiError> {
        let NewBranch { name, lsn, commit_ms, shards, keeps_history, expires_ms } = new;
        self.hold_branch_point(lsn).await?;
        let (mut last_full_xid, pages) = last_xids(&self.counters_at(lsn).await?);
        for (page, last) in pages {
            if let Rebuilt::Absent = self.lookup.value(page, lsn).await.map_err(unreadable)? {
                break;
            }
            last_full_xid = last;
        }
        Ok(Branch {
            id,
            parent: Some(self.log().branch),
            name,
            lsn,
            commit_ms,
            // A clock before 1970 gives an unknown time.
            created_ms: SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |passed| passed.as_millis() as u64),
            expires_ms,
            is_made: false,
            has_subscriptions: true,
            keeps_history,
            system_id: Branch::system_id_of(id),
            // Not this log's major: the history from before an upgrade has the earlier one.
            major: self.template_at(lsn).await?.major,
            start_lsn: lsn.floor(self.segment_bytes).advance(self.segment_bytes),
            timeline: Branch::FIRST_TIMELINE,
            next_full_xid: last_full_xid + 1,
            shards: shards.iter().map(ShardRange::span).collect(),
        })
    }

    /// The manifests of all serving shards, once they have the branch point.
    async fn shared_manifests(&self, mut search: Branching) -> Result<Vec<Manifest>, ApiError> {
        let (deadline, mut pause) = (driver::now().after(PATIENCE), PARENTS_PAUSE);
        loop {
            let answer = self.store.read(search.request()).await.map_err(|error| refusal(error.into()))?;
            match search.handle_answer(answer) {
                Ok(Parents::Continue) => {}
                Ok(Parents::Ready(parents)) => return Ok(parents),
                Err(BranchingError::NotShared(_)) if driver::now() < deadline && self.tasks.pause(pause).await => {
                    pause += pause / 2
                }
                Err(later @ BranchingError::NotShared(_)) => return Err(not_yet(later)),
                Err(BranchingError::Derive(DeriveError::BeforeHistory { at, horizon })) => {
                    return Err(before_history(at, horizon));
                }
                Err(error) => return Err(damaged(error)),
            }
        }
    }

    /// Writes the bridge and the first manifest of each shard of `branch`.
    async fn write_shards(&self, branch: &Branch, parents: &[Manifest]) -> Result<(), ApiError> {
        for FirstShard { manifest, bridge, file } in self.first_shards(branch, parents).await? {
            self.store
                .branch_lists()
                .put_first(&manifest, bridge, file)
                .await
                .map_err(|error| refusal(error.into()))?;
        }
        Ok(())
    }

    /// The bridge and the first manifest of each shard of `branch`.
    pub async fn first_shards(&self, branch: &Branch, parents: &[Manifest]) -> Result<Vec<FirstShard>, ApiError> {
        // Files that wait for a position are newer than those in layers, and belong to a branch of the present.
        let is_present = branch.lsn >= self.positions.ingested();
        let mut values = if is_present { self.intake.waiting_advisories() } else { bridge::Values::new() };
        let template = self.template_at(branch.lsn).await?;
        if template.major != branch.major {
            return Err(bad_branch(format!("an upgrade has begun branch {}, and only it can finish that", branch.id)));
        }
        values.extend(bridge::first_values(branch, &self.counters_at(branch.lsn).await?, template));
        // The parent's logical slots need WAL that the branch's log does not have.
        let keys = self.lookup.metadata_keys_at(branch.lsn, false).await.map_err(unreadable)?;
        let slots = keys.into_iter().filter(|key| matches!(key.kind(), Ok(KeyKind::Metadata(Metadata::Slot(_)))));
        let slots = self.lookup.values_of(&slots.collect::<Vec<_>>(), branch.lsn).await.map_err(unreadable)?;
        values.extend(slots.into_iter().map(|(key, _)| (key, Vec::new())));
        let mut shards = Vec::new();
        for span in &branch.shards {
            let (layer, file) = bridge::write(branch, *span, &self.storage.manifest(), &values).map_err(damaged)?;
            let manifest = derive_branch(parents, &branch.point(), span.range, layer).map_err(damaged)?;
            shards.push(FirstShard { manifest, bridge: layer.id, file });
        }
        Ok(shards)
    }

    async fn template_at(&self, lsn: Lsn) -> Result<ControlFile, ApiError> {
        bridge::template(&self.required(Advisory::key_of(bridge::CONTROL_FILE), lsn).await?).map_err(damaged)
    }

    async fn counters_at(&self, lsn: Lsn) -> Result<Counters, ApiError> {
        Counters::from_bytes(&self.required(Key::metadata(Metadata::Checkpoint), lsn).await?).map_err(damaged)
    }

    /// A value of metadata that every lakebase has.
    async fn required(&self, key: Key, lsn: Lsn) -> Result<Vec<u8>, ApiError> {
        match self.lookup.value(key, lsn).await.map_err(unreadable)? {
            Rebuilt::Bytes(bytes) => Ok(bytes),
            Rebuilt::Absent | Rebuilt::Page(_) => Err(damaged(format!("{key:?} does not exist at {lsn}"))),
        }
    }
}

fn refusal(error: BranchError) -> ApiError {
    let code = match &error {
        BranchError::Unfit(BranchStepError::Removed(_)) => "removed",
        BranchError::Unfit(BranchStepError::NotMade(_)) => "not_made",
        BranchError::Unfit(BranchStepError::NameTaken(_)) => "name_taken",
        BranchError::Unfit(BranchStepError::TooMany) => "too_many",
        BranchError::Unfit(BranchStepError::IsMain(_)) => "is_main",
        BranchError::Unfit(BranchStepError::OtherMain(_)) => "other_main",
        BranchError::Unfit(BranchStepError::Bad(_)) => return bad_branch(error.to_string()),
        BranchError::Contended | BranchError::Store(_) | BranchError::Cluster(_) => {
            return ApiError::unavailable(error.to_string());
        }
    };
    ApiError::conflict(code, error.to_string())
}

fn unreadable(fault: ReadFault) -> ApiError {
    match fault {
        ReadFault::BelowHorizon { lsn, horizon } => before_history(lsn, horizon),
        ReadFault::Layer(LayerFault::Lost { .. }) => lost_layers(),
        ReadFault::Layer(LayerFault::Unavailable { .. }) => ApiError::unavailable(fault.to_string()),
        fault => damaged(fault),
    }
}

fn before_history(lsn: Lsn, horizon: Lsn) -> ApiError {
    let text = format!("{lsn} is before the history that is kept: choose {horizon} or a later position");
    ApiError::conflict("before_history", text)
}

fn not_yet(cause: impl std::fmt::Display) -> ApiError {
    ApiError::conflict("not_yet", format!("{cause}: ask again"))
}

fn lost_layers() -> ApiError {
    ApiError::conflict("lost_layers", "this shard has lost layers: put their objects back, and restart the server")
}

fn bad_branch(text: String) -> ApiError {
    ApiError::new(StatusCode::BAD_REQUEST, "bad_branch", text)
}

fn damaged(cause: impl std::fmt::Display) -> ApiError {
    let text = format!("the parent's data are damaged, so no branch can be made at this position: {cause}");
    ApiError::new(StatusCode::INTERNAL_SERVER_ERROR, "damaged", text)
}
