//! The command that starts a service under the supervisor, on a machine without systemd.

use crate::commands::library::CACHE_VARIABLE;
use crate::output::terminal::quote_word;
use crate::services::{Application, Layout};
use std::path::Path;

fn show(path: &Path) -> String {
    path.display().to_string()
}

/// Returns the instruction for the operator.
pub(super) fn describe(application: &Application, layout: &Layout) -> String {
    let mut variables = String::new();
    let mut words = match application.fuse {
        true => vec![format!("--local-dir={}", show(&layout.daemon()))],
        false => vec![format!("--marker-dir={}", show(&layout.markers()))],
    };
    if application.singleton {
        words.push(format!("--singleton={}", application.name()));
    }
    let forward = application.forward();
    words.extend(forward.map(|(forwarded, port)| format!("--forward={forwarded}:{port}")));
    if application.fuse {
        words.insert(0, "mount".to_owned());
        for file in &application.files {
            words.extend([show(&layout.marker(file)), show(file)]);
        }
    } else {
        words.insert(0, "run".to_owned());
        let files = Vec::from_iter(application.files.iter().map(|file| show(file)));
        variables = format!(
            "SQLREP_MARKERS={} {CACHE_VARIABLE}={} ",
            quote_word(&files.join(":")),
            quote_word(&show(&layout.library_cache()))
        );
    }
    let words = Vec::from_iter(words.iter().map(|word| quote_word(word))).join(" ");
    format!(
        "Start {} with its usual COMMAND:\n  {variables}sqlrep {words} -- COMMAND",
        application.service
    )
}
