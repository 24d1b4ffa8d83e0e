//! Makes a test fail if a task panics, even if nothing waits for that task.

use std::io::Write;
use std::sync::Once;

/// Ends the test process at any later panic in a spawned task, unless its message contains
/// "on purpose" or one of `expected`. Only the first call in a process has an effect.
pub fn exit_at_task_panics(expected: &'static [&'static str]) {
    static INSTALLED: Once = Once::new();
    INSTALLED.call_once(|| {
        let usual = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            usual(panic);
            let message = panic.payload_as_str().unwrap_or_default();
            let is_expected = expected
                .iter()
                .chain(&["on purpose"])
                .any(|it| message.contains(it));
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
