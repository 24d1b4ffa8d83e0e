//! A backup store on an SFTP server, such as OpenSSH's.
//!
//! A file is written under a temporary name, synced if the server supports that, given its
//! modification time, and renamed. In version 3 of the protocol, a rename never replaces an
//! existing file. After a connection fails, the next call reconnects.

use super::foreign::{GENERATIONS, VERSION_0_3, is_generation};
use super::ranges::RangeReader;
use super::temp_file::FILE_MODE;
use super::{Content, FileId, Level, Store, StoredFile};
use crate::destination::Secret;
use crate::error::BackupError;
use async_trait::async_trait;
use bytes::Bytes;
use russh::client::{self, AuthResult, Handle, Msg};
use russh::keys::{
    HashAlg, PrivateKeyWithHashAlg, PublicKey, PublicKeyOrCertificate, known_hosts, load_secret_key,
};
use russh::{ChannelStream, Preferred, cipher};
use russh_sftp::client::SftpSession;
use russh_sftp::client::error::Error as SftpError;
use russh_sftp::client::fs::File;
use russh_sftp::protocol::{FileAttributes, OpenFlags, StatusCode};
use std::error::Error;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio::sync::Mutex;
use tokio::time::timeout;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(20);

/// Keepalive interval. The connection is closed after three intervals without a response.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);

/// Ciphers in order of preference. AES comes first because CPUs accelerate it.
const CIPHERS: [cipher::Name; 2] = [cipher::AES_256_GCM, cipher::CHACHA20_POLY1305];

/// Key files in the user's `.ssh` directory that are tried if no key is configured.
const KEYS: [&str; 3] = ["id_ed25519", "id_ecdsa", "id_rsa"];

/// The address of an SFTP server and the credentials for it.
#[derive(Clone, Debug)]
pub(crate) struct Login {
    pub(crate) host: String,
    pub(crate) port: u16,
    pub(crate) user: String,
    pub(crate) password: Option<Secret>,
    pub(crate) key: Option<PathBuf>,
    /// The expected host key. If `None`, the key must be in the user's `known_hosts` file.
    pub(crate) host_key: Option<PublicKey>,
    /// The user's home directory, which contains the default keys and `known_hosts`.
    pub(crate) home: Option<PathBuf>,
}

/// A store that keeps its files below a directory on an SFTP server.
pub(crate) struct Sftp {
    login: Login,
    directory: String,
    session: Mutex<Option<Session>>,
}

#[derive(Clone)]
struct Session {
    sftp: Arc<SftpSession>,
    ranges: Arc<RangeReader>,
    /// Keeps the SSH connection open.
    _connection: Arc<Handle<HostKey>>,
}

impl std::fmt::Debug for Sftp {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.name())
    }
}

type Failure = Box<dyn Error + Send + Sync>;

/// Verifies the server's host key.
struct HostKey(Login);

impl client::Handler for HostKey {
    type Error = Failure;

    async fn check_server_key(&mut self, key: &PublicKeyOrCertificate) -> Result<bool, Failure> {
        let PublicKeyOrCertificate::PublicKey { key, .. } = key else {
            return Err(
                "the server presented a certificate; only plain host keys are supported".into(),
            );
        };
        let Login {
            host,
            port,
            home,
            host_key,
            ..
        } = &self.0;
        let fingerprint = key.fingerprint(HashAlg::Sha256);
        if let Some(expected) = host_key {
            if expected.key_data() == key.key_data() {
                return Ok(true);
            }
            return Err(format!(
                "the server's host key {fingerprint} doesn't match the host-key setting"
            )
            .into());
        }
        let Some(home) = home else {
            return Err(format!("unknown host key {fingerprint}: set host-key").into());
        };
        let file = home.join(".ssh/known_hosts");
        if file.exists() && known_hosts::check_known_hosts_path(host, *port, key, &file)? {
            return Ok(true);
        }
        let file = file.display();
        Err(format!(
            "the server's host key {fingerprint} isn't in {file}: add it with ssh-keyscan, or set \
                 host-key"
        )
        .into())
    }
}

