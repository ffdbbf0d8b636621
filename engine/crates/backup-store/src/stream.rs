//! Reads and creates objects of the stream, as a [`Cursor`] asks. The rules are in the crate `backup-stream`. Read next: `replay.rs`.

use std::{
    thread,
    time::{Duration, Instant},
};

use backup_stream::{
    Answer, Cursor, Decision, HEADER_BYTES, Header, Intent, Kind, ObjectError, Refusal, Request, name_of, number_of,
};
use remote_storage::{PutNew, RemoteStorage, StorageError};

use crate::{
    backups::{Backups, STREAM},
    error::{BackupError, ask},
    record::Time,
};

/// Requests to find the newest object, and attempts to create the next, while other processes are faster. Then the call fails.
const ATTEMPTS_MAX: u32 = 200;
/// Pause while an end waits for the shipper.
const PAUSE: Duration = Duration::from_millis(100);

/// The end of a lakebase's stream, where objects are added.
#[derive(Debug)]
pub struct Stream {
    backups: Backups,
    cursor: Cursor,
}

impl Backups {
    /// Reads nothing from the store yet.
    pub fn stream(&self) -> Stream {
        Stream { backups: self.clone(), cursor: Cursor::new(self.cluster) }
    }

    /// The header of an object of the stream; `None` if it is pruned or cannot be used.
    ///
    /// # Errors
    /// The store fails.
    pub fn sound_header(&self, number: u64) -> Result<Option<Header>, BackupError> {
        if_sound(self.stream_header(number))
    }

    /// Refuses a backup behind a seal, which the standby would restore in place of the state that it has sealed. An object that
    /// cannot be used stops no backup.
    pub(crate) fn require_unsealed(&self) -> Result<(), BackupError> {
        match if_sound(self.stream().newest())? {
            Some(Header { kind: Kind::Seal { by, .. }, .. }) => Err(Refusal::Sealed(by).into()),
            _ => Ok(()),
        }
    }

    pub(crate) fn stream_header(&self, number: u64) -> Result<Header, BackupError> {
        let key = self.stream_key(number);
        let bytes = ask(&self.storage, |storage| storage.get_range(&key, 0..HEADER_BYTES as u64));
        let bytes = bytes.map_err(|error| self.unread(number, error))?;
        Header::decode(&bytes, self.cluster, number).map_err(|cause| match cause {
            ObjectError::Version(_) => BackupError::StreamNewer { number, object: self.stream_url(number), cause },
            cause => self.bad_object(number, cause),
        })
    }

    pub(crate) fn stream_key(&self, number: u64) -> String {
        self.key(STREAM, name_of(number))
    }

    /// Turns a failed read into the object's fault, if it is one.
    pub(crate) fn unread(&self, number: u64, error: BackupError) -> BackupError {
        match error {
            BackupError::Storage { source: StorageError::TooShort { .. }, .. } => {
                self.bad_object(number, "it is cut short")
            }
            error if error.is_not_found() => BackupError::StreamLacks { number, object: self.stream_url(number) },
            error => error,
        }
    }

    pub(crate) fn bad_object(&self, number: u64, cause: impl std::fmt::Display) -> BackupError {
        BackupError::StreamDamaged { number, object: self.stream_url(number), cause: cause.to_string() }
    }

    fn stream_url(&self, number: u64) -> String {
        self.storage.url_of(&self.stream_key(number))
    }

    pub(crate) fn stream_directory(&self) -> String {
        format!("{}/{STREAM}", self.cluster)
    }
}

impl Stream {
    /// The object that was the newest at the last look; number 0 if there was none. Looks at first, and after an error.
    ///
    /// # Errors
    /// The header of that object is damaged; or the store fails, as in all methods here.
    pub fn newest(&mut self) -> Result<Header, BackupError> {
        for _ in 0..ATTEMPTS_MAX {
            match self.cursor.newest() {
                Ok(newest) => return Ok(newest),
                Err(request) => self.send(request, &[])?,
            }
        }
        Err(too_fast())
    }

    /// See [`Cursor::created`].
    pub fn created(&self) -> Option<Header> {
        self.cursor.created()
    }

