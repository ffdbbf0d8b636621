//! The command `lakebase engine admin-schemas`: JSON Schemas of the admin ports' replies.
//!
//! `scripts/admin-replies` turns the output into the operator's models. A field that a released engine does not send needs
//! `#[serde(default)]` or an `Option`, because members keep running while the operator is upgraded.

use std::io::Write;

use schemars::schema_for;
use serde_json::json;

use crate::CommandResult;

pub(crate) fn run() -> CommandResult {
    let schemas = json!({
        "Failure": schema_for!(safekeeper::api::Failure),
        "SafekeeperStatus": schema_for!(safekeeper::api::Status),
        "Fenced": schema_for!(safekeeper::api::Fenced),
        "PageServerStatus": schema_for!(pageserver::api::Status),
        "Moment": schema_for!(pageserver::api::Moment),
        "BranchList": schema_for!(remote_storage::BranchListJson),
        "ComputeStatus": schema_for!(compute::StatusBody),
        "ShipperStatus": schema_for!(shipper::Status),
        "Usage": schema_for!(compute::Usage),
        "Demoted": schema_for!(compute::Demoted),
        "Activity": schema_for!(compute_postgres::Activity),
    });
    Ok(writeln!(std::io::stdout(), "{schemas:#}")?)
}
