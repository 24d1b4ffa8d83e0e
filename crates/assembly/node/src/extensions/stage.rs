//! Copies extensions from files, directories and archives into one flat directory.
//!
//! The node runs the copies, so the operator can replace the originals at any time. The dynamic
//! loader opens files by path, which is why this module doesn't use `sqlrep_disk`.
//!
//! Invariant: nothing outside the target directory and its temporary sibling is written or deleted,
//! whatever names an archive contains.

use crate::NodeError;
use flate2::read::MultiGzDecoder;
use ring::digest::{Context, SHA256};
use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File};
use std::io::{self, Read, Seek, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

/// Maximum total size of the extensions after decompression.
pub(super) const BYTES_MAX: u64 = 512 << 20;

/// Maximum number of extensions. Each of them is loaded into every new connection.
const FILES_MAX: usize = 256;

/// The size of a tar header, and the offset and value of its signature.
const TAR_HEADER_BYTES: u64 = 512;
const TAR_MAGIC: (usize, &[u8]) = (257, b"ustar");

/// A file that has been copied.
#[derive(Debug)]
pub(super) struct Staged {
    /// The original, as error messages name it.
    pub(super) source: String,
    /// The SHA-256 hash of the contents, in hexadecimal.
    pub(super) sha256: String,
}

/// Replaces the contents of `directory` with the files at `paths`, and returns those files by name.
/// If a path can't be read, `directory` is unchanged.
pub(super) fn stage(
    paths: &[PathBuf],
    directory: &Path,
    bytes_max: u64,
) -> Result<BTreeMap<String, Staged>, NodeError> {
    let new = directory.with_extension("new");
    let replaced = [directory, &new].map(fs::canonicalize);
    let mut stage = Stage {
        replaced: replaced.into_iter().flatten().collect(),
        directory: &new,
        files: BTreeMap::new(),
        bytes_max,
        bytes: 0,
    };
    for path in paths {
        stage.check_source(path).map_err(failure(path))?;
    }
    let created = remove(&new).and_then(|()| DirBuilder::new().mode(0o700).create(&new));
    created.map_err(failure(&new))?;
    if let Err(error) = paths.iter().try_for_each(|path| stage.add_path(path)) {
        // The next start removes whatever remains.
        remove(&new).ok();
        return Err(error);
    }
    let renamed = remove(directory).and_then(|()| fs::rename(&new, directory));
    renamed.map_err(failure(directory))?;
    Ok(stage.files)
}

fn remove(directory: &Path) -> io::Result<()> {
    match fs::remove_dir_all(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

fn failure(path: &Path) -> impl FnOnce(io::Error) -> NodeError {
    move |error| NodeError::Extension {
        file: path.display().to_string(),
        cause: error.to_string(),
    }
}

struct Stage<'a> {
    /// The canonical paths of the directories that will be deleted.
    replaced: Vec<PathBuf>,
    directory: &'a Path,
    files: BTreeMap<String, Staged>,
    bytes_max: u64,
    /// Total size of the copies.
    bytes: u64,
}

impl Stage<'_> {
    /// Rejects an original that is missing, or that staging would delete.
    fn check_source(&self, path: &Path) -> io::Result<()> {
        let path = fs::canonicalize(path)?;
        match self.replaced.iter().find(|own| path.starts_with(own)) {
            None => Ok(()),
            Some(own) => Err(io::Error::other(format!(
                "the node replaces the contents of {} at each start; keep the originals in another \
                 directory",
                own.display()
            ))),
        }
    }

    fn add_path(&mut self, path: &Path) -> Result<(), NodeError> {
        if !path.is_dir() {
            return self.add_file_or_archive(path).map_err(failure(path));
        }
        let entries = fs::read_dir(path).and_then(Iterator::collect::<io::Result<Vec<_>>>);
        for entry in entries.map_err(failure(path))? {
            let file = entry.path();
            if entry.file_name().as_encoded_bytes().starts_with(b".") || file.is_dir() {
                continue;
            }
            let added = (self.check_source(&file))
                .and_then(|()| open(&file))
                .and_then(|contents| self.add_file(&file, contents));
            added.map_err(failure(&file))?;
        }
        Ok(())
    }

    fn add_file_or_archive(&mut self, path: &Path) -> io::Result<()> {
        let mut file = open(path)?;
        let header = read_header(&mut file)?;
        file.rewind()?;
        match header[..] {
            [b'P', b'K', 3, 4, ..] | [b'P', b'K', 5, 6, ..] => self.add_zip(path, file),
            [0x1f, 0x8b, ..] => {
                let mut contents = MultiGzDecoder::new(file);
                let header = read_header(&mut contents)?;
                // An empty archive consists of zeros.
                if !is_tar(&header) && header.iter().any(|byte| *byte != 0) {
                    let reason = "the file is compressed with gzip, but is not a tar archive; \
                                  decompress it";
                    return Err(io::Error::other(reason));
                }
                self.add_tar(path, header.chain(contents))
            }
            _ if is_tar(&header) => self.add_tar(path, file),
            _ => self.add_file(path, file),
        }
    }

    fn add_file(&mut self, path: &Path, contents: File) -> io::Result<()> {
        let name = path.file_name().and_then(|name| name.to_str());
        let name = name.ok_or_else(|| io::Error::other("the file name is not valid UTF-8"))?;
        self.copy(name, path.display().to_string(), contents)
    }

    fn add_zip(&mut self, path: &Path, file: File) -> io::Result<()> {
        let invalid = |error| io::Error::other(format!("failed to read the zip archive: {error}"));
        let mut archive = zip::ZipArchive::new(file).map_err(invalid)?;
        for index in 0..archive.len() {
            let entry = archive.by_index(index).map_err(invalid)?;
            if !entry.is_dir() {
                let name = entry.name_raw().to_owned();
                self.add_entry(path, &name, entry.is_file(), entry)?;
            }
        }
        Ok(())
    }

    fn add_tar(&mut self, path: &Path, contents: impl Read) -> io::Result<()> {
        // Headers and skipped entries are decompressed too, so they need a limit of their own.
        let mut contents = contents.take(self.bytes_max.saturating_mul(2));
        let mut read = || {
            for entry in tar::Archive::new(&mut contents).entries()? {
                let entry = entry?;
                let kind = entry.header().entry_type();
                if kind.is_dir() || kind.is_pax_global_extensions() {
                    continue;
                }
                let name = entry.path_bytes().into_owned();
                self.add_entry(path, &name, kind.is_file() || kind.is_gnu_sparse(), entry)?;
            }
            // The checksum of gzip follows the end of the archive.
            io::copy(&mut contents, &mut io::sink()).map(drop)
        };
        let result = read();
        match contents.limit() {
            0 => Err(self.too_large()),
            _ => result,
        }
    }

    fn add_entry(
        &mut self,
        archive: &Path,
        name: &[u8],
        is_regular: bool,
        contents: impl Read,
    ) -> io::Result<()> {
        let text = String::from_utf8_lossy(name);
        let invalid = |why: &str| io::Error::other(format!("the entry {text:?} {why}"));
        let name = str::from_utf8(name).map_err(|_| invalid("is not named in UTF-8"))?;
        let parts = name.split(['/', '\\']).filter(|part| *part != ".");
        match &parts.collect::<Vec<_>>()[..] {
            // macOS adds its metadata as `._NAME` and `__MACOSX/`.
            ["__MACOSX", ..] => Ok(()),
            [.., name] if name.starts_with('.') && *name != ".." => Ok(()),
            [name] if !matches!(*name, "" | "..") => match is_regular {
                true => self.copy(name, format!("{name} in {}", archive.display()), contents),
                false => Err(invalid(
                    "is a link or a special file; archive the file itself",
                )),
            },
            _ => Err(invalid(
                "is not at the top level; create the archive without directories",
            )),
        }
    }

    /// Writes one file. `name` has no directory.
    fn copy(&mut self, name: &str, source: String, mut contents: impl Read) -> io::Result<()> {
        if name.contains(char::is_control) {
            let reason = format!("the file name {name:?} contains a control character");
            return Err(io::Error::other(reason));
        }
        if self.files.len() == FILES_MAX && !self.files.contains_key(name) {
            let reason = format!("there are more than {FILES_MAX} extensions");
            return Err(io::Error::other(reason));
        }
        let target = self.directory.join(name);
        let unwritable = |error| io::Error::other(format!("{}: {error}", target.display()));
        let mut options = File::options();
        options.write(true).create(true).truncate(true).mode(0o600);
        let mut copy = options.open(&target).map_err(unwritable)?;
        let (mut hash, mut buffer) = (Context::new(&SHA256), vec![0; 64 << 10]);
        while let count @ 1.. = contents.read(&mut buffer)? {
            self.bytes += count as u64;
            if self.bytes > self.bytes_max {
                return Err(self.too_large());
            }
            hash.update(&buffer[..count]);
            copy.write_all(&buffer[..count]).map_err(unwritable)?;
        }
        let hash = hash.finish();
        let digits = hash.as_ref().iter().map(|byte| format!("{byte:02x}"));
        let sha256 = digits.collect::<Vec<_>>().concat();
        let staged = Staged { source, sha256 };
        if let Some(earlier) = self.files.insert(name.to_owned(), staged) {
            let (ignored, used) = (earlier.source, &self.files[name].source);
            tracing::warn!(ignored, used, "two extensions have the same name");
        }
        Ok(())
    }

    fn too_large(&self) -> io::Error {
        let mebibytes = self.bytes_max >> 20;
        io::Error::other(format!("the extensions are larger than {mebibytes} MiB"))
    }
}

/// Opens a regular file. Opening a named pipe would block.
fn open(path: &Path) -> io::Result<File> {
    match fs::metadata(path)?.is_file() {
        true => File::open(path),
        false => Err(io::Error::other("it is not a regular file")),
    }
}

fn read_header(contents: &mut impl Read) -> io::Result<Vec<u8>> {
    let mut header = Vec::new();
    contents.take(TAR_HEADER_BYTES).read_to_end(&mut header)?;
    Ok(header)
}

fn is_tar(header: &[u8]) -> bool {
    let (offset, magic) = TAR_MAGIC;
    (header.get(offset..)).is_some_and(|rest| rest.starts_with(magic))
}

#[cfg(test)]
mod tests;
