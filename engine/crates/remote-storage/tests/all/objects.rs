//! Tests of reading, writing, listing and deleting objects, with and without faults.

use std::{
    fs,
    io::{BufRead, BufReader, Read, Write},
    net::TcpListener,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    process::Command,
    sync::{Arc, Barrier, Mutex},
    thread,
    time::Duration,
};

use remote_storage::{
    Faults, ObjectInfo, Operation, OperationMetrics, PARTS_ABOVE_BYTES, PutNew, RemoteStorage, RetryPolicies,
    RetryPolicy, StorageError, block_on,
};

use crate::support::{self, CHILD, Scratch, faulty, impatient, is_child, noise, services, stores};

fn info(key: &str, bytes: u64) -> (String, u64) {
    (key.to_owned(), bytes)
}

fn lengths(objects: Vec<ObjectInfo>) -> Vec<(String, u64)> {
    objects.into_iter().map(|object| (object.key, object.bytes)).collect()
}

fn counts(storage: &RemoteStorage, operation: Operation) -> OperationMetrics {
    storage.metrics().snapshot()[operation as usize]
}

#[test]
fn objects_read_back_as_written() {
    let (_scratch, urls) = stores();
    for url in urls {
        let storage = RemoteStorage::open(&url).unwrap();
        block_on(async {
            assert!(storage.get("a/b/one").await.unwrap_err().is_not_found(), "{url}");
            assert_eq!(Vec::<ObjectInfo>::new(), storage.list("a").await.unwrap());
            storage.put("a/b/one", "first").await.unwrap();
            storage.put("a/b/one", "second, longer").await.unwrap();
            assert_eq!("second, longer", storage.get("a/b/one").await.unwrap());
            assert_eq!("cond", storage.get_range("a/b/one", 2..6).await.unwrap());
            assert_eq!("", storage.get_range("a/b/one", 3..3).await.unwrap());
            // A range beyond the object's end must not look like an unavailable store: another attempt would not bring more
            // bytes.
            for beyond in [10..20, 14..20, 15..20] {
                let error = storage.get_range("a/b/one", beyond).await.unwrap_err();
                assert!(matches!(error, StorageError::TooShort { bytes: 14, .. }), "{url}: {error}");
            }
            assert_eq!(PutNew::Created, storage.put_new("a/c", "new").await.unwrap());
            assert_eq!(PutNew::AlreadyThere { same: true }, storage.put_new("a/c", "new").await.unwrap());
            assert_eq!(PutNew::AlreadyThere { same: false }, storage.put_new("a/c", "other").await.unwrap());
            assert_eq!("new", storage.get("a/c").await.unwrap());
            storage.put_new("ab/c", "").await.unwrap();
            assert_eq!("", storage.get("ab/c").await.unwrap());
            // Listing the directory `a` must not return objects of `ab`.
            assert_eq!(vec![info("a/b/one", 14), info("a/c", 3)], lengths(storage.list("a").await.unwrap()));
            assert_eq!(3, storage.list("").await.unwrap().len());
            assert_eq!(vec!["a", "ab"], storage.list_directories("").await.unwrap());
            assert_eq!(vec!["b"], storage.list_directories("a").await.unwrap());
            storage.delete(vec!["a/c".to_owned(), "a/never".to_owned(), "ab/c".to_owned()]).await.unwrap();
            storage.delete(vec!["a/c".to_owned()]).await.unwrap();
            assert_eq!(vec![info("a/b/one", 14)], lengths(storage.list("").await.unwrap()));
        });
        let puts = counts(&storage, Operation::Put);
        assert_eq!((2, 0, 19), (puts.calls, puts.failures, puts.bytes));
        assert_eq!(2, puts.latency_buckets.iter().sum::<u64>());
        // A missing object counts as an answer, not as a failure.
        assert_eq!(3, counts(&storage, Operation::Get).failures, "the ranges that are not all there");
    }
}

