//! Talks to systemd through `systemctl`, which works without a message bus.
//!
//! | Module | Responsibility |
//! | --- | --- |
//! | `unit` | The properties and the state of a unit |
//! | `directives` | What a unit's files say |
//! | `environment_file` | The syntax of `EnvironmentFile=` |
#![cfg_attr(
    not(target_os = "linux"),
    allow(dead_code, reason = "only Linux has systemd")
)]

mod directives;
pub(crate) mod environment_file;
mod unit;

pub(crate) use directives::Directives;
pub(crate) use unit::Unit;

use std::path::Path;
use std::process::Command;

/// Makes the same test as `sd_booted`.
pub(crate) fn is_running() -> bool {
    Path::new("/run/systemd/system").is_dir()
}

/// Returns the output of a program that succeeds, or else its messages.
pub(crate) fn output_of(program: &str, words: &[&str]) -> Result<String, String> {
    // systemctl would report its own exit to the socket of a service that runs it.
    let output = (Command::new(program)
        .args(words)
        .env_remove("NOTIFY_SOCKET"))
    .output();
    let output = output.map_err(|error| format!("failed to run {program}: {error}"))?;
    if !output.status.success() {
        let why = String::from_utf8_lossy(&output.stderr);
        return Err(format!("{program} {} failed: {}", words[0], why.trim()));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Returns the output of `systemctl`.
pub(crate) fn control(words: &[&str]) -> Result<String, String> {
    output_of("systemctl", words)
}

/// Runs `systemctl` on `units`, unless there are none. It would then apply to all.
pub(crate) fn control_units(words: &[&str], units: &[String]) -> Result<String, String> {
    if units.is_empty() {
        return Ok(String::new());
    }
    let units = Vec::from_iter(units.iter().map(String::as_str));
    control(&[words, &["--"], &units].concat())
}

/// Makes systemd read changed units, if it is running.
pub(crate) fn reload() -> Result<(), String> {
    if is_running() {
        control(&["daemon-reload"])?;
    }
    Ok(())
}

/// Returns one word of a directive, in which no specifier is expanded.
pub(crate) fn quote(word: &str) -> String {
    let escaped = word.replace('%', "%%");
    let is_plain = |letter: char| letter.is_ascii_alphanumeric() || "%+,-./:=@_".contains(letter);
    match escaped.chars().all(is_plain) {
        true => escaped,
        false => format!("\"{}\"", escaped.replace('\\', "\\\\").replace('"', "\\\"")),
    }
}
