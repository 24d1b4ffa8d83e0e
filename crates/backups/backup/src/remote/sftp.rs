//! A backup store on an SFTP server, such as OpenSSH's.
//!
//! Every file is written under a temporary name, synced if the server supports that, and renamed.
//! After a connection fails, the next call reconnects. Downloads and listings are retried for a
//! while, because a restore would otherwise lose all its work.

use super::outage::Outage;
use super::sftp_session::{SftpSession, is_missing};
use super::sftp_temporary::{FILE_SUFFIX, Leftovers, NOTE_SUFFIX, is_temporary};
use super::ssh::{HostKey, Login, connect};
use super::{ABANDONED_AFTER, sftp_notes};
use crate::credentials::time_until;
use crate::error::BackupError;
use crate::store::foreign::{GENERATIONS, VERSION_0_3, is_generation};
use crate::store::{Content, FileId, KeyLayout, Level, Store, StoredFile};
use async_trait::async_trait;
use bytes::Bytes;
use jiff::Timestamp;
use russh::client::Handle;
use russh_sftp::client::error::Error as SftpError;
use russh_sftp::protocol::FileAttributes;
use std::error::Error;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::timeout;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(20);

const CLOSE_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A store that keeps its files below a directory on an SFTP server.
#[derive(Clone)]
pub(crate) struct Sftp {
    login: Login,
    /// The configured directory. A relative path starts at the login directory.
    directory: String,
    /// The path of this backup within that directory. It is empty, or begins with a slash.
    subdirectory: String,
    pub(crate) names: KeyLayout,
    /// The session for the configured directory, which all backups below it share.
    session: Arc<Mutex<Option<Session>>>,
    /// Until a login has succeeded, a failure suggests a wrong setting, and is reported at once.
    has_connected: Arc<AtomicBool>,
    leftovers: Arc<Leftovers>,
}

#[derive(Clone)]
struct Session {
    sftp: Arc<SftpSession>,
    /// The directory that contains the backup.
    directory: String,
    names: KeyLayout,
    connection: Arc<Handle<HostKey>>,
}

impl std::fmt::Debug for Sftp {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.name())
    }
}

type Failure = Box<dyn Error + Send + Sync>;

