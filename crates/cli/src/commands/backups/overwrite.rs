//! What a restore does before it replaces an existing database.

use super::local_error;
use crate::output::terminal::{self, escape_control};
use sqlrep_backup::{BackupError, Restored, link_target};
use sqlrep_server::Mount;
use sqlrep_user_file::check_replaceable;
use sqlrep_user_file::paths::if_exists;
use std::fs::Permissions;
use std::os::unix::fs::{MetadataExt, PermissionsExt, fchown};
use std::path::Path;

/// Fails if a program would lose commits when the database at `to` is replaced.
pub(super) fn check(to: &Path) -> Result<(), BackupError> {
    check_replaceable(&link_target(to)?).map_err(local_error(to))
}

/// Repeats the [`check`], because a download can take long, and gives `restored` the owner and
/// permissions of the database at `to`, so that its application can still open it.
pub(super) fn prepare(restored: &Restored, to: &Path) -> Result<(), BackupError> {
    check(to)?;
    let Some(old) = if_exists(to, to.metadata()).map_err(local_error(to))? else {
        return Ok(());
    };
    // A marker holds no data, so others may be allowed to read it.
    if Mount::database_of_marker(&link_target(to)?).is_ok_and(|name| name.is_some()) {
        return Ok(());
    }
    let new = restored.open()?;
    // With another owner or group, the same permissions would admit other users.
    let kept = fchown(&new, Some(old.uid()), Some(old.gid()))
        .and_then(|()| new.set_permissions(Permissions::from_mode(old.mode() & 0o777)));
    if let Err(error) = kept {
        let name = escape_control(&to.display().to_string());
        terminal::note(&format!(
            "warning: failed to keep the owner and permissions of {name}: {error}\n"
        ));
    }
    Ok(())
}