/// A read-only store serves to examine a lakebase of which only object storage is left, so it must never change that storage.
#[test]
fn read_only_store_is_never_changed() {
    let (scratch, urls) = stores();
    for (number, url) in urls.into_iter().enumerate() {
        let storage = RemoteStorage::open(&url).unwrap();
        let beside = RemoteStorage::open_read_only(&url, &scratch.path().join(format!("beside@{number}"))).unwrap();
        block_on(async {
            storage.put("a/kept", "kept").await.unwrap();
            storage.put("a/replaced", "before").await.unwrap();

            beside.put("a/replaced", "now").await.unwrap();
            assert_eq!(PutNew::Created, beside.put_new("b/made", "made").await.unwrap());
            beside.delete(vec!["a/kept".to_owned()]).await.unwrap();

            assert_eq!("kept", beside.get("a/kept").await.unwrap());
            assert_eq!("ep", beside.get_range("a/kept", 1..3).await.unwrap());
            assert_eq!("now", beside.get("a/replaced").await.unwrap());
            assert!(beside.get("a/never").await.unwrap_err().is_not_found());
            let all = vec![info("a/kept", 4), info("a/replaced", 3), info("b/made", 4)];
            assert_eq!(all, lengths(beside.list("").await.unwrap()));
            assert_eq!(vec!["a", "b"], beside.list_directories("").await.unwrap());
            assert_eq!("before", storage.get("a/replaced").await.unwrap());
            assert_eq!(
                vec![info("a/kept", 4), info("a/replaced", 6)],
                lengths(storage.list("").await.unwrap()),
                "{url}"
            );
        });
    }
}

#[test]
fn deletes_and_lists_span_several_requests() {
    let (_scratch, urls) = stores();
    for url in urls {
        let storage = RemoteStorage::open(&url).unwrap();
        // S3 deletes 1,000 objects per request, Azure 256, and Azure's emulator does nothing else meanwhile.
        let count = if url.starts_with("az://") { 300 } else { 1100 };
        let keys: Vec<String> = (0..count).map(|number| format!("many/{number:05}")).collect();
        block_on(async {
            for some in keys.chunks(50) {
                let puts = some.iter().map(|key| storage.put(key, "x"));
                futures_util::future::try_join_all(puts).await.unwrap();
            }
            let listed = storage.list("many").await.unwrap();
            assert!(listed.iter().map(|object| &object.key).eq(&keys), "{url}");
            storage.delete(keys.clone()).await.unwrap();
            assert_eq!(Vec::<ObjectInfo>::new(), storage.list("many").await.unwrap());
        });
    }
}

/// Claims of shards rely on this. Each thread opens its own storage, as separate processes would.
#[test]
fn one_of_eight_concurrent_creates_wins() {
    const ROUNDS: usize = 40;
    let (_scratch, urls) = stores();
    for url in urls {
        let barrier = Barrier::new(8);
        let winners: Vec<Vec<usize>> = thread::scope(|scope| {
            let racers: Vec<_> = (0..8)
                .map(|racer| {
                    let (barrier, url) = (&barrier, &url);
                    scope.spawn(move || {
                        let storage = RemoteStorage::open(url).unwrap();
                        let won = |round: &usize| {
                            barrier.wait();
                            let key = format!("race/{round}/claim");
                            let put = storage.put_new(&key, format!("racer {racer}"));
                            block_on(put).unwrap() == PutNew::Created
                        };
                        (0..ROUNDS).filter(won).collect::<Vec<_>>()
                    })
                })
                .collect();
            racers.into_iter().map(|racer| racer.join().unwrap()).collect()
        });
        let storage = RemoteStorage::open(&url).unwrap();
        for round in 0..ROUNDS {
            let won: Vec<usize> = (0..8).filter(|racer| winners[*racer].contains(&round)).collect();
            assert_eq!(1, won.len(), "{url}: round {round} was won by {won:?}");
            let found = block_on(storage.get(&format!("race/{round}/claim"))).unwrap();
            assert_eq!(format!("racer {}", won[0]), found);
        }
    }
}

/// Exactly one of several concurrent creates of an object wins, even if requests fail before or after they are carried out.
#[test]
fn one_of_eight_concurrent_creates_wins_despite_faults() {
    const ROUNDS: usize = 25;
    let (_scratch, urls) = stores();
    for url in urls {
        let faults: Vec<Faults> =
            (0..8).map(|seed| Faults::seeded(seed).fail(10).throttle(10).fail_after(30).delay(3)).collect();
        let barrier = Barrier::new(8);
        let winners: Vec<Vec<usize>> = thread::scope(|scope| {
            let racers: Vec<_> = (0..8)
                .map(|racer| {
                    let (barrier, url, faults) = (&barrier, &url, &faults[racer]);
                    scope.spawn(move || {
                        let storage = faulty(url, faults);
                        let won = |round: &usize| {
                            barrier.wait();
                            let key = format!("bad-race/{round}");
                            let put = storage.put_new(&key, format!("racer {racer}"));
                            block_on(put).unwrap() == PutNew::Created
                        };
                        (0..ROUNDS).filter(won).collect::<Vec<_>>()
                    })
                })
                .collect();
            racers.into_iter().map(|racer| racer.join().unwrap()).collect()
        });
        assert!(faults.iter().all(|faults| faults.injected() > 0), "no faults happened");
        for round in 0..ROUNDS {
            let won: Vec<usize> = (0..8).filter(|racer| winners[*racer].contains(&round)).collect();
            assert_eq!(1, won.len(), "{url}: round {round} was won by {won:?}");
        }
    }
}

