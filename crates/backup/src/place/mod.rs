//! Where a replica is: Litestream's URLs, settings and variables, checked before anything is asked.
//!
//! | place | URL | keys, unless settings have them |
//! | --- | --- | --- |
//! | folder | `/path`, `file:///path` | |
//! | S3 | `s3://BUCKET/PATH?endpoint=…&region=…` | `AWS_ACCESS_KEY_ID`, `AWS_SECRET_ACCESS_KEY`, or `LITESTREAM_…` |
//! | Google | `gs://BUCKET/PATH` | `GOOGLE_APPLICATION_CREDENTIALS`, a file |
//! | Azure | `abs://ACCOUNT@CONTAINER/PATH` | `LITESTREAM_AZURE_ACCOUNT_KEY`, `LITESTREAM_AZURE_SAS_TOKEN` |
//! | SFTP | `sftp://USER@HOST:PORT/PATH?key-path=…&host-key=…` | the user's `.ssh` |
//!
//! A setting that has no meaning here is refused by its name. Keys of the machine itself, which clouds give out, are never asked for.

mod cloud;
mod config;
mod secret;
mod settings;
mod url;
mod yaml;

pub use config::{Config, Database};
pub use secret::Secret;

use crate::error::{BackupError, settings};
use crate::store::{Folder, Login, Sftp, Store, Whole};
use settings::Settings;
use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;

/// The value of an environment variable.
pub(crate) type Variables<'a> = &'a dyn Fn(&str) -> Option<String>;

/// A place that is known, and not asked yet.
#[derive(Clone)]
pub struct Place(Kind);

#[derive(Clone)]
enum Kind {
    Folder(PathBuf),
    Cloud(cloud::Cloud),
    Sftp(Login, String),
}

impl fmt::Debug for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self}")
    }
}

/// As people name it, without keys and passwords.
impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            Kind::Folder(path) => write!(f, "{}", path.display()),
            Kind::Cloud(cloud) => f.write_str(&cloud.name()),
            Kind::Sftp(login, path) => write!(
                f,
                "sftp://{}@{}:{}{path}",
                login.user, login.host, login.port
            ),
        }
    }
}

impl Place {
    /// Whether `text` is a URL, not the path of a file.
    #[must_use]
    pub fn is_url(text: &str) -> bool {
        text.split_once("://").is_some_and(|(scheme, _)| {
            !scheme.is_empty()
                && scheme
                    .bytes()
                    .all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
        })
    }

    /// Reads a URL or the path of a folder. `variables` tells environment variables.
    ///
    /// # Errors
    ///
    /// It is neither, a key is missing, or a setting isn't supported.
    pub fn parse(text: &str, variables: Variables<'_>) -> Result<Self, BackupError> {
        Self::of(url::settings_of(text)?, variables)
    }

    /// The same by the names of a configuration file.
    ///
    /// # Errors
    ///
    /// As for a URL.
    pub fn named(named: &[(&str, String)], variables: Variables<'_>) -> Result<Self, BackupError> {
        let mut settings = Settings::default();
        for (name, value) in named {
            settings.put(name, value.clone());
        }
        Self::of(settings, variables)
    }

    /// Reads settings as a configuration file has them.
    fn of(mut settings: Settings, variables: Variables<'_>) -> Result<Self, BackupError> {
        settings.check_public()?;
        let kind = settings.take("type").unwrap_or_else(|| "file".to_owned());
        let place = match kind.as_str() {
            "file" => Kind::Folder(folder(&mut settings, variables)?),
            "s3" => Kind::Cloud(cloud::s3(&mut settings, variables)?),
            "gs" | "gcs" => Kind::Cloud(cloud::google(&mut settings, variables)?),
            "abs" => Kind::Cloud(cloud::azure(&mut settings, variables)?),
            "sftp" => sftp(&mut settings, variables)?,
            other => {
                return Err(crate::error::settings(format!(
                    "replicas at {other} aren't supported"
                )));
            }
        };
        settings.end(&kind)?;
        Ok(Self(place))
    }

    /// Gets ready to ask it.
    ///
    /// # Errors
    ///
    /// A key or a setting can't be right.
    pub fn open(&self) -> Result<Arc<dyn Store>, BackupError> {
        Ok(match &self.0 {
            Kind::Folder(path) => Arc::new(Folder::new(path.clone())),
            Kind::Cloud(cloud) => Arc::new(cloud.open()?),
            Kind::Sftp(login, path) => Arc::new(Sftp::new(login.clone(), path.clone())),
        })
    }

    /// Gets ready to ask it for files of other names.
    pub(crate) fn whole(&self) -> Result<Arc<dyn Whole>, BackupError> {
        match &self.0 {
            Kind::Folder(path) => Ok(Arc::new(Folder::new(path.clone()))),
            Kind::Cloud(cloud) => Ok(Arc::new(cloud.open()?)),
            Kind::Sftp(..) => Err(settings("a single file isn't stored over SFTP")),
        }
    }
}

fn folder(settings: &mut Settings, variables: Variables<'_>) -> Result<PathBuf, BackupError> {
    let path = settings.need("file", "path")?;
    Ok(at_home(&path, variables))
}

/// A path that may begin with `~/`.
fn at_home(path: &str, variables: Variables<'_>) -> PathBuf {
    match (path.strip_prefix("~/"), variables("HOME")) {
        (Some(rest), Some(home)) => PathBuf::from(home).join(rest),
        _ => path.into(),
    }
}

fn sftp(given: &mut Settings, variables: Variables<'_>) -> Result<Kind, BackupError> {
    given.idle(&["concurrent-writes"]);
    let host = given.need("sftp", "host")?;
    let (host, port) = match host.rsplit_once(':') {
        Some((name, port)) if !name.ends_with(':') && !port.ends_with(']') => {
            let port = port.parse();
            (
                name.to_owned(),
                port.map_err(|_| settings("the port of an SFTP server is a number up to 65535"))?,
            )
        }
        _ => (host, 22),
    };
    let host_key = match given.take("host-key") {
        Some(key) => {
            let key = russh::keys::PublicKey::from_openssh(&key);
            Some(key.map_err(|error| {
                settings(format!("host-key isn't like `ssh-ed25519 AAAA…`: {error}"))
            })?)
        }
        None => None,
    };
    let key = given.take("key-path");
    if key.as_ref().is_some_and(|key| key.contains("PRIVATE KEY")) {
        return Err(settings(
            "key-path must be the path of a key file, not its contents",
        ));
    }
    let login = Login {
        host: host.trim_matches(['[', ']']).to_owned(),
        port,
        user: given.need("sftp", "user")?,
        password: given.take("password").map(Secret::new),
        key: key.map(|path| at_home(&path, variables)),
        host_key,
        home: variables("HOME").map(PathBuf::from),
    };
    let path = given.take("path").unwrap_or_default();
    // One rule for URLs and files: a path begins at the server's root.
    let path = format!("/{}", path.trim_matches('/'));
    Ok(Kind::Sftp(login, path))
}

#[cfg(test)]
mod tests;
