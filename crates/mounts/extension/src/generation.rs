//! The generation of the singleton that this process belongs to.

use std::sync::LazyLock;

use sqlrep_pages_wire::singleton::GENERATION_VARIABLE;

/// A preloaded library reads it at once, because PHP-FPM's workers clear their environment. An
/// invalid value becomes a generation that no singleton has, so that commits fail.
pub(crate) static GENERATION: LazyLock<Option<u64>> = LazyLock::new(|| {
    let value = std::env::var_os(GENERATION_VARIABLE)?;
    Some(value.to_string_lossy().parse().unwrap_or(0))
});