#[test]
fn create_that_seemed_to_fail_is_ours() {
    let (_scratch, urls) = stores();
    for url in urls {
        let faults = Faults::seeded(11).fail_after(60);
        let storage = faulty(&url, &faults);
        for number in 0..30 {
            let key = format!("mine/{number}");
            let put = storage.put_new(&key, format!("bytes {number}"));
            assert_eq!(PutNew::Created, block_on(put).unwrap(), "{url} {number}");
        }
        assert!(faults.injected() > 10 && counts(&storage, Operation::PutNew).retries > 10);
        // The first attempt already finds an object with the same bytes, so another caller may have written it.
        let calm = RemoteStorage::open(&url).unwrap();
        assert_eq!(PutNew::AlreadyThere { same: true }, block_on(calm.put_new("mine/0", "bytes 0")).unwrap());
    }
}

#[test]
fn outage_is_retried_within_the_budget() {
    let (_scratch, urls) = stores();
    for url in urls {
        let faults = Faults::seeded(1);
        faults.set_outage(true);
        let mut policies = impatient();
        policies.write.budget = Duration::from_secs(1);
        let storage = RemoteStorage::open_faulty(&url, policies, faults.clone()).unwrap();
        match block_on(storage.put("down", "x")).unwrap_err() {
            StorageError::Unavailable { attempts, cause, .. } => {
                assert!(attempts > 3 && cause.contains("outage"), "{attempts} {cause}");
            }
            other => panic!("{other}"),
        }
        let patient = faulty(&url, &faults);
        thread::scope(|scope| {
            let put = scope.spawn(|| block_on(patient.put("up", "x")));
            // Wait until attempts have failed before the outage ends.
            let before = faults.injected();
            while faults.injected() < before + 3 {
                thread::sleep(Duration::from_millis(1));
            }
            faults.set_outage(false);
            put.join().unwrap().unwrap();
        });
        assert_eq!("x", block_on(patient.get("up")).unwrap());
    }
}

/// A query that waits for a page must not wait for uploads.
#[test]
fn files_transfer_while_small_objects_are_read() {
    let (scratch, urls) = stores();
    for url in urls {
        let storage = RemoteStorage::open(&url).unwrap();
        let mut sizes = vec![0, 1, 4096, PARTS_ABOVE_BYTES as usize + 12_345];
        // The largest file that is sent whole. Only S3 gets larger ones in parts.
        sizes.extend(url.starts_with("s3://").then_some(PARTS_ABOVE_BYTES as usize));
        block_on(async {
            storage.put("small", "page").await.unwrap();
            for (number, size) in sizes.into_iter().enumerate() {
                let (file, back) = (scratch.path().join("file"), scratch.path().join("back"));
                let bytes = noise(number as u64 + 1, size);
                fs::write(&file, &bytes).unwrap();
                let key = format!("files/{size}");
                let retries = || storage.metrics().snapshot().iter().map(|counts| counts.retries).sum::<u64>();
                let before = retries();
                let uploads = futures_util::future::join_all((0..3).map(|_| storage.upload_new(&key, &file)));
                let (uploads, small) = futures_util::join!(uploads, storage.get("small"));
                small.unwrap();
                let created = uploads.into_iter().filter(|put| *put.as_ref().unwrap() == PutNew::Created).count();
                // After a failed attempt, an upload cannot tell its own object from another's with the same bytes.
                assert!((1..=1 + retries() - before).contains(&(created as u64)), "{url} {size}: {created}");
                assert_eq!(
                    PutNew::AlreadyThere { same: true },
                    storage.upload_new(&key, &file).await.unwrap(),
                    "{url} {size}"
                );
                assert_eq!(size as u64, storage.download(&key, &back).await.unwrap());
                assert!(bytes == fs::read(&back).unwrap(), "{url} {size}");
                fs::write(&file, noise(99, size.max(1))).unwrap();
                assert_eq!(PutNew::AlreadyThere { same: false }, storage.upload_new(&key, &file).await.unwrap());
            }
        });
        assert_eq!(
            2,
            fs::read_dir(scratch.path())
                .unwrap()
                .filter(|entry| { entry.as_ref().unwrap().file_type().unwrap().is_file() })
                .count(),
            "temporary files stay"
        );
        fs::remove_file(scratch.path().join("back")).unwrap();
        fs::remove_file(scratch.path().join("file")).unwrap();
    }
}

