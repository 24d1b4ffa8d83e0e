//! Rejects the pragmas that are incompatible with this VFS.
//!
//! The authorizer in `sqlrep-sql` decides what a client may set. This module rejects only pragmas
//! that would break page capture or affect other connections. SQLite consults it while preparing a
//! statement, including table-valued pragma functions.

use sqlrep_store::PageSize;

/// Returns the error message if the pragma is rejected, or `None` if SQLite may process it.
pub(crate) fn rejection(name: &str, value: Option<&str>, page_size: PageSize) -> Option<String> {
    let name = name.to_ascii_lowercase();
    let value = value.map(str::to_ascii_lowercase);
    let (allowed, reason) = rule(&name)?;
    match &value {
        // Reading a value is harmless, but some pragmas perform an action even without a value.
        None if !ACTS_WITHOUT_VALUE.contains(&name.as_str()) => None,
        Some(value) if allowed.contains(&value.as_str()) => None,
        Some(value) if name == "page_size" && *value == page_size.bytes().to_string() => None,
        _ => Some(format!("PRAGMA {name} isn't allowed: {reason}")),
    }
}

const ACTS_WITHOUT_VALUE: [&str; 1] = ["wal_checkpoint"];

/// Returns the allowed values of a pragma and the reason for rejecting others, or `None` if the
/// pragma is unrestricted.
fn rule(name: &str) -> Option<(&'static [&'static str], &'static str)> {
    let no_wal = "the replicated log replaces the WAL";
    let whole_process = "it is a process-wide setting";
    Some(match name {
        "journal_mode" => (
            &["delete", "memory"],
            "commits are captured from the page cache",
        ),
        // EXCLUSIVE stops updates of the change counter, which caches use to detect a new version.
        "locking_mode" => (&["normal"], "readers and the writer never lock each other"),
        "synchronous" => (&["off", "0"], "the replicated log makes commits durable"),
        // SQLite would report success and leave the connection broken (confirmed by experiment).
        "page_size" => (&[], "the page size is fixed when the database is created"),
        "mmap_size" => (
            &["0"],
            "pages are versions in memory, there is no file to map",
        ),
        "cache_spill" => (
            &[],
            "the pages that a transaction writes would depend on the cache",
        ),
        "wal_checkpoint" | "wal_autocheckpoint" => (&[], no_wal),
        "writable_schema" => (
            &["off", "0", "no", "false"],
            "the schema can only be changed by DDL statements",
        ),
        "temp_store_directory" | "data_store_directory" => (&[], whole_process),
        "soft_heap_limit" | "hard_heap_limit" => (&[], whole_process),
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fixed_setting_can_be_read_and_set_to_its_current_value() {
        let page_size = PageSize::new(4096).unwrap();
        let is_rejected =
            |name: &str, value: Option<&str>| rejection(name, value, page_size).is_some();
        assert!(!is_rejected("journal_mode", None));
        assert!(!is_rejected("Journal_Mode", Some("Memory")));
        assert!(is_rejected("journal_mode", Some("wal")));
        assert!(!is_rejected("page_size", Some("4096")));
        assert!(is_rejected("page_size", Some("1024")));
        assert!(is_rejected("wal_checkpoint", None));
        assert!(!is_rejected("user_version", Some("7")));
        let text = rejection("synchronous", Some("FULL"), page_size).unwrap();
        assert_eq!(
            text,
            "PRAGMA synchronous isn't allowed: the replicated log makes commits durable"
        );
    }
}
