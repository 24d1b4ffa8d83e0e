//! The default timeouts of client requests.

use sqlrep_sql::{Outcome, Reply};
use std::time::Duration;

/// Default timeout for a write.
pub const WRITE_WAIT_MAX: Duration = Duration::from_secs(30);

/// Default and maximum run time of a query, so that no query occupies a reader indefinitely.
pub const QUERY_RUN_MAX: Duration = Duration::from_secs(60);

/// Default timeout for a query to obtain its read permit.
pub const QUERY_WAIT_MAX: Duration = Duration::from_secs(10);

/// Names [`QUERY_RUN_MAX`] in the reply to a query that had that limit. A client's own `db_timeout`
/// keeps the bare message, which is rqlite's.
pub(crate) fn explain_query_limit(mut reply: Reply) -> Reply {
    for outcome in &mut reply.outcomes {
        if let Outcome::Failed(error) = outcome
            && error.message == "query timeout"
        {
            error.message = format!(
                "query timeout: a query may take at most {} s on a node; add an index, or run it \
                 on a mount, a mirror or an export",
                QUERY_RUN_MAX.as_secs()
            );
        }
    }
    reply
}

#[cfg(test)]
mod tests {
    use super::*;
    use sqlrep_sql::SqlError;

    #[test]
    fn only_a_timeout_names_the_limit() {
        let failed = |text: &str| {
            Outcome::Failed(SqlError {
                code: 9,
                message: text.to_owned(),
            })
        };
        let outcomes = vec![failed("interrupted"), failed("query timeout")];
        let explained = explain_query_limit(Reply { outcomes }).outcomes;
        assert_eq!(explained[0], failed("interrupted"));
        assert!(format!("{:?}", explained[1]).contains("at most 60 s"));
    }
}
