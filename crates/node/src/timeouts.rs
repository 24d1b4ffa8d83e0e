//! The default timeouts of client requests.

use std::time::Duration;

/// Default timeout for a write.
pub const WRITE_WAIT_MAX: Duration = Duration::from_secs(30);

/// Default and maximum run time of a query, so that no query occupies a reader indefinitely.
pub const QUERY_RUN_MAX: Duration = Duration::from_secs(60);

/// Default timeout for a query to obtain its read permit.
pub const QUERY_WAIT_MAX: Duration = Duration::from_secs(10);
