//! The logging thread of a command that runs until it is stopped.
//!
//! Once that thread runs, messages and panics on the same stream use its queue too. They would
//! otherwise wait for the reader, and overtake the log.

use super::LogFormat;
use super::queue::Queue;
use jiff::Timestamp;
use sqlrep_env::{Clock, SystemClock};
use std::backtrace::{Backtrace, BacktraceStatus};
use std::io::{self, Write};
use std::panic::PanicHookInfo;
use std::sync::{Arc, OnceLock};
use std::thread;

struct Started {
    queue: Arc<Queue>,
    is_stdout: bool,
}

static STARTED: OnceLock<Started> = OnceLock::new();

/// Starts the thread that writes the lines of `queue`.
#[allow(
    clippy::disallowed_methods,
    reason = "the thread blocks on real output, and no simulation runs it"
)]
pub(super) fn start(queue: Arc<Queue>, format: LogFormat, is_stdout: bool) -> io::Result<()> {
    let own = queue.clone();
    let write_lines = move || {
        let mut output: Box<dyn Write> = match is_stdout {
            true => Box::new(io::stdout()),
            false => Box::new(io::stderr()),
        };
        loop {
            own.write_next(&mut output, |count| format_dropped(format, count));
        }
    };
    let builder = thread::Builder::new().name("log".to_owned());
    builder.spawn(write_lines)?;
    STARTED.get_or_init(|| Started { queue, is_stdout });
    sqlrep_vfs::flush_before_fatal_signal(flush_before_exit);
    if !is_stdout {
        std::panic::set_hook(Box::new(|panic| write_to_stderr(&format_panic(panic))));
    }
    Ok(())
}

/// Writes `text` to standard error, through the logging thread if that writes there too. A failure
/// is ignored, because there is nowhere to report it.
pub(crate) fn write_to_stderr(text: &str) {
    match STARTED.get().filter(|started| !started.is_stdout) {
        Some(started) => started.queue.push(text.as_bytes()),
        None => drop(io::stderr().write_all(text.as_bytes())),
    }
}

/// Gives the logging thread, if there is one, a limited time for its remaining lines.
pub(crate) fn flush_before_exit() {
    if let Some(started) = STARTED.get() {
        started.queue.flush_before_exit();
    }
}

/// Formats a panic as the standard library does.
fn format_panic(panic: &PanicHookInfo<'_>) -> String {
    let thread = thread::current();
    let name = thread.name().unwrap_or("<unnamed>");
    let backtrace = Backtrace::capture();
    match backtrace.status() {
        BacktraceStatus::Captured => {
            format!("thread '{name}' {panic}\nstack backtrace:\n{backtrace}")
        }
        _ => format!("thread '{name}' {panic}\n"),
    }
}

/// Formats the line that takes the place of dropped lines. It bypasses the subscriber, which would
/// put it at the end of the queue, or filter it out.
fn format_dropped(format: LogFormat, count: u64) -> String {
    let message = "dropped log lines, because the output was blocked or failed";
    let unix_ms = i64::try_from(SystemClock::start().wall().0).unwrap_or_default();
    let now = Timestamp::from_millisecond(unix_ms).unwrap_or_default();
    match format {
        LogFormat::Text => format!("{now:.6}  WARN sqlrep: {message} count={count}\n"),
        LogFormat::Json => {
            let line = serde_json::json!({
                "timestamp": format!("{now:.6}"),
                "level": "WARN",
                "fields": {"message": message, "count": count},
                "target": "sqlrep",
            });
            format!("{line}\n")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::Command;

    /// Tells a child process to panic.
    const CHILD: &str = "SQLREP_TEST_PANIC";

    #[test]
    fn a_panic_that_aborts_follows_the_earlier_lines() {
        if std::env::var_os(CHILD).is_some() {
            crate::output::logging::start(LogFormat::Text, "info").unwrap();
            (0..1000).for_each(|number| tracing::info!(number));
            std::panic::catch_unwind(|| panic!("on purpose")).unwrap_err();
            std::process::abort();
        }
        // A core dump goes to the working directory.
        let directory = tempfile::tempdir().unwrap();
        let output = Command::new(std::env::current_exe().unwrap())
            .args(["a_panic_that_aborts_follows", "--nocapture"])
            .envs([(CHILD, "1"), ("RUST_BACKTRACE", "0")])
            .current_dir(&directory)
            .output();
        let log = String::from_utf8(output.unwrap().stderr).unwrap();
        let lines = Vec::from_iter(log.lines());
        assert_eq!(lines.len(), 1003, "{log}");
        let expected = ["number=999", " panicked at ", "on purpose", "SIGABRT"];
        for (line, text) in lines[999..].iter().zip(expected) {
            assert!(line.contains(text), "{line}");
        }
    }

    #[test]
    fn dropped_lines_are_reported_in_the_format_of_the_log() {
        assert!(format_dropped(LogFormat::Text, 7).ends_with(" count=7\n"));
        let line = format_dropped(LogFormat::Json, 7);
        let line: serde_json::Value = serde_json::from_str(&line).unwrap();
        assert_eq!(line["fields"]["count"], 7);
    }
}
