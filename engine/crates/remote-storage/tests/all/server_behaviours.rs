//! Behaviour of real stores and proxies that the usual test servers do not show.

use std::fs;

use layers::ShardGeneration;
use pgtypes::{BranchId, LogId};
use remote_storage::{
    BranchLists, ClaimNonce, PARTS_ABOVE_BYTES, PutNew, RemoteStorage, RetryPolicies, RetryPolicy, ShardStore,
    StorageError, block_on,
};
use shardstore::BranchStep;

use crate::{
    mock::{ServerBehaviour, UNREADABLE, serve},
    shards::description,
    support::{LOG, SHARD, Scratch, again, impatient, is_child, layer_id, manifest},
};

/// Runs a test again in a process whose S3 endpoint is a mock server with this behaviour.
fn with(behaviour: ServerBehaviour, test: &str) -> String {
    let endpoint = serve(behaviour);
    again(
        &format!("server_behaviours::{test}"),
        &[
            ("AWS_ENDPOINT_URL", endpoint.as_str()),
            ("AWS_ALLOW_HTTP", "true"),
            ("AWS_ACCESS_KEY_ID", "k"),
            ("AWS_SECRET_ACCESS_KEY", "s"),
        ],
    )
}

/// A store with at most three attempts per call.
fn storage() -> RemoteStorage {
    let policy = RetryPolicy { attempts_max: 3, ..impatient().read };
    let policies = RetryPolicies { read: policy, write: policy, transfer: policy };
    RemoteStorage::open_with("s3://bucket/prefix", policies).unwrap()
}

/// A file that is large enough to be uploaded in parts.
fn large_file(scratch: &Scratch) -> std::path::PathBuf {
    let file = scratch.path().join("layer");
    fs::write(&file, vec![7; PARTS_ABOVE_BYTES as usize + 1]).unwrap();
    file
}

/// A bucket with Object Lock refuses uploads without a checksum: without one, no object could be written.
#[test]
fn uploads_work_in_a_bucket_with_object_lock() {
    const TEST: &str = "uploads_work_in_a_bucket_with_object_lock";
    if !is_child() {
        with(ServerBehaviour::WantsChecksums, TEST);
        return;
    }
    let (storage, scratch) = (storage(), Scratch::new());
    block_on(async {
        assert_eq!(PutNew::Created, storage.put_new("a/new", "x").await.unwrap());
        storage.put("a/over", "x").await.unwrap();
        assert_eq!(PutNew::Created, storage.upload_new("a/large", &large_file(&scratch)).await.unwrap());
    });
}

/// nginx repeats a request if it loses the answer. The repeated request then finds the object there. A page server took its own
/// claim for that of another and stopped, and an import failed in the same way.
#[test]
fn request_repeated_by_a_proxy_succeeds() {
    const TEST: &str = "request_repeated_by_a_proxy_succeeds";
    if !is_child() {
        with(ServerBehaviour::RepeatsRequests, TEST);
        return;
    }
    let (store, scratch) = (ShardStore::new(storage(), LOG, SHARD), Scratch::new());
    let (generation, mine) = (ShardGeneration(1), ClaimNonce(1));
    block_on(async {
        let owner = store.claim_as(generation, mine).await.unwrap();
        owner.put_layer(layer_id(1, 1), &large_file(&scratch)).await.unwrap();
        owner.put_manifest(&manifest(1, 1, [layer_id(1, 1)])).await.unwrap();
        // A claim with another nonce is not ours.
        assert!(store.claim_as(generation, ClaimNonce(2)).await.is_err());
    });
}

/// An import asks whether its lakebase exists, and failed if the store answered "access denied" for the missing object. An object
/// that exists but may not be read must still count as denied.
#[test]
fn denied_read_of_a_missing_object_means_missing() {
    const TEST: &str = "denied_read_of_a_missing_object_means_missing";
    if !is_child() {
        with(ServerBehaviour::DeniesMissing, TEST);
        return;
    }
    let (storage, scratch) = (storage(), Scratch::new());
    block_on(async {
        // Create objects whose keys sort next to the missing ones, so that the list of the directory must be matched exactly.
        for key in ["a/1", "a/100", "a/2"] {
            storage.put(key, "x").await.unwrap();
        }
        for key in ["a/10", "a/3", "b"] {
            assert!(storage.get(key).await.unwrap_err().is_not_found(), "{key}");
            assert!(storage.get_range(key, 0..1).await.unwrap_err().is_not_found(), "{key}");
            assert!(storage.download(key, &scratch.path().join("back")).await.unwrap_err().is_not_found(), "{key}");
        }
        assert_eq!(PutNew::Created, storage.upload_new("a/large", &large_file(&scratch)).await.unwrap());

        storage.put(UNREADABLE, "x").await.unwrap();
        let denied = storage.get(UNREADABLE).await.unwrap_err();
        assert!(matches!(denied, StorageError::Denied { .. }), "{denied:?}");
    });
}

/// Regression: the store's own explanation of a conflict was dropped, and the user learned only that "something else is written
/// there at the same time".
#[test]
fn refusal_text_of_the_store_reaches_the_user() {
    const TEST: &str = "refusal_text_of_the_store_reaches_the_user";
    if !is_child() {
        with(ServerBehaviour::InConflict, TEST);
        return;
    }
    let (storage, scratch) = (storage(), Scratch::new());
    for error in [
        block_on(storage.put_new("a/b", "x")).unwrap_err(),
        block_on(storage.put("a/b", "x")).unwrap_err(),
        block_on(storage.upload_new("a/b", &large_file(&scratch))).unwrap_err(),
    ] {
        assert!(matches!(error, StorageError::Unavailable { .. }), "{error:?}");
        assert!(error.to_string().contains("OperationAborted: The bucket is being moved."), "{error}");
    }
}

/// Regression: each removed branch stayed in the branch list for ever, and every sweep looked into its directories.
#[test]
fn removed_branch_with_an_empty_directory_has_no_objects() {
    const TEST: &str = "removed_branch_with_an_empty_directory_has_no_objects";
    if !is_child() {
        with(ServerBehaviour::KeepsDirectories, TEST);
        return;
    }
    let (storage, branch) = (storage(), BranchId([9; 16]));
    let (lists, key) = (BranchLists::new(storage.clone(), LOG.cluster), format!("{}/a/b", LogId { branch, ..LOG }));
    block_on(async {
        description().put(&storage).await.unwrap();
        storage.put(&key, "x").await.unwrap();
        lists.take_step(&BranchStep::Remove { branch, stored: vec![branch] }).await.unwrap();
        assert_eq!([branch], lists.stored().await.unwrap()[..]);

        storage.delete(vec![key]).await.unwrap();

        assert!(storage.list_directories(&LOG.cluster.to_string()).await.unwrap().contains(&branch.to_string()));
        assert!(lists.stored().await.unwrap().is_empty());
    });
}
