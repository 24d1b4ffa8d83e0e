//! The pragmas allowed under [`Rules::V1`](crate::Rules::V1), needed to replay log entries of that
//! version. Every pragma that is not listed is rejected.
//!
//! The error messages are replicated state and must not be reworded (see
//! [`crate::client_message`]).

use super::Role;
use crate::SqlSettings;

/// Authorizes a pragma, or the table-valued function of the same name.
///
/// # Errors
///
/// Returns the error message for the client.
pub(crate) fn authorize(
    name: &str,
    value: Option<&str>,
    role: Role,
    settings: &SqlSettings,
) -> Result<(), String> {
    let name = name.to_ascii_lowercase();
    match name.as_str() {
        "table_info" | "table_xinfo" | "index_list" | "index_info" | "index_xinfo"
        | "foreign_key_list" | "foreign_key_check" => Ok(()),
        "user_version" | "application_id" => Ok(()),
        "schema_version" | "page_count" | "freelist_count" | "page_size" if value.is_none() => {
            Ok(())
        }
        "foreign_keys" => check_boolean_setting(&name, value, settings.foreign_keys),
        "recursive_triggers" => check_boolean_setting(&name, value, settings.recursive_triggers),
        "integrity_check" | "quick_check" | "table_list" | "database_list" | "function_list"
        | "module_list" | "collation_list" | "pragma_list" | "compile_options" => match role {
            Role::Reader | Role::Leader => Ok(()),
            Role::Writer => Err(format!(
                "PRAGMA {name} isn't allowed in a request that writes; send it as a query"
            )),
        },
        _ => Err(format!("PRAGMA {name} isn't allowed: {}", reason(&name))),
    }
}

/// Allows reading a boolean cluster setting, and setting it to its current value.
fn check_boolean_setting(name: &str, value: Option<&str>, is: bool) -> Result<(), String> {
    let Some(value) = value else {
        return Ok(());
    };
    let value = value.to_ascii_lowercase();
    let on = ["on", "yes", "true", "1"].contains(&value.as_str());
    let off = ["off", "no", "false", "0"].contains(&value.as_str());
    if (is && on) || (!is && off) {
        return Ok(());
    }
    let is = if is { "ON" } else { "OFF" };
    Err(format!(
        "PRAGMA {name} can't be set by a client: it is a setting of the whole cluster and is {is}"
    ))
}

fn reason(name: &str) -> &'static str {
    match name {
        "journal_mode" | "wal_checkpoint" | "wal_autocheckpoint" | "journal_size_limit" => {
            "the replicated log takes the place of a journal"
        }
        "synchronous" | "fullfsync" | "checkpoint_fullfsync" => {
            "the replicated log makes commits durable"
        }
        "locking_mode" | "busy_timeout" | "read_uncommitted" => {
            "readers and the writer never lock each other"
        }
        "page_size" | "max_page_count" | "encoding" | "auto_vacuum" | "incremental_vacuum"
        | "secure_delete" => "the format of the file is fixed when the database is made",
        "mmap_size"
        | "cache_size"
        | "cache_spill"
        | "temp_store"
        | "threads"
        | "shrink_memory"
        | "soft_heap_limit"
        | "hard_heap_limit"
        | "temp_store_directory"
        | "data_store_directory" => "memory and files are the server's business",
        "writable_schema"
        | "schema_version"
        | "legacy_alter_table"
        | "trusted_schema"
        | "cell_size_check"
        | "ignore_check_constraints" => "it would break what protects the database",
        "optimize" | "analysis_limit" => "what it does depends on the node; run ANALYZE instead",
        "defer_foreign_keys" => {
            "it is a state of one connection; declare the constraint DEFERRABLE INITIALLY DEFERRED"
        }
        "case_sensitive_like" => "it is a state of one connection; use GLOB",
        "query_only" => "it is a state of one connection; send a query to read",
        _ => {
            "only pragmas that read the schema or check the database, user_version and application_id can be used"
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Rules 35 and 40: unlisted pragmas are rejected, with a specific reason for commonly used
    /// ones.
    #[test]
    fn only_listed_pragmas_are_allowed() {
        let settings = SqlSettings::default();
        let rejection = |name, value, role| authorize(name, value, role, &settings).err();
        assert_eq!(rejection("Table_Info", Some("t"), Role::Writer), None);
        assert_eq!(rejection("user_version", Some("3"), Role::Writer), None);
        assert_eq!(rejection("integrity_check", None, Role::Reader), None);
        assert!(rejection("integrity_check", None, Role::Writer).is_some());
        assert_eq!(rejection("integrity_check", None, Role::Leader), None);
        assert!(rejection("journal_mode", Some("wal"), Role::Leader).is_some());
        assert_eq!(rejection("page_size", None, Role::Writer), None);
        assert!(rejection("page_size", Some("4096"), Role::Writer).is_some());
        assert_eq!(rejection("foreign_keys", Some("Off"), Role::Writer), None);
        assert!(rejection("foreign_keys", Some("ON"), Role::Reader).is_some());
        for name in [
            "optimize",
            "auto_vacuum",
            "encoding",
            "analysis_limit",
            "data_version",
            "no_such",
        ] {
            for role in [Role::Writer, Role::Reader] {
                let text = rejection(name, None, role).unwrap();
                assert!(
                    text.starts_with(&format!("PRAGMA {name} isn't allowed: ")),
                    "{text}"
                );
            }
        }
    }
}
