//! `sqlrep init` on a machine that already has a configuration.

use super::application::{Applied, Cluster, Member, Setup, choose_services, store};
use super::arguments::InitArguments;
use super::config::{CONFIG, Config};
use super::directories::Directories;
use super::files::{absolute, read_file};
use super::instruction::{first_start, instruct, is_member};
use super::names::SECRET;
use super::secret::ClusterSecret;
use super::shared::apply_flags;
use super::{compare, destination, identities, next_steps, node_unit, renew};
use crate::commands::node::FirstStart;
use crate::services::{Application, Catalog, Records};
use crate::systemd;
use std::path::PathBuf;

/// Adds or changes an application, or gives this machine the cluster's current services.
pub(super) fn update_applications(arguments: &InitArguments) -> Result<String, String> {
    let directory = &arguments.dir;
    let mut config = Config::read(directory)?;
    let secret = (arguments.secret.as_ref())
        .map(|file| renew::read_own_secret(file, directory))
        .transpose()?;
    check_keeps_configuration(arguments, &config, secret.as_ref())?;
    let data = PathBuf::from(config.require("data-dir")?);
    let cluster = match FirstStart::read(&data)? {
        _ if is_member(&data)? => Cluster::Running(Box::new(Member::of(directory)?)),
        Some(first) if first.is_new_cluster() => Cluster::New,
        _ => Cluster::Foreign,
    };
    let mut known = secret.map(|it| it.services).unwrap_or_default();
    let own_secret = directory.join(SECRET);
    if own_secret.exists() {
        known.merge(ClusterSecret::read(&own_secret)?.services.entries());
    }
    let unanswered = match &cluster {
        Cluster::Running(member) => member.add_services_to(&mut known),
        _ => None,
    };

    let before = config.0.clone();
    let setup = Setup::check(arguments, known, &mut config, &cluster)?;
    let catalog = setup.catalog.clone();
    let is_change = setup.is_change;
    let mut applied = setup.apply(arguments, &config, &cluster)?;
    applied.notes.extend(unanswered);
    if !applied.seeds.is_empty() {
        // A mount without a service isn't among the seeds of a later command.
        if let Some(FirstStart::MoveIn(earlier)) = FirstStart::read(&data)? {
            applied.seeds.extend(earlier);
        }
        let first = FirstStart::MoveIn(applied.seeds.iter().cloned().collect());
        instruct(&Directories::of(arguments, &config)?, &first)?;
    }
    let has_changed = store::update(directory, &applied, || config.update(directory))?;
    if arguments.is_service() {
        systemd::reload()?;
    }
    applied
        .notes
        .extend(renew::store_services(directory, &catalog)?);
    if has_changed || config.0 != before {
        applied.notes.push(node_unit::restart(directory)?);
    }
    for service in Records::read(directory)?.all() {
        let name = &service.application.service;
        if catalog.find(name).is_some_and(|it| it.is_removed) {
            applied.notes.push(format!(
                "{name} has moved out of the cluster, so run this here too:\n  \
                 sqlrep init move-out --service {name}"
            ));
        }
    }
    Ok(next_steps::after_addition(&applied, is_change))
}

/// Lets a configured machine that has lost its data join or rebuild its cluster.
pub(super) fn resume(arguments: &InitArguments) -> Result<String, String> {
    let config = Config::read(&arguments.dir)?;
    let secret = (arguments.secret.as_ref())
        .map(|file| renew::read_own_secret(file, &arguments.dir))
        .transpose()?;
    let first = first_start(arguments, &config)?;
    let records = Records::read(&arguments.dir)?;
    let mut own = Catalog::default();
    own.merge(records.all().map(|it| &it.application));
    if first.is_new_cluster() || !has_same_mount(arguments, &config, &own)? {
        return Err(configuration_exists(arguments));
    }
    check_keeps_configuration(arguments, &config, secret.as_ref())?;
    if let Some(secret) = secret {
        let is_known = |saved: &&Application| {
            let own = own.find(&saved.service);
            own.is_some_and(|own| own.revision > saved.revision || own.has_same_choices(saved))
        };
        let flags = &arguments.application;
        if let Some(saved) = secret.services.current().find(|it| !is_known(it))
            && !flags.no_service
            && flags.service.is_none()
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
    next_steps::after_setup(arguments, &config, &Applied::default())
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
    own: &Catalog,
) -> Result<bool, String> {
    let flags = &arguments.application;
    if let Some(service) = &flags.service {
        // That fails if the flags differ.
        return Ok(own.find(service).is_some() && choose_services(arguments, own, false).is_ok());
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