#[test]
fn files_transfer_despite_faults() {
    let (scratch, urls) = stores();
    for url in urls {
        let faults = Faults::seeded(5).fail(20).throttle(10).fail_after(15);
        let storage = faulty(&url, &faults);
        let (file, back) = (scratch.path().join("file"), scratch.path().join("back"));
        for round in 0..4 {
            // Azure gets a file of any length in one request, and its emulator is slow: one large file is enough there.
            let is_small = url.starts_with("az://") && round > 0;
            let length = if is_small { 2 << 20 } else { PARTS_ABOVE_BYTES + round * 7_000_000 + 1 };
            let bytes = noise(round + 1, length as usize);
            fs::write(&file, &bytes).unwrap();
            let key = format!("bad/{round}");
            assert_eq!(PutNew::Created, block_on(storage.upload_new(&key, &file)).unwrap(), "{url}");
            block_on(storage.download(&key, &back)).unwrap();
            assert!(bytes == fs::read(&back).unwrap(), "{url} {round}");
        }
        assert!(faults.injected() > 5);
        fs::remove_file(back).unwrap();
    }
}

/// A comparison takes several requests. If all of them had to succeed in a row, the attempts would run out.
#[test]
fn existing_object_is_compared_although_most_requests_fail() {
    let scratch = Scratch::new();
    let (url, file) = (format!("file://{}/store", scratch.path().display()), scratch.path().join("file"));
    fs::write(&file, "a layer").unwrap();
    block_on(RemoteStorage::open(&url).unwrap().upload_new("layer", &file)).unwrap();
    let mut policies = impatient();
    policies.transfer = RetryPolicy { attempts_max: 60, pause_max: Duration::from_millis(1), ..policies.transfer };
    let faults = Faults::seeded(1).fail(80);
    let storage = RemoteStorage::open_faulty(&url, policies, faults.clone()).unwrap();

    for _ in 0..10 {
        let put = block_on(storage.upload_new("layer", &file)).unwrap();
        assert_ne!(PutNew::AlreadyThere { same: false }, put);
    }

    assert!(faults.injected() > 60);
}

#[test]
fn missing_local_file_is_a_file_error() {
    let (scratch, urls) = stores();
    for url in urls {
        let storage = RemoteStorage::open(&url).unwrap();
        let nowhere = scratch.path().join("no/such/file");
        assert!(matches!(block_on(storage.upload_new("k", &nowhere)), Err(StorageError::File { .. })));
        block_on(storage.put("there", "x")).unwrap();
        assert!(matches!(block_on(storage.download("there", &nowhere)), Err(StorageError::File { .. })));
        let here = scratch.path().join("here");
        assert!(block_on(storage.download("not-there", &here)).unwrap_err().is_not_found());
        assert!(!here.exists());
    }
}

/// The engine's cores use another async runtime than the store.
#[test]
fn futures_run_on_an_engine_core() {
    let (_scratch, urls) = stores();
    for url in urls {
        let storage = RemoteStorage::open(&url).unwrap();
        let answer = driver::run_core(async move {
            let tasks: Vec<_> = (0..200)
                .map(|number| {
                    let storage = storage.clone();
                    driver::spawn(async move {
                        let key = format!("core/{number}");
                        storage.put(&key, key.clone()).await.unwrap();
                        assert_eq!(key, storage.get(&key).await.unwrap());
                    })
                })
                .collect();
            for task in tasks {
                task.await;
            }
            storage.list("core").await.unwrap().len()
        });
        assert_eq!(200, answer.unwrap());
    }
}

