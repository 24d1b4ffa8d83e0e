//! Keeps a backup from replacing the mount of another database.

use crate::client::Client;
use sqlrep_server::Mount;
use sqlrep_service::catalog::DEFAULT_DATABASE;
use std::io;
use std::path::Path;

/// Fails if `file` is a marker or a link of `sqlrep mount` for a database that `client` doesn't
/// select. Its application would continue with the wrong data.
pub(super) fn check_same_database(client: &Client, file: &Path) -> io::Result<()> {
    match mounted_database(file)? {
        Some(name) if !client.selects(&name) => {
            let name = Some(&*name).filter(|name| !name.is_empty());
            Err(io::Error::other(format!(
                "this is a mount of the database {:?}; select that one with --database",
                name.unwrap_or(DEFAULT_DATABASE)
            )))
        }
        _ => Ok(()),
    }
}

fn mounted_database(file: &Path) -> io::Result<Option<String>> {
    #[cfg(target_os = "linux")]
    if file.is_symlink()
        && let Some(name) = sqlrep_fuse::linked_database(file)?
    {
        return Ok(Some(name));
    }
    Mount::database_of_marker(file)
}
