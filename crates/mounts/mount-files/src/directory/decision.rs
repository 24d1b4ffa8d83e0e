//! Decides what to do about one name, without any I/O.
//!
//! Invariant: an application gets a database only if the directory has its placeholder, or has had
//! no other file for it than an imported one. A program that has deleted, emptied or overwritten
//! the file without `libsqlrep` expects other contents than the database has.

use super::placeholders::Found;
use sqlrep_core::DatabaseId;
use tokio::time::Instant;

const COPY: &str = "the file is a copied or changed placeholder, and no database; remove it, and \
                    use `sqlrep db fork`, `sqlrep db undelete`, VACUUM INTO or SQLite's backup API";

const SIDE_FILE_OPEN: &str =
    "a program has the file's -wal, -shm or -journal open without libsqlrep";

const EMPTIED: &str = "the file was deleted or emptied, but its database still has its data; \
                       restart the node to get the file back, or run `sqlrep db delete` to discard \
                       the data";

const STRAY_LOG: &str = "a -wal or -journal file has come without its database, or after its \
                         import, so the cluster lacks its changes; move it away, and to get those, \
                         delete the database and copy both files again";

/// What the catalog has under a name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Row {
    Absent,
    Deleted,
    /// A file awaits its import. An application on another machine would otherwise create the name,
    /// and write to an empty database.
    Reserved(DatabaseId),
    Live(DatabaseId),
}

impl Row {
    pub(super) const fn id(self) -> Option<DatabaseId> {
        match self {
            Self::Reserved(id) | Self::Live(id) => Some(id),
            Self::Absent | Self::Deleted => None,
        }
    }
}

/// What this process knows about the placeholder of a name.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Link {
    /// An earlier process may have left one.
    Unscanned,
    #[default]
    Absent,
    /// It was found or written for this database.
    Linked(DatabaseId),
    /// Its database has recently lost the name, through a program on this machine if `is_local`.
    Freed { at: Instant, is_local: bool },
}

/// What the directory has under a name.
#[derive(Clone, Copy, Debug, Default)]
#[allow(clippy::struct_excessive_bools, reason = "the facts are independent")]
pub(super) struct Files {
    pub(super) found: Found,
    /// Whether the program that has created the file still has it open.
    pub(super) is_unfinished: bool,
    pub(super) has_unfinished_side_file: bool,
    pub(super) has_log: bool,
    /// Whether the file was there before the last deletion of its name.
    pub(super) is_older_than_deletion: bool,
}

