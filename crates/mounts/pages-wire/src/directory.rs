//! A *mounted directory*, in which each file stands for the database of the same name.
//!
//! The directory has one marker, [`MARKER`], and one socket. Each database has a *placeholder*, so
//! that applications can list and test files. A connection begins with a [`Request`], which gets
//! `Failed`, or `Status` with the ID of an opened database. The page protocol follows an open.

use std::fmt::Write;
use std::path::{Path, PathBuf};

/// The file name of the directory's marker.
pub const MARKER: &str = ".sqlrep-directory";

/// The start of every placeholder. It is that of a marker, so that a copy is noticed like one.
pub const PLACEHOLDER_PREFIX: &str = "sqlrep marker 1\n\
    # This file represents a database in a mounted directory, and contains no data.\n\
    # Open it with libsqlrep, for example: sqlrep run -- sqlite3 FILE\n\
    file = ";

/// Returns the contents of a placeholder. The name is encoded, because the file may be served or
/// executed.
#[must_use]
pub fn placeholder(name: &str) -> String {
    let mut text = PLACEHOLDER_PREFIX.to_owned();
    for byte in name.bytes() {
        write!(text, "{byte:02x}").expect("a string accepts all text");
    }
    text + "\n"
}

/// Returns the path that takes the place of the socket's in the names of one database's own files.
#[must_use]
pub fn stem(socket: &Path, name: &str) -> PathBuf {
    let mut path = socket.as_os_str().to_owned();
    path.push(format!(".{name}"));
    path.into()
}

/// What an open does if the database or its placeholder is missing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OpenMode {
    /// It creates the database.
    Create,
    /// It fails, unless the directory has an empty file of that name.
    Existing,
}

/// The first message of a connection. Only an open may be repeated after an unknown outcome,
/// because the name may have another database by then.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Request {
    /// Selects the database of the connection.
    Open {
        /// The file name.
        name: String,
        /// Whether the database may be created.
        mode: OpenMode,
        /// Unless empty, the ID of the database that the client has had open. The name must still
        /// belong to that one, and the file doesn't matter.
        id: String,
        /// Whether the client has the file open for writing, and disables that descriptor after an
        /// import. The node can't tell it from another program's.
        is_writer: bool,
    },
    /// Deletes a database, if it exists, and its placeholder.
    Delete {
        /// The file name.
        name: String,
    },
    /// Renames a database and its placeholder.
    Rename {
        /// The file name.
        from: String,
        /// The new file name.
        to: String,
        /// Whether a database that has the new name is deleted in the same step.
        replaces: bool,
    },
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Marker, Message};

    /// Checks that the encodings are stable.
    #[test]
    fn encodings_are_stable() {
        let (name, mode) = (|| "a".to_owned(), OpenMode::Existing);
        let open = Request::Open {
            name: name(),
            mode,
            id: String::new(),
            is_writer: true,
        };
        let (from, to, replaces) = (name(), String::new(), true);
        for (request, body) in [
            (open, &b"\x80\x01\0\0\0a\x01\0\0\0\0\x01"[..]),
            (Request::Delete { name: name() }, b"\x81\x01\0\0\0a"),
            (
                Request::Rename { from, to, replaces },
                b"\x82\x01\0\0\0a\0\0\0\0\x01",
            ),
        ] {
            let mut frame = Vec::new();
            request.encode(&mut frame);
            assert_eq!(&frame[4..], body);
            assert_eq!(Request::decode(body).unwrap(), request);
        }
        let text = placeholder("<é");
        assert!(Marker::is_marker(text.as_bytes()) && text.ends_with("\nfile = 3cc3a9\n"));
    }
}
