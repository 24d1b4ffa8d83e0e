//! `sqlrep init`: sets up a machine that begins, joins or rebuilds a cluster.
//!
//! The result consists of the ordinary files that the flags of `sqlrep node` name. A new machine
//! contacts no other node: everything that the machines share is in the cluster secret.
//!
//! Invariant: no configuration forms a cluster. Only a [`FirstStart`] does.

mod addresses;
mod application;
mod arguments;
mod authority;
mod compare;
mod config;
mod destination;
mod directories;
mod files;
mod identities;
mod names;
mod next_steps;
mod renew;
mod rotate;
mod secret;
mod systemd;

pub(crate) use arguments::InitArguments;

use crate::client::profile;
use crate::commands::backups::read_key;
use crate::commands::node::FirstStart;
use crate::exit::Exit;
use crate::flags::address::Address;
use crate::output::terminal;
use application::{Application, Applied, Cluster, Member, Record, Setup};
use arguments::Renewal;
use config::{CONFIG, Config};
use directories::Directories;
use files::{File, Reader, absolute, read_file};
use names::{ADMIN, AUTHORITY, PASSWORD, SECRET};
use secret::ClusterSecret;
use serde_json::json;
use sqlrep_env::Env;
use sqlrep_node::directory::{discard, has_cluster, is_used};
use std::path::{Path, PathBuf};
use toml::{Table, Value};

pub(crate) fn run(arguments: &InitArguments) -> Exit {
    terminal::print_result(match &arguments.renewal {
        Some(Renewal::Certificate { name, days, place }) => {
            renew::run(place, Some((&name[..], *days)))
        }
        Some(Renewal::Secret(place)) => renew::run(place, None),
        Some(Renewal::BackupKey { change, place }) => rotate::run(change, place),
        Some(Renewal::MoveOut { dir }) => application::move_out::run(dir),
        None if !arguments.dir.join(CONFIG).exists() => init(arguments),
        None if arguments.is_addition() => add_application(arguments),
        None => resume(arguments),
    })
}

/// Sets up a machine that has no configuration.
fn init(arguments: &InitArguments) -> Result<String, String> {
    let addresses = arguments.addresses()?;
    let mut secret = choose_secret(arguments, &addresses.0)?;
    let mut config = Config::new(arguments, &secret, &addresses)?;
    let mut first = first_start(arguments, &config)?;
    // An existing node may be given TLS and passwords.
    let keeps_data =
        arguments.restore.is_none() && is_member(config.require("data-dir")?.as_ref())?;
    let cluster = match first.is_new_cluster() && !keeps_data {
        true => Cluster::New,
        false => Cluster::Foreign,
    };
    let application = choose_application(arguments, &secret)?;
    let setup = Setup::check(arguments, application, &mut config, &cluster)?;
    let directories = Directories::of(arguments, &config)?;
    if !keeps_data {
        destination::check(
            &first,
            secret.backup_url(),
            secret.backup_key(),
            arguments.is_service(),
        )?;
    }
    let mut applied = setup
        .map(|it| it.apply(&directories, &cluster))
        .transpose()?;
    let notes = directories.prepare()?;
    if let Some(Applied { record, seeds, .. }) = &mut applied {
        if !seeds.is_empty() {
            first = FirstStart::MoveIn(std::mem::take(seeds));
        }
        if record.application.is_some() {
            secret.application.clone_from(&record.application);
        }
    }
    // The configuration comes last, so that the command can be repeated after a failure.
    match first {
        _ if keeps_data => {}
        FirstStart::Join(_) if !directories.data.join(FirstStart::FILE).exists() => {}
        _ => instruct(&directories, &first)?,
    }
    let mut all = all_files(&secret, &config, &addresses.0)?;
    if let Some(applied) = &applied {
        all.insert(0, applied.record.to_file()?);
    }
    files::create_all(&arguments.dir, &all)?;
    reload_units(arguments, applied.as_ref())?;
    next_steps::after_setup(arguments, &config, applied.as_ref(), notes)
}

/// Returns the service that this machine runs, which the flags or the secret describe.
fn choose_application(
    arguments: &InitArguments,
    secret: &ClusterSecret,
) -> Result<Option<Application>, String> {
    let flags = &arguments.application;
    let given = Application::from_flags(flags)?;
    let Some(saved) = secret.application.as_ref().filter(|_| !flags.no_service) else {
        return Ok(given);
    };
    if flags.mount.is_empty() || given.is_some_and(|given| given.has_same_flags(saved)) {
        return Ok(Some(saved.clone()));
    }
    Err(format!(
        "--secret sets up the service {} in another way than these flags; omit --service, --mount \
         and their options",
        saved.service
    ))
}

fn reload_units(arguments: &InitArguments, applied: Option<&Applied>) -> Result<(), String> {
    if applied.is_some() && arguments.is_service() && systemd::is_running() {
        systemd::control(&["daemon-reload"])?;
    }
    Ok(())
}

/// Adds an application to a configured machine, or sets its service up again.
fn add_application(arguments: &InitArguments) -> Result<String, String> {
    let directory = &arguments.dir;
    let mut config = Config::read(directory)?;
    check_keeps_configuration(arguments, &config, None)?;
    let mut application = Application::from_flags(&arguments.application)?;
    let former = Record::read(directory)?;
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
    reload_units(arguments, Some(&applied))?;
    if applied.record.application.is_some() {
        let application = applied.record.application.as_ref();
        notes.extend(renew::store_application(directory, application)?);
    }
    Ok(next_steps::after_addition(
        arguments,
        &applied,
        config.0 != before,
        notes,
    ))
}

