//! Restores a database file from a backup.
//!
//! The pages of each file are written in order to a temporary file, overwriting older images, while
//! the next files are prefetched. The temporary file gets its final name only after every checksum
//! has been verified.
//!
//! The backup's writer may compact and delete files while a long restore is in progress. The
//! restore then makes a new plan, and continues from the transaction that it has reached.

use crate::error::{BackupError, local};
use crate::headers::{check_name, invalid};
use crate::plan::{Goal, Plan};
use crate::reader::{Reader, SEQUENTIAL, classify_read_error};
use crate::recorded_checksum;
use crate::store::{Store, StoredFile};
use sqlrep_ltx::{Decoder, Header, LtxError, PageSize, Txid, is_lock_page};
use std::collections::VecDeque;
use std::fs::{self, File};
use std::io::{self, BufReader, ErrorKind, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tempfile::NamedTempFile;

/// Maximum number of files that are downloaded concurrently.
const PREFETCH_FILES: usize = 8;

/// Maximum number of times that a restore makes a new plan.
const REPLANS_MAX: u32 = 16;

/// Maximum number of bytes of consecutive pages that are combined into one write.
const WRITE_BYTES: usize = 1 << 20;

/// Maximum number of symbolic links in a row, as on Linux.
const LINKS_MAX: usize = 40;

/// Suffixes of the auxiliary files that SQLite may leave next to a database.
const AUXILIARY_SUFFIXES: [&str; 3] = ["-wal", "-shm", "-journal"];

/// A completely restored database in a temporary file. Dropping this value deletes the file.
#[derive(Debug)]
pub struct Restored {
    file: NamedTempFile,
    to: PathBuf,
    /// The last transaction in the database.
    pub txid: Txid,
    /// Time of that transaction, in milliseconds since 1970.
    pub unix_ms: i64,
    /// Size of the database in bytes.
    pub bytes: u64,
}

impl Restored {
    /// Returns a database without pages, which is to be moved to `to`.
    pub fn empty(to: PathBuf) -> Result<Self, BackupError> {
        let to = link_target(&to)?;
        let file = crate::store::create_temp_file(parent_directory(&to), "empty");
        Ok(Self {
            file: file.map_err(local(&to))?,
            to,
            txid: Txid(0),
            unix_ms: 0,
            bytes: 0,
        })
    }

    /// Returns the path of the temporary file, so that the caller can inspect the database.
    #[must_use]
    pub fn path(&self) -> &Path {
        self.file.path()
    }

    /// Opens the temporary file for reading.
    pub fn open(&self) -> Result<File, BackupError> {
        self.file.reopen().map_err(local(self.path()))
    }

    /// Moves the database to its final path. With `replace`, an existing database is overwritten;
    /// no process may have that database open.
    ///
    /// # Errors
    ///
    /// Fails if the database already exists and `replace` is false, or on an I/O error.
    pub fn persist(self, replace: bool) -> Result<(), BackupError> {
        let Self { file, to, .. } = self;
        if replace {
            for auxiliary in AUXILIARY_SUFFIXES {
                let path = with_suffix(&to, auxiliary);
                match fs::remove_file(&path) {
                    Err(error) if error.kind() != ErrorKind::NotFound => {
                        return Err(local(&path)(error));
                    }
                    _ => {}
                }
            }
            file.persist(&to).map_err(|error| local(&to)(error.error))?;
        } else {
            check_target_absent(&to)?;
            file.persist_noclobber(&to)
                .map_err(|error| local(&to)(error.error))?;
        }
        let directory = parent_directory(&to);
        crate::store::sync_directory(directory).map_err(local(directory))
    }
}

/// Returns the file that SQLite would open or create for `path`, which may be a symbolic link.
pub fn link_target(path: &Path) -> Result<PathBuf, BackupError> {
    let mut target = path.to_owned();
    for _ in 0..=LINKS_MAX {
        if !target.is_symlink() {
            return Ok(target);
        }
        let next = fs::read_link(&target).map_err(local(&target))?;
        target = target.with_file_name("").join(next);
    }
    let error = io::Error::other("too many levels of symbolic links");
    Err(local(path)(error))
}

/// Returns the directory that contains `file`.
pub(crate) fn parent_directory(file: &Path) -> &Path {
    let directory = file
        .parent()
        .filter(|directory| *directory != Path::new(""));
    directory.unwrap_or(Path::new("."))
}

fn with_suffix(file: &Path, suffix: &str) -> PathBuf {
    let mut name = file.as_os_str().to_owned();
    name.push(suffix);
    name.into()
}

/// Fails if the database or one of its auxiliary files exists. SQLite would apply a leftover WAL or
/// journal to the restored database.
fn check_target_absent(to: &Path) -> Result<(), BackupError> {
    let auxiliary = AUXILIARY_SUFFIXES
        .iter()
        .map(|suffix| with_suffix(to, suffix));
    match [to.to_owned()]
        .into_iter()
        .chain(auxiliary)
        .find(|path| path.exists())
    {
        Some(path) => Err(local(&path)(ErrorKind::AlreadyExists.into())),
        None => Ok(()),
    }
}

/// Restores `plan` into a temporary file in the directory of `to`. The database always ends with
/// the last transaction of `plan`. If `to` is a symbolic link, its target is restored.
///
/// # Errors
///
/// Fails if a file is damaged or missing, on a local I/O error, or if a request to the destination
/// fails. The temporary file is then deleted.
pub async fn restore(
    store: Arc<dyn Store>,
    plan: Plan,
    to: PathBuf,
) -> Result<Restored, BackupError> {
    let goal = Goal::Txid(plan.txid);
    restore_goal(store, plan, goal, to).await
}

/// Like [`restore`], for a `plan` that was made for `goal`. If files of the plan are deleted during
/// the restore, the result is the state that `goal` selects by then.
///
/// # Errors
///
/// See [`restore`].
pub async fn restore_goal(
    store: Arc<dyn Store>,
    plan: Plan,
    goal: Goal,
    to: PathBuf,
) -> Result<Restored, BackupError> {
    let runtime = tokio::runtime::Handle::current();
    let blocking = move || {
        let to = link_target(&to)?;
        let name = to
            .file_name()
            .unwrap_or_default()
            .to_string_lossy()
            .into_owned();
        let file =
            crate::store::create_temp_file(parent_directory(&to), &name).map_err(local(&to))?;
        let mut database = OutputFile::new(file.as_file().try_clone().map_err(local(&to))?);
        let (mut plan, mut last, mut replans) = (plan, None, 0);
        while let Err((failed, error)) = apply_plan(&store, &plan, &mut database, &mut last, &to) {
            if !matches!(error, BackupError::Store { .. }) || replans == REPLANS_MAX {
                return Err(error);
            }
            replans += 1;
            let next = runtime.block_on(Plan::find(&store, goal))?;
            if next.files.contains(&failed) {
                return Err(error);
            }
            // With another base, the plan may belong to another history. A plan that ends before
            // the failed file wouldn't overwrite the pages that were read from that file.
            if next.files.first() != plan.files.first() || next.txid < failed.id.max {
                database.clear().map_err(local(&to))?;
                last = None;
            }
            plan = next;
        }
        let (Some(last), Some(newest)) = (last, plan.files.last()) else {
            return Err(BackupError::Empty {
                place: store.name(),
            });
        };
        let bytes = u64::from(last.pages) * u64::from(last.page_size.bytes());
        database.end(bytes).map_err(local(&to))?;
        let written = BufReader::with_capacity(WRITE_BYTES, file.reopen().map_err(local(&to))?);
        if recorded_checksum::differs(&last, written).map_err(local(&to))? {
            let what = "it records another checksum than that of the restored database, so it \
                doesn't belong with the earlier files";
            return Err(BackupError::Damaged {
                file: format!("{} of {}", newest.id, store.name()),
                source: invalid(what.to_owned()),
            });
        }
        Ok(Restored {
            file,
            to,
            txid: last.max,
            unix_ms: last.unix_ms,
            bytes,
        })
    };
    match tokio::task::spawn_blocking(blocking).await {
        Ok(restored) => restored,
        Err(error) => Err(BackupError::Source {
            source: error.into(),
        }),
    }
}

/// Applies the files of `plan` that end after `last`, the header of the latest applied file, and
/// updates `last`. An error is returned with the file that caused it.
fn apply_plan(
    store: &Arc<dyn Store>,
    plan: &Plan,
    database: &mut OutputFile,
    last: &mut Option<Header>,
    to: &Path,
) -> Result<(), (StoredFile, BackupError)> {
    let applied = last.map(|last| last.max);
    let mut waiting = plan.files.iter().filter(|file| Some(file.id.max) > applied);
    let mut fetched = VecDeque::new();
    loop {
        while fetched.len() < PREFETCH_FILES
            && let Some(file) = waiting.next()
        {
            fetched.push_back((*file, Reader::start(store.clone(), *file, SEQUENTIAL)));
        }
        let Some((file, reader)) = fetched.pop_front() else {
            return Ok(());
        };
        let header = read_pages(&**store, file, reader, last.as_ref(), |_, at, page| {
            database.put(at, page).map_err(local(to))
        });
        *last = Some(header.map_err(|error| (file, error))?);
    }
}

/// Calls `visit` with the number, offset and image of each page of a file that follows the state
/// `before`. Returns the file's header.
pub(crate) fn read_pages(
    store: &dyn Store,
    file: StoredFile,
    reader: Reader,
    before: Option<&Header>,
    mut visit: impl FnMut(u32, u64, &[u8]) -> Result<(), BackupError>,
) -> Result<Header, BackupError> {
    let named =
        |error| classify_read_error(&format_args!("{} of {}", file.id, store.name()), error);
    let mut decoder = Decoder::new(reader).map_err(named)?;
    let header = *decoder.header();
    check(&file, &header, before).map_err(named)?;
    let mut grown = GrowthCheck::new(before.map_or(0, |before| before.pages), &header);
    let mut page = vec![0; header.page_size.length()];
    while let Some(number) = decoder.page(&mut page).map_err(named)? {
        grown.add(number).map_err(named)?;
        let at = u64::from(number - 1) * u64::from(header.page_size.bytes());
        visit(number, at, &page)?;
    }
    grown.end().map_err(named)?;
    Ok(header)
}

/// Verifies that a file matches its name and can follow the previous file.
fn check(file: &StoredFile, header: &Header, before: Option<&Header>) -> Result<(), LtxError> {
    check_name(file.id, header)?;
    let Some(before) = before else {
        return Ok(());
    };
    if header.page_size != before.page_size {
        let (old, new) = (before.page_size.bytes(), header.page_size.bytes());
        return Err(invalid(format!(
            "the page size is {new} bytes, but the previous file's is {old}"
        )));
    }
    Ok(())
}

/// Verifies that a file that grows the database contains every new page. A missing page would leave
/// a hole.
pub(crate) struct GrowthCheck {
    next: u32,
    pages: u32,
    size: PageSize,
}

impl GrowthCheck {
    /// Creates a check for growth from `before` pages to the page count in `header`.
    pub(crate) fn new(before: u32, header: &Header) -> Self {
        let mut growth = Self {
            next: before,
            pages: header.pages,
            size: header.page_size,
        };
        growth.advance();
        growth
    }

    fn advance(&mut self) {
        self.next = self.next.saturating_add(1);
        if is_lock_page(self.next, self.size) {
            self.next = self.next.saturating_add(1);
        }
    }

    pub(crate) fn add(&mut self, page: u32) -> Result<(), LtxError> {
        if page > self.next {
            return Err(self.missing());
        }
        if page == self.next {
            self.advance();
        }
        Ok(())
    }

    pub(crate) fn end(&self) -> Result<(), LtxError> {
        if self.next <= self.pages {
            return Err(self.missing());
        }
        Ok(())
    }

    fn missing(&self) -> LtxError {
        invalid(format!(
            "page {} is missing although the database grew to include it",
            self.next
        ))
    }
}

/// The output file of a restore. Writes of consecutive pages are combined.
struct OutputFile {
    file: File,
    at: u64,
    waiting: Vec<u8>,
}

impl OutputFile {
    fn new(file: File) -> Self {
        Self {
            file,
            at: 0,
            waiting: Vec::new(),
        }
    }

    fn put(&mut self, at: u64, bytes: &[u8]) -> io::Result<()> {
        let follows = at == self.at + self.waiting.len() as u64;
        if !follows || self.waiting.len() + bytes.len() > WRITE_BYTES {
            self.write()?;
            self.at = at;
        }
        self.waiting.extend_from_slice(bytes);
        Ok(())
    }

    fn write(&mut self) -> io::Result<()> {
        self.file.seek(SeekFrom::Start(self.at))?;
        self.file.write_all(&self.waiting)?;
        self.waiting.clear();
        Ok(())
    }

    /// Discards everything that was written.
    fn clear(&mut self) -> io::Result<()> {
        self.waiting.clear();
        self.file.set_len(0)
    }

    /// Truncates the file to its final size, since a transaction may have shrunk the database, and
    /// syncs it.
    fn end(mut self, bytes: u64) -> io::Result<()> {
        self.write()?;
        self.file.set_len(bytes)?;
        self.file.sync_all()
    }
}
