//! `sqlrep rqlited`: runs a node with rqlited's command line. The binary also behaves this way if
//! it is named `rqlited`.
//!
//! The command line is parsed (`line`), checked and adapted (`rules`), and then translated flag by
//! flag (`flags`) into a command line of `sqlrep node`.

mod flags;
mod line;
mod rules;
#[cfg(test)]
mod tests;

use crate::commands::node::{self, NodeCommand};
use crate::exit::Exit;
use crate::output::{terminal, usage};
use clap::Args;
use flags::{Action, FLAGS};
use line::{Line, Parsed};
use rules::IsSetElsewhere;
use std::time::Duration;

/// A command line of `sqlrep node`.
#[derive(Debug)]
struct Translation {
    flags: Vec<String>,
    warnings: Vec<String>,
    /// The id of a new node without `-node-id`, if that isn't its advertised Raft address.
    default_id: Option<&'static str>,
}

/// Runs a node with these arguments, which don't include the program name.
pub(crate) fn run(words: &[String], program: node::Program) -> Exit {
    let print = |text| terminal::print_result(Ok::<_, String>(text));
    let translation = match line::parse(words) {
        Ok(Parsed::Help) => return print(flags::help()),
        Ok(Parsed::Version) => {
            let version = crate::output::version::VERSION.as_str();
            return print(format!("sqlrep {version} (rqlited compatibility mode)\n"));
        }
        Ok(Parsed::Node(line)) => translate(line, &is_set_elsewhere),
        Err(why) => Err(why),
    };
    let Translation {
        flags,
        warnings,
        default_id,
    } = match translation {
        Ok(translation) => translation,
        Err(why) => {
            terminal::error(why);
            return Exit::Usage;
        }
    };
    for warning in warnings {
        terminal::note(&format!("warning: {warning}\n"));
    }
    let command = NodeCommand::augment_args(clap::Command::new("node").bin_name("sqlrep node"));
    let words = ["node".to_owned()].into_iter().chain(flags);
    match usage::parse(command, words.map(Into::into)) {
        Ok(command) => node::run_as_rqlited(&command, program, default_id),
        Err(exit) => exit,
    }
}

/// Returns whether the environment variable of a `sqlrep node` flag is set.
fn is_in_environment(flag: &str) -> bool {
    let name = format!("SQLREP_{}", flag.to_uppercase().replace('-', "_"));
    std::env::var_os(name).is_some()
}

fn is_set_elsewhere(flag: &str) -> bool {
    is_in_environment(flag) || is_in_environment("config")
}

/// Translates rqlited's arguments to those of `sqlrep node`.
fn translate(mut line: Line, elsewhere: IsSetElsewhere<'_>) -> Result<Translation, String> {
    rules::check_supported(&line)?;
    rules::check(&line, elsewhere)?;
    let default_id = rules::default_id(&line, elsewhere);
    let mut warnings = rules::adapt(&mut line, elsewhere);
    let (mut flags, mut timeout) = (Vec::new(), None);
    for (name, _, action) in FLAGS {
        let Some(value) = line.values.get(name) else {
            continue;
        };
        match action {
            Action::Same => flags.push(format!("--{name}={value}")),
            Action::Renamed(flag) => flags.push(format!("--{flag}={value}")),
            Action::Profile => timeout = timeout.max(line.time(name)),
            Action::Ignored => {}
            Action::Warned(why) => warnings.push(format!("ignoring -{name}: {why}")),
        }
    }
    flags.extend(timeout.map(|timeout| format!("--profile={}", closest_profile(timeout))));
    // rqlited's default differs from that of `sqlrep node`.
    if !line.has("auto-optimize-int") && !is_in_environment("auto-optimize-int") {
        flags.push("--auto-optimize-int=24h".to_owned());
    }
    flags.push(format!("--data-dir={}", line.directory));
    Ok(Translation {
        flags,
        warnings,
        default_id,
    })
}

/// Returns the profile that is closest to a Raft timeout. rqlited's default timeout is one second.
fn closest_profile(time: Duration) -> &'static str {
    match time.as_millis() {
        0..500 => "fast",
        500..2000 => "standard",
        _ => "wide",
    }
}
