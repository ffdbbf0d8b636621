//! Routes of the admin port. They run on the HTTP thread and send their requests to the core.

use std::{collections::BTreeMap, rc::Rc, sync::Arc};

use admin::{ApiError, Unread};
use axum::{
    Extension, Json, Router,
    extract::{Query, State},
    http::StatusCode,
    routing::{get, post},
};
use identity::{Call, Caller};
use layers::{LayerKind, Limits};
use remote_storage::{BranchUuid, ShardMapJson};

use crate::{
    api::{Compacted, Frozen, Layer, LayerDump, Moment, ShardMapStep, Status},
    borrowing,
    compaction::CompactionOutcome,
    moment::Wanted,
    owner::Owner,
    process::{Process, Unavailable},
};

/// Most rounds of one `POST /v1/compact`, far more than any shard needs.
const ROUNDS_MAX: u32 = 1000;

type Shared = State<Arc<Process>>;
type Answer<T> = Result<Json<T>, ApiError>;

/// Creates the routes of the admin port.
pub fn router(process: Arc<Process>) -> Router {
    Router::new()
        .route("/v1/status", get(status))
        .route("/v1/layers", get(layers))
        .route("/v1/moment", get(moment))
        .route("/v1/freeze", post(freeze))
        .route("/v1/compact", post(compact))
        .route("/v1/shard-map", post(shard_map))
        .merge(crate::branch_routes::router())
        .with_state(process)
}

impl From<Unavailable> for ApiError {
    fn from(unavailable: Unavailable) -> Self {
        ApiError::unavailable(unavailable.to_string())
    }
}

async fn status(State(process): Shared, Extension(caller): Extension<Caller>) -> Answer<Status> {
    caller.authorize(Call::PageServerStatus, process.log())?;
    let status = process
        .ask(|owner, answer| {
            // Sending the answer fails only if the HTTP request was cancelled, here and in the routes below.
            let _ = answer.send(owner.status());
        })
        .await?;
    Ok(Json(status))
}

async fn layers(State(process): Shared, Extension(caller): Extension<Caller>) -> Answer<LayerDump> {
    caller.authorize(Call::PageServerStatus, process.log())?;
    let dump = process
        .ask(|owner, answer| {
            let _ = answer.send(owner.dump_layers());
        })
        .await?;
    Ok(Json(dump))
}

async fn moment(
    State(process): Shared,
    Extension(caller): Extension<Caller>,
    Query(parameters): Query<Vec<(String, String)>>,
) -> Answer<Moment> {
    caller.authorize(Call::PageServerStatus, process.log())?;
    let wanted = Wanted::parse(&parameters)?;
    let result = process
        .ask(move |owner, answer| {
            let owner = owner.clone();
            driver::spawn(async move {
                let _ = answer.send(owner.moment(wanted).await);
            });
        })
        .await?;
    Ok(Json(result?))
}

async fn freeze(State(process): Shared, Extension(caller): Extension<Caller>) -> Answer<Frozen> {
    caller.authorize(Call::TendLayers, process.log())?;
    let durable_lsn = process
        .ask(|owner, answer| {
            let owner = owner.clone();
            driver::spawn(async move {
                if let Some(durable) = owner.flush().await {
                    let _ = answer.send(durable);
                }
            });
        })
        .await?;
    Ok(Json(Frozen { durable_lsn }))
}

async fn compact(State(process): Shared, Extension(caller): Extension<Caller>) -> Answer<Compacted> {
    caller.authorize(Call::TendLayers, process.log())?;
    let result = process
        .ask(|owner, answer| {
            let owner = owner.clone();
            driver::spawn(async move {
                let _ = answer.send(compact_all(&owner).await);
            });
        })
        .await?;
    match result {
        Ok(rounds) => Ok(Json(Compacted { rounds })),
        Err(text) => Err(ApiError::new(StatusCode::INTERNAL_SERVER_ERROR, "compaction", text)),
    }
}

async fn shard_map(State(process): Shared, request: Unread) -> Answer<ShardMapJson> {
    let step: ShardMapStep = request.authorized(Call::TendLayers, process.log()).await?;
    let result = process
        .ask(|owner, answer| {
            let owner = owner.clone();
            driver::spawn(async move {
                let _ = answer.send(owner.storage.take_step(step).await);
            });
        })
        .await?;
    Ok(Json(ShardMapJson::from(&result?)))
}

