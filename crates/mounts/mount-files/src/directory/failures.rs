//! The failures that the clients of a mounted directory receive.

use sqlrep_core::{CatalogError, Retry};
use sqlrep_pages_wire::{Failure, FailureKind};
use sqlrep_service::catalog::DatabaseError;

pub(super) fn rejected(why: impl ToString) -> Failure {
    Failure::new(FailureKind::Rejected, why.to_string())
}

pub(super) fn unavailable(why: impl ToString) -> Failure {
    Failure::new(FailureKind::Unavailable, why.to_string())
}

/// The library repeats an open after an unknown outcome, but not a deletion or a renaming.
pub(crate) fn failure(error: DatabaseError) -> Failure {
    match error {
        // Another client has changed the name since it was looked up.
        DatabaseError::Change(CatalogError::Exists | CatalogError::Unbound)
        | DatabaseError::Read(_) => unavailable(error),
        _ => match error.retry() {
            Retry::Safe => unavailable(error),
            Retry::Ambiguous => Failure::new(FailureKind::Unknown, error.to_string()),
            Retry::Useless => rejected(error),
        },
    }
}

pub(super) fn is_temporary(failure: &Failure) -> bool {
    failure.kind != FailureKind::Rejected
}
