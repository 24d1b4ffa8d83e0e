//! `sqlrep restore -f`: keeps a restored database up to date while other programs read it. The file
//! is maintained as a mirror, so each update is atomic for readers and for a crash.

use super::arguments::RestoreArguments;
use super::followed::Followed;
use super::integrity::check;
use super::{local_error, overwrite};
use sqlrep_backup::{BackupError, Follower, Header, Pages, Restored};
use sqlrep_env::Backoff;
use sqlrep_mirror::{Mirror, MirrorError, Source, SourceError};
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::Duration;

/// The default of `--follow-interval`, as in Litestream.
const INTERVAL: Duration = Duration::from_secs(1);

/// The delay after a failure doubles up to this limit, unless the interval is longer.
const RETRY_DELAY_MAX: Duration = Duration::from_secs(30);

/// Restores the newest state to `to`, and then applies new transactions for as long as the future
/// is polled. Returns only if the first restore fails, or if `to` can no longer be used.
pub(super) async fn run(
    mut followed: Followed,
    to: &Path,
    arguments: &RestoreArguments,
) -> Result<(), BackupError> {
    let mut output = Output {
        path: to,
        arguments,
        owner: followed.identity(),
        may_replace: arguments.force,
        mirror: None,
        first_page: Vec::new(),
    };
    // Reject another database before anything is downloaded.
    output.is_followed()?;
    let interval = arguments
        .follow_interval
        .map_or(INTERVAL, |period| period.0);
    output.update(followed.follower(interval).await?).await?;
    let delays = Backoff::new(interval, RETRY_DELAY_MAX.max(interval));
    let mut backoff = delays;
    loop {
        tokio::time::sleep(backoff.advance()).await;
        let update = async { output.update(followed.follower(interval).await?).await };
        match update.await {
            Ok(()) => backoff = delays,
            Err(error @ BackupError::Settings { .. }) => return Err(error),
            Err(error) => tracing::warn!(%error, "failed to follow the backup; retrying"),
        }
    }
}

/// The file that follows a backup.
struct Output<'a> {
    path: &'a Path,
    arguments: &'a RestoreArguments,
    /// The identity that the mirror's marker file records.
    owner: String,
    /// Whether a database that doesn't follow this backup may be overwritten.
    may_replace: bool,
    mirror: Option<Mirror>,
    /// The newest image of page 1, which the mirror writes in every update.
    first_page: Vec<u8>,
}

impl Output<'_> {
    /// Returns whether the file exists and has followed this backup before.
    fn is_followed(&self) -> Result<bool, BackupError> {
        if !self.path.metadata().is_ok_and(|file| file.len() > 0) {
            return Ok(false);
        }
        match Mirror::claim(self.path, &self.owner) {
            Ok(()) => Ok(true),
            Err(MirrorError::Foreign { .. }) if self.may_replace => Ok(false),
            Err(MirrorError::Foreign { .. }) => Err(BackupError::Settings {
                what: format!(
                    "{} already exists and doesn't follow this backup; use --force to overwrite it",
                    self.path.display()
                ),
            }),
            Err(error) => Err(self.error(error)),
        }
    }

    async fn update(&mut self, follower: &mut Follower) -> Result<(), BackupError> {
        let Some((header, pages)) = follower.poll().await? else {
            return Ok(());
        };
        let applied = self.apply(&header, pages);
        match applied {
            Ok(()) => tracing::info!(txid = %header.max, "applied changes from the backup"),
            Err(_) => follower.restart(),
        }
        applied
    }

    fn apply(&mut self, header: &Header, pages: Pages) -> Result<(), BackupError> {
        let (file, changed) = match pages {
            Pages::Whole(restored) => (self.reopen(header, restored)?, None),
            Pages::Changed { file, numbers } => (file, Some(numbers)),
        };
        if header.pages > 0
            && changed
                .as_ref()
                .is_none_or(|pages| pages.first() == Some(&1))
        {
            self.first_page.resize(header.page_size.length(), 0);
            let read = file.read_exact_at(&mut self.first_page, 0);
            read.map_err(local_error(self.path))?;
        }
        let source = Download {
            file: &file,
            pages: header.pages,
            changed: changed.as_deref(),
            first_page: &self.first_page,
        };
        let mirror = self.mirror.as_mut();
        let mirror = mirror.expect("a follower returns changes only after the whole database");
        let updated = mirror.update(&source, source.changed);
        updated.map(drop).map_err(|error| self.error(error))
    }

    /// Opens the mirror, and returns a private file with the pages of `restored`.
    fn reopen(&mut self, header: &Header, restored: Restored) -> Result<File, BackupError> {
        check(restored.path(), self.arguments.integrity_check)?;
        let had_mirror = self.mirror.take().is_some();
        let failed = local_error(self.path);
        let file = if self.is_followed()? {
            File::open(restored.path()).map_err(&failed)?
        } else {
            // Readers must never see an empty database, so the restored file is moved into place.
            // The pages are read from a copy, because the mirror must be the only user of its file.
            let directory = restored.path().parent().unwrap_or(self.path);
            let mut copy = tempfile::tempfile_in(directory).map_err(&failed)?;
            let mut original = File::open(restored.path()).map_err(&failed)?;
            std::io::copy(&mut original, &mut copy).map_err(&failed)?;
            let exists = self.path.exists();
            if exists {
                overwrite::prepare(&restored, self.path)?;
                fs::remove_file(self.path).map_err(&failed)?;
            }
            Mirror::claim(self.path, &self.owner).map_err(|error| self.error(error))?;
            restored.persist(exists || had_mirror || self.may_replace)?;
            copy
        };
        self.may_replace = false;
        let mirror = Mirror::open(self.path, &self.owner, header.page_size.bytes());
        self.mirror = Some(mirror.map_err(|error| self.error(error))?);
        Ok(file)
    }

    fn error(&self, error: MirrorError) -> BackupError {
        let what = match error {
            MirrorError::Foreign { .. } => error.to_string(),
            MirrorError::Taken { .. } => {
                format!("another process keeps {} up to date", self.path.display())
            }
            _ => return local_error(self.path)(std::io::Error::other(error)),
        };
        BackupError::Settings { what }
    }
}

/// The downloaded pages of one update.
struct Download<'a> {
    file: &'a File,
    pages: u32,
    /// The pages that `file` contains, or `None` if it contains all pages.
    changed: Option<&'a [u32]>,
    first_page: &'a [u8],
}

impl Source for Download<'_> {
    fn pages(&self) -> u32 {
        self.pages
    }

    fn read(&self, page: u32, into: &mut [u8]) -> Result<(), SourceError> {
        let is_missing = |changed: &[u32]| changed.binary_search(&page).is_err();
        if page == 1 {
            into.copy_from_slice(self.first_page);
        } else if self.changed.is_some_and(is_missing) {
            // The mirror requests an unchanged page only to undo a write.
            return Err("another process wrote to the file, so it must be restored again".into());
        } else {
            let at = u64::from(page - 1) * into.len() as u64;
            self.file.read_exact_at(into, at)?;
        }
        Ok(())
    }

    fn equals(&self, page: u32, image: &[u8]) -> Result<bool, SourceError> {
        let mut own = vec![0; image.len()];
        self.read(page, &mut own).map(|()| own == image)
    }
}
