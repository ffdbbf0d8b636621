//! The hidden command `lakebase check-store`, which `lakebase drill` runs beside a page server.
//!
//! It times small writes and reads, and asks whether the store honours conditional writes. Prints JSON.

use std::time::Instant;

use remote_storage::{RemoteStorage, StorageError, block_on};

use crate::CommandResult;

const OBJECTS: usize = 20;
/// One page, so that the times are those of the store's latency and not of its bandwidth.
const OBJECT_BYTES: usize = 8192;

#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// Where to write objects, which get random names and are deleted again
    #[arg(long, value_name = "URL")]
    object_storage: String,
}

#[derive(serde::Serialize)]
struct Findings {
    conditional_writes: bool,
    write_seconds: Vec<f64>,
    read_seconds: Vec<f64>,
}

pub(crate) fn run(arguments: &Arguments) -> CommandResult {
    let storage = RemoteStorage::open(&arguments.object_storage)?;
    let name = format!("check-{}", uuid::Uuid::new_v4());
    let keys: Vec<String> = (0..OBJECTS).map(|number| format!("{name}-{number}")).collect();
    let findings = block_on(check(&storage, &keys));
    let deleted = block_on(storage.delete(keys));
    let findings = findings?;
    deleted?;
    println!("{}", serde_json::to_string(&findings)?);
    Ok(())
}

async fn check(storage: &RemoteStorage, timed: &[String]) -> Result<Findings, StorageError> {
    // This call comes first, because it also opens the connection.
    let conditional_writes = storage.honours_conditions("").await?;
    let mut findings = Findings { conditional_writes, write_seconds: Vec::new(), read_seconds: Vec::new() };
    for key in timed {
        let begun = Instant::now();
        storage.put_new(key, vec![0_u8; OBJECT_BYTES]).await?;
        findings.write_seconds.push(begun.elapsed().as_secs_f64());
        let begun = Instant::now();
        storage.get(key).await?;
        findings.read_seconds.push(begun.elapsed().as_secs_f64());
    }
    Ok(findings)
}
