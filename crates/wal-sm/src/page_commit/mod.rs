//! Commits a transaction that ran in an application's own SQLite, and that arrives as pages instead
//! of SQL (safety rule 46: page commits).
//!
//! ```text
//!   check the base, the size and the header ─► publish one version ─► the next page set
//!                                                └ schema changed: parse it, or drop the version
//! ```
//!
//! Invariant: a rejected transaction leaves no version, and doesn't end the epoch.

mod header;
mod schema_pages;
mod staged;

pub(crate) use schema_pages::SchemaPages;
pub use staged::{PageChunk, StagedPages};

use crate::PageEpoch;
use crate::epoch::next_timestamp;
use sqlrep_core::{LogIndex, Step, WriteError};
use sqlrep_file_format::header::{HEADER_BYTES, PAGE_COUNT, SCHEMA_COOKIE, usable_bytes};
use sqlrep_file_format::page::u32_at;
use sqlrep_sql::{Reply, Rules, SchemaCheck, SqlFailure};
use sqlrep_store::{Checksum, Delta, Image, PageCount, PageNumber, Store, StoreError};
use sqlrep_vfs::PageSource;
use sqlrep_vfs::rusqlite::version as sqlite_version;
use staged::invalid;
use std::sync::Arc;

const FIRST_PAGE: PageNumber = PageNumber::new(1).expect("1 is a page number");

/// The state on which a transaction ran, and the size that it leaves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PageCommit {
    /// The log index of the state that the transaction has read, if it has a log entry yet.
    pub base_index: Option<LogIndex>,
    /// The checksum of that state, on the node that served it.
    pub base_checksum: Checksum,
    /// The size of the database after the transaction.
    pub count: PageCount,
}

/// The reason why a transaction isn't committed.
enum Halt {
    Rejected(WriteError),
    /// A failure of this node, which ends the epoch.
    Failed(SqlFailure),
}

impl From<WriteError> for Halt {
    fn from(error: WriteError) -> Self {
        Self::Rejected(error)
    }
}

impl From<StoreError> for Halt {
    fn from(source: StoreError) -> Self {
        Self::Failed(SqlFailure::Store { source })
    }
}

/// Begins the rejection of a commit that exceeds its database's size limit. Nodes match on it.
#[doc(hidden)]
pub const DATABASE_FULL: &str = "the size limit of this database is";

/// Returns whether a change of page 1 shows that the schema has changed.
fn shows_schema_change(old: &[u8], new: &[u8]) -> bool {
    u32_at(old, SCHEMA_COOKIE) != u32_at(new, SCHEMA_COOKIE)
        || old[HEADER_BYTES..] != new[HEADER_BYTES..]
}

/// Returns whether the leader accepts this change of page 1 without parsing the schema.
#[doc(hidden)]
#[must_use]
pub fn is_routine_header(old: &[u8], new: &[u8], count: PageCount) -> bool {
    header::check(new, Some(old), count).is_ok() && !shows_schema_change(old, new)
}

impl PageEpoch {
    /// Adds a transaction's pages to the next page set. No interactive transaction may be open.
    ///
    /// The transaction is rejected with [`WriteError::Conflict`] if its base is no longer the
    /// newest state, with [`WriteError::TooLarge`] above the page limit, and with
    /// [`WriteError::Unsupported`] if the resulting database is invalid.
    pub fn commit_pages(&mut self, commit: &PageCommit, pages: &StagedPages) -> Step<Reply> {
        if let Some(error) = self.rejection() {
            return Step::Refused(error);
        }
        match self.publish_pages(commit, pages) {
            Ok(()) => {
                self.require_set();
                let (reply, key_reply) = (Reply::default(), None);
                Step::Executed { reply, key_reply }
            }
            Err(Halt::Rejected(error)) => Step::Refused(error),
            Err(Halt::Failed(failure)) => Step::Refused(self.fail_request(failure)),
        }
    }

    fn publish_pages(&mut self, commit: &PageCommit, pages: &StagedPages) -> Result<(), Halt> {
        self.follow_change_feed();
        let replica = self.config.replica.clone();
        let store = replica.store();
        let newest = store.delta(self.version);
        self.check_base(commit, &newest)?;
        self.check_size(commit.count, newest.count, pages)?;
        let new = match pages.pages().next().transpose()? {
            Some((FIRST_PAGE, image)) => image,
            _ => return Err(invalid("it doesn't include page 1").into()),
        };
        let old = (newest.count.0 > 0).then(|| store.image_at(FIRST_PAGE, newest.version));
        let old = old.transpose()?;
        header::check(&new, old.as_deref(), commit.count).map_err(invalid)?;
        let changes_schema = match &old {
            Some(old) => self.changes_schema(&newest, (old, &new), pages)?,
            None => true,
        };
        // The writer detects other changes by the change counter, but it also caches facts about
        // the schema, which only its own statements invalidate.
        if changes_schema {
            (self.writer, self.schema_pages) = (None, None);
        }
        // Dropping the transaction, and comparing it with its base, both need a separate version.
        if changes_schema || self.capture.is_some() {
            store.close_version();
        }
        store.publish_pages(commit.count, pages.pages())?;
        if changes_schema && let Err(halt) = self.check_schema() {
            store.abort_above(newest.version);
            return Err(halt);
        }
        if let Some(capture) = &self.capture {
            let written: Vec<u32> = pages.numbers().collect();
            capture.capture_newest(store, (newest.version, newest.count), &written);
        }
        next_timestamp(replica.env(), &mut self.last_stamp);
        Ok(())
    }

