//! Lists objects and directories page by page.
//!
//! Each page has its own attempts and time limit. With one limit for all pages, a long list would never end: a service answers
//! with at most 1,000 keys at a time, and with fewer or none where a versioned bucket has to skip deleted objects.

use futures_util::{StreamExt, TryStreamExt};
use object_store::{
    ListResult, ObjectMeta,
    list::PaginatedListOptions,
    path::{DELIMITER, Path},
};

use crate::{
    LISTED_MAX, ObjectInfo,
    backend::{Backend, Writes, unblock},
    error::{AttemptError, StorageError},
    metrics::Operation,
    storage::Context,
};

/// Pages of one list, empty ones included. A list with more fails.
const PAGES_MAX: usize = 100_000;

/// Keys of a page when only the first name is wanted. A few more than one save requests where other objects come first.
const FIRST_KEYS: usize = 4;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Wanted {
    /// The objects at any depth below a directory.
    Objects,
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
    pub(crate) async fn list(&self, directory: &str, count: usize) -> Result<Vec<ObjectInfo>, StorageError> {
        let listed = self.counted(Operation::List, self.pages(directory, Wanted::Objects, count)).await?;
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
                let attempt = |_| self.backend.first_name(directory, wanted, token.clone());
                match self.try_for(Operation::List, directory, self.policies.read, attempt).await? {
                    (None, Some(next)) => token = Some(next),
                    (name, _) => return Ok(name),
                }
            }
            Err(StorageError::TooManyObjects { directory: directory.to_owned() })
        };
        self.counted(Operation::List, search).await
    }

    /// Joins pages until they have `enough` objects, or until the last one.
    async fn pages(&self, directory: &str, wanted: Wanted, enough: usize) -> Result<Page, StorageError> {
        let mut all = Page::default();
        for _ in 0..PAGES_MAX {
            let token = all.next.take();
            let attempt = |_| self.backend.page(directory, wanted, token.clone());
            let page = self.try_for(Operation::List, directory, self.policies.read, attempt).await?;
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
}

impl Backend {
    /// Reads one page. A local directory has no order, so it is read whole, as one page.
    async fn page(&self, directory: &str, wanted: Wanted, token: Option<String>) -> Result<Page, AttemptError> {
        let path = self.path(directory)?;
        let page = |listed: ListResult, next: Option<String>| Page {
            objects: listed.objects,
            directories: listed.common_prefixes,
            next: next.filter(|token| !token.is_empty()),
        };
        self.faulty(async {
            Ok(match (&self.writes, wanted) {
                (Writes::Service { pages, .. }, _) => {
                    let prefix = (path != Path::default()).then(|| format!("{path}{DELIMITER}"));
                    let delimiter = (wanted == Wanted::Directories).then(|| DELIMITER.into());
                    let options = PaginatedListOptions { delimiter, page_token: token, ..Default::default() };
                    let listed = pages.list_paginated(prefix.as_deref(), options).await?;
                    page(listed.result, listed.page_token)
                }
                (Writes::Local(_), Wanted::Directories) => {
                    page(self.store.list_with_delimiter(Some(&path)).await?, None)
                }
                (Writes::Local(_), Wanted::Objects) => {
                    let objects = self.store.list(Some(&path)).take(LISTED_MAX + 1);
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
                    let options =
                        PaginatedListOptions { max_keys: Some(FIRST_KEYS), page_token: token, ..Default::default() };
                    let listed = pages.list_paginated(Some(&prefix), options).await?;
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