/// Compacts until nothing is left to do, then removes orphans. This does more than the background task, because its limits are
/// lower.
async fn compact_all(owner: &Rc<Owner>) -> Result<u32, String> {
    let eager = Limits { level0_max: 1, band_bytes_min: 0, bands_max: 1, index_bytes_max: 0, ..Limits::DEFAULT };
    for round in 0..ROUNDS_MAX {
        match owner.compact_once(&eager).await {
            Ok(CompactionOutcome::Compacted) => driver::yield_now().await,
            Ok(CompactionOutcome::Nothing) => {
                owner.storage.sweep().await;
                owner.count_branches().await;
                return Ok(round);
            }
            Ok(CompactionOutcome::Stopping) => return Ok(round),
            Err(error) => return Err(error.to_string()),
        }
    }
    Ok(ROUNDS_MAX)
}

impl Owner {
    /// The shard's status for the admin port.
    pub fn status(&self) -> Status {
        let config = &self.process.config;
        let state = self.state.borrow();
        let count = |wanted: fn(&layers::LayerDescription) -> bool| state.map().layers().filter(|l| wanted(l)).count();
        let (faults, first_faults) = self.faults.seen();
        let file_bytes: BTreeMap<_, _> = state.map().layers().map(|layer| (layer.id, layer.file_bytes)).collect();
        let machine = self.storage.machine();
        Status {
            cluster: config.cluster,
            branch: config.branch,
            shard: config.shard,
            generation: config.generation,
            begin: config.begin,
            end: config.end,
            version: env!("CARGO_PKG_VERSION").to_owned(),
            driver: self.process.driver.as_str().to_owned(),
            pages_port: self.process.pages_port,
            horizon_lsn: state.map().horizon(),
            erased_lsn: self.history.erased(),
            durable_lsn: self.storage.durable(),
            ingested_lsn: self.positions.ingested(),
            commit_lsn: self.positions.commit_lsn(),
            lag_bytes: self.positions.commit_lsn().bytes_since(self.positions.ingested()),
            term: self.positions.term().0,
            source: self.source.name(),
            source_error: self.source.last_error(),
            image_layers: count(|layer| layer.kind == LayerKind::Image),
            level0_layers: count(|layer| layer.kind == LayerKind::Delta && layer.level == 0),
            level1_layers: count(|layer| layer.kind == LayerKind::Delta && layer.level > 0),
            layer_bytes: file_bytes.values().sum(),
            index_bytes_needed: self.history.figures().index_bytes,
            index_bytes_max: state.indexes().bytes_max(),
            history_bytes: self.history.figures().bytes,
            history_begins_ms: self.history.figures().begins_ms,
            history_period_ms: u64::try_from(self.process.config.retention.history.as_millis()).unwrap_or(u64::MAX),
            local_layers: self.files.local_count(),
            local_bytes: self.files.local_bytes(),
            open_bytes: state.open().bytes(),
            frozen_layers: state.frozen().len(),
            waiting_layers: self.uploads.count(),
            backlog_bytes: self.backlog_bytes(),
            copied_blocks: state.copies().block_count(),
            lost_layers: self.files.lost().into_iter().map(|(layer, cause)| (layer.to_string(), cause)).collect(),
            faults,
            first_faults,
            troubles: self.troubles.all(),
            storage_trouble: self.storage_trouble(),
            has_conditional_writes: self.has_conditional_writes.get(),
            standing: self.standing().into(),
            shard_map: machine.shard_map().map(ShardMapJson::from),
            branch_list_version: machine.branch_list().map_or(0, |list| list.version),
            main_branch: machine.branch_list().map(|list| BranchUuid(list.main)),
            is_ready: machine.durable().is_some() && self.warm_up.cold_bytes() == Some(0) && !self.files.has_lost(),
            cold_bytes: self.warm_up.cold_bytes().unwrap_or(0),
            borrowed_bytes: self.borrowing.bytes(),
            borrowing_trouble: self.troubles.message(borrowing::TROUBLE),
            readers: self.process.metrics.connections.get().unsigned_abs(),
            busy_permille: self.load.borrow().busy_permille(),
        }
    }

    /// The layers for `GET /v1/layers`.
    pub fn dump_layers(&self) -> LayerDump {
        let state = self.state.borrow();
        let mut layers: Vec<_> = state.map().layers().copied().collect();
        layers.sort_by_key(|layer| (layer.lsns, layer.keys.begin));
        LayerDump {
            horizon_lsn: state.map().horizon(),
            durable_lsn: self.storage.durable(),
            layers: layers.iter().map(|layer| Layer::new(layer, self.files.whereabouts(layer.id))).collect(),
        }
    }
}
