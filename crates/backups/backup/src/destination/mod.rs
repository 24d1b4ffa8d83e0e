//! Backup destinations. Parses Litestream's URLs, settings and environment variables, and validates
//! them before any request is sent.
//!
//! | type | URL |
//! | --- | --- |
//! | directory | `/path`, `file:///path` |
//! | S3 | `s3://BUCKET/PATH?endpoint=…&region=…` |
//! | Google | `gs://BUCKET/PATH` |
//! | Azure | `abs://ACCOUNT@CONTAINER/PATH` |
//! | SFTP | `sftp://USER@HOST:PORT/PATH?key-path=…&host-key=…` |
//!
//! An unsupported setting is rejected with an error that names it. The module `credentials` finds
//! the cloud credentials that the settings don't contain.

mod amazon;
mod cloud;
mod config;
mod settings;
mod sftp;
mod url;
mod yaml;

pub use config::{Config, ConfigEntry, Database, DatabaseDirectory, LogSettings};

use crate::encryption::BackupKey;
use crate::environment::{Variables, expand_home};
use crate::error::{BackupError, settings};
use crate::remote::{Login, Sftp};
use crate::store::{DirectoryStore, EitherLayout, NamedFiles, Store};
use settings::Settings;
use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;

/// A validated backup destination. Creating one doesn't contact the destination.
#[derive(Clone)]
pub struct Destination {
    kind: Kind,
    key: Option<BackupKey>,
}

#[derive(Clone)]
enum Kind {
    Directory(PathBuf),
    Cloud(Box<cloud::Cloud>),
    Sftp(Box<Login>, String),
}

impl fmt::Debug for Destination {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self}")
    }
}

/// Formats the destination for display, without keys or passwords.
impl fmt::Display for Destination {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.kind {
            Kind::Directory(path) => write!(f, "{}", path.display()),
            Kind::Cloud(cloud) => f.write_str(&cloud.name()),
            Kind::Sftp(login, path) => f.write_str(&login.url(path)),
        }
    }
}

impl Destination {
    /// Returns whether `text` is a URL rather than a file system path.
    #[must_use]
    pub fn is_url(text: &str) -> bool {
        url::has_scheme(text)
    }

    /// Parses a URL or a directory path. `variables` looks up environment variables.
    ///
    /// # Errors
    ///
    /// Fails if `text` is malformed or a setting isn't supported.
    pub fn parse(text: &str, variables: Variables<'_>) -> Result<Self, BackupError> {
        Self::of(url::parse_settings(text)?, variables)
    }

    /// Creates a destination from name-value pairs, using the setting names of a configuration
    /// file.
    ///
    /// # Errors
    ///
    /// Fails for the same reasons as [`parse`](Self::parse).
    pub fn from_settings(
        named: &[(&str, String)],
        variables: Variables<'_>,
    ) -> Result<Self, BackupError> {
        let mut settings = Settings::default();
        for (name, value) in named {
            settings.put(name, value.clone());
        }
        Self::of(settings, variables)
    }

    /// Validates `settings` and builds the destination that they describe.
    fn of(mut settings: Settings, variables: Variables<'_>) -> Result<Self, BackupError> {
        settings.check_public()?;
        let kind = settings.take("type").unwrap_or_else(|| "file".to_owned());
        let destination = match kind.as_str() {
            "file" => Kind::Directory(directory_path(&mut settings, variables)?),
            "s3" | "gs" | "gcs" | "abs" => Kind::Cloud(Box::new(cloud::Cloud::parse(
                &kind,
                &mut settings,
                variables,
            )?)),
            "sftp" => {
                let (login, path) = sftp::parse(&mut settings, variables)?;
                Kind::Sftp(Box::new(login), path)
            }
            other => {
                return Err(crate::error::settings(format!(
                    "unsupported destination type {other}"
                )));
            }
        };
        settings.end(&kind)?;
        Ok(Self {
            kind: destination,
            key: None,
        })
    }

    /// Encrypts the backup with `key`, unless the destination has a key already.
    #[must_use]
    pub fn with_key(mut self, key: Option<&BackupKey>) -> Self {
        self.key = self.key.or_else(|| key.cloned());
        self
    }

    pub(crate) fn key(&self) -> Option<&BackupKey> {
        self.key.as_ref()
    }

    /// Creates the [`Store`] for this destination, without sending a request.
    ///
    /// # Errors
    ///
    /// Fails if credentials are missing or invalid.
    pub fn open(&self) -> Result<Arc<dyn Store>, BackupError> {
        let store: Arc<dyn Store> = match &self.kind {
            Kind::Directory(path) => {
                EitherLayout::wrap(DirectoryStore::new(path.clone()), |it| &mut it.names)
            }
            Kind::Cloud(cloud) => EitherLayout::wrap(cloud.open()?, |it| &mut it.names),
            Kind::Sftp(login, path) => {
                let sftp = Sftp::new((**login).clone(), path.clone());
                EitherLayout::wrap(sftp, |it| &mut it.names)
            }
        };
        Ok(match &self.key {
            Some(key) => key.wrap(store),
            None => store,
        })
    }

    /// Creates a client for files with user-chosen names at this destination.
    pub(crate) fn open_named_files(&self) -> Result<Arc<dyn NamedFiles>, BackupError> {
        match &self.kind {
            Kind::Directory(path) => Ok(Arc::new(DirectoryStore::new(path.clone()))),
            Kind::Cloud(cloud) => Ok(Arc::new(cloud.open()?)),
            Kind::Sftp(..) => Err(settings("single-file backups are not supported over SFTP")),
        }
    }
}

fn directory_path(
    settings: &mut Settings,
    variables: Variables<'_>,
) -> Result<PathBuf, BackupError> {
    let path = settings.require("file", "path")?;
    url::check_not_mistyped(&path)?;
    Ok(expand_home(&path, variables))
}

#[cfg(test)]
mod tests;
