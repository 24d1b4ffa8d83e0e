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

/// The error that ended a batch of statements.
#[derive(Debug)]
pub(super) struct BatchError {
    /// The position of the statement that failed, or 0 if the request failed as a whole.
    pub(super) step: usize,
    pub(super) error: ShellError,
}

impl From<ClientError> for BatchError {
    fn from(error: ClientError) -> Self {
        let error = error.into();
        Self { step: 0, error }
    }
}
