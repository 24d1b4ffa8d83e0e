//! Local temporary files that get their final name only once they are complete.

use std::fs::File;
use std::io;
use std::path::Path;
use tempfile::NamedTempFile;

/// Suffix of temporary files.
const TEMP_SUFFIX: &str = ".tmp";

/// Permissions of every file that holds pages of a database.
#[cfg(any(unix, feature = "places"))]
pub(super) const FILE_MODE: u32 = 0o600;

/// Creates a file that is deleted unless it is given its final name. Only its owner can read it,
/// because the permissions of the original database aren't known here.
pub(crate) fn create_temp_file(directory: &Path, name: &str) -> io::Result<NamedTempFile> {
    let (prefix, mut builder) = (format!("{name}."), tempfile::Builder::new());
    builder.prefix(&prefix).suffix(TEMP_SUFFIX);
    #[cfg(unix)]
    builder.permissions(std::os::unix::fs::PermissionsExt::from_mode(FILE_MODE));
    builder.tempfile_in(directory)
}

/// Syncs a directory, which makes its entries durable.
pub(crate) fn sync_directory(directory: &Path) -> io::Result<()> {
    if cfg!(unix) {
        File::open(directory)?.sync_all()?;
    }
    Ok(())
}