/// Objects hold the whole database.
#[test]
fn local_objects_are_private_to_their_user() {
    let scratch = Scratch::new();
    let store = scratch.path().join("store");
    let storage = RemoteStorage::open(&format!("file://{}", store.display())).unwrap();
    fs::write(scratch.path().join("local"), "layer").unwrap();
    block_on(storage.put("a/over", "x")).unwrap();
    block_on(storage.put_new("a/new", "x")).unwrap();
    block_on(storage.upload_new("a/file", &scratch.path().join("local"))).unwrap();
    for path in ["", "a", "a/over", "a/new", "a/file"] {
        let mode = fs::metadata(store.join(path)).unwrap().permissions().mode();
        assert_eq!(0, mode & 0o077, "{path:?}: {mode:o}");
    }
}

/// A process that dies during a write leaves a staged file beside the object.
#[test]
fn staged_files_are_no_objects() {
    let scratch = Scratch::new();
    let url = format!("file://{}", scratch.path().display());
    let storage = RemoteStorage::open(&url).unwrap();
    block_on(storage.put("a/b", "x")).unwrap();
    fs::write(scratch.path().join("a/b#123456789"), "half").unwrap();
    assert_eq!(vec![info("a/b", 1)], lengths(block_on(storage.list("a")).unwrap()));
    block_on(storage.put_new("a/c", "y")).unwrap();
    let mut names: Vec<_> =
        fs::read_dir(scratch.path().join("a")).unwrap().map(|entry| entry.unwrap().file_name()).collect();
    names.sort();
    assert_eq!(["b", "b#123456789", "c"].map(std::ffi::OsString::from)[..], names[..]);
}

#[test]
fn invalid_urls_and_credentials_in_urls_are_refused() {
    let table = [
        "",
        "store",
        "file://relative",
        "ftp://host/x",
        "s3://",
        "s3://user:password@bucket/prefix",
        "s3://bucket?x=1",
        "gs://bucket/#fragment",
        "memory:///",
        "http://host/bucket",
    ];
    for url in table {
        assert!(RemoteStorage::open(url).is_err(), "{url}");
    }
    let error = RemoteStorage::open("s3://bucket/x?faults=nonsense").unwrap_err();
    assert!(error.to_string().contains("faults: nonsense: expected seed:N"), "{error}");
}

fn again(test: &str, environment: &[(&str, &str)]) -> String {
    support::again(&format!("objects::{test}"), environment)
}

#[test]
fn refused_credentials_are_reported_but_not_repeated() {
    const TEST: &str = "refused_credentials_are_reported_but_not_repeated";
    const URL: &str = "LAKEBASE_STORE_TEST_URL";
    if is_child() {
        let storage = RemoteStorage::open_with(&std::env::var(URL).unwrap(), impatient()).unwrap();
        let errors = [
            block_on(storage.get("x")).map(drop).unwrap_err(),
            block_on(storage.put("x", "y")).unwrap_err(),
            block_on(storage.list("x")).map(drop).unwrap_err(),
        ];
        for error in errors {
            assert!(matches!(error, StorageError::Denied { .. }), "{error:?}");
            println!("{error} {error:?} {storage:?}");
        }
        return;
    }
    let urls = services();
    // versitygw answers an unknown access key with 404, which must not count as a missing object.
    for (scheme, credentials) in [
        ("s3://", &[("AWS_SECRET_ACCESS_KEY", "very-secret-word")][..]),
        ("s3://", &[("AWS_ACCESS_KEY_ID", "unknown-secret-word")]),
        ("az://", &[("AZURE_STORAGE_ACCOUNT_KEY", "secret+word+")]),
        ("az://", &[("AZURE_CREDENTIAL_TYPE", "sas_token"), ("AZURE_STORAGE_SAS_TOKEN", "sig=secret-word")]),
    ] {
        for url in urls.iter().filter(|url| url.starts_with(scheme)) {
            let text = again(TEST, &[credentials, &[(URL, url.as_str())][..]].concat());
            assert_eq!(3, text.matches("check credentials and rights").count(), "{text}");
            assert!(!text.contains("secret-word") && !text.contains("secret+word"), "{text}");
        }
    }
}

#[test]
fn missing_bucket_is_an_error() {
    for url in services() {
        let storage = RemoteStorage::open_with(&url.replace("://", "://missing-"), impatient()).unwrap();
        for error in [
            block_on(storage.list("x")).unwrap_err(),
            block_on(storage.get("x")).map(drop).unwrap_err(),
            block_on(storage.put_new("x", "y")).map(drop).unwrap_err(),
        ] {
            let text = error.to_string();
            let names_it = text.contains("bucket") || text.contains("container");
            assert!(matches!(error, StorageError::Rejected { .. }) && names_it, "{error:?}");
        }
    }
}

