//! The idempotency key table, which is the part of the metadata that can grow large. Applied states
//! share an unchanged table, and it is encoded only when it is written or sent (safety rules 5
//! (versioned metadata) and 29 (stored replies)).
//!
//! Layout of `main.keys.<index>`, where `<index>` is the log index that the table belongs to:
//!
//! | offset | size | field |
//! | ---: | ---: | --- |
//! | 0 | 8 | magic `SRKEYSTB` |
//! | 8 | 1 | format version, 1 |
//! | 9 | 7 | zero |
//! | 16 | n | the table, opaque to the store |
//!
//! The position record holds the file's index, length and xxh3 hash. If the table is empty, the
//! record refers to no file.
//!
//! A table can end with a *tail* that rarely changes. It is stored in `main.users.<index>`, with
//! the magic `SRUSERTB`, so that a checkpoint doesn't rewrite it together with the keys.
//!
//! **Crash safety.** A table file and its name are durable before the journal that refers to it is
//! started. The previous file is removed only after the position refers to the new one. Whichever
//! position a restart recovers, its table file therefore exists. Any other `main.keys.*` file is a
//! leftover, which the next checkpoint or open removes.

use crate::StoreError;
use crate::checkpoint::SLICE_BYTES_MAX;
use crate::hashed::HashedFile;
use bytes::{Bytes, BytesMut};
use sqlrep_disk::{Disk, OpenMode};
use std::fmt;
use std::sync::Arc;
use xxhash_rust::xxh3::xxh3_64;

const FORMAT: u8 = 1;
const HEADER_BYTES: usize = 16;
/// Number of bytes after which a step stops collecting chunks. It is half a slice, so that the last
/// chunk still fits.
const STEP_BYTES: usize = SLICE_BYTES_MAX / 2;

/// A kind of file that holds a table.
#[derive(Clone, Copy)]
pub(crate) struct Kind {
    prefix: &'static str,
    magic: [u8; 8],
}

pub(crate) const KEYS: Kind = Kind {
    prefix: "main.keys.",
    magic: *b"SRKEYSTB",
};

pub(crate) const TAIL: Kind = Kind {
    prefix: "main.users.",
    magic: *b"SRUSERTB",
};

/// The list of tenants (module `tenants::manifest`), which is stored like the keys.
pub(crate) const MANIFEST: Kind = Kind {
    prefix: "main.tenants.",
    magic: *b"SRTENANT",
};

/// The chunks of an encoded table, in order.
pub type TableChunks = Box<dyn Iterator<Item = Bytes> + Send>;

/// A function that encodes a table. It must produce the same bytes on every call.
pub type EncodeTable = Arc<dyn Fn() -> TableChunks + Send + Sync>;

/// A lazily encoded table. The default is the empty table.
#[derive(Clone, Default)]
pub struct Table {
    head: Option<EncodeTable>,
    tail: Option<EncodeTable>,
}

impl Table {
    /// Creates a table that `encode` produces, or the empty table for `None`.
    #[must_use]
    pub fn new(encode: Option<EncodeTable>) -> Self {
        Self {
            head: encode,
            tail: None,
        }
    }

    /// Appends a part that rarely changes, and that [`encoder`](Self::encoder) omits.
    #[must_use]
    pub fn with_tail(self, tail: Option<&EncodeTable>) -> Self {
        Self {
            tail: tail.cloned(),
            ..self
        }
    }

    /// See [`with_tail`](Self::with_tail).
    #[must_use]
    pub fn tail(&self) -> Option<&EncodeTable> {
        self.tail.as_ref()
    }

    /// Returns the contents of the files [`KEYS`] and [`TAIL`].
    pub(crate) fn parts(&self) -> [Self; 2] {
        [&self.head, &self.tail].map(|part| Self::new(part.clone()))
    }

    /// Creates a table from its encoded bytes.
    #[must_use]
    pub fn of(bytes: Bytes) -> Self {
        if bytes.is_empty() {
            return Self::default();
        }
        Self::new(Some(Arc::new(move || {
            Box::new(std::iter::once(bytes.clone()))
        })))
    }

