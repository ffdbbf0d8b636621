//! Lists objects and directories page by page.
//!
//! Each page has its own attempts and time limit. With one limit for all pages, a long list would never end: a service answers
//! with at most 1,000 keys at a time, and with fewer or none where a versioned bucket has to skip deleted objects.

use std::{future::ready, pin::pin, time::Duration};

use futures_util::{StreamExt, TryStreamExt, future::select};
use object_store::{
    ListResult, ObjectMeta, ObjectStoreExt,
    list::PaginatedListOptions,
    path::{DELIMITER, Path},
};
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};

use crate::{
    LISTED_MAX, ObjectInfo,
    backend::{Backend, Writes, unblock},
    error::{AttemptError, StorageError},
    metrics::Operation,
    retry::RetryPolicy,
    storage::Context,
};

/// Pages of one list, empty ones included. A list with more fails.
const PAGES_MAX: usize = 100_000;

/// How long a page may take while the store answers other requests. A versioned bucket can need minutes to skip millions of
/// deleted objects.
const SLOW_PAGE_TIMEOUT: Duration = Duration::from_secs(180);

/// Keys of the first and of each further page when only the first name is wanted. A list for more keys than the directory has goes
/// through all its deleted objects. Further pages are needed only where other names come first. Together the first two pages
/// want fewer keys than pruning leaves of a stream.
const FIRST_KEYS: [usize; 2] = [1, 4];

#[derive(Clone, Copy, PartialEq, Eq)]
enum Wanted<'a> {
    /// The objects at any depth below a directory; with a name, only those that come after it.
    Objects { after: Option<&'a str> },
    /// The directories directly below it.
    Directories,
}

#[derive(Default)]
struct Page {
    objects: Vec<ObjectMeta>,
    directories: Vec<Path>,
    /// The service's token for the next page; `None` on the last one.
    next: Option<String>,
}

impl Context {
    /// The first `count` objects below a directory, in the order of their keys.
    pub(crate) async fn list(
        &self,
        directory: &str,
        after: Option<&str>,
        count: usize,
    ) -> Result<Vec<ObjectInfo>, StorageError> {
        let listed = self.counted(Operation::List, self.pages(directory, Wanted::Objects { after }, count)).await?;
        let mut objects: Vec<_> = listed.objects.into_iter().filter_map(|object| self.backend.info(object)).collect();
        objects.sort_unstable();
        objects.truncate(count);
        Ok(objects)
    }

    /// Names of the directories directly below a directory, in order.
    pub(crate) async fn list_directories(&self, directory: &str) -> Result<Vec<String>, StorageError> {
        let listed = self.counted(Operation::List, self.pages(directory, Wanted::Directories, usize::MAX)).await?;
        let mut names: Vec<_> = listed.directories.iter().filter_map(Path::filename).map(str::to_owned).collect();
        names.sort_unstable();
        // Azure may name a directory again on the next page.
        names.dedup();
        Ok(names)
    }

    /// The lowest name in a directory that is `wanted`.
    pub(crate) async fn first_name(
        &self,
        directory: &str,
        wanted: fn(&str) -> bool,
    ) -> Result<Option<String>, StorageError> {
        let search = async {
            let mut token = None;
            for _ in 0..PAGES_MAX {
                let request = || self.backend.first_name(directory, wanted, token.clone());
                match self.try_for_page(directory, request).await? {
                    (None, Some(next)) => token = Some(next),
                    (name, _) => return Ok(name),
                }
            }
            Err(StorageError::TooManyObjects { directory: directory.to_owned() })
        };
        self.counted(Operation::List, search).await
    }

    /// Joins pages until they have `enough` objects, or until the last one.
    async fn pages(&self, directory: &str, wanted: Wanted<'_>, enough: usize) -> Result<Page, StorageError> {
        let mut all = Page::default();
        for _ in 0..PAGES_MAX {
            let token = all.next.take();
            let page = self.try_for_page(directory, || self.backend.page(directory, wanted, token.clone())).await?;
            all.objects.extend(page.objects);
            all.directories.extend(page.directories);
            all.next = page.next;
            if all.objects.len() + all.directories.len() > LISTED_MAX {
                break;
            }
            if all.next.is_none() || all.objects.len() >= enough {
                return Ok(all);
            }
        }
        Err(StorageError::TooManyObjects { directory: directory.to_owned() })
    }