    fn check_base(&self, commit: &PageCommit, newest: &Delta) -> Result<(), WriteError> {
        let theirs = commit.base_checksum;

        // Another checksum at the same index means that the transaction read a damaged database.
        if let Some(index) = commit.base_index
            && let Some(ours) = self.config.replica.store().checksum_at(index.0)
            && ours != theirs
        {
            return Err(invalid(format!(
                "it ran on a database with the checksum {theirs} at log index {index}, where the \
                 leader has {ours}"
            )));
        }

        // Any other difference means that another commit came first.
        if newest.post != theirs {
            return Err(WriteError::Conflict);
        }
        Ok(())
    }

    fn check_size(
        &self,
        count: PageCount,
        before: PageCount,
        pages: &StagedPages,
    ) -> Result<(), WriteError> {
        if let Some(last) = pages.numbers().next_back().filter(|last| *last > count.0) {
            return Err(invalid(format!(
                "page {last} is beyond the end of the database"
            )));
        }
        if let Some(bytes_max) = self.config.replica.store().exceeded_limit(before, count) {
            let what = format!("{DATABASE_FULL} {bytes_max} bytes");
            return Err(WriteError::Unsupported { what });
        }
        // New pages count even if they weren't written, because they are replicated as zeros.
        let rewritten = pages.numbers().take_while(|page| *page <= before.0).count() as u64;
        let changed = rewritten + u64::from(count.0.saturating_sub(before.0));
        let page_size = self.config.replica.store().page_size();
        staged::check_page_limit(
            changed,
            self.config.settings.transaction_pages_max,
            page_size,
        )
    }

    /// Returns whether a transaction may have changed the schema of the `newest` version.
    fn changes_schema(
        &mut self,
        newest: &Delta,
        (old, new): (&Image, &Image),
        pages: &StagedPages,
    ) -> Result<bool, StoreError> {
        if shows_schema_change(old, new) {
            return Ok(true);
        }
        let cookie = u32_at(old, SCHEMA_COOKIE);
        let schema = match &mut self.schema_pages {
            Some(known) if known.cookie == cookie => known,
            outdated => {
                let store = self.config.replica.store();
                let read = |page| {
                    let is_stored = page != store.page_size().lock_page();
                    let image = is_stored.then(|| store.image_at(page, newest.version));
                    image.transpose()
                };
                let pages = schema_pages::find((newest.count, usable_bytes(old)), read)?;
                outdated.insert(SchemaPages { cookie, pages })
            }
        };
        let shrinks = schema.pages.last() > Some(&u32_at(new, PAGE_COUNT));
        let mut others = pages.numbers().skip(1);
        Ok(shrinks || others.any(|page| schema.pages.contains(&page)))
    }

    /// Checks that the nodes can open the schema of the newest version. An application with a newer
    /// SQLite or with higher limits could otherwise make every statement on the database fail.
    fn check_schema(&self) -> Result<(), Halt> {
        let replica = &self.config.replica;
        let check = SchemaCheck {
            store: replica.store(),
            env: replica.env(),
            settings: &self.config.settings,
            functions: replica.functions(),
            is_replayed: false,
            rules: self.config.rules(),
        };
        let pages: Arc<dyn PageSource> = Arc::new(NewestVersion(replica.store().clone()));
        let why = match check.find_problem(&pages) {
            Ok(None) => return Ok(()),
            Ok(Some(reason)) => reason,
            Err(SqlFailure::Store { source }) => return Err(source.into()),
            Err(failure) => failure.to_string(),
        };
        let version = sqlite_version();
        let upgrade = match check.rules < Rules::default() {
            true => " while a node runs an earlier release",
            false => "",
        };
        Err(invalid(format!(
            "the leader's SQLite {version} can't read its schema{upgrade}: {why}"
        ))
        .into())
    }
}

/// The newest version of a store, which only the epoch changes.
struct NewestVersion(Arc<Store>);

impl PageSource for NewestVersion {
    fn page_count(&self) -> PageCount {
        self.0.newest().1
    }

    fn read_page(&self, page: PageNumber, offset: usize, buf: &mut [u8]) -> Result<(), StoreError> {
        self.0.read_newest(page, offset, buf)
    }
}
