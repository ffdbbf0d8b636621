//! The command `lakebase inspect`.

use layers::ShardId;
use pageserver::api::{Layer, LayerDump};
use pgtypes::{BranchId, ClusterId, LogId};
use remote_storage::{RemoteStorage, ShardMapJson, ShardStore, block_on};

use crate::{
    CommandResult, LogArguments,
    http::{Client, TlsArguments},
    store,
};

#[derive(clap::Subcommand)]
pub(crate) enum Command {
    /// Print the layers of a shard: as its page server has them, or as object storage has them
    #[command(group = clap::ArgGroup::new("source").required(true).args(["pageserver", "object_storage"]))]
    Layers(LayersArguments),
    /// Print what object storage says about a lakebase, in the JSON of `cluster.json`
    Lakebase {
        #[command(flatten)]
        lakebase: LakebaseArguments,
        /// UUID of the branch to describe; without it, the main branch
        #[arg(long, value_name = "UUID")]
        branch: Option<BranchId>,
    },
    /// Print the branches of a lakebase, and the bytes that each one holds alone, as JSON
    Branches(LakebaseArguments),
    /// Print who owns the shards of a lakebase in object storage, and what was written there last, as JSON
    Shards(ShardsArguments),
    /// Print which shards serve, and which join or leave in a split or merge, as JSON
    ShardMap(ShardsArguments),
}

#[derive(clap::Args)]
pub(crate) struct LakebaseArguments {
    /// Object storage of the lakebase, as in `lakebase import`
    #[arg(long, value_name = "URL")]
    object_storage: String,
    /// UUID of the lakebase
    #[arg(long, value_name = "UUID")]
    cluster: ClusterId,
}

#[derive(clap::Args)]
pub(crate) struct ShardsArguments {
    /// Object storage of the lakebase, as in `lakebase import`
    #[arg(long, value_name = "URL")]
    object_storage: String,
    #[command(flatten)]
    log: LogArguments,
}

/// What object storage says about a shard.
#[derive(serde::Serialize)]
struct StoredShard {
    shard: u32,
    /// The highest claimed generation; 0 before the first page server.
    generation: u64,
    /// The newest layer in the newest manifest.
    newest_layer: Option<String>,
    durable_lsn: String,
}

#[derive(clap::Args)]
pub(crate) struct LayersArguments {
    /// Admin URL of its page server
    #[arg(long, value_name = "URL")]
    pageserver: Option<String>,
    /// Object storage of the lakebase: its newest manifest is read
    #[arg(long, value_name = "URL", requires_all = ["cluster", "branch", "shard"])]
    object_storage: Option<String>,
    /// UUID of the lakebase
    #[arg(long, value_name = "UUID")]
    cluster: Option<ClusterId>,
    /// UUID of its branch
    #[arg(long, value_name = "UUID")]
    branch: Option<BranchId>,
    /// Number of the shard
    #[arg(long, value_name = "N")]
    shard: Option<u32>,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    tls: TlsArguments,
}

pub(crate) fn run(command: &Command) -> CommandResult {
    let arguments = match command {
        Command::Layers(arguments) => arguments,
        Command::Branches(LakebaseArguments { object_storage, cluster }) => {
            println!("{}", serde_json::to_string_pretty(&store::read_branches(object_storage, *cluster)?)?);
            return Ok(());
        }
        Command::Lakebase { lakebase: LakebaseArguments { object_storage, cluster }, branch } => {
            let description = store::read_description(object_storage, *cluster, *branch, store::OF_OPERATOR)?;
            println!("{}", serde_json::to_string_pretty(&description)?);
            return Ok(());
        }
        Command::ShardMap(arguments) => {
            let (_, map) = store::read_with_map(&arguments.object_storage, arguments.log, store::OF_OPERATOR)?;
            println!("{}", serde_json::to_string_pretty(&ShardMapJson::from(&map))?);
            return Ok(());
        }
        Command::Shards(arguments) => {
            println!("{}", serde_json::to_string_pretty(&stored_shards(arguments)?)?);
            return Ok(());
        }
    };
    let dump = dump(arguments)?;
    if arguments.json {
        println!("{}", serde_json::to_string_pretty(&dump)?);
    } else {
        print!("{}", text(&dump));
    }
    Ok(())
}

