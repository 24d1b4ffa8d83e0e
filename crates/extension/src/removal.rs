//! Turns a program's deletion or renaming of a placeholder into that of its database.

use std::fs;
use std::path::Path;

use sqlrep_pages_wire::Marker;
use sqlrep_pages_wire::directory::{Request, placeholder};

use crate::client::Client;
use crate::error::{Error, Result};
use crate::{directory, markers, process};

/// Returns the marker for `path` if the file is the placeholder of its name, and not a copy.
fn database_at(path: &Path) -> Result<Option<Marker>> {
    let Some(name) = path.file_name().and_then(|name| name.to_str()) else {
        return Ok(None);
    };
    // Closing any other file would drop the process's locks on it.
    let expected = placeholder(name);
    let fits = |file: fs::Metadata| file.is_file() && file.len() == expected.len() as u64;
    match fs::symlink_metadata(path).is_ok_and(fits)
        && markers::read(path).is_ok_and(|contents| contents == expected.as_bytes())
    {
        true => directory::marker_of(path),
        false => Ok(None),
    }
}

/// Deletes the database at `path`. Returns false if there is none, and the file is ordinary.
pub(crate) fn delete(path: &Path) -> Result<bool> {
    let Some(marker) = database_at(path)? else {
        return Ok(false);
    };
    // After a failed rename, programs copy a file and delete it. That copy has no data.
    if process::lock().unmoved.as_deref() == Some(path) {
        let why = "the database wasn't deleted, because the program has failed to move it";
        return Err(Error::Rejected(why.into()));
    }
    let name = marker.database.clone();
    Client::new(marker, 0).change_directory(&Request::Delete { name })?;
    Ok(true)
}

/// Renames the database at `from`. Returns false if neither path has one.
pub(crate) fn rename(from: &Path, to: &Path, may_replace: bool) -> Result<bool> {
    let Some(marker) = database_at(from)? else {
        let why = "a local file can't replace a replicated database; use `sqlrep load --database`";
        return database_at(to)?.map_or(Ok(false), |_| Err(Error::Rejected(why.into())));
    };
    let name = to.file_name().and_then(|name| name.to_str());
    let renamed = match name.filter(|_| from.parent() == to.parent()) {
        None => Err(Error::Rejected(
            "a database can't leave its mounted directory; use `sqlrep backup --database`".into(),
        )),
        Some(_) if !may_replace && to.exists() => return Ok(false),
        Some(name) => {
            let (from, to) = (marker.database.clone(), name.to_owned());
            Client::new(marker, 0).change_directory(&Request::Rename { from, to })
        }
    };
    process::lock().unmoved = renamed.is_err().then(|| from.to_owned());
    renamed.map(|()| true)
}
