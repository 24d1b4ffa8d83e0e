//! The names and inode numbers of the file system.
//!
//! A program that resolves the link itself can give several connections the same name. It can then
//! get `SQLITE_CANTOPEN` if it opens its first connections at the same time.

use std::collections::BTreeMap;
use std::time::UNIX_EPOCH;

use fuser::INodeNo;

/// The only directory. It doesn't exist while nothing is mounted, so that SQLite can't create a
/// local database in the bare mount point.
pub(crate) const VIEWS: &str = "views";

/// The link that programs open.
pub(crate) const ENTRANCE: &str = "db";

/// Number of names that were issued but not opened, as by `stat`. An older one becomes a link.
const FRESH_MAX: usize = 65_536;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Database,
    Wal,
    Index,
    Journal,
    /// The name of a database file after it was opened, for programs that resolve their path once
    /// and then open many connections. View 0 is the entrance.
    Link,
}

const KINDS: [(Kind, &str); 5] = [
    (Kind::Database, ""),
    (Kind::Wal, "-wal"),
    (Kind::Index, "-shm"),
    (Kind::Journal, "-journal"),
    (Kind::Link, ""),
];

pub(crate) fn file_name(view: u64, kind: Kind) -> String {
    format!("{view}{}", KINDS[kind as usize].1)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Node {
    Root,
    Views,
    File(u64, Kind),
}

impl Node {
    pub(crate) fn inode(self) -> INodeNo {
        INodeNo(match self {
            Self::Root => 1,
            Self::Views => 2,
            Self::File(view, kind) => view * 8 + 3 + kind as u64,
        })
    }

    pub(crate) fn of(inode: INodeNo) -> Self {
        match inode.0 {
            ..=1 => Self::Root,
            2 => Self::Views,
            number => {
                let kind = KINDS[usize::try_from((number - 3) % 8).unwrap_or_default()];
                Self::File((number - 3) / 8, kind.0)
            }
        }
    }
}

/// Issues the names of views. Each can be opened only once.
pub(crate) struct Names {
    next: u64,
    /// The views that haven't been opened, each with the view whose link issued it.
    fresh: BTreeMap<u64, u64>,
}

impl Names {
    pub(crate) fn new() -> Self {
        // A program may remember a name of the previous daemon.
        let time = UNIX_EPOCH.elapsed().unwrap_or_default();
        Self {
            next: time.as_secs() * 1_000_000 + 1,
            fresh: BTreeMap::new(),
        }
    }

    pub(crate) fn resolve(&self, parent: Node, name: &str) -> Option<Node> {
        match (parent, name) {
            (Node::Root, VIEWS) => return Some(Node::Views),
            (Node::Views, ENTRANCE) => return Some(Node::File(0, Kind::Link)),
            (Node::Views, _) => {}
            _ => return None,
        }
        let (digits, suffix) = name.split_at(name.find('-').unwrap_or(name.len()));
        let view = digits.parse().ok().filter(|view| *view < u64::MAX / 16)?;
        let kind = match KINDS.iter().find(|kind| kind.1 == suffix)?.0 {
            Kind::Database if !self.fresh.contains_key(&view) => Kind::Link,
            kind => kind,
        };
        Some(Node::File(view, kind))
    }

    /// Returns a new view as the target of the link of `parent`.
    pub(crate) fn issue(&mut self, parent: u64) -> u64 {
        self.next += 1;
        self.fresh.insert(self.next, parent);
        if self.fresh.len() > FRESH_MAX {
            self.fresh.pop_first();
        }
        self.next
    }

    /// Returns the view that issued `view`, if `view` hasn't been opened.
    pub(crate) fn parent(&self, view: u64) -> Option<u64> {
        self.fresh.get(&view).copied()
    }

    /// Marks `view` as opened. Returns false if it was opened before.
    pub(crate) fn claim(&mut self, view: u64) -> bool {
        self.fresh.remove(&view).is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_opened_once_and_then_becomes_a_link() {
        let mut names = Names::new();
        let view = names.issue(0);
        let resolve = |names: &Names, kind| {
            let node = names.resolve(Node::Views, &file_name(view, kind)).unwrap();
            assert_eq!(Node::of(node.inode()), node);
            node
        };
        for kind in [Kind::Database, Kind::Wal, Kind::Index, Kind::Journal] {
            assert_eq!(resolve(&names, kind), Node::File(view, kind));
        }
        assert!(names.claim(view) && !names.claim(view));
        assert_eq!(resolve(&names, Kind::Link), Node::File(view, Kind::Link));
        assert_eq!(names.resolve(Node::Views, "1-backup"), None);
    }

    #[test]
    fn the_oldest_unopened_names_are_forgotten() {
        let mut names = Names::new();
        let views = Vec::from_iter((0..=FRESH_MAX).map(|_| names.issue(0)));
        assert_eq!(names.fresh.len(), FRESH_MAX);
        assert!(names.claim(views[FRESH_MAX]));
        // A program that has remembered the name gets a link to a new one.
        let oldest = names.resolve(Node::Views, &file_name(views[0], Kind::Database));
        assert_eq!(oldest, Some(Node::File(views[0], Kind::Link)));
    }
}