    /// Returns the encoding function, or `None` if the table is empty.
    #[must_use]
    pub fn encoder(&self) -> Option<&EncodeTable> {
        self.head.as_ref()
    }

    /// Encodes the table in chunks.
    pub fn chunks(&self) -> TableChunks {
        let parts = self.head.clone().into_iter().chain(self.tail.clone());
        Box::new(parts.flat_map(|encode| encode()))
    }

    /// Encodes the table into one buffer.
    #[must_use]
    pub fn bytes(&self) -> Bytes {
        let mut all = BytesMut::new();
        self.chunks().for_each(|chunk| all.extend(chunk));
        all.freeze()
    }

    /// Returns whether the two tables are identical. Unlike `==`, this does not encode them.
    pub(crate) fn is(&self, other: &Self) -> bool {
        [(&self.head, &other.head), (&self.tail, &other.tail)]
            .iter()
            .all(|pair| match pair {
                (Some(one), Some(two)) => Arc::ptr_eq(one, two),
                (one, two) => one.is_none() && two.is_none(),
            })
    }
}

impl PartialEq for Table {
    fn eq(&self, other: &Self) -> bool {
        self.is(other) || self.bytes() == other.bytes()
    }
}

impl Eq for Table {}

impl fmt::Debug for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let chunks = if self.head.is_some() { "…" } else { "" };
        write!(f, "Table({chunks})")
    }
}

/// The position record's reference to a table file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TableFile {
    /// Log index of the entry that the table belongs to.
    pub(crate) index: u64,
    pub(crate) bytes: u64,
    /// The xxh3 hash of the whole file.
    pub(crate) hash: u64,
}

fn path(directory: &str, kind: Kind, index: u64) -> String {
    format!("{directory}/{}{index}", kind.prefix)
}

/// Writes a table file sequentially.
pub(crate) struct TableWriter {
    file: HashedFile,
    chunks: TableChunks,
    index: u64,
}

impl TableWriter {
    /// Creates the table file for the entry at `index`.
    pub(crate) fn begin(
        disk: &dyn Disk,
        directory: &str,
        kind: Kind,
        index: u64,
        table: &Table,
    ) -> Result<Self, StoreError> {
        let file = disk.open(&path(directory, kind, index), OpenMode::New)?;
        let mut writer = Self {
            file: HashedFile::begin(file),
            chunks: table.chunks(),
            index,
        };
        let mut header = [0; HEADER_BYTES];
        header[..8].copy_from_slice(&kind.magic);
        header[8] = FORMAT;
        writer.file.write(&header)?;
        Ok(writer)
    }

    /// Writes and syncs one slice. Returns the file reference once the file is complete. The caller
    /// must still sync the directory.
    pub(crate) fn step(&mut self) -> Result<Option<TableFile>, StoreError> {
        let mut slice = Vec::new();
        while slice.len() < STEP_BYTES
            && let Some(chunk) = self.chunks.next()
        {
            slice.extend(chunk);
        }
        self.file.write(&slice)?;
        self.file.sync()?;
        Ok((slice.len() < STEP_BYTES).then(|| TableFile {
            index: self.index,
            bytes: self.file.bytes(),
            hash: self.file.hash(),
        }))
    }
}

/// Writes a complete table file, or returns `None` if the table is empty. The caller must still
/// sync the directory.
pub(crate) fn write(
    disk: &dyn Disk,
    directory: &str,
    kind: Kind,
    index: u64,
    table: &Table,
) -> Result<Option<TableFile>, StoreError> {
    if table.encoder().is_none() {
        return Ok(None);
    }
    let mut writer = TableWriter::begin(disk, directory, kind, index, table)?;
    loop {
        if let Some(file) = writer.step()? {
            return Ok(Some(file));
        }
    }
}

