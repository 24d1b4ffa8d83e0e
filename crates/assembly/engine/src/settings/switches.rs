//! The *switches*: the changeable settings that select a behavior, as opposed to a limit.

use sqlrep_sql::Rules;

pub(super) const FOREIGN_KEYS: &str = "foreign_keys";
pub(super) const WRITERS_WAIT: &str = "writers_wait";
pub(super) const DRIVER_FOREIGN_KEYS: &str = "driver_foreign_keys";
pub(super) const DROP_KEEPS_ROWS: &str = "driver_drop_keeps_rows";
pub const KEY_EXPIRY: &str = "key_expiry_by_age";
pub(super) const PIPELINED: &str = "pipelined_transactions";
pub(super) const CHANGE_FEED: &str = "change_feed";
pub const LOCAL_TIME: &str = "local_time";
pub(super) const VOTERS: &str = "voters";
pub const DATABASES: &str = "databases";

pub const SWITCHES: [&str; 10] = [
    FOREIGN_KEYS,
    WRITERS_WAIT,
    DRIVER_FOREIGN_KEYS,
    PIPELINED,
    CHANGE_FEED,
    VOTERS,
    DATABASES,
    DROP_KEEPS_ROWS,
    KEY_EXPIRY,
    LOCAL_TIME,
];

/// Returns the rules that every member must support before `name`, which is one of the
/// [`SWITCHES`], can change.
pub fn switch_rules(name: &str) -> Rules {
    match name {
        CHANGE_FEED => Rules::V7,
        VOTERS | DATABASES => Rules::V8,
        DROP_KEEPS_ROWS => Rules::V9,
        KEY_EXPIRY => Rules::V10,
        // Earlier releases stop if the zone differs from the one that they were started with.
        LOCAL_TIME => Rules::V11,
        _ => Rules::V6,
    }
}