impl Session {
    async fn open(login: &Login, directory: &str) -> Result<Self, Failure> {
        let (connection, sftp) = connect(login).await?;
        let mut directory = directory.to_owned();
        // Earlier releases resolved a relative path against the root. Such a backup is continued.
        if !directory.starts_with('/') {
            match sftp.raw.stat(format!("/{directory}/ltx")).await {
                Ok(_) => directory.insert(0, '/'),
                Err(SftpError::Status(_)) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(Self {
            sftp: Arc::new(sftp),
            directory,
            names: KeyLayout::Decimal,
            connection: Arc::new(connection),
        })
    }

    /// Runs `requests` until the connection is closed. The SFTP library may continue to accept
    /// requests after that, and lets each of them time out.
    async fn while_connected<T>(
        &self,
        requests: impl Future<Output = Result<T, SftpError>>,
    ) -> Result<T, SftpError> {
        let closed = async {
            while !self.connection.is_closed() {
                tokio::time::sleep(CLOSE_POLL_INTERVAL).await;
            }
        };
        tokio::select! {
            result = requests => result,
            () = closed => Err(SftpError::IO("the connection was lost".to_owned())),
        }
    }

    fn below(&self, name: &str) -> String {
        format!("{}/{name}", self.directory.trim_end_matches('/'))
    }

    fn level(&self, level: Level) -> String {
        self.below(&self.names.directory(level))
    }

    fn path(&self, file: FileId) -> String {
        format!("{}/{}", self.level(file.level), file.name())
    }

    /// Writes a file as `temp_path` and renames it to `path`. Returns false if `path` exists.
    async fn store(
        &self,
        temp_path: &str,
        path: &str,
        unix_ms: i64,
        content: &mut Content,
    ) -> Result<bool, SftpError> {
        let sftp = &self.sftp;
        sftp.write(temp_path, content).await?;
        // SFTP timestamps have a resolution of one second.
        let seconds = u32::try_from(unix_ms / 1000).unwrap_or(0);
        let times = FileAttributes {
            atime: Some(seconds),
            mtime: Some(seconds),
            ..FileAttributes::empty()
        };
        match sftp.raw.setstat(temp_path, times).await {
            // Gateways to object stores can't set times. The file's header has the time too.
            Ok(_) | Err(SftpError::Status(_)) => {}
            Err(error) => return Err(error),
        }
        // The protocol says that a rename never replaces a file, but not every server complies.
        if sftp.exists(path).await? {
            return Ok(false);
        }
        match sftp.raw.rename(temp_path, path).await {
            Ok(_) => Ok(true),
            // The protocol has no specific status for an existing target.
            Err(SftpError::Status(_)) if sftp.exists(path).await? => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Deletes the old temporary files, such as those that killed processes have left.
    async fn remove_abandoned(&self) -> Result<(), SftpError> {
        for level in Level::all().map(Some).chain([None]) {
            let directory = level.map_or_else(|| self.below(""), |level| self.level(level) + "/");
            let entries = match self.sftp.list(&directory).await {
                Err(error) if is_missing(&error) => continue,
                entries => entries?,
            };
            for entry in entries {
                let is_own = is_temporary(level, &entry.filename);
                let seconds = entry
                    .attrs
                    .mtime
                    .map(|time| i64::from(time) + ABANDONED_AFTER.as_secs());
                let abandoned_at = seconds.and_then(|time| Timestamp::from_second(time).ok());
                if is_own && abandoned_at.is_some_and(|time| time_until(time).is_zero()) {
                    let path = format!("{directory}{}", entry.filename);
                    self.sftp.raw.remove(path).await?;
                }
            }
        }
        Ok(())
    }

    /// Removes a directory of a deleted backup, unless it has more than temporary files. Those may
    /// be recent, but an upload to such a backup is useless.
    async fn remove_directory(&self, path: &str, level: Option<Level>) -> Result<(), SftpError> {
        let mut is_empty = true;
        for entry in self.sftp.list(path).await? {
            if is_temporary(level, &entry.filename) {
                let file = format!("{path}/{}", entry.filename);
                self.sftp.remove_if_present(&file).await?;
            } else if ![".", ".."].contains(&&*entry.filename) {
                is_empty = false;
            }
        }
        if is_empty {
            self.sftp.raw.rmdir(path).await?;
        }
        Ok(())
    }
}

impl Sftp {
    pub(crate) fn new(login: Login, directory: String) -> Self {
        Self {
            login,
            directory,
            subdirectory: String::new(),
            names: KeyLayout::Decimal,
            session: Arc::default(),
            has_connected: Arc::default(),
            leftovers: Arc::default(),
        }
    }

    /// Returns the path of this backup, given that of the configured directory.
    fn within(&self, directory: &str) -> String {
        match &*self.subdirectory {
            "" => directory.to_owned(),
            path => format!("{}{path}", directory.trim_end_matches('/')),
        }
    }

    async fn session(&self) -> Result<Session, BackupError> {
        let mut session = self.shared_session().await?;
        session.directory = self.within(&session.directory);
        session.names = self.names;
        Ok(session)
    }

    async fn shared_session(&self) -> Result<Session, BackupError> {
        let mut cached = self.session.lock().await;
        if let Some(session) = cached
            .as_ref()
            .filter(|session| !session.connection.is_closed())
        {
            return Ok(session.clone());
        }
        let opened = timeout(CONNECT_TIMEOUT, Session::open(&self.login, &self.directory)).await;
        let session = opened.unwrap_or_else(|_| Err("connection timed out".into()));
        let session = session.map_err(|source| self.store_error(&self.directory, source))?;
        self.has_connected.store(true, Ordering::Relaxed);
        Ok(cached.insert(session).clone())
    }

    fn store_error(&self, path: &str, source: Failure) -> BackupError {
        let place = self.login.url(path);
        BackupError::Store { place, source }
    }

    /// Converts an SFTP error, and drops the connection unless the error is a status response from
    /// the server.
    async fn check<T>(&self, path: &str, result: Result<T, SftpError>) -> Result<T, BackupError> {
        if result
            .as_ref()
            .is_err_and(|error| !matches!(error, SftpError::Status(_)))
        {
            *self.session.lock().await = None;
        }
        result.map_err(|error| self.store_error(path, error.into()))
    }

    /// Runs one attempt to write `path`. `write` gets a temporary path, and returns whether it has
    /// renamed that file.
    async fn upload<F: Future<Output = Result<bool, SftpError>>>(
        &self,
        session: &Session,
        path: &str,
        suffix: &str,
        write: impl FnOnce(String) -> F,
    ) -> Result<bool, BackupError> {
        let attempt = async {
            self.leftovers.remove(&session.sftp).await?;
            let file = self.leftovers.begin(path, suffix);
            let written = write(file.path.clone()).await;
            if matches!(written, Ok(true)) {
                file.finish();
            } else {
                drop(file);
                // After a failure, the next attempt deletes the file.
                self.leftovers.remove(&session.sftp).await.ok();
            }
            written
        };
        self.check(path, session.while_connected(attempt).await)
            .await
    }

    /// Runs `request` for the path that `locate` returns, and repeats it after a lost connection.
    async fn download<T, F: Future<Output = Result<T, SftpError>>>(
        &self,
        locate: impl Fn(&Session) -> String,
        request: impl Fn(Arc<SftpSession>, String) -> F,
    ) -> Result<T, BackupError> {
        let mut outage = Outage::new();
        loop {
            let error = match self.session().await {
                Ok(session) => {
                    let path = locate(&session);
                    let response = request(session.sftp.clone(), path.clone());
                    let response = session.while_connected(response).await;
                    let is_final = matches!(response, Err(SftpError::Status(_)));
                    match self.check(&path, response).await {
                        Err(error) if !is_final => error,
                        result => return result,
                    }
                }
                Err(error) => error,
            };
            if !self.has_connected.load(Ordering::Relaxed) || !outage.wait().await {
                return Err(error);
            }
        }
    }

    /// Returns whether the directory `path` is readable and has an entry whose name satisfies
    /// `wanted`.
    async fn has_entry(&self, path: &str, wanted: fn(&str) -> bool) -> Result<bool, BackupError> {
        let entries = match self.session().await?.sftp.list(path).await {
            Err(SftpError::Status(_)) => Vec::new(),
            entries => self.check(path, entries).await?,
        };
        Ok(entries.iter().any(|entry| wanted(&entry.filename)))
    }
}

#[async_trait]
impl Store for Sftp {
    fn name(&self) -> String {
        self.login.url(&self.within(&self.directory))
    }

    fn below(&self, path: &str) -> Option<Arc<dyn Store>> {
        Some(Arc::new(Self {
            subdirectory: format!("{}/{path}", self.subdirectory),
            ..self.clone()
        }))
    }

    async fn list(&self, level: Level) -> Result<Vec<StoredFile>, BackupError> {
        let list = |sftp: Arc<SftpSession>, path: String| async move {
            match sftp.list(&path).await {
                Err(error) if is_missing(&error) => Ok(Vec::new()),
                entries => entries,
            }
        };
        let entries = self.download(|session| session.level(level), list).await?;
        let files = entries.into_iter().filter_map(|entry| {
            Some(StoredFile {
                id: FileId::parse(level, &entry.filename)?,
                bytes: entry.attrs.size.unwrap_or_default(),
                unix_ms: i64::from(entry.attrs.mtime.unwrap_or_default()) * 1000,
            })
        });
        let mut files: Vec<StoredFile> = files.collect();
        files.sort_unstable_by_key(|file| file.id);
        Ok(files)
    }

    async fn read(&self, file: FileId, range: Range<u64>) -> Result<Bytes, BackupError> {
        let range = &range;
        let read = |sftp: Arc<SftpSession>, path: String| async move {
            sftp.read(&path, range.clone()).await
        };
        self.download(|session| session.path(file), read).await
    }

    async fn put(
        &self,
        file: FileId,
        unix_ms: i64,
        mut content: Content,
    ) -> Result<bool, BackupError> {
        let session = self.session().await?;
        if file.level == Level::SNAPSHOTS
            && let Err(error) = session.remove_abandoned().await
        {
            tracing::warn!(%error, "failed to delete abandoned temporary files");
        }
        let path = session.path(file);
        let (session, path) = (&session, &path);
        let store = |temp_path: String| async move {
            session.store(&temp_path, path, unix_ms, &mut content).await
        };
        self.upload(session, path, FILE_SUFFIX, store).await
    }

    async fn delete(&self, file: FileId) -> Result<(), BackupError> {
        let session = self.session().await?;
        let path = session.path(file);
        let removed = session.sftp.remove_if_present(&path).await;
        self.check(&path, removed).await
    }

    async fn note(&self, name: &str) -> Result<Option<Bytes>, BackupError> {
        let session = self.session().await?;
        let path = session.below(name);
        let text = sftp_notes::read(&session.sftp, &path).await;
        self.check(&path, text).await
    }

    async fn set_note(&self, name: &str, text: Option<Bytes>) -> Result<(), BackupError> {
        let session = self.session().await?;
        let sftp = &*session.sftp;
        let path = &session.below(name);
        let Some(text) = text else {
            // Otherwise a late rename could bring the note back.
            self.check(path, self.leftovers.remove(sftp).await).await?;
            return self.check(path, sftp_notes::remove(sftp, path).await).await;
        };
        let replace = |temp_path: String| async move {
            sftp.write_small(&temp_path, &text).await?;
            sftp_notes::replace(sftp, &temp_path, path).await?;
            Ok(true)
        };
        let replaced = self.upload(&session, path, NOTE_SUFFIX, replace).await;
        replaced.map(drop)
    }

    async fn remove_directories(&self) -> Result<(), BackupError> {
        let session = self.session().await?;
        let below = (self.names.directories()).map(|(name, level)| (session.below(&name), level));
        for (path, level) in Vec::from_iter(below.chain([(session.directory.clone(), None)])) {
            match session.remove_directory(&path, level).await {
                Err(error) if is_missing(&error) => {}
                // Some servers never allow this, which must not keep the database in the manifest.
                Err(error @ SftpError::Status(_)) => {
                    tracing::warn!(%error, path, "failed to remove a directory of a backup");
                }
                removed => self.check(&path, removed).await?,
            }
        }
        Ok(())
    }

    async fn has_directory(&self) -> Result<bool, BackupError> {
        let session = self.session().await?;
        let exists = session.sftp.exists(&session.below(".")).await;
        self.check(&session.directory, exists).await
    }

    async fn find_unsupported(&self) -> Result<Option<String>, BackupError> {
        if !self.subdirectory.is_empty() {
            return Ok(None);
        }
        // The user may have meant a path in the login directory, which a URL makes absolute.
        let relative = format!("./{}", self.directory.trim_start_matches('/'));
        for directory in [&self.directory, &relative] {
            let generations = format!("{directory}/{GENERATIONS}");
            if self.has_entry(&generations, is_generation).await? {
                return Ok(Some(VERSION_0_3.to_owned()));
            }
        }
        if !self.session().await?.directory.starts_with('/') {
            return Ok(None);
        }
        let is_ltx = |name: &str| FileId::parse(Level::CHANGES, name).is_some();
        for level in Level::all() {
            let path = format!("{relative}/ltx/{}", level.0);
            if self.has_entry(&path, is_ltx).await? {
                return Ok(Some(format!(
                    "no backup, but {relative} in the login directory contains one; use its \
                     absolute path"
                )));
            }
        }
        Ok(None)
    }
}

#[cfg(test)]
mod tests;
