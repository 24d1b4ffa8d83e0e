//! Logging to standard error, as text or JSON lines.

mod background;
mod format;
mod queue;

pub(crate) use background::{flush_before_exit, write_to_stderr};

pub(crate) use format::LogFormat;
use queue::Queue;
use sqlrep_vfs::{FatalLogFormat, log_fatal_signals};
use std::io::{self, IsTerminal};
use std::sync::Arc;
use tracing_subscriber::EnvFilter;
use tracing_subscriber::filter::LevelFilter;
use tracing_subscriber::fmt::writer::BoxMakeWriter;

/// The default level of a node.
pub(crate) const LEVEL_DEFAULT: &str = "info";

/// The default level of the commands that run next to a user's program or at a terminal.
pub(crate) const LEVEL_QUIET: &str = "warn";

/// These modules log each call after a shutdown, whose error sqlrep's own caller handles.
const AFTER_SHUTDOWN: &str = "openraft::raft::stream_append=off,openraft::raft::raft_inner=off";

fn directives(text: &str) -> impl DoubleEndedIterator<Item = &str> {
    text.split(',').map(str::trim).filter(|it| !it.is_empty())
}

fn parse_level(directive: &str) -> Option<LevelFilter> {
    match directive.eq_ignore_ascii_case("warning") {
        true => Some(LevelFilter::WARN),
        false => directive.parse().ok(),
    }
}

/// Returns the words that the filter takes for targets, although they look like mistyped levels.
fn unknown_levels(text: &str) -> impl Iterator<Item = &str> {
    let is_target =
        |it: &str| it.contains(['=', ':', '_', '[']) || ["sqlrep", "openraft"].contains(&it);
    directives(text).filter(move |it| parse_level(it).is_none() && !is_target(it))
}

/// Parses a level or filter such as `info` or `warn,sqlrep_core=debug`. Targets that the filter
/// doesn't name keep the default level, so that no mistake silences the log.
///
/// # Errors
///
/// Fails with a message that lists the valid levels.
pub(crate) fn filter(text: &str) -> Result<EnvFilter, String> {
    let level = directives(text)
        .rev()
        .find_map(parse_level)
        .unwrap_or(LevelFilter::INFO);
    let libraries = match level {
        LevelFilter::INFO => LevelFilter::WARN,
        level => level,
    };
    // Openraft warns about every proposal whose response isn't awaited, and logs every heartbeat.
    let base = format!(
        "{libraries},sqlrep={level},openraft={},{AFTER_SHUTDOWN}",
        level.min(LevelFilter::ERROR)
    );
    let targets = directives(text).filter(|it| parse_level(it).is_none());
    let all = targets.fold(base, |all, target| all + "," + target);
    EnvFilter::builder().parse(all).map_err(|error| {
        format!("invalid log level {text:?}: {error}; expected error, warn, info, debug or trace")
    })
}

/// Installs the global log subscriber with its thread, and handlers that log fatal signals. The
/// process must call [`flush_before_exit`] before it exits.
///
/// # Errors
///
/// Fails if the filter is invalid, or if the process already has a subscriber.
pub(crate) fn start(format: LogFormat, level: &str) -> Result<(), String> {
    start_with(format, level, LogOutput::default())
}

/// Options of the log that only `sqlrep replicate` sets.
#[derive(Clone, Copy, Default)]
pub(crate) struct LogOutput {
    /// Whether to log to standard output instead of standard error.
    pub(crate) stdout: bool,
    /// Whether each line includes its location in the source code.
    pub(crate) source: bool,
    /// Whether each thread writes its own lines, and so waits for a slow reader instead of losing
    /// any. That suits a command that ends by itself.
    pub(crate) is_blocking: bool,
}

/// Like [`start`], with the options in `output`.
pub(crate) fn start_with(format: LogFormat, level: &str, output: LogOutput) -> Result<(), String> {
    let is_terminal = match output.stdout {
        true => io::stdout().is_terminal(),
        false => io::stderr().is_terminal(),
    };
    let queue = (!output.is_blocking).then(Arc::<Queue>::default);
    let writer = match &queue {
        Some(queue) => BoxMakeWriter::new(queue.clone()),
        None if output.stdout => BoxMakeWriter::new(io::stdout),
        None => BoxMakeWriter::new(io::stderr),
    };
    let builder = tracing_subscriber::fmt()
        .with_env_filter(filter(level)?)
        .with_writer(writer)
        // The report of a failed write would panic if standard error is on a full disk.
        .log_internal_errors(false)
        .with_file(output.source)
        .with_line_number(output.source)
        .with_ansi(is_terminal);
    let started = match format {
        LogFormat::Text => builder.try_init(),
        LogFormat::Json => builder.json().with_ansi(false).try_init(),
    };
    started.map_err(|error| format!("failed to initialize logging: {error}"))?;
    if let Some(queue) = queue {
        background::start(queue, format, output.stdout)
            .map_err(|error| format!("failed to start the logging thread: {error}"))?;
    }
    for word in unknown_levels(level) {
        tracing::warn!("unknown log level {word:?}; expected error, warn, info, debug or trace");
    }
    let installed = log_fatal_signals(match format {
        LogFormat::Text => FatalLogFormat::Text,
        LogFormat::Json => FatalLogFormat::Json,
    });
    installed.map_err(|error| format!("failed to install the fatal signal handlers: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn libraries_are_quiet_unless_named_and_no_mistake_silences_sqlrep() {
        for (text, expected) in [
            ("info", "openraft=error,sqlrep=info,warn"),
            ("", "openraft=error,sqlrep=info,warn"),
            (" Warning", "openraft=error,sqlrep=warn,warn"),
            ("off", "openraft=off,sqlrep=off,off"),
            ("inf", "openraft=error,sqlrep=info,inf=trace,warn"),
            ("openraft=debug, error", "openraft=debug,sqlrep=error,error"),
        ] {
            let expected = format!("{AFTER_SHUTDOWN},{expected}");
            assert_eq!(filter(text).unwrap().to_string(), expected);
            assert_eq!(unknown_levels(text).count(), usize::from(text == "inf"));
        }
    }

    #[test]
    fn only_valid_levels_and_filters_are_accepted() {
        assert!(filter("info").is_ok());
        assert!(filter("warn,sqlrep_core=debug").is_ok());
        let error = filter("a=loud").unwrap_err();
        assert!(error.contains("expected error, warn, info"), "{error}");
    }
}
