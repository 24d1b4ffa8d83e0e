//! The attributes of the file system's nodes.

use std::time::{Duration, SystemTime};

use fuser::{FileAttr, FileType};
use sqlrep_file_format::wal;

use crate::names::{Kind, Node};

/// The owner and the permissions of all files.
#[derive(Clone, Copy)]
pub(crate) struct Access {
    pub user: u32,
    pub group: u32,
    pub mode: u16,
    pub is_read_only: bool,
}

impl Access {
    pub(crate) fn attributes(&self, node: Node, size: u64, time: SystemTime) -> FileAttr {
        let (kind, perm) = match node {
            // Whoever can read the files can search the directories.
            Node::Root | Node::Views => (FileType::Directory, self.mode | (self.mode & 0o444) >> 2),
            Node::File(_, Kind::Link) => (FileType::Symlink, 0o777),
            Node::File(..) => (FileType::RegularFile, self.mode),
        };
        FileAttr {
            ino: node.inode(),
            size,
            blocks: size.div_ceil(512),
            atime: time,
            mtime: time,
            ctime: time,
            crtime: time,
            kind,
            perm,
            nlink: 1,
            uid: self.user,
            gid: self.group,
            rdev: 0,
            blksize: 4096,
            flags: 0,
        }
    }
}

/// The lifetime of what changes only through the kernel, which then discards its copy.
const LONG: Duration = Duration::from_secs(3600);

/// Returns how long the kernel may cache a node's name.
pub(crate) fn name_lifetime(node: Node) -> Duration {
    match node {
        // The first becomes a link, and the second disappears with the database's lock.
        Node::File(_, Kind::Database | Kind::Journal) => Duration::ZERO,
        _ => LONG,
    }
}

/// Returns how long the kernel may cache the attributes of a node that has `size` bytes.
pub(crate) fn attribute_lifetime(node: Node, size: u64) -> Duration {
    match node {
        // A reset returns the WAL to the size of its header.
        Node::File(_, Kind::Wal) if size != wal::HEADER_BYTES as u64 => Duration::ZERO,
        _ => name_lifetime(node),
    }
}
