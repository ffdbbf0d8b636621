//! `POST /v1/commit-end`: commits the end of a log that is fenced to no writer. The agent and its PostgreSQL take no part.

use std::sync::Arc;

use admin::{ApiError, Unread};
use axum::{Json, Router, extract::State, http::StatusCode, routing::post};
use compute_proposer::{Greeting, LogEndError, commit_log_end};
use identity::Call;
use pgtypes::Term;
use serde::Deserialize;

use crate::config::Config;

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Body {
    term: u64,
}

/// Creates the route. The admin port's limit of connections bounds the elections, each of which ends within seconds.
pub fn route(config: &Config, greeting: Greeting) -> Router {
    Router::new().route("/v1/commit-end", post(commit_end)).with_state(Arc::new((config.clone(), greeting)))
}

async fn commit_end(
    State(shared): State<Arc<(Config, Greeting)>>,
    body: Unread,
) -> Result<Json<serde_json::Value>, ApiError> {
    let (at_start, greeting) = &*shared;
    let body: Body = body.authorized(Call::Grant, greeting.log).await?;
    if body.term == 0 {
        return Err(ApiError::bad_request("term: must be above 0"));
    }
    // Safekeepers may have been replaced since the agent's start.
    let present = at_start.file.as_deref().map(Config::load).transpose();
    let present = present.map_err(|error| ApiError::unavailable(error.to_string()))?;
    let members = present.as_ref().unwrap_or(at_start).members();
    match commit_log_end(greeting.clone(), Term(body.term), members).await {
        Ok(end) => {
            tracing::info!(term = body.term, %end, "the end of the fenced log is committed");
            Ok(Json(serde_json::json!({"commit_lsn": end.to_string()})))
        }
        Err(error @ LogEndError::Fenced) => Err(ApiError::new(StatusCode::CONFLICT, "fenced", error.to_string())),
        Err(error) => Err(ApiError::unavailable(error.to_string())),
    }
}