fn stored_shards(arguments: &ShardsArguments) -> Result<Vec<StoredShard>, Box<dyn std::error::Error>> {
    let ShardsArguments { object_storage: url, log } = arguments;
    let description = store::read_cluster(url, *log, store::OF_USER)?;
    let storage = RemoteStorage::open(url)?;
    let log = LogId { cluster: log.cluster, branch: log.branch };
    let mut found = Vec::new();
    for range in &description.shards {
        let store = ShardStore::new(storage.clone(), log, ShardId(range.shard));
        let claim = block_on(store.newest_claim())?;
        let manifest = block_on(store.newest_manifest())?
            .ok_or_else(|| format!("{url}: shard {} of {log} has no manifest there", range.shard))?;
        // Heirs have higher numbers than their parents, so an inherited layer is never the newest beside one of the shard's own.
        let newest = manifest.layers.iter().map(|layer| layer.id).max_by_key(|id| (id.branch == log.branch, *id));
        found.push(StoredShard {
            shard: range.shard,
            generation: claim.unwrap_or_default().0,
            newest_layer: newest.map(|id| id.to_string()),
            durable_lsn: manifest.through.record_end.to_string(),
        });
    }
    Ok(found)
}

fn dump(arguments: &LayersArguments) -> Result<LayerDump, Box<dyn std::error::Error>> {
    if let Some(url) = &arguments.pageserver {
        return Ok(Client::new(&arguments.tls)?.get(url, "/v1/layers")?);
    }
    let LayersArguments {
        object_storage: Some(url),
        cluster: Some(cluster),
        branch: Some(branch),
        shard: Some(shard),
        ..
    } = arguments
    else {
        return Err("which shard? Give --pageserver, or --object-storage with --cluster, --branch and --shard".into());
    };
    let log = LogId { cluster: *cluster, branch: *branch };
    let store = ShardStore::new(RemoteStorage::open(url)?, log, ShardId(*shard));
    let manifest = block_on(store.newest_manifest())?
        .ok_or_else(|| format!("{url}: shard {shard} of {log} has no manifest there"))?;
    let mut layers = manifest.layers;
    layers.sort_by_key(|layer| (layer.lsns.through, layer.lsns.after, layer.keys.begin));
    Ok(LayerDump {
        horizon_lsn: manifest.horizon,
        durable_lsn: manifest.through.record_end,
        layers: layers.iter().map(|layer| Layer::new(layer, (false, true))).collect(),
    })
}

/// Formats one line per layer, and a total for each kind.
fn text(dump: &LayerDump) -> String {
    use std::fmt::Write;
    let mut text = String::new();
    // Writing to a string cannot fail.
    let _ = writeln!(text, "readable from {} on, in object storage up to {}", dump.horizon_lsn, dump.durable_lsn);
    let _ = writeln!(
        text,
        "{:<42} {:>5} {:>5} {:>13} {:>13} {:>12} {:>10} {:>5}  first key to last",
        "layer", "kind", "level", "after", "through", "bytes", "values", "chain"
    );
    for layer in &dump.layers {
        let place = match (layer.is_local, layer.is_uploaded) {
            (_, false) => "  not uploaded",
            (true, true) => "  local copy",
            (false, true) => "",
        };
        let _ = writeln!(
            text,
            "{:<42} {:>5} {:>5} {:>13} {:>13} {:>12} {:>10} {:>5}  {}..{}{place}",
            layer.id,
            layer.kind,
            layer.level,
            layer.after.to_string(),
            layer.through.to_string(),
            layer.bytes,
            layer.values,
            layer.chain_max,
            // Print only the first four bytes of a key, its position in the hash space. `--json` prints the whole key.
            layer.begin.get(..8).unwrap_or(&layer.begin),
            layer.end.get(..8).unwrap_or(&layer.end),
        );
    }
    for (name, kind, level) in [("image", "image", 1), ("level 0", "delta", 0), ("level 1", "delta", 1)] {
        let of_kind = dump.layers.iter().filter(|layer| layer.kind == kind && layer.level == level);
        let (count, bytes) = of_kind.fold((0, 0), |(count, bytes), layer| (count + 1, bytes + layer.bytes));
        let _ = writeln!(text, "{name}: {count} layers, {bytes} bytes");
    }
    text
}

#[cfg(test)]
mod tests {
    use pgtypes::Lsn;

    use super::*;

    #[test]
    fn layers_have_a_line_and_kinds_a_total() {
        let layer = |kind: &str, level, bytes| Layer {
            id: "00000000/0000000000000001-0000000000000002".to_owned(),
            branch: None,
            kind: kind.to_owned(),
            level,
            begin: "00".repeat(22),
            end: "ff".repeat(22),
            after: Lsn(0x10),
            through: Lsn(0x20),
            bytes,
            values: 3,
            chain_max: 1,
            is_local: true,
            is_uploaded: level == 1,
        };
        let layers = vec![layer("image", 1, 100), layer("delta", 0, 20), layer("delta", 1, 3), layer("delta", 1, 4)];
        let text = text(&LayerDump { horizon_lsn: Lsn(0x10), durable_lsn: Lsn(0x20), layers });
        for line in ["image: 1 layers, 100 bytes", "level 0: 1 layers, 20 bytes", "level 1: 2 layers, 7 bytes"] {
            assert!(text.contains(line), "{text}");
        }
        assert_eq!(9, text.lines().count());
        assert_eq!(1, text.matches("not uploaded").count());
    }
}
