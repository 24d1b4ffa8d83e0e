//! The marker file, which takes the place of an application's database file.

use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::{Level, WireError};

/// The first bytes of a marker of any version. The version number follows on the same line.
pub const MARKER_PREFIX: &[u8] = b"sqlrep marker ";

/// Maximum size of a marker file.
pub const MARKER_BYTES_MAX: usize = 16 << 10;

/// When a transaction that starts with a plain BEGIN acquires the writer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum BeginMode {
    /// At its first write, as in SQLite.
    #[default]
    Deferred,
    /// At its first read or write, so that a later write can't fail with `SQLITE_BUSY`.
    Immediate,
}

/// The contents of a marker file.
///
/// The file is UTF-8 text. Its first line is `sqlrep marker 1`, and every other line is empty, a
/// comment that starts with `#`, or `name = value`. SQLite without the extension reports that the
/// file is not a database.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Marker {
    /// `path`: the marker's own absolute path. The extension rejects a copy at another
    /// location, because it would be another name for the live database instead of a backup.
    pub path: PathBuf,
    /// `socket`: the absolute path of the node's socket. The extension requires it to be in the
    /// marker's directory.
    pub socket: PathBuf,
    /// `cluster`: the cluster's ID, or an empty string to accept any cluster.
    pub cluster: String,
    /// `database`: the name of a named database, or an empty string for the default one.
    pub database: String,
    /// `level`: `linearizable` or `none`.
    pub level: Level,
    /// `begin`: `deferred` or `immediate`.
    pub begin: BeginMode,
    /// `wait_ms`: how long an operation waits for a leader or for a restarting node.
    pub wait: Duration,
    /// `cache_mib`: the size of each process's page cache, in MiB.
    pub cache_mib: u32,
}

impl Marker {
    /// Creates a marker with the default options.
    pub fn new(path: impl Into<PathBuf>, socket: impl Into<PathBuf>) -> Self {
        Self {
            path: path.into(),
            socket: socket.into(),
            cluster: String::new(),
            database: String::new(),
            level: Level::default(),
            begin: BeginMode::default(),
            wait: Duration::from_secs(15),
            cache_mib: 64,
        }
    }

    /// Parses the contents of a marker file.
    ///
    /// # Errors
    ///
    /// Returns [`WireError::Marker`] if the file is invalid or has an unknown version or option.
    pub fn parse(contents: &[u8]) -> Result<Self, WireError> {
        Self::parse_lines(contents).map_err(WireError::Marker)
    }

    /// Returns whether a file that starts with `contents` is meant to be a marker.
    #[must_use]
    pub fn is_marker(contents: &[u8]) -> bool {
        without_bom(contents).starts_with(MARKER_PREFIX)
    }

    /// Returns the path of the guard file, whose existence means that `path` must be a marker. The
    /// name starts with a dot, so that a pattern for the database's files doesn't match it.
    #[must_use]
    pub fn guard_path(path: &Path) -> PathBuf {
        let mut name = std::ffi::OsString::from(".");
        name.push(path.file_name().unwrap_or_default());
        name.push("-sqlrep");
        path.with_file_name(name)
    }

    fn parse_lines(contents: &[u8]) -> Result<Self, String> {
        if contents.len() > MARKER_BYTES_MAX {
            return Err(format!("it is larger than {MARKER_BYTES_MAX} bytes"));
        }
        let rest = without_bom(contents).strip_prefix(MARKER_PREFIX);
        let rest = rest.ok_or("it doesn't start with \"sqlrep marker\"")?;
        let text = str::from_utf8(rest).map_err(|_| "it isn't UTF-8 text")?;
        let mut lines = text.lines().map(str::trim);
        let version = lines.next().unwrap_or_default();
        if version != "1" {
            return Err(format!("unsupported version {version:?}: expected 1"));
        }
        let mut marker = Self::new("", "");
        let mut seen = Vec::new();
        for line in lines.filter(|line| !line.is_empty() && !line.starts_with('#')) {
            let Some((name, value)) = line.split_once('=') else {
                return Err(format!("invalid line {line:?}: expected name = value"));
            };
            let name = name.trim();
            if seen.contains(&name) {
                return Err(format!("{name} is set twice"));
            }
            seen.push(name);
            marker.set(name, value.trim())?;
        }
        for (name, path) in [("path", &marker.path), ("socket", &marker.socket)] {
            if !path.is_absolute() {
                return Err(format!("{name} must be set to an absolute path"));
            }
        }
        Ok(marker)
    }

    fn set(&mut self, name: &str, value: &str) -> Result<(), String> {
        let invalid = |expected| format!("invalid {name} {value:?}: expected {expected}");
        let number = || value.parse::<u32>().map_err(|_| invalid("a whole number"));
        match (name, value) {
            ("path", _) => self.path = value.into(),
            ("socket", _) => self.socket = value.into(),
            ("cluster", _) => self.cluster = value.into(),
            ("database", _) => self.database = value.into(),
            ("level", "linearizable") => self.level = Level::Linearizable,
            ("level", "none") => self.level = Level::Local,
            ("level", _) => return Err(invalid("linearizable or none")),
            ("begin", "deferred") => self.begin = BeginMode::Deferred,
            ("begin", "immediate") => self.begin = BeginMode::Immediate,
            ("begin", _) => return Err(invalid("deferred or immediate")),
            ("wait_ms", _) => self.wait = Duration::from_millis(number()?.into()),
            ("cache_mib", _) => self.cache_mib = number()?,
            _ => return Err(format!("unknown option {name:?}")),
        }
        Ok(())
    }

    /// Returns the contents of the marker file.
    ///
    /// # Errors
    ///
    /// Returns [`WireError::Marker`] if a value can't be represented, such as a relative path or a
    /// path that contains a line break.
    pub fn to_text(&self) -> Result<String, WireError> {
        let level = match self.level {
            Level::Linearizable => "linearizable",
            Level::Local => "none",
        };
        let begin = match self.begin {
            BeginMode::Deferred => "deferred",
            BeginMode::Immediate => "immediate",
        };
        // Earlier releases reject the option.
        let database = match representable(Path::new(&self.database))? {
            "" => String::new(),
            name => format!("database = {name}\n"),
        };
        let text = format!(
            "sqlrep marker 1\n\
             # This file represents a replicated database and contains no data.\n\
             # Open it with libsqlrep, for example: sqlrep run -- sqlite3 FILE\n\
             path = {}\nsocket = {}\ncluster = {}\nlevel = {level}\nbegin = {begin}\n\
             wait_ms = {}\ncache_mib = {}\n{database}",
            representable(&self.path)?,
            representable(&self.socket)?,
            representable(Path::new(&self.cluster))?,
            self.wait.as_millis(),
            self.cache_mib,
        );
        Self::parse(text.as_bytes())?;
        Ok(text)
    }
}

/// Some editors add a byte order mark when they save a file.
fn without_bom(contents: &[u8]) -> &[u8] {
    contents.strip_prefix(b"\xef\xbb\xbf").unwrap_or(contents)
}

fn representable(value: &Path) -> Result<&str, WireError> {
    let is_plain = |text: &&str| text.trim() == *text && !text.contains(char::is_control);
    value.to_str().filter(is_plain).ok_or_else(|| {
        WireError::Marker(format!(
            "{value:?} must be UTF-8 text without control characters or surrounding spaces"
        ))
    })
}