impl Sftp {
    pub(crate) fn new(login: Login, directory: String) -> Self {
        Self {
            login,
            directory,
            session: Mutex::new(None),
        }
    }

    fn level(&self, level: Level) -> String {
        format!("{}/ltx/{}", self.directory, level.0)
    }

    fn path(&self, file: FileId) -> String {
        format!("{}/{}", self.level(file.level), file.name())
    }

    async fn session(&self) -> Result<Session, BackupError> {
        let mut cached = self.session.lock().await;
        if let Some(session) = &*cached {
            return Ok(session.clone());
        }
        let connected = timeout(CONNECT_TIMEOUT, connect(&self.login)).await;
        let session = connected.unwrap_or_else(|_| Err("connection timed out".into()));
        let session = session.map_err(|source| self.store_error("", source))?;
        *cached = Some(session.clone());
        Ok(session)
    }

    fn store_error(&self, path: &str, source: impl Into<Failure>) -> BackupError {
        let place = match path {
            "" => self.name(),
            path => format!(
                "sftp://{}@{}:{}{path}",
                self.login.user, self.login.host, self.login.port
            ),
        };
        let source = source.into();
        BackupError::Store { place, source }
    }

    /// Converts an SFTP error, and drops the connection unless the error is a status response from
    /// the server.
    async fn handle_error(&self, path: &str, error: SftpError) -> BackupError {
        if !matches!(error, SftpError::Status(_)) {
            *self.session.lock().await = None;
        }
        self.store_error(path, error)
    }

    /// Returns whether the directory `path` is readable and has an entry whose name satisfies
    /// `wanted`.
    async fn has_entry(&self, path: &str, wanted: fn(&str) -> bool) -> Result<bool, BackupError> {
        match self.session().await?.sftp.read_dir(path).await {
            Ok(mut entries) => Ok(entries.any(|entry| wanted(&entry.file_name()))),
            Err(SftpError::Status(_)) => Ok(false),
            Err(error) => Err(self.handle_error(path, error).await),
        }
    }

    /// Writes a file under a temporary name.
    async fn write(
        &self,
        sftp: &SftpSession,
        path: &str,
        unix_ms: Option<i64>,
        content: &mut Content,
    ) -> Result<(), SftpError> {
        let mut file = create_private_file(sftp, path).await?;
        while let Some(chunk) = content.next().await? {
            file.write_all(&chunk).await?;
        }
        file.flush().await?;
        // Sync is a protocol extension, which servers other than OpenSSH's may not support.
        match file.sync_all().await {
            Err(SftpError::Status(status)) if status.status_code == StatusCode::OpUnsupported => {}
            synced => synced?,
        }
        file.close().await?;
        let Some(unix_ms) = unix_ms else {
            return Ok(());
        };
        // SFTP timestamps have a resolution of one second.
        let seconds = u32::try_from(unix_ms / 1000).unwrap_or(0);
        let times = FileAttributes {
            atime: Some(seconds),
            mtime: Some(seconds),
            ..FileAttributes::empty()
        };
        sftp.set_metadata(path, times).await
    }

    async fn create_directory(&self, sftp: &SftpSession, directory: &str) -> Result<(), SftpError> {
        if sftp.try_exists(directory).await? {
            return Ok(());
        }
        let ends = directory
            .match_indices('/')
            .map(|(end, _)| end)
            .filter(|end| *end > 0);
        for end in ends.chain([directory.len()]) {
            let part = &directory[..end];
            if !sftp.try_exists(part).await? {
                match sftp.create_dir(part).await {
                    // Another client created the directory concurrently.
                    Err(_) if sftp.try_exists(part).await? => {}
                    made => made?,
                }
            }
        }
        Ok(())
    }
}

