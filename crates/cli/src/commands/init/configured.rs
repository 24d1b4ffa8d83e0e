//! `sqlrep init` on a machine that already has a configuration.

use super::application::{self, Application, Cluster, Member, Record, Setup};
use super::arguments::InitArguments;
use super::config::{CONFIG, Config};
use super::directories::Directories;
use super::files::{absolute, read_file};
use super::instruction::{first_start, instruct, is_member};
use super::secret::ClusterSecret;
use super::shared::{apply_flags, choose_application};
use super::{compare, destination, identities, next_steps, renew, systemd};
use crate::commands::node::FirstStart;
use std::path::PathBuf;

/// Adds an application to a configured machine, or sets its service up again.
pub(super) fn add_application(arguments: &InitArguments) -> Result<String, String> {
    let directory = &arguments.dir;
    let mut config = Config::read(directory)?;
    let secret = (arguments.secret.as_ref())
        .map(|file| renew::read_own_secret(file, directory))
        .transpose()?;
    check_keeps_configuration(arguments, &config, secret.as_ref())?;
    let former = Record::read(directory)?;
    let flags = &arguments.application;
    let mut application = match (
        &secret,
        former.as_ref().and_then(|it| it.application.as_ref()),
    ) {
        (Some(secret), _) => choose_application(arguments, secret)?,
        (None, Some(former)) => Application::from_flags(&flags.or(&former.to_flags()))?,
        (None, None) => Application::from_flags(flags)?,
    };
    if application.is_none() && flags.mount.is_empty() {
        return Err(
            "--secret has no service to add; give --join or --restore, or --service".into(),
        );
    }
    application::check_addition(application.as_mut(), former.as_ref(), &config)?;
    let data = PathBuf::from(config.require("data-dir")?);
    let cluster = match FirstStart::read(&data)? {
        _ if is_member(&data)? => Cluster::Running(Box::new(Member::of(directory)?)),
        Some(first) if first.is_new_cluster() => Cluster::New,
        _ => Cluster::Foreign,
    };
    let before = config.0.clone();
    let setup = Setup::check(arguments, application, &mut config, &cluster)?;
    let directories = Directories::of(arguments, &config)?;
    let mut applied = setup
        .ok_or("--mount is missing")?
        .apply(&directories, &cluster)?;
    let mut notes = directories.prepare()?;
    if !applied.seeds.is_empty() {
        instruct(&directories, &FirstStart::MoveIn(applied.seeds.clone()))?;
    }
    if let Some(former) = former {
        applied.record.keep_former_files(former);
    }
    applied.record.write(directory)?;
    config.update(directory)?;
    if arguments.is_service() {
        systemd::reload()?;
    }
    if applied.record.application.is_some() {
        let application = applied.record.application.as_ref();
        notes.extend(renew::store_application(directory, application)?);
    }
    if config.0 != before {
        notes.push(systemd::restart_node(arguments.is_service())?);
    }
    Ok(next_steps::after_addition(arguments, &applied, notes))
}

/// Lets a configured machine that has lost its data join or rebuild its cluster.
pub(super) fn resume(arguments: &InitArguments) -> Result<String, String> {
    let config = Config::read(&arguments.dir)?;
    let secret = (arguments.secret.as_ref())
        .map(|file| renew::read_own_secret(file, &arguments.dir))
        .transpose()?;
    let first = first_start(arguments, &config)?;
    let own = Record::read(&arguments.dir)?.and_then(|it| it.application);
    if first.is_new_cluster() || !has_same_mount(arguments, &config, own.as_ref())? {
        return Err(configuration_exists(arguments));
    }
    check_keeps_configuration(arguments, &config, secret.as_ref())?;
    if let Some(secret) = secret {
        if let Some(saved) = &secret.application
            && !arguments.application.no_service
            && !own.as_ref().is_some_and(|own| own.has_same_flags(saved))
        {
            return Err(format!(
                "--secret sets up the service {} in another way than {} does; run sqlrep init \
                 with only --secret to add it, or add --no-service to leave the machine as it is",
                saved.service,
                arguments.dir.display()
            ));
        }
        compare::check(&apply_flags(secret, arguments)?, &config, &arguments.dir)?;
    }
    let key = config.get("backup-key").map(read_file).transpose()?;
    destination::check(&first, None, key.as_deref(), arguments.is_service())?;
    instruct(&Directories::of(arguments, &config)?, &first)?;
    next_steps::after_setup(arguments, &config, None, Vec::new())
}

fn configuration_exists(arguments: &InitArguments) -> String {
    format!(
        "{} exists, and sqlrep init replaces no file. With --join or --restore alone, it keeps \
         that configuration, and with --mount it adds an application. Edit the file for any other \
         change, and then run sqlrep init secret, so that new machines get it too. To start anew, \
         move the directory's files away, or choose another --dir",
        arguments.dir.join(CONFIG).display()
    )
}

fn agrees(config: &Config, given: &[(&str, Option<String>)]) -> bool {
    (given.iter()).all(|(key, value)| value.is_none() || value.as_deref() == config.get(key))
}

/// Returns whether the flags for an application, if there are any, describe the configured one.
fn has_same_mount(
    arguments: &InitArguments,
    config: &Config,
    own: Option<&Application>,
) -> Result<bool, String> {
    let flags = &arguments.application;
    if let Some(given) = Application::from_flags(flags)? {
        return Ok(own.is_some_and(|own| own.has_same_flags(&given)));
    }
    let mount = flags.mount.first().map(|it| absolute(it)).transpose()?;
    let mode = flags.mount_user.as_ref().map(|_| "0660".to_owned());
    let given = [
        ("mount", mount),
        ("mount-begin", flags.mount_begin.clone()),
        ("mount-mode", mode),
    ];
    Ok(agrees(config, &given))
}

/// Fails if a flag for the node differs from its configuration.
fn check_keeps_configuration(
    arguments: &InitArguments,
    config: &Config,
    secret: Option<&ClusterSecret>,
) -> Result<(), String> {
    let given = [
        (
            "http-adv-addr",
            arguments.address.as_ref().map(ToString::to_string),
        ),
        (
            "raft-adv-addr",
            arguments.raft_addr.as_ref().map(ToString::to_string),
        ),
        (
            "backup",
            (arguments.backup.as_ref())
                .map(|it| destination::normalize("--backup", it))
                .transpose()?,
        ),
        (
            "data-dir",
            arguments.data_dir.as_deref().map(absolute).transpose()?,
        ),
        ("mode", arguments.mode()),
        ("backup-retention", arguments.backup_retention()),
    ];
    let key = config.get("backup-key").map(read_file).transpose()?;
    let other_key = arguments.backup_key.as_ref().map(read_file).transpose()?;
    let has_key =
        other_key.is_none_or(|other| key.is_some_and(|key| identities::begins_with(&key, &other)));
    let is_named = |name| secret.is_some_and(|it| it.names.contains(name));
    match agrees(config, &given) && has_key && arguments.name.iter().all(is_named) {
        true => Ok(()),
        false => Err(configuration_exists(arguments)),
    }
}
