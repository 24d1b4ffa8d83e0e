//! Settings that affect SQL results. They must be equal on every node, so they are stored in the
//! log.
//!
//! Per-read limits may differ between nodes and are in [`ReadLimits`](crate::ReadLimits).

use crate::{Rules, SqlFailure};
use rusqlite::config::DbConfig;
use rusqlite::limits::Limit;
use serde::{Deserialize, Serialize};
use sqlrep_vfs::LocalTime;
use std::collections::BTreeMap;

/// The highest value of `function_arguments_max`. Earlier releases reject settings with a higher
/// one, so since [`Rules::V11`] this value stands for SQLite's own limit.
const FUNCTION_ARGUMENTS_MAX: u32 = 127;

/// Cluster-wide SQL settings (safety rule 36: replies and failures).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SqlSettings {
    /// Whether foreign keys are enforced.
    pub foreign_keys: bool,
    /// Whether a trigger may fire itself.
    pub recursive_triggers: bool,
    /// Maximum size of a string, BLOB or row in bytes. A function call cannot be interrupted, so
    /// this limit also bounds how long one call takes.
    pub value_bytes_max: u32,
    /// Maximum length of a statement's text in bytes.
    pub sql_bytes_max: u32,
    /// Maximum number of columns in a table, an index or a result set.
    pub columns_max: u32,
    /// Maximum depth of an expression tree.
    pub expression_depth_max: u32,
    /// Maximum number of terms in a compound SELECT.
    pub compound_select_max: u32,
    /// Maximum number of instructions in a compiled statement.
    pub vdbe_operations_max: u32,
    /// Maximum number of arguments of a function. The highest value, 127, selects SQLite's own
    /// limit of 1,000.
    pub function_arguments_max: u32,
    /// Maximum length of a LIKE or GLOB pattern in bytes.
    pub like_pattern_bytes_max: u32,
    /// Maximum number of parameters in a statement.
    pub variables_max: u32,
    /// Maximum nesting depth of triggers.
    pub trigger_depth_max: u32,
    /// Maximum number of statements in a request. The default is effectively unlimited, because the
    /// limits on request size and steps already apply.
    pub statements_max: u32,
    /// Maximum number of SQLite virtual machine steps in a write request (safety rule 37: step
    /// budget).
    pub steps_max: u64,
    /// Maximum size in bytes of the rows that a write request returns. Every node holds these rows
    /// in memory.
    pub reply_bytes_max: u64,
    /// Maximum number of distinct pages that a transaction may change.
    pub transaction_pages_max: u32,
    /// The time zone of the `'localtime'` and `'utc'` modifiers. UTC is not serialized, which keeps
    /// the encoding compatible with releases that lack this setting.
    #[serde(default, skip_serializing_if = "LocalTime::is_utc")]
    pub local_time: LocalTime,
}

impl Default for SqlSettings {
    fn default() -> Self {
        Self {
            foreign_keys: false,
            recursive_triggers: false,
            value_bytes_max: 128 << 20,
            sql_bytes_max: 128 << 20,
            columns_max: 2_000,
            expression_depth_max: 1_000,
            compound_select_max: 500,
            vdbe_operations_max: 10_000_000,
            function_arguments_max: FUNCTION_ARGUMENTS_MAX,
            like_pattern_bytes_max: 50_000,
            variables_max: 32_766,
            trigger_depth_max: 1_000,
            statements_max: 1_000_000_000,
            steps_max: 500_000_000,
            reply_bytes_max: 64 << 20,
            transaction_pages_max: 65_536,
            local_time: LocalTime::default(),
        }
    }
}

