//! Uploads free-space maps to the page service: round by round after a checkpoint, the rest at a clean stop.

use std::{
    collections::BTreeSet,
    sync::mpsc::{Receiver, TryRecvError, sync_channel},
    time::{Duration, Instant},
};

use compute_cache::{FreeSpaceMaps, PagesCommand, UploadedMaps};

use super::Agent;

/// How often the agent checks for a new checkpoint.
const MAPS_INTERVAL: Duration = Duration::from_secs(1);
/// Pause after an upload of free-space maps has failed.
const MAPS_RETRY_PAUSE: Duration = Duration::from_secs(10);
/// How long a clean stop may upload free-space maps: without them PostgreSQL only wastes disk space. The first round that fails
/// ends the upload, too.
const STOP_LIMIT: Duration = Duration::from_secs(15);

/// The free-space maps of a running PostgreSQL.
pub(super) struct MapUploader {
    maps: FreeSpaceMaps,
    next_check: Instant,
    in_flight: Option<(BTreeSet<String>, Receiver<UploadedMaps>)>,
    /// How many connections had been made to the shard with the maps. A change means that it may have lost them.
    connections: Option<u64>,
    logged_error: Option<String>,
}

impl MapUploader {
    pub(super) fn new(maps: FreeSpaceMaps) -> Self {
        Self { maps, next_check: Instant::now(), in_flight: None, connections: None, logged_error: None }
    }

    /// Logs an error unless it repeats the last one.
    fn log_error(&mut self, trouble: Option<String>) {
        if trouble.is_some() && trouble != self.logged_error {
            tracing::warn!("free-space maps are not with the page service: {}", trouble.as_deref().unwrap_or_default());
        }
        self.logged_error = trouble;
    }
}

impl Agent {
    /// Uploads the next round of maps when it is due.
    pub(super) fn upload_changed_maps(&mut self, uploader: &mut MapUploader) {
        if let Some((names, answer)) = &mut uploader.in_flight {
            let (taken, trouble) = match answer.try_recv() {
                Ok(answer) => answer,
                Err(TryRecvError::Empty) => return,
                Err(TryRecvError::Disconnected) => (Vec::new(), Some("the pages' core gave no answer".to_owned())),
            };
            for map in &taken {
                names.remove(&map.name);
                uploader.maps.mark_uploaded(map);
            }
            uploader.maps.requeue(std::mem::take(names));
            uploader.in_flight = None;
            self.metrics.maps_handed_in.inc_by(taken.len() as u64);
            if trouble.is_some() {
                uploader.next_check = Instant::now() + MAPS_RETRY_PAUSE;
            }
            uploader.log_error(trouble);
        }
        if uploader.next_check > Instant::now() {
            return;
        }
        uploader.next_check = Instant::now() + MAPS_INTERVAL;
        self.forget_maps_after_reconnect(uploader);
        let round = uploader.maps.scan_after_checkpoint().and_then(|()| uploader.maps.next_round());
        if round.is_ok() && uploader.maps.has_waiting() {
            uploader.next_check = Instant::now();
        }
        self.metrics.maps_left_out.set(uploader.maps.left_out() as i64);
        let maps = match round {
            Ok(maps) if maps.is_empty() => return,
            Ok(maps) => maps,
            Err(error) => return uploader.log_error(Some(error.to_string())),
        };
        let names = maps.iter().map(|map| map.name.clone()).collect();
        let (reply, answer) = sync_channel(1);
        match self.send_to_pages(PagesCommand::UploadMaps { maps, reply }) {
            Ok(()) => uploader.in_flight = Some((names, answer)),
            Err(error) => uploader.log_error(Some(error.to_string())),
        }
    }

    /// Marks all maps as not uploaded if there is a new connection to their shard, which may have restarted or be an heir.
    fn forget_maps_after_reconnect(&self, uploader: &mut MapUploader) {
        let connections = self.pages.as_ref().map(|pages| pages.metadata_connections());
        if uploader.connections.is_some() && uploader.connections != connections {
            uploader.maps.forget();
        }
        uploader.connections = connections;
    }

    /// After a clean stop: uploads all maps that the page service does not have yet.
    pub(super) fn finish_maps(&mut self, uploader: &mut MapUploader) {
        let until = Instant::now() + STOP_LIMIT;
        let mut handed_in = 0;
        self.forget_maps_after_reconnect(uploader);
        let mut result = uploader.maps.scan().map_err(|error| error.to_string());
        while result.is_ok() && uploader.maps.has_waiting() && Instant::now() < until {
            let maps = match uploader.maps.next_round() {
                Ok(maps) if maps.is_empty() => continue,
                Ok(maps) => maps,
                Err(error) => {
                    result = Err(error.to_string());
                    break;
                }
            };
            let (reply, answer) = sync_channel(1);
            let sent = self.send_to_pages(PagesCommand::UploadMaps { maps, reply });
            result = match sent.ok().and_then(|()| self.wait_for_upload(&answer, Some(until)).ok()) {
                Some((taken, trouble)) => {
                    handed_in += taken.len();
                    trouble.map_or(Ok(()), Err)
                }
                None => Err("no answer in time".to_owned()),
            };
        }
        self.metrics.maps_handed_in.inc_by(handed_in as u64);
        tracing::info!(handed_in, "free-space maps");
        uploader.log_error(result.err());
    }
}
