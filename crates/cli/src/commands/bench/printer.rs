//! Prints the reports of a benchmark, and describes the host and the build.

use crate::output::terminal;
use std::fmt::Display;
use std::io;

/// Prints reports as text, or collects them as JSON.
pub(super) struct Printer {
    /// The reports collected so far, if the output is JSON.
    pub(super) json: Option<Vec<serde_json::Value>>,
    /// The first error that occurred while writing to standard output.
    pub(super) printed: io::Result<()>,
}

impl Printer {
    pub(super) fn take(&mut self, report: &impl Display, json: serde_json::Value) {
        match &mut self.json {
            Some(all) => all.push(json),
            None if self.printed.is_ok() => self.printed = terminal::out(&format!("{report}\n")),
            None => {}
        }
    }

    /// Prints the collected JSON. If a benchmark failed, the JSON still contains the earlier
    /// reports.
    pub(super) fn end(self) -> io::Result<()> {
        match self.json {
            Some(all) => terminal::out(&format!("{:#}\n", serde_json::Value::Array(all))),
            None => self.printed,
        }
    }
}

pub(super) fn is_optimized() -> bool {
    env!("OPT_LEVEL") != "0"
}

/// Describes the release and the host for the HTML report.
pub(super) fn describe_host() -> Vec<String> {
    let processors = std::thread::available_parallelism();
    let processors = processors.map(|count| format!("{count} processors"));
    [concat!("sqlrep ", env!("CARGO_PKG_VERSION")).to_owned()]
        .into_iter()
        .chain((!is_optimized()).then(|| "unoptimized build: times are misleading".to_owned()))
        .chain(processors)
        .chain([format!(
            "{} {}",
            std::env::consts::OS,
            std::env::consts::ARCH
        )])
        .collect()
}
