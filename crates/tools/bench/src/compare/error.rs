//! The errors of a comparison, most of which concern the user's files.

use crate::BenchError;
use std::io;
use std::path::PathBuf;

/// An error that aborted a comparison.
#[derive(Debug, thiserror::Error)]
pub enum CompareError {
    #[error(transparent)]
    Bench(#[from] BenchError),
    #[error("{side} stalled: {source}")]
    Stalled { side: String, source: BenchError },
    #[error("{side}: {source}")]
    Cluster {
        side: String,
        source: Box<BenchError>,
    },
    #[error("failed to copy {}: {source}", file.display())]
    Copy { file: PathBuf, source: io::Error },
    #[error("{} is not a SQLite database", .0.display())]
    NotDatabase(PathBuf),
    #[error(
        "{} is in use; stop the programs that use it, or pass a copy made with \
         VACUUM INTO 'copy.db'", .0.display()
    )]
    InUse(PathBuf),
    #[error("{file}: {source}")]
    Read {
        file: String,
        source: sqlrep_script::ScriptError,
    },
    #[error("{file}:{line}: {problem}")]
    Script {
        file: String,
        line: usize,
        problem: Problem,
    },
    /// Both sides reject a script or the database. The message begins with the location.
    #[error("{0}")]
    Rejected(String),
    #[error("invalid weight {0:?}: expected a whole number from 0 to 4294967295")]
    Weight(String),
    #[error("every script has the weight 0")]
    NoWeight,
}

/// A mistake in one line of a script.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Problem {
    #[error("the script has no SQL statement to measure")]
    Empty,
    #[error("the script exceeds 1 MiB; pass initial data as --database")]
    TooLong,
    #[error("unsupported meta-command \\{0}: only \\set is supported")]
    MetaCommand(String),
    #[error("the statement before \\set lacks its semicolon")]
    Unterminated,
    #[error("a script is one transaction: it may only start with BEGIN and end with COMMIT")]
    Transaction,
    #[error("undefined variable :{0}; define it first, as in \\set {0} random(1, 1000)")]
    Undefined(String),
    #[error("undefined variable :{0}; define it first, as in \\set {0} 1")]
    UndefinedConstant(String),
    #[error("unsupported parameter {0}: use :name, and define it with \\set")]
    Parameter(String),
    #[error("invalid \\set: expected {expected}, but found {found}")]
    Syntax {
        expected: &'static str,
        found: String,
    },
    #[error("unsupported function {0}(): expected random, abs, least or greatest")]
    Function(String),
    #[error("wrong number of arguments for {0}()")]
    Arguments(String),
    #[error("the expression is too long; split it into several \\set commands")]
    TooComplex,
    #[error("integer overflow or division by zero")]
    Arithmetic,
    #[error("random({0}, {1}) has an empty range")]
    EmptyRange(i64, i64),
}

impl Problem {
    pub(super) fn at(self, file: &str, line: usize) -> CompareError {
        CompareError::Script {
            file: file.to_owned(),
            line,
            problem: self,
        }
    }
}
