//! The admin HTTP routes of the agent.

use std::{sync::Arc, thread};

use admin::{ApiError, Unread};
use axum::{
    Extension, Json, Router,
    extract::{Query, RawQuery, State},
    http::{StatusCode, Uri},
    response::{IntoResponse, Response},
    routing::{get, post, put},
};
use compute_postgres::{Activity, ActivityReader};
use consensus::{Grant, LogEnd};
use driver::oneshot;
use identity::{Call, Caller};
use pgtypes::{Attempt, Ballot, LogId, Lsn, Term};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    shard_map::{ShardMap, ShardMapRefused},
    status::{self, Status},
    usage::{self, Usage, UsageQuery},
};

/// Why the agent refuses a grant.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum GrantRefused {
    /// The grant is for another writer.
    #[error("the grant is for writer {granted}, this is writer {own}")]
    OtherWriter { granted: String, own: String },
    /// A higher term was granted before.
    #[error("term {granted} was granted after term {known}: grants never go back")]
    StaleTerm { granted: u64, known: u64 },
    /// The term has ended for this writer: another one has a later term.
    #[error("term {granted} is over: the log belongs to another writer; grant a higher term")]
    Fenced { granted: u64 },
    /// The grant could not be saved.
    #[error("the grant cannot be written down: {0}")]
    NotKept(String),
    /// The agent is stopping.
    #[error("the agent is stopping")]
    Stopping,
}

impl GrantRefused {
    fn code(&self) -> (StatusCode, &'static str) {
        match self {
            GrantRefused::OtherWriter { .. } => (StatusCode::CONFLICT, "other_writer"),
            GrantRefused::StaleTerm { .. } => (StatusCode::CONFLICT, "stale_term"),
            GrantRefused::Fenced { .. } => (StatusCode::CONFLICT, "fenced"),
            GrantRefused::NotKept(_) => (StatusCode::INTERNAL_SERVER_ERROR, "not_kept"),
            GrantRefused::Stopping => (StatusCode::SERVICE_UNAVAILABLE, "stopping"),
        }
    }
}

impl ShardMapRefused {
    fn code(&self) -> (StatusCode, &'static str) {
        match self {
            ShardMapRefused::NoPageService => (StatusCode::CONFLICT, "no_page_service"),
            ShardMapRefused::Invalid(_) => (StatusCode::BAD_REQUEST, "bad_request"),
            ShardMapRefused::StaleVersion { .. } => (StatusCode::CONFLICT, "stale_version"),
            ShardMapRefused::Stopping => (StatusCode::SERVICE_UNAVAILABLE, "stopping"),
        }
    }
}

/// Why the agent refuses a demotion.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum DemoteRefused {
    /// This writer was granted a later term.
    #[error("term {known} was granted to this writer: it is not to end for term {demoted}")]
    StaleTerm { demoted: u64, known: u64 },
    /// The end of the term could not be saved.
    #[error("the end of the grant cannot be written down: {0}")]
    NotKept(String),
}

/// A request to the agent. The number of connections that the server accepts limits how many there are.
pub enum Request {
    /// Take a grant of a term.
    Grant {
        grant: Grant,
        /// Whether all earlier writers have ended and answer no client any more.
        predecessor_ended: bool,
        /// No worse log may be elected.
        least_end: Option<LogEnd>,
        reply: oneshot::Sender<Result<(), GrantRefused>>,
    },
    /// End this writer's term, if it is the given one or an earlier one.
    Demote {
        term: Term,
        /// Whether PostgreSQL is shut down, which keeps its unlogged relations, instead of killed.
        cleanly: bool,
        /// Answered when all processes of this writer's PostgreSQL have ended, with the position that it had committed, if it was
        /// a writer.
        reply: oneshot::Sender<Result<Option<Lsn>, DemoteRefused>>,
    },
    /// Replace the shard map.
    ReplaceShards { map: ShardMap, reply: oneshot::Sender<Result<(), ShardMapRefused>> },
    /// Close the writer's WAL, unless it is closed.
    CloseWal { reply: ClosingReply },
    /// Stop PostgreSQL, and end the agent.
    Stop,
}

