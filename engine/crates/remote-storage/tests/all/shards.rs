//! Tests of shards, the archive and `cluster.json`: who may write what, and that nothing is removed that is still needed.

use std::{
    collections::BTreeSet,
    fs,
    sync::{
        Barrier,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    thread,
    time::Duration,
};

use layers::{Edit, LayerId, Manifest, ManifestError, ShardGeneration, ShardId};
use pgtypes::{BranchId, FrameSummary, LogId, Lsn, PgTimeline, SystemId};
use remote_storage::{
    ARCHIVE_SEGMENT_BYTES, ArchiveError, BranchLists, ClaimNonce, ClusterDescription, ClusterError, Faults,
    ManifestVersion, RemoteStorage, Removal, RemovalError, RemovedObjects, SegmentDigest, ShardError, ShardOwner,
    ShardRange, ShardStore, StorageError, WalArchive, block_on, remove_lakebase,
};
use shardstore::{Branch, BranchStep, Change, ShardMachine, Start};

use crate::support::{self, LOG, SHARD, Scratch, faulty, impatient, layer_id, manifest, stores};

fn shard(url: &str) -> ShardStore {
    ShardStore::new(RemoteStorage::open(url).unwrap(), LOG, SHARD)
}

fn claim(store: &ShardStore, generation: u64) -> Result<ShardOwner, ShardError> {
    block_on(store.claim(ShardGeneration(generation)))
}

fn put_layer(owner: &ShardOwner, scratch: &Scratch, id: LayerId, bytes: &str) -> Result<(), ShardError> {
    let file = scratch.path().join(format!("layer-{}-{}", id.generation.0, id.number));
    fs::write(&file, bytes).unwrap();
    block_on(owner.put_layer(id, &file))
}

#[test]
fn generation_is_claimed_once_and_only_upwards() {
    let (_scratch, urls) = stores();
    for url in urls {
        let store = shard(&url);
        assert_eq!(None, block_on(store.newest_claim()).unwrap());
        assert!(claim(&store, 4).is_ok());
        for (generation, newest) in [(4, 4), (3, 4), (0, 4)] {
            match claim(&store, generation).unwrap_err() {
                ShardError::NotOwner { newest: found, .. } => assert_eq!(ShardGeneration(newest), found),
                other => panic!("{other}"),
            }
        }
        assert!(claim(&store, 5).is_ok());
        assert_eq!(Some(ShardGeneration(5)), block_on(store.newest_claim()).unwrap());
    }
}

/// Regression: each wake of sleeping storage left a claim, and each manifest listed them all.
#[test]
fn old_claims_are_removed_and_stay_refused() {
    let (_scratch, urls) = stores();
    for url in urls {
        let store = shard(&url);
        for generation in 0..20 {
            assert!(claim(&store, generation).is_ok());
        }

        let objects = block_on(RemoteStorage::open(&url).unwrap().list(&LOG.to_string())).unwrap();
        let mut left: Vec<_> = objects
            .iter()
            .map(|object| u64::from_str_radix(object.key.rsplit('/').next().unwrap(), 16).unwrap())
            .collect();
        left.sort_unstable();
        assert_eq!([0].into_iter().chain(4..20).collect::<Vec<_>>(), left);
        assert!(matches!(claim(&store, 2), Err(ShardError::NotOwner { newest: ShardGeneration(19), .. })));
    }
}

/// A page server that restarts with its disk continues, unless a newer owner has claimed the shard or the disk is another one. A
/// manifest that its earlier run sends late must not be overwritten.
#[test]
fn restarted_owner_continues_with_its_claim() {
    const NONCE: ClaimNonce = ClaimNonce(0xABC);
    let (_scratch, urls) = stores();
    for url in urls {
        let store = shard(&url);
        let again = |generation, nonce| block_on(store.claim_again(ShardGeneration(generation), nonce));
        assert!(matches!(again(1, NONCE), Err(ShardError::NotOwner { .. })), "nobody claimed it");
        let earlier = block_on(store.claim_as(ShardGeneration(1), NONCE)).unwrap();
        block_on(earlier.put_manifest(&manifest(1, 1, []))).unwrap();
        let owner = again(1, NONCE).unwrap();
        let other = again(1, ClaimNonce(NONCE.0 + 1));
        assert!(matches!(other, Err(ShardError::OtherClaim { generation: ShardGeneration(1), .. })), "{other:?}");
        let late = manifest(1, 2, [layer_id(1, 7)]);
        block_on(earlier.put_manifest(&late)).unwrap();
        let put = block_on(owner.put_manifest(&manifest(1, 2, [layer_id(1, 8)])));
        assert!(matches!(put, Err(ShardError::NotOwner { .. })), "{put:?}");
        assert_eq!(Some(late), block_on(again(1, NONCE).unwrap().newest_manifest()).unwrap());
        claim(&store, 2).unwrap();
        assert!(matches!(again(1, NONCE), Err(ShardError::NotOwner { newest: ShardGeneration(2), .. })));
    }
}

/// If this program cannot read a claim, it cannot tell who owns the shard.
#[test]
fn claim_of_another_version_is_refused() {
    let scratch = Scratch::new();
    let store = shard(&format!("file://{}", scratch.path().display()));
    let nonce = ClaimNonce(1);
    block_on(store.claim_as(ShardGeneration(1), nonce)).unwrap();
    let path = scratch.path().join(format!("{LOG}/shards/{:08x}/claims/0000000000000001", SHARD.0));
    let text = fs::read_to_string(&path).unwrap().replace("\"version\":1", "\"version\":9");
    fs::write(&path, text).unwrap();
    let refused = block_on(store.claim_again(ShardGeneration(1), nonce)).unwrap_err().to_string();
    assert!(refused.contains("claims/0000000000000001") && refused.contains("version 9"), "{refused}");
}

/// Two page servers may be given the same generation by mistake.
#[test]
fn one_of_eight_concurrent_claims_wins_despite_faults() {
    const ROUNDS: u64 = 15;
    let (_scratch, urls) = stores();
    for url in urls {
        let barrier = Barrier::new(8);
        let faults: Vec<Faults> = (0..8).map(|seed| Faults::seeded(seed).fail(10).fail_after(25).delay(2)).collect();
        let winners: Vec<Vec<u64>> = thread::scope(|scope| {
            let racers: Vec<_> = (0..8)
                .map(|racer: usize| {
                    let (barrier, url, faults) = (&barrier, &url, &faults[racer]);
                    scope.spawn(move || {
                        let store = ShardStore::new(faulty(url, faults), LOG, SHARD);
                        let won = |generation: &u64| {
                            barrier.wait();
                            let result = claim(&store, *generation);
                            // Late threads see the claim in the list, the others fail to create the object.
                            assert!(matches!(result, Ok(_) | Err(ShardError::NotOwner { .. })), "{result:?}");
                            result.is_ok()
                        };
                        (1..=ROUNDS).filter(won).collect::<Vec<_>>()
                    })
                })
                .collect();
            racers.into_iter().map(|racer| racer.join().unwrap()).collect()
        });
        assert!(faults.iter().all(|faults| faults.injected() > 0));
        for round in 1..=ROUNDS {
            assert_eq!(1, winners.iter().filter(|won| won.contains(&round)).count(), "{url} generation {round}");
        }
    }
}

#[test]
fn highest_manifest_is_the_state() {
    let (_scratch, urls) = stores();
    for url in urls {
        let store = shard(&url);
        assert_eq!(None, block_on(store.newest_manifest()).unwrap());
        let first = claim(&store, 1).unwrap();
        for sequence in 1..=4 {
            let state = manifest(1, sequence, [layer_id(1, sequence)]);
            block_on(first.put_manifest(&state)).unwrap();
            assert_eq!(Some(state), block_on(store.newest_manifest()).unwrap());
        }
        let version = |generation, sequence| ManifestVersion { generation: ShardGeneration(generation), sequence };
        assert_eq!(vec![version(1, 3), version(1, 4)], block_on(store.manifest_versions()).unwrap());
        let second = claim(&store, 2).unwrap();
        block_on(second.put_manifest(&manifest(2, 1, []))).unwrap();
        // The old owner does not know of the new one yet. Its manifest must not become the state, and it must be told.
        let late = block_on(first.put_manifest(&manifest(1, 5, [])));
        assert!(matches!(late, Err(ShardError::NotOwner { .. })), "{late:?}");
        assert_eq!(Some(manifest(2, 1, [])), block_on(store.newest_manifest()).unwrap());
        assert_eq!(vec![version(1, 4), version(1, 5), version(2, 1)], block_on(store.manifest_versions()).unwrap());
    }
}

/// If an owner is told that its files are kept, the next owner must read them. An owner that writes after another one's claim
/// must be refused.
#[test]
fn files_of_the_newest_owner_are_the_state() {
    let (_scratch, urls) = stores();
    for url in urls {
        let store = shard(&url);
        assert!(block_on(store.newest_files()).unwrap().is_none());
        let first = claim(&store, 1).unwrap();
        let newest = |store: &ShardStore| {
            let (version, _, bytes) = block_on(store.newest_files()).unwrap().unwrap();
            (version.generation.0, version.sequence, String::from_utf8(bytes.to_vec()).unwrap())
        };
        for sequence in 1..=4 {
            let bytes = format!("{sequence}");
            block_on(first.put_files(sequence, bytes.clone().into())).unwrap();
            // Written again, as after an attempt that seemed to fail.
            block_on(first.put_files(sequence, bytes.clone().into())).unwrap();
            assert_eq!((1, sequence, bytes), newest(&store));
        }
        let listed = block_on(store.storage().list(&format!("{LOG}/shards/{:08x}/files", SHARD.0))).unwrap();
        assert_eq!(2, listed.len());
        let other = block_on(first.put_files(4, b"other".to_vec()));
        assert!(matches!(other, Err(ShardError::NotOwner { .. })), "{other:?}");
        let second = claim(&store, 2).unwrap();
        assert_eq!((1, 4, "4".to_owned()), newest(&second));
        let late = block_on(first.put_files(5, b"late".to_vec()));
        assert!(matches!(late, Err(ShardError::NotOwner { .. })), "{late:?}");
        block_on(second.put_files(1, b"second".to_vec())).unwrap();
        assert_eq!((2, 1, "second".to_owned()), newest(&store));
    }
}

#[test]
fn manifests_come_only_from_the_owner() {
    let (_scratch, urls) = stores();
    for url in urls {
        let owner = claim(&shard(&url), 1).unwrap();
        let put = |state: &Manifest| block_on(owner.put_manifest(state));
        put(&manifest(1, 2, [])).unwrap();
        assert!(matches!(put(&manifest(2, 3, [])), Err(ShardError::WrongManifest { .. })));
        let other_log = Manifest { shard: layers::ShardId(9), ..manifest(1, 3, []) };
        assert!(matches!(put(&other_log), Err(ShardError::WrongManifest { .. })));
        let broken = Manifest { stripe_blocks: 3, ..manifest(1, 3, []) };
        assert!(matches!(put(&broken), Err(ShardError::Manifest { source: ManifestError::Malformed(_), .. })));
        // Another process with the same generation wrote this manifest: only one of the two may go on.
        let key = format!("{LOG}/shards/{:08x}/manifests/{:016x}-{:016x}", SHARD.0, 1, 3);
        block_on(owner.storage().put_new(&key, "another's")).unwrap();
        assert!(matches!(put(&manifest(1, 3, [])), Err(ShardError::NotOwner { .. })));
    }
}

/// An older manifest must not be used instead: the layers that it names may be gone.
#[test]
fn damaged_or_foreign_manifest_stops_the_shard() {
    let (_scratch, urls) = stores();
    for url in urls {
        let store = shard(&url);
        let owner = claim(&store, 1).unwrap();
        block_on(owner.put_manifest(&manifest(1, 1, []))).unwrap();
        let key = |sequence: u64| format!("{LOG}/shards/{:08x}/manifests/{:016x}-{sequence:016x}", SHARD.0, 1);
        let mut bytes = manifest(1, 2, []).encode().unwrap();
        bytes[100] ^= 1;
        block_on(store.storage().put(&key(2), bytes)).unwrap();
        let error = block_on(store.newest_manifest()).unwrap_err();
        assert!(matches!(error, ShardError::Manifest { source: ManifestError::Checksum, .. }), "{error}");
        assert!(error.to_string().contains(&key(2)), "{error}");
        block_on(store.storage().put(&key(2), manifest(1, 7, []).encode().unwrap())).unwrap();
        assert!(matches!(block_on(store.newest_manifest()), Err(ShardError::WrongManifest { .. })));
    }
}

#[test]
fn layer_name_is_used_once() {
    let (scratch, urls) = stores();
    for url in urls {
        let owner = claim(&shard(&url), 1).unwrap();
        put_layer(&owner, &scratch, layer_id(1, 2), "two").unwrap();
        put_layer(&owner, &scratch, layer_id(1, 1), "one!").unwrap();
        put_layer(&owner, &scratch, layer_id(1, 1), "one!").unwrap();
        let differs = put_layer(&owner, &scratch, layer_id(1, 1), "1");
        assert!(matches!(differs, Err(ShardError::LayerDiffers { .. })), "{differs:?}");
        let back = scratch.path().join("back");
        assert_eq!(4, block_on(owner.get_layer(layer_id(1, 1), &back)).unwrap());
        assert_eq!("one!", fs::read_to_string(&back).unwrap());
        assert_eq!("ne", block_on(owner.get_layer_range(layer_id(1, 1), 1..3)).unwrap());
        assert!(block_on(owner.get_layer(layer_id(1, 3), &back)).unwrap_err().is_not_found());
        assert_eq!(vec![(layer_id(1, 1), 4), (layer_id(1, 2), 3)], block_on(owner.list_layers()).unwrap());
    }
}

/// New owners claim the shard while older ones still work, and requests fail before and after they are carried out. Every layer
/// that the newest manifest names must exist all the same.
#[test]
fn newest_manifest_names_only_existing_layers() {
    const OWNERS: u64 = 4;
    let (scratch, urls) = stores();
    for (at, url) in urls.into_iter().enumerate() {
        let seeds = if at == 0 { 12 } else { 6 };
        let (deposed, injected) = (AtomicU64::new(0), AtomicU64::new(0));
        for seed in 0..seeds {
            let url = format!("{url}/{seed}");
            // Number of manifests written so far. Each owner starts once the earlier ones have written some.
            let written = AtomicU64::new(0);
            thread::scope(|scope| {
                for generation in 1..=OWNERS {
                    let (url, scratch, written, deposed, injected) = (&url, &scratch, &written, &deposed, &injected);
                    let faults = Faults::seeded(seed * 10 + generation).fail(8).fail_after(8).delay(4);
                    scope.spawn(move || {
                        let store = ShardStore::new(faulty(url, &faults), LOG, SHARD);
                        while written.load(Relaxed) < (generation - 1) * (3 + seed % 4) {
                            thread::sleep(Duration::from_millis(1));
                        }
                        let owner = match claim(&store, generation) {
                            Ok(owner) => owner,
                            // An owner with a higher generation claimed the shard before.
                            Err(ShardError::NotOwner { .. }) if generation < OWNERS => return,
                            Err(error) => panic!("{error}"),
                        };
                        if let Some(state) = own(&owner, scratch, written) {
                            assert!(generation < OWNERS, "the last owner was deposed: {state:?}");
                            deposed.fetch_add(1, Relaxed);
                        }
                        injected.fetch_add(faults.injected(), Relaxed);
                    });
                }
                // Another thread reads while the owners write.
                scope.spawn(|| {
                    let store = shard(&url);
                    for _ in 0..10 {
                        block_on(store.newest_manifest()).unwrap();
                    }
                });
            });
            let store = shard(&url);
            let state = block_on(store.newest_manifest()).unwrap().unwrap();
            let there: BTreeSet<LayerId> =
                block_on(store.list_layers()).unwrap().into_iter().map(|(id, _)| id).collect();
            assert_eq!(ShardGeneration(OWNERS), state.generation);
            for layer in &state.layers {
                assert!(there.contains(&layer.id), "{url}: {} is gone", layer.id);
            }
            // Layers of earlier owners must have been taken over.
            assert!(state.layers.iter().any(|layer| layer.id.generation < state.generation), "{state:?}");
        }
        assert!(deposed.into_inner() > seeds && injected.into_inner() > seeds, "owners did not meet");
    }
}

/// Does what a page server does: takes over the existing layers, adds new ones, removes some. Returns its layers if a newer owner
/// replaces it, and `None` after all its rounds.
fn own(owner: &ShardOwner, scratch: &Scratch, written: &AtomicU64) -> Option<Vec<LayerId>> {
    const ROUNDS: u64 = 8;
    let manifest = block_on(owner.newest_manifest()).unwrap().unwrap_or_else(|| manifest(0, 0, []));
    let mut machine = ShardMachine::new(Start { manifest, map: None, list: None }, owner.generation(), 1);
    let file = scratch.path().join(format!("layer-of-{}", owner.generation().0));
    fs::write(&file, "x").unwrap();
    let run = |machine: &mut ShardMachine| {
        while let Some(command) = machine.poll_command() {
            machine.handle_answer(command.lane, block_on(owner.carry_out(&command.request, |_| file.clone())).unwrap());
        }
    };
    for round in 1..=ROUNDS {
        let new = support::description(machine.take_layer_ids(1));
        let named = machine.manifest().layers.clone();
        let removed = if named.len() >= 12 { &named[1..4] } else { &[] };
        machine.handle_layer_written(new);
        machine.handle_change(Change::Compacted { edit: Edit::replace(removed, vec![new], &[]), horizon: Lsn(1) });
        run(&mut machine);
        machine.handle_unused(removed.iter().map(|layer| layer.id));
        run(&mut machine);
        written.fetch_add(1, Relaxed);
        if machine.end().is_some() {
            written.fetch_add(ROUNDS - round, Relaxed);
            return Some(named.iter().map(|layer| layer.id).collect());
        }
    }
    None
}

pub fn description() -> ClusterDescription {
    ClusterDescription {
        version: 1,
        cluster: LOG.cluster,
        branch: LOG.branch,
        system_id: SystemId(u64::MAX - 1),
        postgres_version: 170_011,
        segment_bytes: 16 << 20,
        start_lsn: Lsn(0x1_0300_0000),
        timeline: PgTimeline(1),
        next_full_xid: 1 << 60 | 743,
        stripe_blocks: 2048,
        checksums: true,
        shards: vec![
            ShardRange { shard: 0, begin: 0, end: 1 << 31 },
            ShardRange { shard: 1, begin: 1 << 31, end: 1 << 32 },
        ],
    }
}

#[test]
fn cluster_description_is_written_once() {
    let (_scratch, urls) = stores();
    for url in urls {
        let storage = RemoteStorage::open(&url).unwrap();
        block_on(async {
            assert!(ClusterDescription::list(&storage).await.unwrap().is_empty());
            let get = || ClusterDescription::get(&storage, LOG.cluster);
            assert!(matches!(get().await, Err(ClusterError::Storage(error)) if error.is_not_found()));
            description().put(&storage).await.unwrap();
            description().put(&storage).await.unwrap();
            let other = ClusterDescription { checksums: false, ..description() };
            assert!(matches!(other.put(&storage).await, Err(ClusterError::AlreadyThere { .. })));
            assert_eq!(description(), get().await.unwrap());
            assert_eq!(vec![LOG.cluster], ClusterDescription::list(&storage).await.unwrap());
            let json = storage.get(&format!("{}/cluster.json", LOG.cluster)).await.unwrap();
            let json = String::from_utf8(json.to_vec()).unwrap();
            for text in ["\"start_lsn\": \"1/3000000\"", "\"system_id\": \"18446744073709551614\"", "\"timeline\": 1,"]
            {
                assert!(json.contains(text), "{json}");
            }
            let key = format!("{}/cluster.json", LOG.cluster);
            storage.put(&key, json.replace("\"version\": 1", "\"version\": 2, \"new\": 3")).await.unwrap();
            let error = get().await.unwrap_err();
            assert!(error.to_string().contains("use a version of lakebase that reads format 2"), "{error}");
            storage.put(&key, json.replace("4294967296", "4294967295")).await.unwrap();
            assert!(matches!(get().await, Err(ClusterError::Malformed { .. })));
            storage.put(&key, json.replace("\"checksums\"", "\"checksum\"")).await.unwrap();
            assert!(matches!(get().await, Err(ClusterError::Malformed { .. })));
        });
    }
}

fn segment(fill: u8) -> Vec<u8> {
    vec![fill; ARCHIVE_SEGMENT_BYTES as usize]
}

fn put(archive: &WalArchive, start: Lsn, wal: Vec<u8>) -> Result<bool, ArchiveError> {
    let digest = SegmentDigest::of(&wal);
    block_on(archive.put_segment(start, wal, digest))
}

/// Released safekeepers wrote segments without compression, and still do during an upgrade.
#[test]
fn plain_segment_is_read_and_compared() {
    let scratch = Scratch::new();
    let storage = RemoteStorage::open(&format!("file://{}", scratch.path().display())).unwrap();
    let (archive, start) = (WalArchive::new(storage.clone(), LOG), segment_start(3));
    block_on(storage.put(&format!("{LOG}/wal/0000000003000000"), segment(7))).unwrap();
    let has = |fill| block_on(archive.has_segment(start, SegmentDigest::of(&segment(fill))));

    assert!(segment(7) == block_on(archive.get_segment(start)).unwrap());
    assert!(has(7).unwrap() && block_on(archive.contains(start)).unwrap());
    assert!(matches!(has(8), Err(ArchiveError::Differs { .. })));
    assert!(put(&archive, start, segment(7)).unwrap());
    assert_eq!(vec![start], block_on(archive.list()).unwrap());
}

#[test]
fn archived_segment_never_changes() {
    let (_scratch, urls) = stores();
    for url in urls {
        let start = Lsn(3 * ARCHIVE_SEGMENT_BYTES);
        thread::scope(|scope| {
            for _ in 0..3 {
                scope.spawn(|| {
                    let archive = WalArchive::new(RemoteStorage::open(&url).unwrap(), LOG);
                    put(&archive, start, segment(7)).unwrap();
                });
            }
        });
        let archive = WalArchive::new(RemoteStorage::open(&url).unwrap(), LOG);
        let error = put(&archive, start, segment(8)).unwrap_err();
        assert!(matches!(error, ArchiveError::Differs { .. }), "{error}");
        assert!(segment(7) == block_on(archive.get_segment(start)).unwrap());
        let has = |start, fill| block_on(archive.has_segment(start, SegmentDigest::of(&segment(fill))));
        assert!(has(start, 7).unwrap() && !has(Lsn(0), 7).unwrap());
        assert!(matches!(has(start, 8), Err(ArchiveError::Differs { .. })));
        assert!(!block_on(archive.contains(Lsn(ARCHIVE_SEGMENT_BYTES))).unwrap());
        put(&archive, Lsn(ARCHIVE_SEGMENT_BYTES), segment(1)).unwrap();
        assert!(block_on(archive.contains(Lsn(ARCHIVE_SEGMENT_BYTES))).unwrap());
        assert_eq!(vec![Lsn(ARCHIVE_SEGMENT_BYTES), start], block_on(archive.list()).unwrap());
        assert!(matches!(put(&archive, Lsn(8), segment(1)), Err(ArchiveError::Malformed { .. })));
        assert!(matches!(put(&archive, start, vec![1]), Err(ArchiveError::Malformed { .. })));
        assert!(block_on(archive.get_segment(Lsn(0))).is_err_and(|error| error.to_string().contains("not there")));
    }
}

fn segment_start(number: u64) -> Lsn {
    Lsn(number * ARCHIVE_SEGMENT_BYTES)
}

/// Makes a lakebase with two shards, and segments 1 to 4 of its WAL as empty objects, every other one of an earlier release.
fn archived(url: &str) -> (RemoteStorage, WalArchive) {
    let storage = RemoteStorage::open(url).unwrap();
    let archive = WalArchive::new(storage.clone(), LOG);
    block_on(async {
        for number in 1..5 {
            let key = format!("{LOG}/wal/{:016x}{}", segment_start(number).0, ["", ".lz4"][number as usize % 2]);
            storage.put(&key, "").await.unwrap();
        }
        description().put(&storage).await.unwrap();
    });
    (storage, archive)
}

/// A manifest whose history begins at `horizon` and that ends one segment later.
fn kept_from(shard: u32, sequence: u64, horizon: Lsn) -> Manifest {
    let through = FrameSummary { record_end: horizon.advance(ARCHIVE_SEGMENT_BYTES), ..FrameSummary::default() };
    Manifest { shard: ShardId(shard), horizon, through, ..manifest(1, sequence, []) }
}

fn manifest_key(shard: u32, sequence: u64) -> String {
    format!("{LOG}/shards/{shard:08x}/manifests/{:016x}-{sequence:016x}", 1)
}

fn put_manifest(storage: &RemoteStorage, manifest: &Manifest) {
    let key = manifest_key(manifest.shard.0, manifest.sequence);
    block_on(storage.put(&key, manifest.encode().unwrap())).unwrap();
}

#[test]
fn archived_wal_is_removed_before_every_horizon() {
    let (_scratch, urls) = stores();
    for url in urls {
        let (storage, archive) = archived(&url);
        let numbers = || block_on(archive.list()).unwrap().iter().map(|start| start.0 >> 24).collect::<Vec<_>>();
        let remove = || block_on(archive.remove_unneeded());
        let removed = |needed_from, segments| Removal { needed_from, segments, may_go_on: false };

        // Shard 1 has no manifest yet, so it may need all WAL.
        put_manifest(&storage, &kept_from(0, 1, segment_start(4)));
        assert!(matches!(remove(), Err(RemovalError::NoManifest { shard: ShardId(1) })), "{url}");
        // A segment is removed only if it ends at or before the position that is needed.
        let within = Lsn(segment_start(3).0 - 8);
        put_manifest(&storage, &kept_from(1, 1, within));
        assert_eq!(Some(removed(within, 1)), remove().unwrap(), "{url}");
        assert_eq!(vec![2, 3, 4], numbers());
        // An owner may write the highest manifest late, after its successor has started from the one before.
        // So the end of the earlier one counts. Its horizon does not: an idle shard keeps that manifest for ever.
        put_manifest(&storage, &kept_from(1, 2, segment_start(4)));
        assert_eq!(Some(removed(within.advance(ARCHIVE_SEGMENT_BYTES), 1)), remove().unwrap(), "{url}");
        block_on(storage.delete(vec![manifest_key(1, 1)])).unwrap();
        assert_eq!(Some(removed(segment_start(4), 1)), remove().unwrap(), "{url}");
        assert_eq!(vec![4], numbers());
    }
}

/// The layers have a history of days, so a second copy of it as WAL would only cost space.
#[test]
fn archive_keeps_at_most_16_gib_of_history() {
    let scratch = Scratch::new();
    let (storage, archive) = archived(&format!("file://{}", scratch.path().display()));
    for (shard, segment) in [(0, 1024 + 3), (1, 5000)] {
        let mut manifest = kept_from(shard, 1, segment_start(1));
        manifest.through.record_end = segment_start(segment);
        put_manifest(&storage, &manifest);
    }
    let removal = block_on(archive.remove_unneeded()).unwrap().unwrap();
    assert_eq!((2, segment_start(3)), (removal.segments, removal.needed_from));
}

/// A branch of the first one, with one shard.
fn child(number: u8) -> Branch {
    let first = description().as_branch();
    let shards = vec![ShardRange { shard: 0, begin: 0, end: 1 << 32 }.span()];
    let (id, name) = (BranchId([number; 16]), format!("pr-{number}"));
    Branch { id, name, parent: Some(first.id), start_lsn: first.start_lsn.advance(1 << 24), shards, ..first }
}

#[test]
fn branches_that_are_added_at_once_are_all_listed() {
    let (_scratch, urls) = stores();
    for url in urls {
        let lists = || BranchLists::new(RemoteStorage::open(&url).unwrap(), LOG.cluster);
        block_on(description().put(&RemoteStorage::open(&url).unwrap())).unwrap();
        thread::scope(|scope| {
            for first in [0x80, 0x90, 0xA0, 0xB0] {
                let lists = lists();
                let add = move |number| block_on(lists.take_step(&BranchStep::Add(Box::new(child(number))))).unwrap();
                scope.spawn(move || (first..first + 5).for_each(|number| drop(add(number))));
            }
        });
        let list = block_on(lists().current()).unwrap();
        assert_eq!((20, 21), (list.version, list.branches.len()), "{url}");
    }
}

#[test]
fn branch_has_its_own_archive_and_bytes_once_it_is_made() {
    let (_scratch, urls) = stores();
    for url in urls {
        let (storage, _) = archived(&url);
        let (lists, branch) = (BranchLists::new(storage.clone(), LOG.cluster), child(0x80));
        let log = LogId { branch: branch.id, ..LOG };
        let [shared, dropped, later] = [1, 2, 3].map(|number| layer_id(0, number));
        let bridge = LayerId { branch: branch.id, shard: ShardId(0), ..shared };
        put_manifest(&storage, &Manifest { shard: ShardId(0), ..manifest(1, 1, [shared, later]) });
        let layers = manifest(0, 1, [shared, dropped, bridge]).layers;
        let first = Manifest {
            log,
            generation: ShardGeneration(0),
            knows_branches: true,
            layers,
            ..kept_from(0, 1, segment_start(3))
        };
        block_on(storage.put(&format!("{log}/wal/{:016x}", segment_start(2).0), "")).unwrap();
        let remove = || block_on(WalArchive::new(storage.clone(), log).remove_unneeded()).unwrap();

        block_on(lists.take_step(&BranchStep::Add(Box::new(branch.clone())))).unwrap();
        block_on(lists.put_first(&first, bridge, b"bridge".to_vec())).unwrap();
        assert_eq!(None, remove());
        let list =
            block_on(lists.take_step(&BranchStep::Made { branch: branch.id, has_subscriptions: false })).unwrap();

        assert_eq!(Some(1), remove().map(|removal| removal.segments), "{url}");
        assert_eq!(
            vec![(LOG.branch, 100), (branch.id, 200)],
            Vec::from_iter(block_on(lists.alone_bytes(&list)).unwrap())
        );
        assert_eq!(branch.start_lsn, block_on(lists.description(Some(branch.id))).unwrap().start_lsn);
        assert_eq!(description(), block_on(lists.description(None)).unwrap());
    }
}

#[test]
fn archived_wal_stays_when_needs_are_unknown() {
    let (_scratch, urls) = stores();
    for url in urls {
        let (storage, archive) = archived(&url);
        let key = format!("{}/cluster.json", LOG.cluster);
        let json = block_on(storage.get(&key)).unwrap();
        let stays = |why: &str, expected: &str| {
            let said = match block_on(archive.remove_unneeded()) {
                Ok(removal) => format!("{removal:?}"),
                Err(error) => error.to_string(),
            };
            assert!(said.contains(expected), "{url}: {why}: {said}");
            assert_eq!(4, block_on(archive.list()).unwrap().len(), "{url}: {why}");
        };
        for shard in 0..2 {
            put_manifest(&storage, &kept_from(shard, 1, segment_start(9)));
        }

        block_on(storage.delete(vec![key.clone()])).unwrap();
        stays("no page service", "None");
        let other_branch = ClusterDescription { branch: BranchId([9; 16]), ..description() };
        block_on(other_branch.put(&storage)).unwrap();
        stays("that of another branch", "None");
        block_on(storage.put(&key, "{}")).unwrap();
        stays("a damaged description", "cluster.json");
        block_on(storage.put(&key, json)).unwrap();

        let damaged = manifest_key(0, 0);
        block_on(storage.put(&damaged, "x")).unwrap();
        stays("a manifest that cannot be read", &damaged);
        block_on(storage.delete(vec![damaged])).unwrap();

        block_on(storage.put(&format!("{LOG}/shards/0000000a/claims/{:016x}", 1), "")).unwrap();
        stays("a shard that the description does not name", "shard 0000000a has no manifest");
        put_manifest(&storage, &kept_from(10, 1, segment_start(9)));
        let removal = block_on(archive.remove_unneeded()).unwrap().unwrap();
        assert_eq!((4, segment_start(9)), (removal.segments, removal.needed_from), "{url}");
    }
}

/// More segments than one batch are due when an archive was not cleaned for a long time.
#[test]
fn archived_wal_is_removed_in_batches_of_1000() {
    let scratch = Scratch::new();
    let (storage, archive) = archived(&format!("file://{}", scratch.path().display()));
    let directory = scratch.path().join(format!("{LOG}/wal"));
    for number in 5..1300 {
        fs::write(directory.join(format!("{:016x}", segment_start(number).0)), "").unwrap();
    }
    for shard in 0..2 {
        put_manifest(&storage, &kept_from(shard, 1, segment_start(1200)));
    }
    let remove = || block_on(archive.remove_unneeded()).unwrap().map(|removal| (removal.segments, removal.may_go_on));
    assert_eq!([Some((1000, true)), Some((199, false)), Some((0, false))], [remove(), remove(), remove()]);
    assert_eq!(Some(&segment_start(1200)), block_on(archive.list()).unwrap().first());
}

/// Several lakebases may share a bucket, and their UUIDs may begin alike. An interrupted removal must be able to continue, and
/// what is left must not look like a lakebase.
#[test]
fn removal_of_a_lakebase_spares_others() {
    let (scratch, urls) = stores();
    let cluster = LOG.cluster;
    for url in urls {
        // Fewer on Azure: its emulator deletes slowly.
        let count: usize = if url.starts_with("az://") { 300 } else { 1100 };
        let mut ours: Vec<String> = (0..count).map(|number| format!("{LOG}/wal/{number:016x}")).collect();
        ours.extend([format!("{cluster}/cluster.json"), format!("{cluster}/of/a/later/version")]);
        let others = [
            "11111111-1111-1111-1111-111111111110/cluster.json".to_owned(),
            format!("{cluster}.json"),
            format!("{cluster}0/cluster.json"),
        ];
        let storage = RemoteStorage::open(&url).unwrap();
        let all: Vec<&String> = ours.iter().chain(&others).collect();
        block_on(async {
            for some in all.chunks(50) {
                let puts = some.iter().map(|key| storage.put(key, "x"));
                futures_util::future::try_join_all(puts).await.unwrap();
            }
        });
        let local = scratch.path().join("store").join(cluster.to_string());
        if url.starts_with("file://") {
            fs::write(local.join("of/a/later/layer#7"), "its process died").unwrap();
        }

        let faults = Faults::seeded(1);
        let mut policies = impatient();
        policies.read.budget = Duration::from_millis(200);
        let failing = RemoteStorage::open_faulty(&url, policies, faults.clone()).unwrap();
        let mut before = RemovedObjects::default();
        let interrupted = block_on(remove_lakebase(&failing, cluster, |so_far| {
            before = so_far;
            faults.set_outage(true);
        }));
        assert!(matches!(interrupted, Err(StorageError::Unavailable { .. })), "{url}: {interrupted:?}");
        let half = block_on(ClusterDescription::get(&storage, cluster));
        assert!(matches!(half, Err(ClusterError::Storage(error)) if error.is_not_found()), "{url}");

        let after = block_on(remove_lakebase(&storage, cluster, |_| {})).unwrap();
        assert_eq!((ours.len() as u64, ours.len() as u64), (before.count + after.count, before.bytes + after.bytes));
        let left = block_on(storage.list("")).unwrap();
        assert!(left.iter().map(|object| &object.key).eq(&others), "{url}: {left:?}");
        assert!(!local.exists(), "what never became an object stays");
        assert_eq!(RemovedObjects::default(), block_on(remove_lakebase(&storage, cluster, |_| {})).unwrap());
    }
}