/// Reads the table that a position record refers to.
pub(crate) fn read(
    disk: &dyn Disk,
    directory: &str,
    kind: Kind,
    named: Option<TableFile>,
) -> Result<Table, StoreError> {
    let Some(named) = named else {
        return Ok(Table::default());
    };
    let path = path(directory, kind, named.index);
    let corrupt = |offset: u64, what: String| StoreError::Corrupt {
        file: path.clone(),
        offset,
        what,
    };
    let file = disk.open(&path, OpenMode::Existing)?;
    let found = file.size()?;
    if found != named.bytes {
        let what = format!("wrong file size: expected {} bytes", named.bytes);
        return Err(corrupt(found, what));
    }
    let length =
        usize::try_from(found).map_err(|_| corrupt(0, "the file is too large".to_owned()))?;
    let mut bytes = vec![0; length];
    file.read_exact_at(0, &mut bytes)?;
    if xxh3_64(&bytes) != named.hash {
        return Err(corrupt(
            0,
            "the file doesn't match the hash in the position record".to_owned(),
        ));
    }
    let (header, _) = bytes
        .split_first_chunk::<HEADER_BYTES>()
        .filter(|(header, _)| header[..8] == kind.magic)
        .ok_or_else(|| corrupt(0, "the file has an invalid magic number".to_owned()))?;
    if header[8] != FORMAT {
        return Err(StoreError::Format {
            file: path.clone(),
            found: header[8],
            known: FORMAT,
        });
    }
    Ok(Table::of(Bytes::from(bytes).slice(HEADER_BYTES..)))
}

/// Removes every table file except the one that the position record refers to.
pub(crate) fn remove_others(
    disk: &dyn Disk,
    directory: &str,
    kind: Kind,
    named: Option<TableFile>,
) -> Result<(), StoreError> {
    let named = named.map(|file| file.index.to_string());
    for name in disk.list(directory)? {
        if let Some(index) = name.strip_prefix(kind.prefix)
            && named.as_deref() != Some(index)
        {
            disk.remove(&format!("{directory}/{name}"))?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use sqlrep_disk::SimulatedDisk;

    fn table(chunks: Vec<Bytes>) -> Table {
        Table::new(Some(Arc::new(move || Box::new(chunks.clone().into_iter()))))
    }

    fn disk() -> SimulatedDisk {
        let disk = SimulatedDisk::new(1);
        disk.create_dir("db").unwrap();
        disk
    }

    #[test]
    fn tables_are_equal_if_their_encodings_are() {
        let one = table(vec![Bytes::from_static(b"ab"), Bytes::from_static(b"c")]);
        let two = Table::of(Bytes::from_static(b"abc"));
        assert!(one == two && !one.is(&two) && one.is(&one.clone()));
        assert_eq!(Table::default(), Table::of(Bytes::new()));
        assert_ne!(one, Table::default());
    }

    #[test]
    fn only_the_referenced_table_file_is_kept() {
        let disk = disk();
        let one = Table::of(Bytes::from_static(b"one"));
        let first = write(&disk, "db", KEYS, 7, &one).unwrap();
        write(&disk, "db", KEYS, 77, &one).unwrap();
        remove_others(&disk, "db", KEYS, first).unwrap();
        assert_eq!(disk.list("db").unwrap(), ["main.keys.7"]);
        assert_eq!(read(&disk, "db", KEYS, first).unwrap(), one);
        remove_others(&disk, "db", KEYS, None).unwrap();
        assert!(disk.list("db").unwrap().is_empty());
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        /// Rule 29: the table is a separate file, and the hash in the position record detects any
        /// change to it.
        #[test]
        fn table_file_round_trips_and_detects_corruption(
            sizes in proptest::collection::vec(0usize..700_000, 1..5), at: u64, bits in 1u8..,
        ) {
            let chunks = sizes.iter().map(|size| vec![7; *size].into()).collect();
            let (disk, table) = (disk(), table(chunks));
            let named = write(&disk, "db", KEYS, 9, &table).unwrap();
            prop_assert_eq!(read(&disk, "db", KEYS, named).unwrap(), table);
            let size = named.unwrap().bytes;
            disk.flip("db/main.keys.9", at % size, bits);
            let error = read(&disk, "db", KEYS, named).unwrap_err().to_string();
            prop_assert!(error.contains("main.keys.9"), "{}", error);
        }
    }
}