/// A limit's name, current value, minimum and maximum.
type Bound = (&'static str, u64, u64, u64);

impl SqlSettings {
    /// Rejects values that SQLite would silently clamp, and values too small to be usable.
    ///
    /// # Errors
    ///
    /// [`SqlFailure::Setting`] for the first invalid setting.
    pub fn check(&self) -> Result<(), SqlFailure> {
        for (name, value, min, max) in self.bounds() {
            if !(min..=max).contains(&value) {
                let reason = format!("the value must be between {min} and {max}");
                return Err(SqlFailure::Setting {
                    name,
                    value,
                    reason,
                });
            }
        }
        Ok(())
    }

    /// Returns the names and values of all settings, for display.
    #[must_use]
    pub fn describe(&self) -> BTreeMap<String, String> {
        let switches = [
            ("foreign_keys", self.foreign_keys),
            ("recursive_triggers", self.recursive_triggers),
        ];
        let switches = switches.map(|(name, on)| (name.to_owned(), on.to_string()));
        let limits = self.bounds();
        let limits = limits.map(|(name, value, ..)| (name.to_owned(), value.to_string()));
        let local_time = ("local_time".to_owned(), self.local_time.to_string());
        let all = switches.into_iter().chain(limits).chain([local_time]);
        all.collect()
    }

    /// Returns the allowed range of each limit. The maximums are SQLite's compile-time limits.
    fn bounds(&self) -> [Bound; 14] {
        [
            (
                "value_bytes_max",
                self.value_bytes_max.into(),
                4_096,
                1_000_000_000,
            ),
            (
                "sql_bytes_max",
                self.sql_bytes_max.into(),
                1_000,
                1_000_000_000,
            ),
            ("columns_max", self.columns_max.into(), 16, 2_000),
            (
                "expression_depth_max",
                self.expression_depth_max.into(),
                10,
                1_000,
            ),
            (
                "compound_select_max",
                self.compound_select_max.into(),
                3,
                500,
            ),
            (
                "vdbe_operations_max",
                self.vdbe_operations_max.into(),
                10_000,
                250_000_000,
            ),
            (
                "function_arguments_max",
                self.function_arguments_max.into(),
                8,
                FUNCTION_ARGUMENTS_MAX.into(),
            ),
            (
                "like_pattern_bytes_max",
                self.like_pattern_bytes_max.into(),
                10,
                50_000,
            ),
            ("variables_max", self.variables_max.into(), 10, 32_766),
            ("trigger_depth_max", self.trigger_depth_max.into(), 1, 1_000),
            (
                "statements_max",
                self.statements_max.into(),
                1,
                1_000_000_000,
            ),
            // Twice the maximum must fit in SQLite's 32-bit step counter.
            ("steps_max", self.steps_max, 1_000, 1_000_000_000),
            ("reply_bytes_max", self.reply_bytes_max, 1_024, 1 << 40),
            (
                "transaction_pages_max",
                self.transaction_pages_max.into(),
                16,
                u32::MAX.into(),
            ),
        ]
    }

    /// Applies the settings to a new connection. The VFS has already applied the settings that page
    /// capture depends on.
    pub(crate) fn apply(
        &self,
        sqlite: &rusqlite::Connection,
        rules: Rules,
    ) -> rusqlite::Result<()> {
        let switches = [
            (DbConfig::SQLITE_DBCONFIG_ENABLE_FKEY, self.foreign_keys),
            (DbConfig::SQLITE_DBCONFIG_ENABLE_TRIGGER, true),
            (DbConfig::SQLITE_DBCONFIG_ENABLE_VIEW, true),
            // As in stock SQLite: clients rely on double-quoted strings.
            (DbConfig::SQLITE_DBCONFIG_DQS_DML, true),
            (DbConfig::SQLITE_DBCONFIG_DQS_DDL, true),
        ];
        for (config, on) in switches {
            sqlite.set_db_config(config, on)?;
        }
        for (limit, value) in self.limits(rules) {
            sqlite.set_limit(limit, i32::try_from(value).unwrap_or(i32::MAX))?;
        }
        let recursive = self.recursive_triggers;
        sqlite.execute_batch(&format!("PRAGMA recursive_triggers={recursive}"))
    }

    fn limits(&self, rules: Rules) -> [(Limit, u32); 11] {
        let function_arguments_max = match self.function_arguments_max {
            FUNCTION_ARGUMENTS_MAX if rules >= Rules::V11 => 1_000,
            lower => lower,
        };
        [
            (Limit::SQLITE_LIMIT_LENGTH, self.value_bytes_max),
            (Limit::SQLITE_LIMIT_SQL_LENGTH, self.sql_bytes_max),
            (Limit::SQLITE_LIMIT_COLUMN, self.columns_max),
            (Limit::SQLITE_LIMIT_EXPR_DEPTH, self.expression_depth_max),
            (
                Limit::SQLITE_LIMIT_COMPOUND_SELECT,
                self.compound_select_max,
            ),
            (Limit::SQLITE_LIMIT_VDBE_OP, self.vdbe_operations_max),
            (Limit::SQLITE_LIMIT_FUNCTION_ARG, function_arguments_max),
            (
                Limit::SQLITE_LIMIT_LIKE_PATTERN_LENGTH,
                self.like_pattern_bytes_max,
            ),
            (Limit::SQLITE_LIMIT_VARIABLE_NUMBER, self.variables_max),
            (Limit::SQLITE_LIMIT_TRIGGER_DEPTH, self.trigger_depth_max),
            // With worker threads, sorting would depend on the host.
            (Limit::SQLITE_LIMIT_WORKER_THREADS, 0),
        ]
    }
}
