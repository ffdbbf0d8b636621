//! Serves `GET /metrics/postgres`, with a thread of its own for the queries.
//!
//! The path is apart from `/metrics`, so that a slow PostgreSQL costs neither the agent's metrics nor its probes. The agent never
//! waits for this thread: a query ends with PostgreSQL, like that of any client.

use std::{
    io,
    sync::mpsc::{SyncSender, sync_channel},
    thread,
    time::{Duration, Instant},
};

use admin::ApiError;
use axum::{Router, extract, http::header, response::IntoResponse, routing::get};
use compute_postgres::SqlMetrics;
use driver::oneshot;

use crate::{
    config::Config,
    status::{State, Status},
};

/// The user's queries, beside the configuration file. Not in it, because an older engine would refuse that file.
const FILE: &str = "postgres-metrics.toml";
/// An answer is given again for this long. The port needs no login, so callers must not decide how much SQL runs.
const REUSE: Duration = Duration::from_secs(1);
/// Requests that wait for the thread; further ones get a 503. Most of the server's 64 connections stay free for probes.
const WAITING_MAX: usize = 8;
const TEXT_FORMAT: &str = "text/plain; version=0.0.4; charset=utf-8";

type Requests = SyncSender<oneshot::Sender<String>>;

/// Starts the thread, which ends when the route is dropped.
pub fn route(config: &Config, status: Status) -> io::Result<Router> {
    let file = config.file.as_ref().map(|file| file.with_file_name(FILE));
    let mut metrics = SqlMetrics::new(config.socket(), config.postgres.replication_role.clone(), file);
    let (requests, received): (Requests, _) = sync_channel(WAITING_MAX);
    thread::Builder::new().name("postgres-metrics".to_owned()).spawn(move || {
        let mut last: Option<(Instant, String)> = None;
        for reply in received {
            let state = status.fields().state;
            let text = match (state, &last) {
                (State::Running, Some((at, text))) if at.elapsed() < REUSE => text.clone(),
                (State::Running, _) => {
                    let text = metrics.scrape();
                    last = Some((Instant::now(), text.clone()));
                    text
                }
                // A spare is not down: it is meant to run no PostgreSQL.
                (State::WaitingForGrant, _) => String::new(),
                _ => "# TYPE pg_up gauge\npg_up 0\n".to_owned(),
            };
            let _caller_gone = reply.send(text);
        }
    })?;
    Ok(Router::new().route("/metrics/postgres", get(show)).with_state(requests))
}

async fn show(extract::State(requests): extract::State<Requests>) -> Result<impl IntoResponse, ApiError> {
    let (reply, answer) = oneshot::channel();
    requests.try_send(reply).map_err(|_| ApiError::unavailable("too many scrapes wait for PostgreSQL"))?;
    let text = answer.await.map_err(|_| ApiError::unavailable("the agent is stopping"))?;
    Ok(([(header::CONTENT_TYPE, TEXT_FORMAT)], text))
}
