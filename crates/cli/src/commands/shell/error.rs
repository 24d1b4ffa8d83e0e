//! The errors of a statement or a dot command.

use crate::client::ClientError;
use crate::commands::files::{FileError, suggest_encoding};
use sqlrep_script::ScriptError;
use std::io;

/// The reason why a statement or command failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum ShellError {
    /// SQLite or the server rejected the statement.
    #[error("{0}")]
    Sql(String),
    /// A dot command is invalid or can't be executed.
    #[error("{0}")]
    Command(String),
    /// A request to the node failed.
    #[error(transparent)]
    Client(#[from] ClientError),
    /// A file transfer failed.
    #[error(transparent)]
    File(#[from] FileError),
    /// A script isn't valid text.
    #[error("{}", suggest_encoding(.0, "start the shell with"))]
    Script(#[from] ScriptError),
    /// Writing the results or opening a file failed.
    #[error(transparent)]
    Io(#[from] io::Error),
}
