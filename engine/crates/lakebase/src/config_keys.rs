//! The command `lakebase config-keys`: what a program that writes the members' configuration files must know of the engine.
//!
//! `scripts/reference` turns the output into `docs/reference/configuration.md` and the operator's `api/engine_config.py`.

use std::io::Write;

use compute_postgres::{session_settings, settings};
use member_files::keys;
use pgtypes::PgMajor;
use serde_json::json;

use crate::CommandResult;

pub(crate) fn run() -> CommandResult {
    let description = json!({
        "keys": {
            "compute": keys::<compute::Config>(),
            "pageserver": keys::<pageserver::Config>(),
            "safekeeper": keys::<safekeeper::config::Config>(),
            "shipper": keys::<shipper::Config>(),
        },
        "refused_settings": {
            "fixed": ([settings::FIXED_SETTINGS, settings::FIXED_SINCE_18].concat()),
            "owned": settings::OWNED_SETTINGS,
            "empty": settings::EMPTY_SETTINGS,
            "values": settings::REFUSED_VALUES,
        },
        "session_settings": {
            "any_session": session_settings::ANY_SESSION,
            "own_statements": session_settings::OWN_STATEMENTS,
            "as_superuser": session_settings::AS_SUPERUSER,
            "not_logged": session_settings::NOT_LOGGED,
        },
        "constants": {
            "postgres_major": PgMajor::default().number(),
            "oldest_minors": PgMajor::ALL.map(|major| (major.number(), postgres_check::tested_minors(major)[0])),
            "compute_cache_bytes_min": compute::CACHE_BYTES_MIN,
            "durable_lag_bytes_default": compute::BackpressureConfig::default().durable_lag_bytes,
            "lag_limits_in_wal_room": compute_cache::LIMITS_IN_ROOM,
            "safekeeper_reserved_bytes": safekeeper::config::DiskConfig::default().reserved_bytes(),
        },
    });
    Ok(writeln!(std::io::stdout(), "{description:#}")?)
}