/// The reason why a name is examined.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Trigger {
    /// Its files have just changed.
    Changed,
    /// Its files are no longer changing.
    Settled,
    Open,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    Ignore,
    /// Open the database, or create it if the flags allow that.
    Open,
    /// Open the database or create it, because the file is empty.
    Create,
    Import,
    Wait(&'static str),
    Reject(&'static str),
    Reserve,
    /// End this process's reservation, if it has one.
    Release,
    /// No event announces the first bytes of a file.
    LookAgain,
}

impl Action {
    /// Returns whether the placeholder is first brought in line with the catalog.
    pub(super) fn updates_placeholder(self) -> bool {
        match self {
            Self::Open | Self::Create | Self::Import | Self::Wait(_) => true,
            Self::Reject(why) => why != COPY,
            Self::Ignore | Self::Reserve | Self::Release | Self::LookAgain => false,
        }
    }
}

/// Returns whether the files have to be read for a decision. Unless a name stands for a database or
/// recently did, its file may be one that a program is about to read, so only an open imports it.
pub(super) fn needs_files(row: Row, link: Link, trigger: Trigger) -> bool {
    let is_expected = row != Row::Absent || matches!(link, Link::Freed { .. });
    match trigger {
        Trigger::Changed => is_expected && !matches!(row, Row::Live(_)),
        Trigger::Settled => is_expected,
        Trigger::Open => true,
    }
}

pub(super) fn decide(row: Row, link: Link, files: Files, trigger: Trigger) -> Action {
    let is_concerned = needs_files(row, link, trigger) && files.found != Found::Mount;
    if trigger == Trigger::Changed {
        return match files.found {
            _ if !is_concerned => Action::Release,
            // A reservation would outlast the purge, after which nothing shows the file's age.
            Found::Other if !files.is_older_than_deletion => Action::Reserve,
            _ if files.is_unfinished => Action::LookAgain,
            _ => Action::Release,
        };
    }
    let is_foreign = row.id().is_none() && matches!(link, Link::Absent | Link::Freed { .. });
    let was_there = row.id().map(Link::Linked) == Some(link);
    match files.found {
        _ if !is_concerned => Action::Ignore,
        Found::Copy => Action::Reject(COPY),
        Found::Placeholder if is_foreign => Action::Reject(COPY),
        _ if files.has_unfinished_side_file => Action::Wait(SIDE_FILE_OPEN),
        Found::Other => Action::Import,
        Found::Nothing | Found::Empty if was_there => Action::Reject(EMPTIED),
        _ if files.has_log => Action::Reject(STRAY_LOG),
        Found::Empty => Action::Create,
        _ => Action::Open,
    }
}

#[cfg(test)]
mod tests {
    use super::Action::{Create, Ignore, Import, LookAgain, Open, Reject, Release, Reserve, Wait};
    use super::*;

    #[test]
    #[rustfmt::skip]
    fn each_situation_has_its_action() {
        let (one, two) = (DatabaseId(1), DatabaseId(2));
        let (live, reserved, linked) = (Row::Live(one), Row::Reserved(one), Link::Linked(one));
        let freed = Link::Freed { at: Instant::now(), is_local: false };
        let [nothing, empty, placeholder, copy, other, mount] = [
            Found::Nothing, Found::Empty, Found::Placeholder, Found::Copy, Found::Other,
            Found::Mount,
        ].map(|found| Files { found, ..Files::default() });
        let growing = Files { is_unfinished: true, ..empty };
        let old = Files { is_older_than_deletion: true, ..other };
        let busy = Files { has_unfinished_side_file: true, ..other };
        let logged = Files { has_log: true, ..placeholder };
        let (absent, none, wait) = (Row::Absent, Link::Absent, Wait(SIDE_FILE_OPEN));
        for (row, link, files, expected) in [
            (absent, none, nothing, [Release, Ignore, Open]),
            (absent, none, empty, [Release, Ignore, Create]),
            (absent, none, other, [Release, Ignore, Import]),
            (absent, none, placeholder, [Release, Ignore, Reject(COPY)]),
            (absent, Link::Unscanned, placeholder, [Release, Ignore, Open]),
            (absent, freed, other, [Reserve, Import, Import]),
            (absent, freed, growing, [LookAgain, Create, Create]),
            (absent, freed, placeholder, [Release, Reject(COPY), Reject(COPY)]),
            (Row::Deleted, linked, placeholder, [Release, Open, Open]),
            (Row::Deleted, none, other, [Reserve, Import, Import]),
            (Row::Deleted, none, old, [Release, Import, Import]),
            (Row::Deleted, none, mount, [Release, Ignore, Ignore]),
            (reserved, freed, busy, [Reserve, wait, wait]),
            (reserved, freed, nothing, [Release, Open, Open]),
            (live, none, nothing, [Release, Open, Open]),
            (live, Link::Linked(two), empty, [Release, Create, Create]),
            (live, linked, placeholder, [Release, Open, Open]),
            (live, linked, nothing, [Release, Reject(EMPTIED), Reject(EMPTIED)]),
            (live, linked, empty, [Release, Reject(EMPTIED), Reject(EMPTIED)]),
            (live, linked, copy, [Release, Reject(COPY), Reject(COPY)]),
            (live, linked, logged, [Release, Reject(STRAY_LOG), Reject(STRAY_LOG)]),
            (live, linked, other, [Release, Import, Import]),
        ] {
            let triggers = [Trigger::Changed, Trigger::Settled, Trigger::Open];
            let actions = triggers.map(|trigger| decide(row, link, files, trigger));
            assert_eq!(actions, expected, "{row:?} {link:?} {files:?}");
        }
    }
}
