//! The errors of `sqlrep bench`.

use sqlrep_bench::BenchError;
use sqlrep_bench::compare::CompareError;
use std::io;
use std::path::PathBuf;

/// The reason why a benchmark didn't finish.
#[derive(Debug, thiserror::Error)]
pub(super) enum Failure {
    #[error(transparent)]
    Bench(#[from] BenchError),
    #[error(transparent)]
    Compare(#[from] CompareError),
    #[error("failed to write the report {}: {source}", file.display())]
    Report { file: PathBuf, source: io::Error },
    #[error("--html {} would overwrite {what}; choose another file", file.display())]
    Overwrite { file: PathBuf, what: String },
    #[error("interrupted")]
    Interrupted,
}
