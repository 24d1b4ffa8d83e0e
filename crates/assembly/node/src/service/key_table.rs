//! Warns before the table of idempotency keys is full.

use sqlrep_core::Role;
use sqlrep_engine::settings::KEY_EXPIRY;
use sqlrep_service::Status;
use sqlrep_service::monitor::{Problem, ProblemKind};

/// Returns the problem on the leader only, because all nodes have the same table.
pub(super) fn problem(raft: &sqlrep_core::Status, status: &Status) -> Option<Problem> {
    if raft.role != Role::Leader {
        return None;
    }
    let expires = (status.settings.get(KEY_EXPIRY)).is_some_and(|value| value == "true");
    let percent = raft.key_bytes * 100 / raft.key_bytes_max.max(1);
    describe(percent, expires).map(|message| ProblemKind::KeyTableNearLimit.with(message))
}

fn describe(percent: u64, expires: bool) -> Option<String> {
    let advice = match (expires, percent) {
        (false, 75..) => format!("run sqlrep settings {KEY_EXPIRY}=true, so that old keys expire"),
        // The expiry normally keeps the table at about 75%.
        (true, 90..) => format!(
            "{KEY_EXPIRY} keeps each key for five minutes, and longer after a restart, so send \
             fewer writes with a key"
        ),
        _ => return None,
    };
    Some(format!(
        "the table of idempotency keys is {}% full, and writes with a new key fail at 100%; \
         {advice}",
        percent.min(100)
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_table_that_the_expiry_keeps_in_bounds_is_no_problem() {
        assert_eq!(describe(74, false), None);
        let message = describe(75, false).unwrap();
        assert!(message.contains("key_expiry_by_age=true"), "{message}");
        assert_eq!(describe(89, true), None);
        assert!(describe(90, true).is_some());
        assert!(describe(103, true).unwrap().contains("is 100% full"));
    }
}
