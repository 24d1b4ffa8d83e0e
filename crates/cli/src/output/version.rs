//! The version that the program reports.

use sqlrep_service::release::with_commit;
use std::sync::LazyLock;

/// The version, followed by the commit if that is known.
pub(crate) static VERSION: LazyLock<String> =
    LazyLock::new(|| with_commit(env!("CARGO_PKG_VERSION")));