/// Answered when the WAL is closed, and that is committed. Dropped if no writer runs.
pub type ClosingReply = oneshot::Sender<Result<(), String>>;

#[derive(Clone)]
struct Shared {
    log: LogId,
    status: Status,
    activity: ActivityReader,
    ask: Arc<dyn Fn(Request) + Send + Sync>,
}

/// Creates all routes. `ask` passes a request to the agent, and must not block.
pub fn routes(log: LogId, status: Status, activity: ActivityReader, ask: Arc<dyn Fn(Request) + Send + Sync>) -> Router {
    Router::new()
        .route("/v1/status", get(show_status))
        .route("/v1/activity", get(show_activity))
        .route("/v1/usage", post(measure_usage))
        .route("/v1/grant", post(take_grant))
        .route("/v1/demote", post(demote))
        .route("/v1/shards", put(replace_shards))
        .route("/v1/stop", post(stop))
        .with_state(Shared { log, status, activity, ask })
}

async fn show_status(
    State(shared): State<Shared>,
    Extension(caller): Extension<Caller>,
) -> Result<Json<serde_json::Value>, ApiError> {
    caller.authorize(Call::ComputeStatus, shared.log)?;
    Ok(Json(shared.status.to_json()))
}

async fn show_activity(
    State(shared): State<Shared>,
    Extension(caller): Extension<Caller>,
    RawQuery(query): RawQuery,
) -> Result<Json<Activity>, ApiError> {
    caller.authorize(Call::ComputeStatus, shared.log)?;
    let is_running = shared.status.fields().state == status::State::Running;
    let area = shared.status.area().filter(|_| is_running);
    let area = area.ok_or_else(|| ApiError::new(StatusCode::CONFLICT, "not_running", "PostgreSQL does not run"))?;
    if query.as_deref() == Some("before_sleep") && shared.status.fields().role == status::Role::Primary {
        caller.authorize(Call::StopCompute, shared.log)?;
        let (reply, answer) = oneshot::channel();
        (shared.ask)(Request::CloseWal { reply });
        let closed = answer.await.unwrap_or_else(|_| Err("PostgreSQL has ended".to_owned()));
        closed.map_err(|error| ApiError::unavailable(format!("close the WAL: {error}")))?;
    }
    let (reply, answer) = oneshot::channel();
    // On a thread: a slow PostgreSQL must not delay the status, by which the operator detects failures.
    let read = move || {
        let _caller_gone = reply.send(shared.activity.read(&area.answers));
    };
    let spawned = thread::Builder::new().name("activity".to_owned()).spawn(read);
    spawned.map_err(|error| ApiError::unavailable(format!("start a thread: {error}")))?;
    let activity = answer.await.map_err(|_| ApiError::unavailable("the agent is stopping"))?;
    activity.map(Json).map_err(|error| ApiError::unavailable(format!("read the activity: {error}")))
}