/// Needs no server: only checks that a client can be made from the settings.
#[test]
fn google_and_azure_open_with_their_settings() {
    const TEST: &str = "google_and_azure_open_with_their_settings";
    if is_child() {
        RemoteStorage::open("gs://bucket/prefix").unwrap();
        RemoteStorage::open("az://container/prefix").unwrap();
        return;
    }
    let key = "a2V5";
    again(TEST, &[("AZURE_STORAGE_ACCOUNT_NAME", "account"), ("AZURE_STORAGE_ACCOUNT_KEY", key)]);
}

/// Azure's emulator ignores where a list is to begin.
#[test]
fn list_can_begin_after_a_name() {
    let (_scratch, urls) = stores();
    for url in urls {
        let storage = RemoteStorage::open(&url).unwrap();
        block_on(async {
            for key in ["a/1", "a/3", "a/4", "a/5", "b/1"] {
                storage.put(key, "x").await.unwrap();
            }
            for (name, wanted) in [("2", &["a/3", "a/4"][..]), ("3", &["a/4", "a/5"]), ("5", &[])] {
                let listed = storage.list_after("a", name, 2).await.unwrap();
                assert_eq!(wanted, listed.iter().map(|object| &object.key).collect::<Vec<_>>(), "{url}");
            }
            assert_eq!(Some("3"), storage.first_name("a", |name| name > "2").await.unwrap().as_deref(), "{url}");
        });
    }
}

/// On the closed port no process listens; on the silent one a process listens but never answers.
#[test]
fn absent_server_is_unavailable_in_time() {
    const TEST: &str = "absent_server_is_unavailable_in_time";
    if is_child() {
        let mut policies = RetryPolicies::default();
        policies.read.budget = Duration::from_secs(2);
        policies.read.attempt_timeout = Duration::from_millis(500);
        let storage = RemoteStorage::open_with("s3://bucket", policies).unwrap();
        // A list waits longer only for a store that answers other requests.
        let (read, listed) = block_on(futures_util::future::join(storage.get("x"), storage.list("y")));
        for error in [read.unwrap_err(), listed.unwrap_err()] {
            assert!(error.is_temporary(), "{error:?}");
            println!("{error}");
        }
        return;
    }
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let closed = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let ports =
        [(silent.local_addr().unwrap(), "no answer in 500ms"), (closed.local_addr().unwrap(), "Connection refused")];
    drop(closed);
    for (address, cause) in ports {
        let endpoint = format!("http://{address}");
        // The certificate paths imitate a container without the system's root certificates.
        let text = again(
            TEST,
            &[
                ("AWS_ENDPOINT_URL", endpoint.as_str()),
                ("AWS_ALLOW_HTTP", "true"),
                ("AWS_ACCESS_KEY_ID", "k"),
                ("AWS_SECRET_ACCESS_KEY", "s"),
                ("SSL_CERT_FILE", "/nonexistent"),
                ("SSL_CERT_DIR", "/nonexistent"),
            ],
        );
        for call in ["object store did not get x in", "object store did not list y in"] {
            assert!(text.lines().any(|line| line.contains(call) && line.contains(cause)), "{text}");
        }
    }
}

/// The client refuses every request to such an endpoint without saying why. If both S3 variables are set, the client uses
/// `AWS_ENDPOINT_URL_S3`.
#[test]
fn unencrypted_endpoint_needs_permission() {
    const TEST: &str = "unencrypted_endpoint_needs_permission";
    if is_child() {
        for url in ["s3://bucket", "az://container"] {
            println!("{}", RemoteStorage::open(url).unwrap_err());
        }
        return;
    }
    let (plain, encrypted) = ("http://127.0.0.1:1", "https://127.0.0.1:1");
    for (name, endpoints) in [
        ("AWS_ENDPOINT_URL", &[("AWS_ENDPOINT_URL", plain)][..]),
        ("AWS_ENDPOINT_URL_S3", &[("AWS_ENDPOINT_URL", encrypted), ("AWS_ENDPOINT_URL_S3", plain)]),
    ] {
        let others = [
            ("AWS_ALLOW_HTTP", "false"),
            ("AZURE_STORAGE_ACCOUNT_NAME", "account"),
            ("AZURE_STORAGE_ENDPOINT", plain),
            ("AZURE_ALLOW_HTTP", "false"),
        ];
        let text = again(TEST, &[endpoints, &others].concat());
        let expected = format!("{name} is http://, unencrypted: set AWS_ALLOW_HTTP=true if that is meant");
        assert!(text.contains(&expected), "{text}");
        assert!(text.contains("set AZURE_ALLOW_HTTP=true if that is meant"), "{text}");
    }
}

