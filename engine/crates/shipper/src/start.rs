//! Starts a shipper from its configuration, and serves its ports.

use std::{error::Error, pin::pin, rc::Rc, sync::Arc, thread, time::Duration};

use admin::ApiError;
use axum::{
    Extension, Json, Router,
    extract::State,
    routing::{get, post},
};
use driver::{Event, Signals};
use futures_util::future::{Either, select};
use identity::{Call, Caller, Role, Tls};
use prometheus_client::registry::Registry;
use remote_storage::{RemoteStorage, RetryPolicies, RetryPolicy};

use crate::{
    config::Config,
    metrics::Metrics,
    process::Process,
    promise, safekeepers,
    ship::ship,
    status::{LeaseQuestion, Lent, Phase, Status},
};

/// How often the gauges are updated.
const SHOW_INTERVAL: Duration = Duration::from_millis(500);

/// Runs a shipper until SIGTERM or SIGINT. It has nothing to save, and does not wait for an object that is on its way.
///
/// # Errors
/// A certificate, a port or the URL cannot be used. A store or a safekeeper that is away is no error.
pub fn run(config: Config) -> Result<(), Box<dyn Error>> {
    let tls = config.tls_files()?.map(Tls::load).transpose()?;
    match &tls {
        Some(tls) => tls.check_own(Role::Follower, config.log())?,
        None => tracing::warn!("TLS is off: the shipper does not check whose WAL it ships"),
    }
    let storage = RemoteStorage::open_backups_with(&config.backups, retry_policies())?;
    let mut registry = Registry::default();
    let process = Arc::new(Process::new(config, tls, storage, Metrics::register(&mut registry)));
    driver::probe()?;
    driver::run_core(serve(process, registry))?
}

/// Calls give up early, since the next round tries again: so a failure soon shows in the status, and no long pause follows an outage.
fn retry_policies() -> RetryPolicies {
    let transfer = RetryPolicy { budget: Duration::from_secs(1), ..RetryPolicies::default().transfer };
    let small = RetryPolicy { attempt_timeout: Duration::from_secs(5), ..transfer };
    RetryPolicies { read: small, write: small, transfer }
}

async fn serve(process: Arc<Process>, registry: Registry) -> Result<(), Box<dyn Error>> {
    let mut signals = Signals::catch(&[libc::SIGTERM, libc::SIGINT])?;
    let (listen, started) = (&process.config.listen, driver::now());
    let figures = admin::serve_metrics(&listen.metrics, registry)?;
    let routes =
        Router::new().route("/v1/status", get(status)).route("/v1/lease", post(lend)).with_state(process.clone());
    let admin = admin::serve(&listen.admin, process.tls.clone(), routes)?;
    let reported = Rc::new(Event::new());
    let watch = |safekeeper| driver::spawn(safekeepers::watch(process.clone(), safekeeper, reported.clone()));
    (0..process.config.safekeepers.len()).map(watch).for_each(drop);
    driver::spawn(safekeepers::fetch(process.clone(), reported));
    let shipping = thread::Builder::new().name("ship".to_owned()).spawn({
        let process = process.clone();
        move || ship(&process)
    })?;
    tracing::info!(admin = %admin.address(), metrics = %figures.address(), "shipper is ready");
    let shown = async {
        loop {
            let (has_ended, status) = (shipping.is_finished(), process.status());
            // After a seal the process stays, so that its status tells the operator.
            if has_ended && status.state != Phase::Sealed {
                return;
            }
            process.metrics.show(&status, driver::now().since(started).as_millis() as u64);
            driver::sleep(SHOW_INTERVAL).await;
        }
    };
    match select(pin!(signals.wait()), pin!(shown)).await {
        Either::Left((caught, _)) => tracing::info!(signals = ?caught?, "stopped"),
        Either::Right(_) => return Err("the thread that ships has failed".into()),
    }
    Ok(())
}

async fn status(
    State(process): State<Arc<Process>>,
    Extension(caller): Extension<Caller>,
) -> Result<Json<Status>, ApiError> {
    caller.authorize(Call::SafekeeperStatus, process.config.log())?;
    Ok(Json(process.status()))
}

async fn lend(
    State(process): State<Arc<Process>>,
    Extension(caller): Extension<Caller>,
    Json(question): Json<LeaseQuestion>,
) -> Result<Json<Lent>, ApiError> {
    caller.authorize(Call::Propose, process.config.log())?;
    if question.branch != process.config.branch {
        return Err(ApiError::conflict("other_log", format!("this shipper has branch {}", process.config.branch)));
    }
    let limit_ms = promise::checked(question.limit_ms).map_err(ApiError::bad_request)?;
    let left = process.state().lender.lend(limit_ms, driver::now());
    let status = process.status();
    let sealed = status.sealed_by.map(|by| format!("the standby {by} has taken over"));
    Ok(Json(Lent { left_ms: left.as_millis() as u64, trouble: sealed.or(status.trouble) }))
}