async fn measure_usage(State(shared): State<Shared>, body: Unread) -> Result<Json<Usage>, ApiError> {
    // Only for the caller that manages the compute: the query decides what stays in the kernel's cache.
    let query: UsageQuery = body.authorized(Call::Grant, shared.log).await?;
    let (reply, answer) = oneshot::channel();
    // On a thread, like the activity: a machine may have thousands of processes.
    let read = move || {
        let _caller_gone = reply.send(usage::measure(&query, shared.status.cache()));
    };
    let spawned = thread::Builder::new().name("usage".to_owned()).spawn(read);
    spawned.map_err(|error| ApiError::unavailable(format!("start a thread: {error}")))?;
    let usage = answer.await.map_err(|_| ApiError::unavailable("the agent is stopping"))?;
    usage.map(Json).map_err(|error| ApiError::unavailable(format!("read the usage: {error}")))
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct GrantBody {
    term: u64,
    writer: String,
    #[serde(default)]
    predecessor_ended: bool,
}

/// In the query, which older agents ignore. They would refuse the whole grant for an unknown field of the body.
#[derive(Debug, Deserialize)]
struct LeastEnd {
    least_term: u64,
    least_attempt: u32,
    least_lsn: String,
}

impl LeastEnd {
    fn parse(uri: &Uri) -> Result<LogEnd, ApiError> {
        let Query(end) = Query::<Self>::try_from_uri(uri).map_err(|e| ApiError::bad_request(e.body_text()))?;
        let lsn = end.least_lsn.parse().map_err(|e| ApiError::bad_request(format!("least_lsn: {e}")))?;
        Ok(LogEnd { ballot: Ballot { term: Term(end.least_term), attempt: Attempt(end.least_attempt) }, lsn })
    }
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct DemoteBody {
    term: u64,
    #[serde(default)]
    cleanly: bool,
}

/// The answer to `POST /v1/demote`.
#[derive(Debug, Serialize, JsonSchema)]
pub struct Demoted {
    ended: bool,
    /// `None` if the compute has not been the writer since it started.
    #[schemars(extend("format" = "lsn"))]
    commit_lsn: Option<String>,
}

async fn take_grant(State(shared): State<Shared>, uri: Uri, body: Unread) -> Result<Response, ApiError> {
    let body: GrantBody = body.authorized(Call::Grant, shared.log).await?;
    let writer = body.writer.parse().map_err(|e| ApiError::bad_request(format!("writer: {e}")))?;
    if body.term == 0 {
        return Err(ApiError::bad_request("term: must be above 0"));
    }
    let grant = Grant { term: Term(body.term), writer };
    let least_end = uri.query().map(|_| LeastEnd::parse(&uri)).transpose()?;
    let (reply, answer) = oneshot::channel();
    (shared.ask)(Request::Grant { grant, predecessor_ended: body.predecessor_ended, least_end, reply });
    match answer.await {
        Ok(Ok(())) => Ok(Json(serde_json::json!({"term": body.term, "writer": body.writer})).into_response()),
        Ok(Err(refused)) => {
            let (status, code) = refused.code();
            Err(ApiError::new(status, code, refused.to_string()))
        }
        Err(_) => Err(ApiError::unavailable("the agent is stopping")),
    }
}

async fn demote(State(shared): State<Shared>, body: Unread) -> Result<Response, ApiError> {
    // A caller that may grant a term may also end it.
    let body: DemoteBody = body.authorized(Call::Grant, shared.log).await?;
    let (reply, answer) = oneshot::channel();
    (shared.ask)(Request::Demote { term: Term(body.term), cleanly: body.cleanly, reply });
    match answer.await {
        Ok(Ok(commit_lsn)) => {
            let commit_lsn = commit_lsn.map(|lsn| lsn.to_string());
            Ok(Json(Demoted { ended: true, commit_lsn }).into_response())
        }
        Ok(Err(refused)) => {
            let (status, code) = match refused {
                DemoteRefused::StaleTerm { .. } => (StatusCode::CONFLICT, "stale_term"),
                DemoteRefused::NotKept(_) => (StatusCode::INTERNAL_SERVER_ERROR, "not_kept"),
            };
            Err(ApiError::new(status, code, refused.to_string()))
        }
        Err(_) => Err(ApiError::unavailable("the agent is stopping")),
    }
}

async fn replace_shards(State(shared): State<Shared>, body: Unread) -> Result<Response, ApiError> {
    let map: ShardMap = body.authorized(Call::ReplaceShards, shared.log).await?;
    let shown = serde_json::json!(map);
    let (reply, answer) = oneshot::channel();
    (shared.ask)(Request::ReplaceShards { map, reply });
    match answer.await {
        Ok(Ok(())) => Ok(Json(shown).into_response()),
        Ok(Err(refused)) => {
            let (status, code) = refused.code();
            Err(ApiError::new(status, code, refused.to_string()))
        }
        Err(_) => Err(ApiError::unavailable("the agent is stopping")),
    }
}

async fn stop(State(shared): State<Shared>, Extension(caller): Extension<Caller>) -> Result<Response, ApiError> {
    caller.authorize(Call::StopCompute, shared.log)?;
    (shared.ask)(Request::Stop);
    Ok((StatusCode::ACCEPTED, Json(serde_json::json!({"state": "stopping"}))).into_response())
}
