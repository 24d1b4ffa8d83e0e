//! The encoding of control data in replies.

use sqlrep_sql::{ConnectionCounters, Outcome};
use sqlrep_state_machine::{codec, messages};

/// Decodes the fixed bytes of a session's call that carries counters.
#[test]
fn encoding_of_the_report_of_a_function_write_is_stable() {
    let rows: &[u8] = b"\x01\x01\x01a\x01\0\0\0\0\0";
    let failed: &[u8] = b"\x02\x02\x02no";
    let report: &[u8] = b"\0\0\0\0\0";
    let counters: &[u8] = b"\x01\0\0\0\x01\x03\0\0\0\0\0";
    for result in [rows, failed] {
        for (parts, is_reported) in [
            ([b"\x01\x03", result, report, counters], true),
            ([b"\x01\x02", result, b"", counters], false),
            // The outcome of a setting precedes the result, and isn't a report.
            ([b"\x01\x03", report, result, counters], false),
        ] {
            let bytes = parts.concat();
            let mut reply = messages::reply(&bytes).unwrap();
            assert_eq!(codec::encode(&reply), bytes);
            assert_eq!(reply.take_counters(), Some(ConnectionCounters::UNKNOWN));
            assert_eq!(reply.take_function_write(), is_reported);
            let last = reply.outcomes.last();
            assert!(matches!(last, Some(Outcome::Rows(_) | Outcome::Failed(_))));
        }
    }
}