    /// Looks for the newest object now.
    ///
    /// # Errors
    /// As [`Stream::newest`].
    pub fn look(&mut self) -> Result<Header, BackupError> {
        self.cursor.refresh();
        self.newest()
    }

    /// Like [`Stream::look`], but only if the next number is taken. Asking for that costs a tenth of a list.
    ///
    /// # Errors
    /// As [`Stream::newest`].
    pub fn look_if_followed(&mut self) -> Result<Header, BackupError> {
        let newest = self.newest()?;
        match self.backups.stream_header(newest.number + 1) {
            Err(BackupError::StreamLacks { .. }) => Ok(newest),
            _ => self.look(),
        }
    }

    /// Tries to create `next`, which must follow [`Stream::newest`]. It may also follow [`Stream::created`], which then tells the outcome.
    ///
    /// # Errors
    /// The store fails. The object may be created nevertheless, also later.
    pub fn append(&mut self, next: Header, wal: &[u8]) -> Result<(), BackupError> {
        self.cursor.append(next);
        self.send(Request::Create(next), wal)
    }

    /// Carries out a change of who may write; returns the newest object then. An end waits for the shipper for `patience`.
    ///
    /// # Errors
    /// `Stream` if that is refused. After any other error the outcome is unknown: repeat the call.
    pub fn carry_out(&mut self, intent: Intent, patience: Duration) -> Result<Header, BackupError> {
        self.require_conditions()?;
        let (began, mut attempts) = (Instant::now(), 0);
        let mut newest = self.look()?;
        while attempts < ATTEMPTS_MAX {
            newest = match intent.decide(&newest, Time::now().unix_ms()) {
                Decision::Done => return Ok(newest),
                Decision::Append(next) => {
                    attempts += 1;
                    self.append(next, &[])?;
                    self.newest()?
                }
                Decision::Refused(Refusal::Behind) if began.elapsed() < patience => {
                    thread::sleep(PAUSE);
                    self.look()?
                }
                Decision::Refused(refusal) => return Err(refusal.into()),
            };
        }
        Err(too_fast())
    }

    /// Refuses a store that would let two processes create one object.
    ///
    /// # Errors
    /// It is such a store.
    pub fn require_conditions(&self) -> Result<(), BackupError> {
        let directory = self.backups.cluster.to_string();
        ask(&self.backups.storage, |storage| storage.require_conditions_repeatedly(&directory))
    }

    fn send(&mut self, request: Request, wal: &[u8]) -> Result<(), BackupError> {
        let answer = self.answer(request, wal);
        self.cursor.handle_answer(*answer.as_ref().unwrap_or(&Answer::Failed));
        answer.map(drop)
    }

    fn answer(&self, request: Request, wal: &[u8]) -> Result<Answer, BackupError> {
        let backups = &self.backups;
        let storage: &RemoteStorage = &backups.storage;
        Ok(match request {
            Request::List => {
                let directory = backups.stream_directory();
                let name = ask(storage, |_| storage.first_name(&directory, |name| number_of(name).is_some()))?;
                Answer::Listed(name.as_deref().and_then(number_of).unwrap_or(0))
            }
            Request::Get(number) => match backups.stream_header(number) {
                // Newer objects have come, and this one was pruned.
                Err(BackupError::StreamLacks { .. }) => Answer::Failed,
                header => Answer::Found(header?),
            },
            Request::Create(header) => {
                let key = backups.stream_key(header.number);
                match ask(storage, |_| storage.put_new(&key, header.encode(wal)))? {
                    PutNew::Created => Answer::Created,
                    PutNew::AlreadyThere { .. } => Answer::Failed,
                }
            }
        })
    }
}

fn if_sound(header: Result<Header, BackupError>) -> Result<Option<Header>, BackupError> {
    match header {
        Err(BackupError::StreamLacks { .. } | BackupError::StreamDamaged { .. } | BackupError::StreamNewer { .. }) => {
            Ok(None)
        }
        header => header.map(Some),
    }
}

fn too_fast() -> BackupError {
    BackupError::Unsettled("other processes add to the stream faster than it can be followed: try again".to_owned())
}
