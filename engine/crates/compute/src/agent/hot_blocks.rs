//! Carries the list of hot blocks from one primary to the next: has the last one's blocks fetched, and uploads this one's.
//! A replica only fetches.
//!
//! The list is a hint, so trouble with it is no warning.

use std::{
    sync::mpsc::{Receiver, TryRecvError, sync_channel},
    time::{Duration, Instant},
};

use backup::SmallFile;
use compute_cache::{ChangedMap, HOT_BLOCKS_FILE, HotBlocks, PagesCommand, UploadedMaps};

use super::{Agent, Source};

/// How often a sample of the shared buffers is asked for. PostgreSQL takes it when it next answers a client.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(200);
/// Shortest pause between two uploads.
const UPLOAD_PAUSE_MIN: Duration = Duration::from_secs(5);
/// A longer list is followed by a longer pause, since the history keeps each version: 350 MB a day at most.
const UPLOAD_BYTES_PER_SECOND: u64 = 4096;
/// How long a clean stop may wait for the last upload.
const STOP_LIMIT: Duration = Duration::from_secs(1);

/// The hot blocks of a running PostgreSQL.
pub(super) struct HotBlockUploader {
    blocks: HotBlocks,
    /// The last primary's list, until its blocks are requested.
    inherited: Option<Vec<u8>>,
    next_sample: Instant,
    next_upload: Instant,
    /// The number of blocks in the list that is on its way, and the answer.
    in_flight: Option<(usize, Receiver<UploadedMaps>)>,
    /// How many connections had been made to the shard with the list when it was uploaded; `None` if the upload failed. After a
    /// new connection that shard may have lost the list.
    connections: Option<u64>,
    has_samples: bool,
}

impl HotBlockUploader {
    pub(super) fn new() -> Self {
        Self {
            blocks: HotBlocks::default(),
            inherited: None,
            next_sample: Instant::now(),
            next_upload: Instant::now() + UPLOAD_PAUSE_MIN,
            in_flight: None,
            connections: None,
            has_samples: false,
        }
    }

    /// Takes the last primary's list from the page service's files.
    pub(super) fn inherit(&mut self, files: &[SmallFile]) {
        self.inherited = files.iter().find(|file| file.path == HOT_BLOCKS_FILE).map(|file| file.contents.clone());
    }
}

impl Agent {
    /// Has the inherited blocks fetched, counts the next sample, and uploads the list when it is due.
    pub(super) fn follow_hot_blocks(&mut self, uploader: &mut HotBlockUploader) {
        let now = Instant::now();
        if !self.uses_hot_blocks() || now < uploader.next_sample {
            return;
        }
        uploader.next_sample = now + SAMPLE_INTERVAL;
        if let Some(list) = uploader.inherited.take() {
            // If the pages thread has ended, the next command that matters reports it.
            let _thread_gone = self.send_to_pages(PagesCommand::FetchHotBlocks(uploader.blocks.inherit(&list)));
        }
        let Some(blocks) = self.status.cache().blocks() else { return };
        blocks.buffer_sample().collect(|name, usage| {
            uploader.blocks.note(name, usage);
            uploader.has_samples = true;
        });
        if let Some((count, answer)) = &uploader.in_flight {
            match answer.try_recv() {
                Err(TryRecvError::Empty) => return,
                Ok((_, None)) => drop(self.metrics.hot_blocks_listed.set(*count as i64)),
                _ => uploader.connections = None,
            }
            uploader.in_flight = None;
        }
        let connections = self.pages.as_ref().map(|pages| pages.metadata_connections());
        let is_outdated = uploader.blocks.has_changed() || uploader.connections != connections;
        if uploader.has_samples && is_outdated && now >= uploader.next_upload {
            uploader.connections = connections;
            self.upload_hot_blocks(uploader);
        }
    }

    /// Has the primary's hot blocks fetched for a replica that has begun to take connections.
    pub(super) fn warm_replica(&mut self) {
        if self.uses_hot_blocks() {
            // If the pages thread has ended, the next command that matters reports it.
            let _thread_gone = self.send_to_pages(PagesCommand::WarmReplica);
        }
    }

    /// After a clean stop: uploads the last list.
    pub(super) fn finish_hot_blocks(&mut self, uploader: &mut HotBlockUploader) {
        if uploader.has_samples {
            self.upload_hot_blocks(uploader);
        }
        if let Some((_, answer)) = uploader.in_flight.take() {
            let _next_primary_has_an_older_list = self.wait_for_upload(&answer, Some(Instant::now() + STOP_LIMIT));
        }
    }

    fn uses_hot_blocks(&self) -> bool {
        matches!(&self.settings.source, Source::PageService(service) if service.hot_blocks)
    }

    fn upload_hot_blocks(&mut self, uploader: &mut HotBlockUploader) {
        let (list, count) = uploader.blocks.list();
        let pause = Duration::from_secs(list.len() as u64 / UPLOAD_BYTES_PER_SECOND);
        uploader.next_upload = Instant::now() + pause.max(UPLOAD_PAUSE_MIN);
        let (reply, answer) = sync_channel(1);
        let maps = vec![ChangedMap::without_file(HOT_BLOCKS_FILE, list)];
        uploader.in_flight =
            self.send_to_pages(PagesCommand::UploadMaps { maps, reply }).ok().map(|()| (count, answer));
    }
}