/// Creates or truncates a file. A new file is readable only by its owner from the start.
async fn create_private_file(sftp: &SftpSession, path: &str) -> Result<File, SftpError> {
    let flags = OpenFlags::CREATE | OpenFlags::TRUNCATE | OpenFlags::WRITE;
    let attributes = FileAttributes {
        permissions: Some(FILE_MODE),
        ..FileAttributes::empty()
    };
    sftp.open_with_flags_and_attributes(path, flags, attributes)
        .await
}

async fn connect(login: &Login) -> Result<Session, Failure> {
    let config = client::Config {
        keepalive_interval: Some(KEEPALIVE_INTERVAL),
        nodelay: true,
        preferred: Preferred {
            cipher: CIPHERS.as_slice().into(),
            ..Preferred::DEFAULT
        },
        ..client::Config::default()
    };
    let address = (login.host.as_str(), login.port);
    let mut connection = client::connect(Arc::new(config), address, HostKey(login.clone())).await?;
    authenticate(&mut connection, login).await?;
    let sftp = SftpSession::new(channel(&connection).await?).await?;
    let ranges = RangeReader::begin(channel(&connection).await?).await?;
    Ok(Session {
        sftp: Arc::new(sftp),
        ranges: Arc::new(ranges),
        _connection: Arc::new(connection),
    })
}

async fn channel(connection: &Handle<HostKey>) -> Result<ChannelStream<Msg>, russh::Error> {
    let channel = connection.channel_open_session().await?;
    channel.request_subsystem(true, "sftp").await?;
    Ok(channel.into_stream())
}

async fn authenticate(connection: &mut Handle<HostKey>, login: &Login) -> Result<(), Failure> {
    let defaults = login
        .home
        .iter()
        .flat_map(|home| KEYS.map(|key| home.join(".ssh").join(key)));
    let keys: Vec<PathBuf> = match (&login.key, &login.password) {
        (Some(key), _) => vec![key.clone()],
        (None, Some(_)) => Vec::new(),
        (None, None) => defaults.filter(|key| key.exists()).collect(),
    };
    let mut tried = Vec::new();
    for path in keys {
        let named = |error: Failure| format!("{}: {error}", path.display());
        let key = load_secret_key(&path, None).map_err(|error| named(error.into()))?;
        let hash = connection.best_supported_rsa_hash().await?.flatten();
        let key = PrivateKeyWithHashAlg::new(Arc::new(key), hash);
        if let AuthResult::Success = connection.authenticate_publickey(&login.user, key).await? {
            return Ok(());
        }
        tried.push(path.display().to_string());
    }
    if let Some(password) = &login.password {
        let result = connection
            .authenticate_password(&login.user, password.reveal())
            .await?;
        if let AuthResult::Success = result {
            return Ok(());
        }
        tried.push("the password".to_owned());
    }
    if tried.is_empty() {
        return Err("missing SFTP credentials: set key-path or password".into());
    }
    Err(format!("SFTP authentication failed (tried {})", tried.join(", ")).into())
}

fn is_missing(error: &SftpError) -> bool {
    matches!(error, SftpError::Status(status) if status.status_code == StatusCode::NoSuchFile)
}

#[async_trait]
impl Store for Sftp {
    fn name(&self) -> String {
        let Login {
            host, port, user, ..
        } = &self.login;
        format!("sftp://{user}@{host}:{port}{}", self.directory)
    }

    async fn list(&self, level: Level) -> Result<Vec<StoredFile>, BackupError> {
        let (sftp, path) = (self.session().await?.sftp, self.level(level));
        let entries = match sftp.read_dir(path.as_str()).await {
            Err(error) if is_missing(&error) => return Ok(Vec::new()),
            Err(error) => return Err(self.handle_error(&path, error).await),
            Ok(entries) => entries,
        };
        let mut files: Vec<StoredFile> = entries
            .filter_map(|entry| {
                let data = entry.metadata();
                Some(StoredFile {
                    id: FileId::parse(level, &entry.file_name())?,
                    bytes: data.size.unwrap_or_default(),
                    unix_ms: i64::from(data.mtime.unwrap_or_default()) * 1000,
                })
            })
            .collect();
        files.sort_unstable_by_key(|file| file.id);
        Ok(files)
    }

