//! Sends a view's [notices](Notice) to the kernel, in an order that is safe.
//!
//! The kernel locks each page that a notice changes. It also locks the pages of a read or a write
//! until the reply, and that request may be waiting for the view. SQLite makes one request at a
//! time, but another process can have the same descriptor. Therefore:
//!
//! - Notices are sent after the view is unlocked, and before the reply.
//! - A request takes the [`Permit`] before it locks the view, and keeps it until its notices are
//!   sent. Notices thus arrive in the order in which the view made them, and no lock is granted
//!   while a drop is pending.
//! - A read or a write never waits for the permit, and makes no notices without it.

use std::io;
use std::sync::{Mutex, MutexGuard};

use fuser::{INodeNo, Notifier};

use crate::open_views::lock;
use crate::view::Notice;

/// More than a database grows while a notice is sent.
const EXTENSION_BYTES: u64 = 1 << 40;

/// The kernel's inode of a view's database file.
pub(crate) struct CachedInode {
    inode: INodeNo,
    notifier: Notifier,
    sending: Mutex<()>,
}

/// The right to send notices.
pub(crate) struct Permit<'a> {
    file: &'a CachedInode,
    _guard: MutexGuard<'a, ()>,
}

impl CachedInode {
    pub(crate) fn new(inode: INodeNo, notifier: Notifier) -> Self {
        Self {
            inode,
            notifier,
            sending: Mutex::default(),
        }
    }

    pub(crate) fn permit(&self) -> Permit<'_> {
        let _guard = lock(&self.sending);
        Permit { file: self, _guard }
    }

    pub(crate) fn try_permit(&self) -> Option<Permit<'_>> {
        let _guard = self.sending.try_lock().ok()?;
        Some(Permit { file: self, _guard })
    }
}

impl Permit<'_> {
    pub(crate) fn send(&self, notices: &[Notice]) -> io::Result<()> {
        notices.iter().try_for_each(|notice| self.send_one(notice))
    }

    fn send_one(&self, notice: &Notice) -> io::Result<()> {
        let (notifier, inode) = (&self.file.notifier, self.file.inode);
        match notice {
            Notice::Drop(start, end) => {
                // A length of 0 means the rest of the file.
                let length = end.map_or(0, |end| end - start);
                notifier.inval_inode(inode, start.cast_signed(), length.cast_signed())
            }
            Notice::Store(offset, pages) => {
                if let Err(error) = notifier.store(inode, *offset, pages) {
                    tracing::debug!(%error, "failed to store pages, so the kernel requests them");
                }
                Ok(())
            }
            Notice::Extend(size) => {
                // Only a store extends a file without a reply. Its page must never be read.
                let offset = size + EXTENSION_BYTES;
                notifier.store(inode, offset, &[0])?;
                notifier.inval_inode(inode, offset.cast_signed(), 0)
            }
            // A negative offset invalidates only the attributes, including those in flight.
            Notice::IgnoreReply => notifier.inval_inode(inode, -1, 0),
        }
    }
}