    /// Repeats the request for a page like any read, but waits longer for a store that is slow only with lists. A silent store is
    /// given up after the usual time.
    async fn try_for_page<T, F>(&self, directory: &str, request: impl Fn() -> F) -> Result<T, StorageError>
    where
        F: Future<Output = Result<T, AttemptError>>,
    {
        let policy = self.policies.read;
        if self.backend.is_local() {
            return self.try_for(Operation::List, directory, policy, |_| request()).await;
        }
        let (limit, request) = (policy.attempt_timeout, &request);
        // Runs beside the first request. It sends that request again, since its connection may be dead.
        let watch = move || async move {
            sleep(limit / 2).await;
            loop {
                let deadline = Instant::now() + limit / 2;
                if timeout_at(deadline, self.backend.is_answering(directory)).await != Ok(true) {
                    sleep_until(deadline).await;
                    return Err(AttemptError::temporary(format_args!("no answer in {limit:?}")));
                }
                if let Ok(page) = timeout(limit, request()).await {
                    return page;
                }
            }
        };
        let attempt = |_| async move { select(pin!(request()), pin!(watch())).await.factor_first().0 };
        let patient = RetryPolicy { attempt_timeout: SLOW_PAGE_TIMEOUT.max(limit), ..policy };
        self.try_for(Operation::List, directory, patient, attempt).await
    }
}

impl Backend {
    /// Whether the store answers a read in `directory`, whatever it says of the object.
    async fn is_answering(&self, directory: &str) -> bool {
        let head = async { Ok(self.store.head(&self.path(directory)?.join("none")).await?) };
        !matches!(self.faulty(head).await, Err(AttemptError::Temporary(_)))
    }

    /// Reads one page. A local directory has no order, so it is read whole, as one page.
    async fn page(&self, directory: &str, wanted: Wanted<'_>, token: Option<String>) -> Result<Page, AttemptError> {
        let path = self.path(directory)?;
        let after = match wanted {
            Wanted::Objects { after } => after.map(|name| path.clone().join(name)),
            Wanted::Directories => None,
        };
        // Some services ignore where a list is to begin.
        let is_after = |object: &ObjectMeta| after.as_ref().is_none_or(|after| object.location > *after);
        let page = |listed: ListResult, next: Option<String>| Page {
            objects: listed.objects.into_iter().filter(is_after).collect(),
            directories: listed.common_prefixes,
            next: next.filter(|token| !token.is_empty()),
        };
        self.faulty(async {
            Ok(match (&self.writes, wanted) {
                (Writes::Service { pages, .. }, _) => {
                    let prefix = (path != Path::default()).then(|| format!("{path}{DELIMITER}"));
                    let delimiter = (wanted == Wanted::Directories).then(|| DELIMITER.into());
                    let offset = after.as_ref().filter(|_| token.is_none()).map(Path::to_string);
                    let options = PaginatedListOptions { delimiter, offset, page_token: token, ..Default::default() };
                    let listed =
                        pages.list_paginated(prefix.as_deref(), options).await.map_err(AttemptError::of_listing)?;
                    page(listed.result, listed.page_token)
                }
                (Writes::Local(_), Wanted::Directories) => {
                    page(self.store.list_with_delimiter(Some(&path)).await?, None)
                }
                (Writes::Local(_), Wanted::Objects { .. }) => {
                    let objects = self.store.list(Some(&path)).try_filter(|object| ready(is_after(object)));
                    let objects = objects.take(LISTED_MAX + 1);
                    Page { objects: objects.try_collect().await?, ..Page::default() }
                }
            })
        })
        .await
    }

    /// The lowest name on one short page that is `wanted`, and the token for the next page.
    async fn first_name(
        &self,
        directory: &str,
        wanted: fn(&str) -> bool,
        token: Option<String>,
    ) -> Result<(Option<String>, Option<String>), AttemptError> {
        let path = self.path(directory)?;
        self.faulty(async {
            match &self.writes {
                Writes::Local(local) => {
                    let (local, path) = (local.clone(), path.to_string());
                    Ok((unblock(move || local.first_name(&path, wanted)).await?, None))
                }
                Writes::Service { pages, .. } => {
                    let prefix = format!("{path}{DELIMITER}");
                    let max_keys = Some(FIRST_KEYS[usize::from(token.is_some())]);
                    let options = PaginatedListOptions { max_keys, page_token: token, ..Default::default() };
                    let listed =
                        pages.list_paginated(Some(&prefix), options).await.map_err(AttemptError::of_listing)?;
                    let keys = listed.result.objects.iter().map(|object| object.location.as_ref());
                    let first = keys.filter_map(|key| key.strip_prefix(&prefix)).filter(|name| wanted(name)).min();
                    Ok((first.map(str::to_owned), listed.page_token.filter(|token| !token.is_empty())))
                }
            }
        })
        .await
    }

    fn info(&self, object: ObjectMeta) -> Option<ObjectInfo> {
        let key = object.location.prefix_match(&self.prefix)?.collect::<Path>().to_string();
        let tag = object.e_tag.unwrap_or_default();
        let version = format!("{} {}", object.last_modified.timestamp_micros(), tag.trim_matches('"'));
        Some(ObjectInfo { key, bytes: object.size, version })
    }
}