    async fn read(&self, file: FileId, range: Range<u64>) -> Result<Bytes, BackupError> {
        let (ranges, path) = (self.session().await?.ranges, self.path(file));
        match ranges.read(&path, range).await {
            Ok(bytes) => Ok(bytes),
            Err(error) => Err(self.handle_error(&path, error).await),
        }
    }

    async fn put(
        &self,
        file: FileId,
        unix_ms: i64,
        mut content: Content,
    ) -> Result<bool, BackupError> {
        let (sftp, path) = (self.session().await?.sftp, self.path(file));
        let temp_path = format!("{path}.{}.tmp", std::process::id());
        let put = async {
            self.create_directory(&sftp, &self.level(file.level))
                .await?;
            if let Err(error) = self
                .write(&sftp, &temp_path, Some(unix_ms), &mut content)
                .await
            {
                // Cleanup is best effort: listings ignore a leftover temporary file.
                sftp.remove_file(temp_path.as_str()).await.ok();
                return Err(error);
            }
            let renamed = sftp.rename(temp_path.as_str(), path.as_str()).await;
            let Err(error) = renamed else {
                return Ok(true);
            };
            sftp.remove_file(temp_path.as_str()).await.ok();
            // The protocol has no specific status for an existing target, so check for that
            // separately.
            if sftp.try_exists(path.as_str()).await? {
                return Ok(false);
            }
            Err(error)
        };
        match put.await {
            Ok(is_new) => Ok(is_new),
            Err(error) => Err(self.handle_error(&path, error).await),
        }
    }

    async fn delete(&self, file: FileId) -> Result<(), BackupError> {
        let (sftp, path) = (self.session().await?.sftp, self.path(file));
        match sftp.remove_file(path.as_str()).await {
            Err(error) if !is_missing(&error) => Err(self.handle_error(&path, error).await),
            _ => Ok(()),
        }
    }

    async fn note(&self, name: &str) -> Result<Option<Bytes>, BackupError> {
        let (sftp, path) = (
            self.session().await?.sftp,
            format!("{}/{name}", self.directory),
        );
        match sftp.read(path.as_str()).await {
            Ok(text) => Ok(Some(text.into())),
            Err(error) if is_missing(&error) => Ok(None),
            Err(error) => Err(self.handle_error(&path, error).await),
        }
    }

    async fn set_note(&self, name: &str, text: Option<Bytes>) -> Result<(), BackupError> {
        let (sftp, path) = (
            self.session().await?.sftp,
            format!("{}/{name}", self.directory),
        );
        let done = async {
            let Some(text) = text else {
                return sftp.remove_file(path.as_str()).await;
            };
            self.create_directory(&sftp, &self.directory).await?;
            let mut file = create_private_file(&sftp, &path).await?;
            file.write_all(&text).await?;
            file.flush().await?;
            Ok(file.close().await?)
        };
        match done.await {
            Err(error) if !is_missing(&error) => Err(self.handle_error(&path, error).await),
            _ => Ok(()),
        }
    }

    async fn find_unsupported(&self) -> Result<Option<String>, BackupError> {
        // Litestream resolves a relative path against the login directory, whereas sqlrep resolves
        // it against the root.
        let relative = format!(".{}", self.directory);
        for directory in [&self.directory, &relative] {
            let generations = format!("{directory}/{GENERATIONS}");
            if self.has_entry(&generations, is_generation).await? {
                return Ok(Some(VERSION_0_3.to_owned()));
            }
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
