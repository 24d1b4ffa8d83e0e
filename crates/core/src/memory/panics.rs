//! Makes a test fail if a task panics, even if nothing waits for that task.

use std::cell::Cell;
use std::io::Write;
use std::sync::Once;

thread_local! {
    static EXPECTED: Cell<Option<&'static str>> = const { Cell::new(None) };
}

/// Tolerates the panics on this thread, and thus in this test, whose message contains `text`.
pub fn expect_task_panic(text: &'static str) {
    EXPECTED.set(Some(text));
}

/// Ends the test process at any later panic in a spawned task, unless its message contains
/// "on purpose" or the text of [`expect_task_panic`].
pub fn exit_at_task_panics() {
    static INSTALLED: Once = Once::new();
    INSTALLED.call_once(|| {
        let usual = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            usual(panic);
            let message = panic.payload_as_str().unwrap_or_default();
            let is_expected = message.contains("on purpose")
                || EXPECTED.get().is_some_and(|text| message.contains(text));
            if tokio::task::try_id().is_some() && !is_expected {
                let thread = std::thread::current();
                let thread = thread.name().unwrap_or_default();
                // The harness never prints what it has captured. If this write fails, the exit code
                // still fails the test.
                writeln!(std::io::stderr(), "a task of thread '{thread}' {panic}").ok();
                std::process::exit(101);
            }
        }));
    });
}
