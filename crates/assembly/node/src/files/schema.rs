//! Opens the schema of a replacement as the nodes would, before it is replicated.

use super::scratch::Scratch;
use super::{failed, store_error};
use crate::Mode;
use sqlrep_engine::storage::Storage;
use sqlrep_env::Lock;
use sqlrep_service::FileError;
use sqlrep_sql::{Rules, SchemaCheck};
use sqlrep_store::{PageCount, PageNumber, ScratchFile, StoreError};
use sqlrep_vfs::PageSource;
use std::sync::Arc;

/// A database whose schema this release can open.
pub(super) struct Checked {
    pub(super) file: ScratchFile,
    /// The reason why earlier releases can't open it.
    pub(super) upgrade_reason: Option<String>,
}

/// Rejects a database on which queries or writes would fail.
pub(super) fn check(file: Scratch, storage: &Storage) -> Result<Checked, FileError> {
    let page_bytes = u64::from(storage.store().page_size().bytes());
    let count = file.file.bytes().map_err(store_error)? / page_bytes;
    let lent = Arc::new(FilePages {
        file: Lock::new(Some(file.file)),
        count: PageCount(u32::try_from(count).unwrap_or(u32::MAX)),
        page_bytes,
    });
    let pages: Arc<dyn PageSource> = lent.clone();
    let found = find_upgrade_reason(&pages, storage);
    let file = lent.file.lock().take();
    Ok(Checked {
        file: file.expect("only this function takes the file"),
        upgrade_reason: found?,
    })
}

fn find_upgrade_reason(
    pages: &Arc<dyn PageSource>,
    storage: &Storage,
) -> Result<Option<String>, FileError> {
    let settings = storage.settings.get();
    let find_problem = |rules| {
        let check = SchemaCheck {
            store: storage.store(),
            env: storage.env(),
            settings: &settings.sql,
            functions: storage.replica.functions(),
            is_replayed: storage.mode == Mode::Statement,
            rules,
        };
        check.find_problem(pages).map_err(failed)
    };
    if let Some(reason) = find_problem(Rules::default())? {
        return Err(FileError::Input(format!(
            "the nodes can't open the schema of this database: {reason}; change the schema, or \
             raise any limit that it exceeds"
        )));
    }
    find_problem(Rules::V10)
}

/// The pages of a scratch file. The file can be taken back even if a connection still refers to
/// them, because SQLite can't close a connection on which an extension keeps a statement.
struct FilePages {
    file: Lock<Option<ScratchFile>>,
    count: PageCount,
    page_bytes: u64,
}

impl PageSource for FilePages {
    fn page_count(&self) -> PageCount {
        self.count
    }

    fn read_page(&self, page: PageNumber, offset: usize, buf: &mut [u8]) -> Result<(), StoreError> {
        let start = u64::from(page.get() - 1) * self.page_bytes;
        let file = self.file.lock();
        let file = file.as_ref().expect("no statement runs after the check");
        file.read(start + offset as u64, buf)
    }
}
