//! Takes a new shard map while the agent runs.
//!
//! The status shows a map once this compute needs no shard outside it, because an operator then stops the page servers of such
//! shards. How reads change over: `pageclient`, `handover.rs`.

use std::{
    sync::mpsc::{Receiver, RecvTimeoutError},
    time::Instant,
};

use compute_cache::PagesCommand;

use super::{Agent, Event, Source, cold_start::POLL_INTERVAL};
use crate::{
    routes::Request,
    shard_map::{ShardConfig, ShardMap, ShardMapRefused},
    status::Status,
};

impl Agent {
    /// Replaces the shard map, for this attempt and later ones.
    pub(super) fn take_shards(&mut self, map: ShardMap) -> Result<(), ShardMapRefused> {
        let Source::PageService(service) = &mut self.settings.source else {
            return Err(ShardMapRefused::NoPageService);
        };
        let mut current = service.shard_map();
        if !current.replace(map)? {
            return Ok(());
        }
        tracing::info!(version = current.version, shards = current.shards.len(), "the shard map was replaced");
        service.version = current.version;
        service.shards.clone_from(&current.shards);
        let has_same_shards = self.status.fields().shard_map.as_ref().is_some_and(|shown| current.keeps_shards(shown));
        if has_same_shards {
            show(&self.status, current.clone());
        }
        let shards = current.shards.iter().map(ShardConfig::address).collect();
        let status = self.status.clone();
        let on_handed_over = Box::new(move || show(&status, current));
        self.send_to_pages(PagesCommand::ReplaceShards { shards, on_handed_over })
            .map_err(|_| ShardMapRefused::Stopping)
    }

    /// Waits for the result of an upload, at most `until`, and takes new shard maps meanwhile: a shard that is leaving refuses
    /// files, so only the next map lets the upload succeed. All other events stay in the mailbox.
    ///
    /// # Errors
    /// The time is over, or the pages thread has ended.
    pub(super) fn wait_for_upload<T>(
        &mut self,
        answer: &Receiver<T>,
        until: Option<Instant>,
    ) -> Result<T, RecvTimeoutError> {
        let mut postponed = Vec::new();
        loop {
            let result = answer.recv_timeout(POLL_INTERVAL);
            while let Ok(event) = self.events.try_recv() {
                match event {
                    Event::Request(Request::ReplaceShards { .. }) => self.handle_other_event(event),
                    event => postponed.push(event),
                }
            }
            let is_late = until.is_some_and(|until| until <= Instant::now());
            if is_late || !matches!(result, Err(RecvTimeoutError::Timeout)) {
                postponed.into_iter().for_each(|event| self.mailbox.post(event));
                return result;
            }
        }
    }
}

/// Shows `map` in the status, unless a later map is shown already.
fn show(status: &Status, map: ShardMap) {
    let shown = &mut status.fields().shard_map;
    if shown.as_ref().is_none_or(|shown| shown.version < map.version) {
        *shown = Some(map);
    }
}
