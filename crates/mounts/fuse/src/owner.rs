//! Records whose database a link stands for.
//!
//! A node lets a marker pass only to a cluster that continues the marker's own. That is no
//! protection if the marker's directory was erased, as `/run` is by a reboot. The marker's guard is
//! created once, so its time shows whether the directory is still the same.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use sqlrep_pages_wire::Marker;
use sqlrep_user_file::paths::sync_parent;

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Owner {
    pub cluster: String,
    /// The modification time of the guard. It is empty if the node's release creates no guard.
    guard: String,
    /// As in the marker.
    pub database: String,
}

impl Owner {
    pub(crate) fn of(marker: &Marker) -> io::Result<Self> {
        let guard = match fs::metadata(Marker::guard_path(&marker.path)) {
            Ok(guard) => format!("{}.{:09}", guard.mtime(), guard.mtime_nsec()),
            Err(error) if error.kind() == ErrorKind::NotFound => String::new(),
            Err(error) => return Err(error),
        };
        let (cluster, database) = (marker.cluster.clone(), marker.database.clone());
        Ok(Self {
            cluster,
            guard,
            database,
        })
    }

    pub(crate) fn load(path: &Path) -> io::Result<Option<Self>> {
        let text = match fs::read_to_string(path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            text => text?,
        };
        let mut lines = text.lines().map(str::to_owned);
        Ok(Some(Self {
            cluster: lines.next().unwrap_or_default(),
            guard: lines.next().unwrap_or_default(),
            database: lines.next().unwrap_or_default(),
        }))
    }

    pub(crate) fn store(&self, path: &Path) -> io::Result<()> {
        let draft = path.with_extension("new");
        let mut file = File::create(&draft)?;
        file.write_all(format!("{}\n{}\n", self.cluster, self.guard).as_bytes())?;
        if !self.database.is_empty() {
            writeln!(file, "{}", self.database)?;
        }
        file.sync_all()?;
        fs::rename(&draft, path)?;
        sync_parent(path)
    }

    /// Returns whether this is the same cluster, or one to which the node has passed the marker.
    pub(crate) fn succeeds(&self, former: &Self) -> bool {
        self.cluster == former.cluster || (!self.guard.is_empty() && self.guard == former.guard)
    }
}
