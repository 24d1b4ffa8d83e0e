//! Logging to standard error, as text or JSON lines. By default, only warnings and errors are
//! logged.

use clap::ValueEnum;
use serde::Deserialize;
use sqlrep_vfs::{FatalLogFormat, log_fatal_signals};
use std::io::{self, IsTerminal};
use tracing_subscriber::EnvFilter;
use tracing_subscriber::fmt::writer::BoxMakeWriter;

/// The format of log lines.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum LogFormat {
    /// Human-readable text
    #[default]
    Text,
    /// One JSON object per line
    Json,
}

/// The default log filter. It hides openraft's warnings, because openraft warns about every
/// proposal whose response isn't awaited, and sqlrep never awaits those responses.
pub(crate) const LEVEL_DEFAULT: &str = "warn,openraft=error";

/// Parses a level or filter such as `info` or `warn,sqlrep_core=debug`.
///
/// # Errors
///
/// Fails with a message that lists the valid levels.
pub(crate) fn filter(text: &str) -> Result<EnvFilter, String> {
    EnvFilter::builder().parse(text).map_err(|error| {
        format!("invalid log level {text:?}: {error}; expected error, warn, info, debug or trace")
    })
}

/// Installs the global log subscriber, and handlers that log fatal signals.
///
/// # Errors
///
/// Fails if the filter is invalid, or if the process already has a subscriber.
pub(crate) fn start(format: LogFormat, level: &str) -> Result<(), String> {
    start_with(format, level, LogOutput::default())
}

/// Options of the log that only Litestream's configuration file can set.
#[derive(Clone, Copy, Default)]
pub(crate) struct LogOutput {
    /// Whether to log to standard output instead of standard error.
    pub(crate) stdout: bool,
    /// Whether each line includes its location in the source code.
    pub(crate) source: bool,
}

/// Like [`start`], with the options in `output`.
pub(crate) fn start_with(format: LogFormat, level: &str, output: LogOutput) -> Result<(), String> {
    let (writer, is_terminal) = if output.stdout {
        (BoxMakeWriter::new(io::stdout), io::stdout().is_terminal())
    } else {
        (BoxMakeWriter::new(io::stderr), io::stderr().is_terminal())
    };
    let builder = tracing_subscriber::fmt()
        .with_env_filter(filter(level)?)
        .with_writer(writer)
        .with_file(output.source)
        .with_line_number(output.source)
        .with_ansi(is_terminal);
    let started = match format {
        LogFormat::Text => builder.try_init(),
        LogFormat::Json => builder.json().with_ansi(false).try_init(),
    };
    started.map_err(|error| format!("failed to initialize logging: {error}"))?;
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
    fn only_valid_levels_and_filters_are_accepted() {
        assert!(filter("info").is_ok());
        assert!(filter("warn,sqlrep_core=debug").is_ok());
        let error = filter("a=loud").unwrap_err();
        assert!(error.contains("expected error, warn, info"), "{error}");
    }
}
