//! What `sqlrep init` tells the operator to do next.

use super::application::{Applied, Record};
use super::arguments::InitArguments;
use super::config::{CONFIG, Config};
use super::names::{ADMIN, PASSWORD, SECRET};
use crate::client::profile;
use crate::output::terminal::quote_word;

fn path(arguments: &InitArguments, name: &str) -> String {
    quote_word(&arguments.dir.join(name).to_string_lossy())
}

fn start_command(applied: Option<&Applied>) -> Option<String> {
    let command = applied?.command.as_ref()?;
    Some(format!(
        "Start the application with its usual COMMAND:\n  {command}"
    ))
}

/// Returns the text for a machine that begins, joins or rebuilds a cluster.
pub(super) fn after_setup(
    arguments: &InitArguments,
    config: &Config,
    applied: Option<&Applied>,
    notes: Vec<String>,
) -> Result<String, String> {
    let path = |name| path(arguments, name);
    let mut lines = applied.map(|it| it.notes.clone()).unwrap_or_default();
    lines.extend(notes);
    if config.get("mount").is_some() && config.get("mount-begin").is_none() {
        lines.push(format!(
            "Most applications report fewer lock errors with this line in {}:\n  mount-begin = \"immediate\"",
            path(CONFIG)
        ));
    }
    let service = Record::read(&arguments.dir)?.and_then(|it| it.application);
    let service = service.filter(|_| super::systemd::is_running());
    lines.push(match (arguments.is_service(), service) {
        (true, Some(application)) => format!(
            "Start the node and the application:\n  systemctl enable --now sqlrep {}",
            application.service
        ),
        (true, None) if applied.is_none_or(|it| it.command.is_none()) => {
            "Start the node:\n  systemctl enable --now sqlrep".to_owned()
        }
        _ => format!("Start the node:\n  sqlrep node --config {}", path(CONFIG)),
    });
    lines.extend(start_command(applied));
    let profile = match arguments.is_service() {
        true => String::new(),
        false => format!(" --profile {}", path(profile::FILE_NAME)),
    };
    lines.push(format!(
        "Connect to https://{} as {ADMIN}, whose password is in {}:\n  sqlrep shell{profile}",
        config.require("http-adv-addr")?,
        path(PASSWORD)
    ));
    if arguments.join.is_empty() {
        let raft = config.require("raft-adv-addr")?;
        lines.extend([
            format!(
                "Copy {} to each further machine, and run there:",
                path(SECRET)
            ),
            format!(
                "  sqlrep init --address NAME --join {raft} --secret {SECRET}{}",
                mount_flags(arguments, config)
            ),
            format!("Keep a copy of {SECRET} away from the cluster: a restore needs it."),
        ]);
    }
    Ok(lines.join("\n") + "\n")
}

/// Returns the flags of a mount without a service, which the secret doesn't carry.
fn mount_flags(arguments: &InitArguments, config: &Config) -> String {
    if config.get("mount").is_none() || config.get("mount-application").is_some() {
        return String::new();
    }
    let flags = [
        ("mount", config.get("mount")),
        ("mount-user", arguments.application.mount_user.as_deref()),
        ("mount-begin", config.get("mount-begin")),
    ];
    let format =
        |(name, value): (&str, Option<&str>)| Some(format!(" --{name} {}", quote_word(value?)));
    flags.into_iter().filter_map(format).collect()
}

/// Returns the text for a configured machine that has been given an application.
pub(super) fn after_addition(
    arguments: &InitArguments,
    applied: &Applied,
    notes: Vec<String>,
) -> String {
    let mut lines = applied.notes.clone();
    lines.extend(notes);
    let enable = |name| format!("Start the application:\n  systemctl enable --now sqlrep {name}");
    let service = applied.record.application.as_ref().map(|it| &it.service);
    lines.extend(start_command(Some(applied)).or(service.map(enable)));
    if service.is_none() {
        lines.push("Repeat this command on each other machine, one at a time.".to_owned());
    } else if arguments.secret.is_none() {
        lines.push(format!(
            "Copy {} to each other machine, and run there, one at a time:\n  \
             sqlrep init --secret {SECRET}",
            path(arguments, SECRET)
        ));
    }
    lines.join("\n") + "\n"
}