/// Lets a configured machine that has lost its data join or rebuild its cluster.
fn resume(arguments: &InitArguments) -> Result<String, String> {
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
                 with its --service flags first, or add --no-service to leave it as it is",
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
         change. To start anew, move the directory's files away, or choose another --dir",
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

fn choose_secret(arguments: &InitArguments, http: &Address) -> Result<ClusterSecret, String> {
    let secret = match &arguments.secret {
        Some(file) => ClusterSecret::read(file)?,
        None if !arguments.join.is_empty() => return Err("--join needs --secret".to_owned()),
        None if arguments.restore.is_some()
            && (arguments.backup.is_none() || arguments.backup_key.is_none()) =>
        {
            return Err("--restore needs --secret, or else --backup and --backup-key".to_owned());
        }
        None => ClusterSecret::generate(&Env::real(), format!("https://{http}"))?,
    };
    apply_flags(secret, arguments)
}

fn apply_flags(
    mut secret: ClusterSecret,
    arguments: &InitArguments,
) -> Result<ClusterSecret, String> {
    let saved_keys = secret.backup_key().unwrap_or_default().to_owned();
    secret.names.extend(arguments.name.iter().cloned());
    if let Some(mode) = arguments.mode() {
        secret.config.insert("mode".to_owned(), mode.into());
    }
    if let Some(url) = &arguments.backup {
        let backup = secret.backup.get_or_insert_with(|| secret::Backup {
            url: String::new(),
            key: sqlrep_backup::generate_age_key(),
        });
        backup.url = destination::normalize("--backup", url)?;
    }
    if let Some(file) = &arguments.backup_key {
        read_key(Some(file)).map_err(|error| error.to_string())?;
        secret
            .backup
            .as_mut()
            .ok_or("--backup-key needs --backup")?
            .key = identities::merge(&read_file(file)?, &saved_keys);
    }
    Ok(secret)
}

fn first_start(arguments: &InitArguments, config: &Config) -> Result<FirstStart, String> {
    Ok(match arguments.restore.as_deref() {
        Some("") => {
            let url = config
                .get("backup")
                .ok_or("the cluster's backup is unknown; add --backup")?;
            FirstStart::Restore(url.to_owned())
        }
        Some(url) => FirstStart::Restore(destination::normalize("--restore", url)?),
        None if arguments.join.is_empty() => FirstStart::Form,
        None => FirstStart::Join(arguments.others(config.require("raft-adv-addr")?)?),
    })
}

fn is_member(data: &Path) -> Result<bool, String> {
    Ok(is_used(data) && has_cluster(data).map_err(|error| error.to_string())?)
}

/// Stores the instruction in a data directory that belongs to no cluster.
fn instruct(directories: &Directories, first: &FirstStart) -> Result<(), String> {
    let data = &directories.data;
    if is_member(data)? {
        return Err(format!(
            "{} has the data of a node; start that node, or move the data away first",
            data.display()
        ));
    }
    // A node that has only waited for its cluster has already chosen its fixed settings.
    if is_used(data) {
        discard(data).map_err(|error| format!("{error}; stop the node first"))?;
    }
    directories.create(data)?;
    files::replace(&data.join(FirstStart::FILE), &json!(first).to_string())
}

fn client_profile(own: String, first: &str) -> Table {
    let mut addresses = vec![own, first.to_owned()];
    addresses.dedup();
    let entries: [(&str, Value); 4] = [
        ("addr", addresses.into()),
        ("user", ADMIN.into()),
        ("password-file", PASSWORD.into()),
        ("ca-cert", AUTHORITY.into()),
    ];
    entries
        .map(|(key, value)| (key.to_owned(), value))
        .into_iter()
        .collect()
}

fn all_files(secret: &ClusterSecret, config: &Config, http: &Address) -> Result<Vec<File>, String> {
    let (mut names, key) = (secret.names.clone(), authority::generate_key()?);
    names.insert(http.host().to_owned());
    let certificate = secret
        .authority
        .issue(&names, &key, authority::NODE_DAYS, &Env::real())?;
    let profile = client_profile(format!("https://{http}"), &secret.first);
    let file = |name, reader, text| File { name, reader, text };
    let mut all = vec![
        file(SECRET, Reader::Operator, secret.encode()),
        file(PASSWORD, Reader::Operator, secret.password.clone()),
        file(profile::FILE_NAME, Reader::Operator, profile.to_string()),
        file(
            AUTHORITY,
            Reader::Anyone,
            secret.authority.certificate.clone(),
        ),
        file("cert.pem", Reader::Node, certificate),
        file("key.pem", Reader::Node, key),
        file("node-secret", Reader::Node, secret.node_secret.clone()),
        file("users.json", Reader::Node, secret.users_file()),
    ];
    all.extend(
        secret
            .backup_key()
            .map(|key| file("backup-key", Reader::Node, key.to_owned())),
    );
    all.push(file(CONFIG, Reader::Node, config.0.to_string()));
    Ok(all)
}
