//! `sqlrep init`: sets up a machine that begins, joins or rebuilds a cluster.
//!
//! The result consists of the ordinary files that the flags of `sqlrep node` name. The command
//! contacts no other node: everything that the machines share is in the cluster secret.
//!
//! Invariant: no configuration forms a cluster. Only a [`FirstStart`] does.

mod addresses;
mod arguments;
mod authority;
mod compare;
mod config;
mod destination;
mod directories;
mod files;
mod identities;
mod names;
mod renew;
mod rotate;
mod secret;

pub(crate) use arguments::InitArguments;

use crate::client::profile;
use crate::commands::backups::read_key;
use crate::commands::node::FirstStart;
use crate::exit::Exit;
use crate::flags::address::Address;
use crate::output::terminal;
use arguments::Renewal;
use config::{CONFIG, Config, absolute, read_file};
use directories::Directories;
use files::{File, Reader};
use names::{ADMIN, AUTHORITY, PASSWORD, SECRET};
use secret::ClusterSecret;
use serde_json::json;
use sqlrep_env::Env;
use sqlrep_node::directory::{discard, has_cluster, is_used};
use std::path::Path;
use toml::{Table, Value};

pub(crate) fn run(arguments: &InitArguments) -> Exit {
    terminal::print_result(match &arguments.renewal {
        Some(Renewal::Certificate { name, days, place }) => {
            renew::run(place, Some((&name[..], *days)))
        }
        Some(Renewal::Secret(place)) => renew::run(place, None),
        Some(Renewal::BackupKey { change, place }) => rotate::run(change, place),
        None if arguments.dir.join(CONFIG).exists() => resume(arguments),
        None => init(arguments),
    })
}

/// Sets up a machine that has no configuration.
fn init(arguments: &InitArguments) -> Result<String, String> {
    let addresses = arguments.addresses()?;
    let secret = choose_secret(arguments, &addresses.0)?;
    let config = Config::new(arguments, &secret, &addresses)?;
    let (first, directories) = (
        first_start(arguments, &config)?,
        Directories::of(arguments, &config)?,
    );
    // An existing node may be given TLS and passwords.
    let keeps_data = arguments.restore.is_none() && is_member(&directories.data)?;
    if !keeps_data {
        destination::check(
            &first,
            secret.backup_url(),
            secret.backup_key(),
            arguments.is_service(),
        )?;
    }
    let notes = directories.prepare(arguments.mount_user.as_deref())?;
    // The configuration comes last, so that the command can be repeated after a failure.
    match first {
        _ if keeps_data => {}
        FirstStart::Join(_) if !directories.data.join(FirstStart::FILE).exists() => {}
        _ => instruct(&directories, &first)?,
    }
    files::create_all(&arguments.dir, &all_files(&secret, &config, &addresses.0)?)?;
    next_steps(arguments, &config, notes)
}

/// Lets a configured machine that has lost its data join or rebuild its cluster.
fn resume(arguments: &InitArguments) -> Result<String, String> {
    let config = Config::read(&arguments.dir)?;
    let key = config.get("backup-key").map(read_file).transpose()?;
    let secret = (arguments.secret.as_ref())
        .map(|file| renew::read_own_secret(file, &arguments.dir))
        .transpose()?;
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
        (
            "mount",
            arguments.mount.as_deref().map(absolute).transpose()?,
        ),
        ("mode", arguments.mode()),
        ("mount-begin", arguments.mount_begin.clone()),
        (
            "mount-mode",
            arguments.mount_user.as_ref().map(|_| "0660".to_owned()),
        ),
    ];
    let first = first_start(arguments, &config)?;
    let other_key = arguments.backup_key.as_ref().map(read_file).transpose()?;
    if first == FirstStart::Form
        || given
            .iter()
            .any(|(name, it)| it.is_some() && it.as_deref() != config.get(name))
        || other_key.is_some_and(|other| {
            !key.as_ref()
                .is_some_and(|key| identities::begins_with(key, &other))
        })
        || !arguments
            .name
            .iter()
            .all(|name| secret.as_ref().is_some_and(|it| it.names.contains(name)))
    {
        return Err(format!(
            "{} exists, and sqlrep init replaces no file. With --join or --restore alone, it keeps \
             that configuration. Edit the file to change it. To start anew, move the directory's \
             files away, or choose another --dir",
            arguments.dir.join(CONFIG).display()
        ));
    }
    if let Some(secret) = secret {
        compare::check(&apply_flags(secret, arguments)?, &config, &arguments.dir)?;
    }
    destination::check(&first, None, key.as_deref(), arguments.is_service())?;
    instruct(&Directories::of(arguments, &config)?, &first)?;
    next_steps(arguments, &config, Vec::new())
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

fn next_steps(
    arguments: &InitArguments,
    config: &Config,
    mut lines: Vec<String>,
) -> Result<String, String> {
    let path = |name| terminal::quote_word(&arguments.dir.join(name).to_string_lossy());
    let (start, profile) = match arguments.is_service() {
        true => ("systemctl enable --now sqlrep".to_owned(), String::new()),
        false => (
            format!("sqlrep node --config {}", path(CONFIG)),
            format!(" --profile {}", path(profile::FILE_NAME)),
        ),
    };
    if config.get("mount").is_some() && config.get("mount-begin").is_none() {
        lines.push(format!(
            "Most applications report fewer lock errors with this line in {}:\n  mount-begin = \"immediate\"",
            path(CONFIG)
        ));
    }
    let (http, raft) = (
        config.require("http-adv-addr")?,
        config.require("raft-adv-addr")?,
    );
    lines.extend([
        format!("Start the node:\n  {start}"),
        format!(
            "Connect to https://{http} as {ADMIN}, whose password is in {}:",
            path(PASSWORD)
        ),
        format!("  sqlrep shell{profile}"),
    ]);
    if arguments.join.is_empty() {
        lines.extend([
            format!(
                "Copy {} to each further machine, and run there:",
                path(SECRET)
            ),
            format!("  sqlrep init --address NAME --join {raft} --secret {SECRET}"),
            format!("Keep a copy of {SECRET} away from the cluster: a restore needs it."),
        ]);
    }
    Ok(lines.join("\n") + "\n")
}
