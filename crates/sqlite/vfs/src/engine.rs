//! Checks that the linked SQLite library is suitable.
//!
//! The expected library is the one bundled with `libsqlite3-sys`, built with its default options.
//! An embedding application may set other flags or link another library, so a node checks the
//! library at startup.

use crate::error::VfsError;
use crate::{allocator, built_in, math};
use rusqlite::Connection;
use xxhash_rust::xxh3::xxh3_64;

/// The version that the newest execution rules stand for, in the format of
/// `sqlite3_libversion_number`. Earlier versions also return wrong results.
const VERSION_MIN: i32 = 3_055_000;

/// Required compile options, as `PRAGMA compile_options` names them.
const REQUIRED_OPTIONS: [&str; 3] = ["ENABLE_COLUMN_METADATA", "ENABLE_FTS5", "ENABLE_RTREE"];

/// Unsupported compile options, each with its effect.
const UNSUPPORTED_OPTIONS: [(&str, &str); 3] = [
    // This option puts all page caches under one mutex, which halved concurrent read throughput in
    // measurements.
    (
        "ENABLE_MEMORY_MANAGEMENT",
        "which makes readers wait for each other",
    ),
    ("OMIT_LOCALTIME", "which removes the 'localtime' modifier"),
    (
        "UNTESTABLE",
        "which makes 'localtime' use the host's time zone",
    ),
];

/// The identity of the linked SQLite library.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Engine {
    /// The version, such as `3.55.0`.
    pub version: String,
    /// Check-in date and hash of the sources.
    pub source_id: String,
    /// The output of `PRAGMA compile_options`, sorted.
    pub compile_options: Vec<String>,
    /// A hash of the source id, the compile options and sample results of the math functions. Nodes
    /// with different fingerprints may produce different bytes for the same statements (safety rule
    /// 32: SQLite versions).
    pub fingerprint: u64,
}

/// Checks and identifies the linked SQLite library.
///
/// # Errors
///
/// [`VfsError::Engine`] if the library is unsuitable.
pub fn check_engine() -> Result<Engine, VfsError> {
    allocator::install();
    let (version, source_id, compile_options) =
        query_identity().map_err(|source| VfsError::Sqlite {
            operation: "query the SQLite version",
            source,
        })?;
    if let Some(reason) = incompatibility(rusqlite::version_number(), &compile_options) {
        return Err(VfsError::Engine { version, reason });
    }
    let (options, math) = (compile_options.join("\n"), math::probe());
    let mut all = format!("{source_id}\n{options}\n{math:x}");
    if !allocator::is_installed() {
        // Without the allocator, a statement that exceeds the memory limit on other nodes would
        // succeed on this node.
        all.push_str("\nunmetered");
    }
    if let Some(results) = built_in::deviation() {
        // A default build keeps the fingerprint of releases without the extensions.
        all.push_str(results);
    }
    Ok(Engine {
        version,
        source_id,
        compile_options,
        fingerprint: xxh3_64(all.as_bytes()),
    })
}

fn query_identity() -> rusqlite::Result<(String, String, Vec<String>)> {
    let sqlite = Connection::open_in_memory()?;
    let sql = "SELECT sqlite_version(), sqlite_source_id()";
    let (version, source_id) = sqlite.query_row(sql, [], |row| Ok((row.get(0)?, row.get(1)?)))?;
    let sql = "SELECT compile_options FROM pragma_compile_options ORDER BY 1";
    let mut statement = sqlite.prepare(sql)?;
    let options = statement.query_map([], |row| row.get(0))?;
    Ok((version, source_id, options.collect::<Result<_, _>>()?))
}

/// Returns the reason why a library with this version and these options is unsuitable, if any.
fn incompatibility(version_number: i32, options: &[String]) -> Option<String> {
    let has = |name: &str| {
        let mut names = options.iter();
        names.any(|option| option.split('=').next() == Some(name))
    };
    if version_number < VERSION_MIN {
        return Some("version 3.55.0 or later is required; update libsqlite3-sys".to_owned());
    }
    if options.iter().any(|option| option == "THREADSAFE=0") || !has("THREADSAFE") {
        return Some(
            "it was built without thread safety; build it with SQLITE_THREADSAFE=1".to_owned(),
        );
    }
    if let Some((name, effect)) = UNSUPPORTED_OPTIONS.iter().find(|(name, _)| has(name)) {
        return Some(format!(
            "it was built with SQLITE_{name}, {effect}; remove the option from LIBSQLITE3_FLAGS"
        ));
    }
    let missing: Vec<_> = REQUIRED_OPTIONS.iter().filter(|name| !has(name)).collect();
    if missing.is_empty() {
        return None;
    }
    let flags: Vec<_> = missing
        .iter()
        .map(|name| format!("SQLITE_{name}"))
        .collect();
    Some(format!(
        "it was built without {}; use the SQLite bundled with libsqlite3-sys",
        flags.join(" ")
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Rule 32: nodes report their SQLite build to each other.
    #[test]
    fn bundled_sqlite_is_suitable() {
        let engine = check_engine().unwrap();
        assert_eq!(engine, check_engine().unwrap());
        assert!(engine.version.starts_with("3."));
        assert!(engine.source_id.starts_with("20"));
        assert_ne!(engine.fingerprint, 0);
    }

    #[test]
    fn each_unsuitable_build_is_reported() {
        let good: Vec<String> = REQUIRED_OPTIONS
            .iter()
            .map(|name| (*name).to_owned())
            .chain(["THREADSAFE=1".to_owned()])
            .collect();
        assert_eq!(incompatibility(VERSION_MIN, &good), None);
        assert!(
            incompatibility(VERSION_MIN - 1, &good)
                .unwrap()
                .contains("3.55.0")
        );
        for gone in 0..good.len() {
            let mut options = good.clone();
            let name = options.remove(gone);
            let name = name.split('=').next().unwrap();
            assert!(
                incompatibility(VERSION_MIN, &options)
                    .unwrap()
                    .contains(name)
            );
        }
        for (name, _) in UNSUPPORTED_OPTIONS {
            let mut options = good.clone();
            options.push(name.to_owned());
            assert!(
                incompatibility(VERSION_MIN, &options)
                    .unwrap()
                    .contains(name)
            );
        }
        let mut options = good;
        options.retain(|option| !option.starts_with("THREADSAFE"));
        options.push("THREADSAFE=0".to_owned());
        assert!(
            incompatibility(VERSION_MIN, &options)
                .unwrap()
                .contains("thread")
        );
    }
}
