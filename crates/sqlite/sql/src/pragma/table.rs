//! The table of all SQLite pragmas, with the behavior of each when it is read and when it is set.
//!
//! The rejection reasons are replicated state and must not be reworded (see
//! [`crate::client_message`]).

/// The behavior of a pragma that is run without a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ReadBehavior {
    /// The result depends only on the database and the cluster settings.
    Deterministic,
    /// The result depends on the connection, the build or the host.
    NodeLocal,
    /// Like `NodeLocal`, but the pragma reads the whole database in one step, which the step budget
    /// cannot interrupt.
    FullScan,
    /// The result is a number that changes whenever the data changes.
    DataVersion,
    /// In SQLite the pragma performs an action. Here it has no effect.
    NoOp,
    /// The authorizer makes the pragma a [`Procedure`](crate::procedure::Procedure). Under earlier
    /// rules it has no effect.
    Optimize,
}

/// The behavior of a pragma that is given a value.
#[derive(Clone, Copy, Debug)]
pub(super) enum SetBehavior {
    /// The value is an argument, and the pragma only reads.
    Argument,
    /// The value is stored in the database.
    Stored,
    /// The value is ignored, because a client could not observe its effect.
    Ignored,
    /// Like `Ignored`, but the pragma returns the value in effect, as it does in SQLite.
    Reported,
    /// Only the listed spellings of the current value are accepted. The second field is the reason
    /// for rejecting other values.
    Only(&'static [&'static str], &'static str),
    PageSize,
    RecursiveTriggers,
    ForeignKeys,
    DeferForeignKeys,
    Rejected(&'static str),
}

pub(super) struct Pragma {
    pub(super) name: &'static str,
    pub(super) on_read: ReadBehavior,
    pub(super) on_set: SetBehavior,
}

pub(super) const FORMAT: &str = "the format of the file is fixed when the database is made";
pub(super) const CLUSTER: &str = "it is a setting of the whole cluster";
const FILES: &str = "memory and files are the server's business";
const DEPRECATED: &str = "SQLite keeps it for old programs only";
const SAFEGUARD: &str = "it would break what protects the database";

const OFF: &[&str] = &["off", "no", "false", "0"];
const ON: &[&str] = &["on", "yes", "true", "1"];

const fn new(name: &'static str, on_read: ReadBehavior, on_set: SetBehavior) -> Pragma {
    Pragma {
        name,
        on_read,
        on_set,
    }
}

/// Before version 6 of the rules, the schema isn't trusted.
pub(super) const TRUSTED_SCHEMA_BEFORE_V6: Pragma = new(
    "trusted_schema",
    ReadBehavior::NodeLocal,
    SetBehavior::Only(OFF, SAFEGUARD),
);

/// All pragmas, sorted by name (<https://sqlite.org/pragma.html>).
pub(super) const ALL: &[Pragma] = {
    use ReadBehavior::{DataVersion, Deterministic, FullScan, NoOp, NodeLocal};
    use SetBehavior::{Argument, Ignored, Only, Rejected, Reported, Stored};
    &[
        new("analysis_limit", NodeLocal, Reported),
        new("application_id", Deterministic, Stored),
        new("auto_vacuum", Deterministic, Only(&["none", "0"], FORMAT)),
        new("automatic_index", NodeLocal, Ignored),
        new("busy_timeout", NodeLocal, Reported),
        new("cache_size", NodeLocal, Ignored),
        new("cache_spill", NodeLocal, Ignored),
        new("case_sensitive_like", NoOp, Only(OFF, "use GLOB")),
        new("cell_size_check", NodeLocal, Ignored),
        new("checkpoint_fullfsync", NodeLocal, Ignored),
        new("collation_list", NodeLocal, Argument),
        new("compile_options", NodeLocal, Argument),
        new("count_changes", NodeLocal, Only(OFF, DEPRECATED)),
        new("data_version", DataVersion, Argument),
        new("database_list", NodeLocal, Argument),
        new("default_cache_size", Deterministic, Rejected(DEPRECATED)),
        new(
            "defer_foreign_keys",
            NodeLocal,
            SetBehavior::DeferForeignKeys,
        ),
        new("empty_result_callbacks", NodeLocal, Only(OFF, DEPRECATED)),
        new("encoding", Deterministic, Only(&["UTF-8", "UTF8"], FORMAT)),
        new("foreign_key_check", Deterministic, Argument),
        new("foreign_key_list", Deterministic, Argument),
        new("foreign_keys", Deterministic, SetBehavior::ForeignKeys),
        new("freelist_count", Deterministic, Argument),
        new("full_column_names", NodeLocal, Only(OFF, DEPRECATED)),
        new("fullfsync", NodeLocal, Ignored),
        new("function_list", NodeLocal, Argument),
        new("hard_heap_limit", NodeLocal, Reported),
        new("ignore_check_constraints", NodeLocal, Only(OFF, SAFEGUARD)),
        new("incremental_vacuum", NoOp, Ignored),
        new("index_info", Deterministic, Argument),
        new("index_list", Deterministic, Argument),
        new("index_xinfo", Deterministic, Argument),
        new("integrity_check", FullScan, Argument),
        new("journal_mode", NodeLocal, Reported),
        new("journal_size_limit", NodeLocal, Reported),
        new("legacy_alter_table", NodeLocal, Only(OFF, SAFEGUARD)),
        new(
            "locking_mode",
            NodeLocal,
            Only(&["normal"], "readers and the writer never lock each other"),
        ),
        new("max_page_count", NodeLocal, Rejected(FILES)),
        new("mmap_size", NodeLocal, Reported),
        new("module_list", NodeLocal, Argument),
        new("optimize", ReadBehavior::Optimize, Argument),
        new("page_count", Deterministic, Argument),
        new("page_size", Deterministic, SetBehavior::PageSize),
        new("pragma_list", NodeLocal, Argument),
        new("query_only", NodeLocal, Only(OFF, "send a query to read")),
        new("quick_check", FullScan, Argument),
        new("read_uncommitted", NodeLocal, Ignored),
        new(
            "recursive_triggers",
            Deterministic,
            SetBehavior::RecursiveTriggers,
        ),
        new(
            "reverse_unordered_selects",
            NodeLocal,
            Only(OFF, "use ORDER BY"),
        ),
        new("schema_version", Deterministic, Rejected(SAFEGUARD)),
        new(
            "secure_delete",
            NodeLocal,
            Only(
                OFF,
                "the log and other nodes keep what was deleted for a while",
            ),
        ),
        new("short_column_names", NodeLocal, Only(ON, DEPRECATED)),
        new("shrink_memory", NoOp, Ignored),
        new("soft_heap_limit", NodeLocal, Reported),
        new("synchronous", NodeLocal, Ignored),
        new("table_info", Deterministic, Argument),
        new("table_list", NodeLocal, Argument),
        new("table_xinfo", Deterministic, Argument),
        new("temp_store", NodeLocal, Ignored),
        new("temp_store_directory", NodeLocal, Rejected(FILES)),
        new("threads", NodeLocal, Reported),
        new("trusted_schema", NodeLocal, Ignored),
        new("user_version", Deterministic, Stored),
        new("wal_autocheckpoint", NodeLocal, Reported),
        new("wal_checkpoint", NoOp, Ignored),
        new("writable_schema", NodeLocal, Only(OFF, SAFEGUARD)),
    ]
};

#[cfg(test)]
impl Pragma {
    /// Returns the first cell of the pragma's row in `docs/reference/sql.md`, which groups the
    /// pragmas by the effect of setting them. A pragma that only takes an argument has no row.
    pub(super) fn documented_effect(&self) -> Option<&'static str> {
        Some(match self.on_set {
            SetBehavior::Argument => return None,
            SetBehavior::Stored => "Is stored in the database",
            SetBehavior::ForeignKeys | SetBehavior::DeferForeignKeys => {
                "Lasts for the request or session"
            }
            SetBehavior::Reported if self.name == "busy_timeout" => {
                "Lasts for the request or session"
            }
            SetBehavior::Ignored | SetBehavior::Reported => "Has no effect",
            SetBehavior::Only(..) | SetBehavior::PageSize | SetBehavior::RecursiveTriggers => {
                "Is accepted only with the current value"
            }
            SetBehavior::Rejected(_) => "Is rejected",
        })
    }
}
