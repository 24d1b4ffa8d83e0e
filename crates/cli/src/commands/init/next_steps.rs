//! What `sqlrep init` tells the operator to do next.

use super::application::Applied;
use super::arguments::InitArguments;
use super::config::{CONFIG, Config};
use super::names::{ADMIN, PASSWORD, SECRET};
use crate::client::profile;
use crate::output::terminal::quote_word;
use crate::services::{Installed, Records};
use crate::systemd;

fn path(arguments: &InitArguments, name: &str) -> String {
    quote_word(&arguments.dir.join(name).to_string_lossy())
}

fn enable<'a>(services: impl Iterator<Item = &'a Installed>) -> String {
    let names = Vec::from_iter(services.map(|it| it.application.service.as_str()));
    format!("systemctl enable --now sqlrep {}", names.join(" "))
}

/// Returns the text for a machine that begins, joins or rebuilds a cluster.
pub(super) fn after_setup(
    arguments: &InitArguments,
    config: &Config,
    applied: &Applied,
) -> Result<String, String> {
    let path = |name| path(arguments, name);
    let mut lines = applied.notes.clone();
    if config.get("mount").is_some() && config.get("mount-begin").is_none() {
        lines.push(format!(
            "Most applications report fewer lock errors with this line in {}:\n  mount-begin = \"immediate\"",
            path(CONFIG)
        ));
    }
    let records = Records::read(&arguments.dir)?;
    let has_units = records.all().next().is_some() && systemd::is_running();
    lines.push(match (arguments.is_service(), has_units) {
        (true, true) => format!(
            "Start the node and the applications:\n  {}",
            enable(records.all())
        ),
        (true, false) if applied.commands.is_empty() => {
            "Start the node:\n  systemctl enable --now sqlrep".to_owned()
        }
        _ => format!("Start the node:\n  sqlrep node --config {}", path(CONFIG)),
    });
    lines.extend(applied.commands.iter().cloned());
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

/// Returns the text for a configured machine. `is_change` says whether the others must follow.
pub(super) fn after_addition(applied: &Applied, is_change: bool) -> String {
    let mut lines = applied.notes.clone();
    lines.extend(applied.commands.iter().cloned());
    if applied.commands.is_empty() && !applied.services.is_empty() {
        let command = enable(applied.services.iter());
        lines.push(format!("Start what isn't running:\n  {command}"));
    }
    if applied.plain.is_some() {
        lines.push("Repeat this command on each other machine, one at a time.".to_owned());
    } else if is_change {
        lines.push(
            "On each other machine, one at a time, stop the service, run this, and start it:\n  \
             sqlrep init"
                .to_owned(),
        );
    } else if applied.services.is_empty() {
        lines.push("The cluster has no services; add one with --service and --mount.".to_owned());
    }
    lines.join("\n") + "\n"
}
