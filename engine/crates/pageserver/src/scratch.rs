//! Passes computes' requests about scratch objects on to object storage, and removes the objects of computes that have ended.
//!
//! A page server keeps nothing of them, so its loss, a split or a merge changes nothing. Knows nothing about the pages.

use std::{cell::Cell, rc::Rc, time::Duration};

use identity::Call;
use pgtypes::Lsn;
use remote_storage::{ScratchSpaces, ScratchWatch, StorageError};
use wire::page::{PAGE_BYTES, PageErrorCode, PageMessage, Pages, Scratch, ScratchAction};

use crate::{answer::Failure, owner::Owner, server::Session};

/// Most objects that are on their way to object storage: 32 MiB. A compute with a further one is told to ask again.
const UPLOADS_MAX: usize = 8;
/// How long the refusal of an object is put off, since the compute then sends all of it again.
const REFUSAL_DELAY: Duration = Duration::from_secs(1);
/// How often abandoned spaces are searched for: twice the interval of a compute's signs of life.
const SEARCH_INTERVAL: Duration = Duration::from_secs(600);

thread_local! {
    /// The objects that are on their way. All requests of a shard are answered on one thread.
    static UPLOADS: Cell<usize> = const { Cell::new(0) };
}

/// A [`Scratch`] request that owns its pages.
pub struct ScratchRequest {
    pub id: u64,
    space: u128,
    /// Of a `Put`, the pages are in `pages`.
    action: ScratchAction<'static>,
    pages: Vec<u8>,
}

impl From<Scratch<'_>> for ScratchRequest {
    fn from(Scratch { id, space, action }: Scratch<'_>) -> Self {
        let (action, pages) = match action {
            ScratchAction::Put { object, pages } => (ScratchAction::Put { object, pages: &[] }, pages.to_vec()),
            ScratchAction::Get { object, first, count } => (ScratchAction::Get { object, first, count }, Vec::new()),
            ScratchAction::Remove(objects) => (ScratchAction::Remove(objects), Vec::new()),
            ScratchAction::RemoveAll => (ScratchAction::RemoveAll, Vec::new()),
        };
        Self { id, space, action, pages }
    }
}

fn spaces(owner: &Owner) -> ScratchSpaces {
    ScratchSpaces::new(owner.store.storage().clone(), owner.log())
}

/// Carries out a request, and sends its answer.
pub async fn answer(owner: &Owner, session: &Session, request: ScratchRequest) -> Result<(), Failure> {
    let allowed = session.caller.authorize(Call::PutAdvisory, owner.log());
    allowed.map_err(|error| (PageErrorCode::NotAllowed, error.to_string()))?;
    let ScratchRequest { id, space, action, pages } = request;
    match action {
        ScratchAction::Get { object, first, count } => {
            let [begin, length] = [first, count].map(|pages| u64::from(pages) * PAGE_BYTES as u64);
            let bytes = spaces(owner).get(space, object, begin..begin + length).await.map_err(failure_of)?;
            let mut head = Vec::new();
            let encoded = wire::page::encode(&PageMessage::Pages(Pages::new(id, Lsn::INVALID, &bytes)), &mut head);
            encoded.map_err(|error| (PageErrorCode::Internal, error.to_string()))?;
            session.outbox.push_encoded(head, bytes.into());
            return Ok(());
        }
        ScratchAction::Put { object, .. } => {
            if let Err(failure) = upload(owner, space, object, pages).await {
                driver::sleep(REFUSAL_DELAY).await;
                return Err(failure);
            }
        }
        ScratchAction::Remove(objects) => spaces(owner).remove(space, &objects).await.map_err(failure_of)?,
        ScratchAction::RemoveAll => spaces(owner).remove_all(space).await.map_err(failure_of)?,
    }
    session.outbox.push(&PageMessage::ScratchDone(id));
    Ok(())
}

async fn upload(owner: &Owner, space: u128, object: u64, pages: Vec<u8>) -> Result<(), Failure> {
    if UPLOADS.get() >= UPLOADS_MAX {
        return Err((PageErrorCode::Busy, format!("{UPLOADS_MAX} scratch objects wait for object storage")));
    }
    UPLOADS.set(UPLOADS.get() + 1);
    let result = spaces(owner).put(space, object, pages).await;
    UPLOADS.set(UPLOADS.get() - 1);
    result.map_err(failure_of)
}

fn failure_of(error: StorageError) -> Failure {
    match error {
        StorageError::NotFound { .. } | StorageError::TooShort { .. } => (PageErrorCode::LayerLost, error.to_string()),
        // Object storage may answer again. The compute's deadline decides how long it waits.
        _ => (PageErrorCode::Busy, error.to_string()),
    }
}

/// On the shard with hash 0: removes the spaces that killed computes have left, until the process stops.
pub async fn remove_abandoned(owner: Rc<Owner>) {
    let mut watch = ScratchWatch::default();
    while owner.range().begin == 0 && owner.tasks.pause(SEARCH_INTERVAL).await {
        if !owner.kept.is_loaded() {
            continue;
        }
        match spaces(&owner).remove_abandoned(&mut watch, owner.kept.unlogged_space()).await {
            Ok(0) => {}
            Ok(computes) => tracing::info!(computes, "removed scratch objects of computes that have ended"),
            Err(error) => tracing::info!(%error, "scratch objects of computes that have ended stay for now"),
        }
    }
}
