//! The answers to programs that look at the file system instead of at a database.

use std::path::PathBuf;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use fuser::{Errno, ReplyStatfs};
use nix::sys::statvfs::statvfs;

use crate::open_views::lock;

/// Minimum interval between two warnings about listings.
const WARNING_INTERVAL: Duration = Duration::from_secs(600);

pub(crate) struct Volume {
    /// The application's path.
    link: PathBuf,
    warned: Mutex<Option<Instant>>,
}

impl Volume {
    pub(crate) fn new(link: PathBuf) -> Self {
        let warned = Mutex::default();
        Self { link, warned }
    }

    /// SQLite never lists the mount point, but an archiver of the application's directory does.
    pub(crate) fn warn_of_listing(&self) {
        let mut warned = lock(&self.warned);
        if warned.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL) {
            *warned = Some(Instant::now());
            tracing::warn!(
                path = %self.link.display(),
                "a program walked through the database's directory; if it makes a backup, that has \
                 only a link and no data, so use `sqlrep backup` or a continuous backup"
            );
        }
    }

    /// Reports the space that the database would have as an ordinary file. Some programs don't
    /// start without free space.
    pub(crate) fn report_space(&self, reply: ReplyStatfs) {
        let small = |number| u32::try_from(number).unwrap_or(u32::MAX);
        match statvfs(&self.link.with_file_name("")) {
            Ok(it) => reply.statfs(
                it.blocks(),
                it.blocks_free(),
                it.blocks_available(),
                it.files(),
                it.files_free(),
                small(it.block_size()),
                small(it.name_max()),
                small(it.fragment_size()),
            ),
            Err(errno) => reply.error(Errno::from_i32(errno as i32)),
        }
    }
}
