//! Reads the files of a configuration, and creates either all of them or none.

use sqlrep_access::read_text;
use std::fs::{self, DirBuilder, OpenOptions, Permissions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt, fchown};
use std::path::Path;

const BYTES_MAX: u64 = 1 << 20;

/// Returns an absolute path as text, because a service runs in another working directory.
pub(super) fn absolute(path: &Path) -> Result<String, String> {
    let invalid = |why: String| format!("invalid path {}: {why}", path.display());
    let whole = std::path::absolute(path).map_err(|error| invalid(error.to_string()))?;
    let text = whole.into_os_string().into_string();
    text.map_err(|_| invalid("a configuration file can hold only UTF-8".to_owned()))
}

pub(super) fn read_file(path: impl AsRef<Path>) -> Result<String, String> {
    read_text(path.as_ref(), BYTES_MAX).map_err(|error| error.to_string())
}

pub(super) fn failed(path: &Path) -> impl Fn(io::Error) -> String {
    move |error| format!("failed to set up {}: {error}", path.display())
}

/// Who needs a file, apart from its owner.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Reader {
    Operator,
    Node,
    Anyone,
}

pub(super) struct File {
    pub(super) name: &'static str,
    pub(super) reader: Reader,
    pub(super) text: String,
}

/// Creates `files` for their owner. If root runs this in a directory of another group, as the
/// package's is, that group may read the node's files. No existing file is replaced.
pub(super) fn create_all(directory: &Path, files: &[File]) -> Result<(), String> {
    let failed = |path: &Path, error: io::Error| {
        let advice = match error.kind() {
            ErrorKind::AlreadyExists => {
                "; sqlrep init replaces no file, so move it away or choose another --dir"
            }
            ErrorKind::PermissionDenied => "; run sqlrep init as root, or choose another --dir",
            _ => "",
        };
        format!("failed to create {}: {error}{advice}", path.display())
    };
    let created = DirBuilder::new()
        .recursive(true)
        .mode(0o755)
        .create(directory);
    let group = created.and_then(|()| Ok(directory.metadata()?.gid()));
    let group = group.map_err(|error| failed(directory, error))?;
    let group = (rustix::process::geteuid().is_root() && group != 0).then_some(group);
    let mut created = Vec::new();
    let result = files.iter().try_for_each(|file| {
        let path = directory.join(file.name);
        let opened = OpenOptions::new()
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(&path);
        let opened = opened.map_err(|error| failed(&path, error))?;
        created.push(path.clone());
        let access = match (file.reader, group) {
            (Reader::Anyone, _) => (0o644, None, None),
            (Reader::Node, Some(_)) => (0o640, None, group),
            _ => (0o600, None, None),
        };
        fill(&opened, &file.text, access).map_err(|error| failed(&path, error))
    });
    let sync = || fs::File::open(directory)?.sync_all();
    let result = result.and_then(|()| sync().map_err(|error| failed(directory, error)));
    result.map_err(|mut message| {
        for path in created {
            if let Err(error) = fs::remove_file(&path) {
                message += &format!("\nfailed to delete {}: {error}", path.display());
            }
        }
        message
    })
}

/// Atomically creates or replaces a file with the owner of its predecessor, or of its directory.
pub(super) fn replace(path: &Path, text: &str) -> Result<(), String> {
    let write = || {
        let path = path.canonicalize().or_else(|_| std::path::absolute(path))?;
        let directory = path.parent().unwrap_or(&path);
        let (mode, like) = match path.metadata() {
            Ok(old) => (old.mode() & 0o777, old),
            Err(_) => (0o600, directory.metadata()?),
        };
        let is_root = rustix::process::geteuid().is_root();
        let new = tempfile::NamedTempFile::new_in(directory)?;
        fill(
            new.as_file(),
            text,
            (
                mode,
                is_root.then(|| like.uid()),
                is_root.then(|| like.gid()),
            ),
        )?;
        new.persist(&path)?;
        fs::File::open(directory)?.sync_all()
    };
    write().map_err(|error| format!("failed to write {}: {error}", path.display()))
}

/// Like [`replace`], for a file that every user may read.
pub(super) fn replace_public(path: &Path, text: &str) -> Result<(), String> {
    replace(path, text)?;
    fs::set_permissions(path, Permissions::from_mode(0o644)).map_err(failed(path))
}

fn fill(
    mut file: &fs::File,
    text: &str,
    (mode, user, group): (u32, Option<u32>, Option<u32>),
) -> io::Result<()> {
    fchown(file, user, group)?;
    file.set_permissions(Permissions::from_mode(mode))?;
    writeln!(file, "{}", text.trim_end())?;
    file.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_are_private_and_an_existing_file_prevents_all_of_them() {
        let directory = tempfile::tempdir().unwrap();
        let create = |names: &[&'static str], text: &str| {
            let file = |name: &&'static str| File {
                name,
                reader: Reader::Operator,
                text: text.to_owned(),
            };
            create_all(directory.path(), &Vec::from_iter(names.iter().map(file)))
        };
        create(&["b"], "first").unwrap();
        assert!(
            create(&["a", "b"], "second")
                .unwrap_err()
                .contains("replaces no file")
        );
        let kept = directory.path().join("b");
        assert_eq!(fs::read_to_string(&kept).unwrap(), "first\n");
        assert_eq!(kept.metadata().unwrap().mode() & 0o777, 0o600);
        assert!(!directory.path().join("a").exists());
    }
}
