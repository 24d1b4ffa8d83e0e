//! The table of all SQLite pragmas, with the behavior of each when it is read and when it is set.
//!
//! The rejection reasons are replicated state and must not be reworded (see
//! [`crate::client_message`]).

/// The behavior of a pragma that is run without a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Asked {
    /// The result depends only on the database and the cluster settings.
    Alike,
    /// The result depends on the connection, the build or the host.
    Apart,
    /// Like `NodeLocal`, but the pragma reads the whole database in one step, which the step budget
    /// cannot interrupt.
    Long,
    /// The result is a number that changes whenever the data changes.
    DataVersion,
    /// In SQLite the pragma performs an action. Here it has no effect.
    Acts,
}

/// The behavior of a pragma that is given a value.
#[derive(Clone, Copy, Debug)]
pub(super) enum Given {
    /// The value is an argument, and the pragma only reads.
    Argument,
    /// The value is stored in the database.
    Stored,
    /// The value is ignored, because a client could not observe its effect.
    Passed,
    /// Like `Ignored`, but the pragma returns the value in effect, as it does in SQLite.
    Answered,
    /// Only the listed spellings of the current value are accepted. The second field is the reason
    /// for rejecting other values.
    Only(&'static [&'static str], &'static str),
    PageSize,
    RecursiveTriggers,
    ForeignKeys,
    DeferForeignKeys,
    Refused(&'static str),
}

pub(super) struct Pragma {
    pub(super) name: &'static str,
    pub(super) asked: Asked,
    pub(super) given: Given,
}

pub(super) const FORMAT: &str = "the format of the file is fixed when the database is made";
pub(super) const CLUSTER: &str = "it is a setting of the whole cluster";
const FILES: &str = "memory and files are the server's business";
const OLD: &str = "SQLite keeps it for old programs only";
const PROTECTS: &str = "it would break what protects the database";

const OFF: &[&str] = &["off", "no", "false", "0"];
const ON: &[&str] = &["on", "yes", "true", "1"];

const fn new(name: &'static str, asked: Asked, given: Given) -> Pragma {
    Pragma { name, asked, given }
}

/// All pragmas, sorted by name (<https://sqlite.org/pragma.html>).
pub(super) const ALL: &[Pragma] = {
    use Asked::{Acts, Alike, Apart, DataVersion, Long};
    use Given::{Answered, Argument, Only, Passed, Refused, Stored};
    &[
        new("analysis_limit", Apart, Answered),
        new("application_id", Alike, Stored),
        new("auto_vacuum", Alike, Only(&["none", "0"], FORMAT)),
        new("automatic_index", Apart, Passed),
        new("busy_timeout", Apart, Answered),
        new("cache_size", Apart, Passed),
        new("cache_spill", Apart, Passed),
        new("case_sensitive_like", Acts, Only(OFF, "use GLOB")),
        new("cell_size_check", Apart, Passed),
        new("checkpoint_fullfsync", Apart, Passed),
        new("collation_list", Apart, Argument),
        new("compile_options", Apart, Argument),
        new("count_changes", Apart, Only(OFF, OLD)),
        new("data_version", DataVersion, Argument),
        new("database_list", Apart, Argument),
        new("default_cache_size", Alike, Refused(OLD)),
        new("defer_foreign_keys", Apart, Given::DeferForeignKeys),
        new("empty_result_callbacks", Apart, Only(OFF, OLD)),
        new("encoding", Alike, Only(&["UTF-8", "UTF8"], FORMAT)),
        new("foreign_key_check", Alike, Argument),
        new("foreign_key_list", Alike, Argument),
        new("foreign_keys", Alike, Given::ForeignKeys),
        new("freelist_count", Alike, Argument),
        new("full_column_names", Apart, Only(OFF, OLD)),
        new("fullfsync", Apart, Passed),
        new("function_list", Apart, Argument),
        new("hard_heap_limit", Apart, Answered),
        new("ignore_check_constraints", Apart, Only(OFF, PROTECTS)),
        new("incremental_vacuum", Acts, Passed),
        new("index_info", Alike, Argument),
        new("index_list", Alike, Argument),
        new("index_xinfo", Alike, Argument),
        new("integrity_check", Long, Argument),
        new("journal_mode", Apart, Answered),
        new("journal_size_limit", Apart, Answered),
        new("legacy_alter_table", Apart, Only(OFF, PROTECTS)),
        new(
            "locking_mode",
            Apart,
            Only(&["normal"], "readers and the writer never lock each other"),
        ),
        new("max_page_count", Apart, Refused(FILES)),
        new("mmap_size", Apart, Answered),
        new("module_list", Apart, Argument),
        new("optimize", Acts, Passed),
        new("page_count", Alike, Argument),
        new("page_size", Alike, Given::PageSize),
        new("pragma_list", Apart, Argument),
        new("query_only", Apart, Only(OFF, "send a query to read")),
        new("quick_check", Long, Argument),
        new("read_uncommitted", Apart, Passed),
        new("recursive_triggers", Alike, Given::RecursiveTriggers),
        new(
            "reverse_unordered_selects",
            Apart,
            Only(OFF, "use ORDER BY"),
        ),
        new("schema_version", Alike, Refused(PROTECTS)),
        new(
            "secure_delete",
            Apart,
            Only(
                OFF,
                "the log and other nodes keep what was deleted for a while",
            ),
        ),
        new("short_column_names", Apart, Only(ON, OLD)),
        new("shrink_memory", Acts, Passed),
        new("soft_heap_limit", Apart, Answered),
        new("synchronous", Apart, Passed),
        new("table_info", Alike, Argument),
        new("table_list", Apart, Argument),
        new("table_xinfo", Alike, Argument),
        new("temp_store", Apart, Passed),
        new("temp_store_directory", Apart, Refused(FILES)),
        new("threads", Apart, Answered),
        new("trusted_schema", Apart, Only(OFF, PROTECTS)),
        new("user_version", Alike, Stored),
        new("wal_autocheckpoint", Apart, Answered),
        new("wal_checkpoint", Acts, Passed),
        new("writable_schema", Apart, Only(OFF, PROTECTS)),
    ]
};

#[cfg(test)]
impl Pragma {
    /// Returns the pragma's row in `docs/compatibility.md`: its name, the effect of reading it in
    /// statement mode and in page mode, and the effect of setting it.
    pub(super) fn row(&self) -> String {
        let (statement, page) = match self.asked {
            Asked::Alike | Asked::Apart | Asked::DataVersion => ("answered", "answered"),
            Asked::Long => ("supported in queries only", "answered"),
            Asked::Acts => ("no effect", "no effect"),
        };
        let set = match self.given {
            Given::Argument => "read-only".to_owned(),
            Given::Stored => "stored in the database".to_owned(),
            Given::Passed | Given::Answered => "no effect".to_owned(),
            Given::Only(values, reason) => format!("only to `{}`: {reason}", values[0]),
            Given::PageSize => format!("only to its current value: {FORMAT}"),
            Given::RecursiveTriggers => format!("only to its current value: {CLUSTER}"),
            Given::ForeignKeys => "for the rest of the request or session".to_owned(),
            Given::DeferForeignKeys => "until the next COMMIT".to_owned(),
            Given::Refused(reason) => format!("rejected: {reason}"),
        };
        format!("| `{}` | {statement} | {page} | {set} |", self.name)
    }
}