/// Microsoft's own tools read the account from another variable, so users forget this one.
#[test]
fn missing_azure_account_is_named() {
    const TEST: &str = "missing_azure_account_is_named";
    if is_child() {
        println!("{}", RemoteStorage::open("az://container").unwrap_err());
        return;
    }
    let text = again(TEST, &[("AZURE_STORAGE_ACCOUNT_NAME", "")]);
    assert!(text.contains("set AZURE_STORAGE_ACCOUNT_NAME"), "{text}");
}

/// An S3 server that denies requests with these methods and answers the others without doing anything. Returns its address and
/// the list of methods that it received. Ends with the process.
fn denying_server(denied: &'static [&str]) -> (String, Arc<Mutex<Vec<String>>>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = format!("http://{}", listener.local_addr().unwrap());
    let requests = Arc::new(Mutex::new(Vec::new()));
    let seen = requests.clone();
    thread::spawn(move || {
        for client in listener.incoming() {
            let mut client = BufReader::new(client.unwrap());
            let mut head = String::new();
            while client.read_line(&mut head).unwrap() > "\r\n".len() {}
            let request = head.split(' ').next().unwrap().to_owned();
            let length =
                head.lines().find_map(|line| line.to_lowercase().strip_prefix("content-length: ")?.parse().ok());
            std::io::copy(&mut client.by_ref().take(length.unwrap_or(0)), &mut std::io::sink()).unwrap();
            let (status, body) = match denied.contains(&request.as_str()) {
                true => ("403 Forbidden", "<Error><Code>InvalidAccessKeyId</Code><Message>no</Message></Error>"),
                false => ("200 OK", "<ListBucketResult><IsTruncated>false</IsTruncated></ListBucketResult>"),
            };
            let body = if request == "HEAD" { "" } else { body };
            let head = format!("HTTP/1.1 {status}\r\nconnection: close\r\netag: x\r\ncontent-length: {}", body.len());
            seen.lock().unwrap().push(request);
            client.get_mut().write_all(format!("{head}\r\n\r\n{body}").as_bytes()).unwrap();
        }
    });
    (address, requests)
}

/// With revoked credentials, a large object must not be sent again and again. S3 may also deny the look at a missing object to a
/// user who is allowed to write it: if that user may list the directory, the write must go through.
#[test]
fn large_object_is_not_sent_without_access() {
    const TEST: &str = "large_object_is_not_sent_without_access";
    if is_child() {
        let storage = RemoteStorage::open("s3://bucket").unwrap();
        match block_on(storage.put_new("a/b", noise(1, 2 << 20))) {
            Ok(put) => println!("{put:?}"),
            Err(error) => println!("{error}"),
        }
        return;
    }
    for (denied, expected_requests, expected) in [
        (&["HEAD", "GET", "PUT"][..], &["HEAD", "GET"][..], "denies to"),
        (&["HEAD"], &["HEAD", "GET", "PUT"], "Created"),
    ] {
        let (address, requests) = denying_server(denied);
        let text = again(
            TEST,
            &[
                ("AWS_ENDPOINT_URL", &address),
                ("AWS_ALLOW_HTTP", "true"),
                ("AWS_ACCESS_KEY_ID", "k"),
                ("AWS_SECRET_ACCESS_KEY", "s"),
            ],
        );
        assert!(text.contains(expected), "{text}");
        assert_eq!(expected_requests, *requests.lock().unwrap());
    }
}

/// A proxy that has lost its server: answers every request with 404. Returns its address. Ends with the process.
fn proxy_without_a_store() -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = format!("http://{}", listener.local_addr().unwrap());
    thread::spawn(move || {
        for client in listener.incoming() {
            let mut client = BufReader::new(client.unwrap());
            let mut head = String::new();
            while client.read_line(&mut head).unwrap() > "\r\n".len() {}
            let body = if head.starts_with("HEAD") { "" } else { "404 page not found\n" };
            let head = format!("HTTP/1.1 404 Not Found\r\nconnection: close\r\ncontent-length: {}", body.len());
            client.get_mut().write_all(format!("{head}\r\n\r\n{body}").as_bytes()).unwrap();
        }
    });
    address
}

/// Regression: when a store restarted behind its proxy, every layer that was requested meanwhile counted as lost.
#[test]
fn not_found_from_a_proxy_is_temporary() {
    const TEST: &str = "not_found_from_a_proxy_is_temporary";
    if is_child() {
        let policy = RetryPolicy { attempts_max: 2, ..impatient().read };
        let policies = RetryPolicies { read: policy, write: policy, transfer: policy };
        let storage = RemoteStorage::open_with("s3://bucket", policies).unwrap();
        let scratch = Scratch::new();
        for error in [
            block_on(storage.get("a/b")).map(drop).unwrap_err(),
            block_on(storage.get_range("a/b", 0..5)).map(drop).unwrap_err(),
            block_on(storage.download("a/b", &scratch.path().join("b"))).map(drop).unwrap_err(),
        ] {
            assert!(error.is_temporary(), "{error:?}");
        }
        return;
    }
    let address = proxy_without_a_store();
    again(
        TEST,
        &[
            ("AWS_ENDPOINT_URL", &address),
            ("AWS_ALLOW_HTTP", "true"),
            ("AWS_ACCESS_KEY_ID", "k"),
            ("AWS_SECRET_ACCESS_KEY", "s"),
        ],
    );
}

/// The system calls of a test process as printed by `strace`, with the file names of descriptors.
fn calls_of(test: &str, directory: &Path) -> Vec<String> {
    let trace = directory.join("trace");
    let output = Command::new("strace")
        .args(["--follow-forks", "--decode-fds=path", "-qq", "--trace=fsync,fdatasync,rename,link,linkat,renameat2"])
        .arg(format!("--output={}", trace.display()))
        .arg(std::env::current_exe().unwrap())
        .args(["--exact", &format!("objects::{test}"), "--nocapture"])
        .env(CHILD, "1")
        .env("LAKEBASE_STORE_TEST_DIRECTORY", directory)
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
    fs::read_to_string(trace).unwrap().lines().map(str::to_owned).collect()
}

/// An object survives a power cut once its write has succeeded: its file is synced before it gets its name, then its directory,
/// and the directories above, which another process may have created without a sync.
#[test]
fn local_object_is_synced_with_its_directories() {
    const TEST: &str = "local_object_is_synced_with_its_directories";
    if is_child() {
        let root = std::env::var("LAKEBASE_STORE_TEST_DIRECTORY").unwrap();
        let storage = RemoteStorage::open(&format!("file://{root}/store")).unwrap();
        block_on(storage.put_new("made/new", "x")).unwrap();
        block_on(storage.put("made/over", "x")).unwrap();
        block_on(storage.put("made/over", "y")).unwrap();
        block_on(storage.upload_new("file/layer", &PathBuf::from(root).join("local"))).unwrap();
        return;
    }
    let scratch = Scratch::new();
    fs::create_dir_all(scratch.path().join("store/made")).unwrap();
    fs::write(scratch.path().join("local"), "layer").unwrap();
    let calls = calls_of(TEST, scratch.path());
    let store = scratch.path().join("store").display().to_string();
    let at = |from: usize, pattern: [&str; 2]| {
        let found = calls[from..].iter().position(|call| pattern.iter().all(|part| call.contains(part)));
        from + found.unwrap_or_else(|| panic!("no {pattern:?} from {from} in {calls:#?}"))
    };
    for (object, named) in
        [("made/new", "link"), ("made/over", "rename"), ("made/over", "rename"), ("file/layer", "link")]
    {
        let (directory, _) = object.split_once('/').unwrap();
        let synced = at(0, ["fsync(", &format!("{store}/{object}#")]);
        let placed = at(synced, [named, &format!("{store}/{object}\"")]);
        at(placed, ["fsync(", &format!("{store}/{directory}>")]);
        // The store's entry for the directory must be synced before the first write into that directory succeeds.
        assert!(at(0, ["fsync(", &format!("{store}>")]) < placed);
    }
    let root_synced =
        calls.iter().filter(|call| call.contains(&format!("{store}>")) && call.contains("fsync(")).count();
    assert!((3..=4).contains(&root_synced), "once at the opening, once for each directory: {calls:#?}");
}
