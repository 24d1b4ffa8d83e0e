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
mod configured;
mod destination;
mod directories;
mod files;
mod identities;
mod instruction;
mod names;
mod next_steps;
mod renew;
mod rotate;
mod secret;
mod shared;
mod systemd;

pub(crate) use arguments::InitArguments;

use crate::client::profile;
use crate::commands::node::FirstStart;
use crate::exit::Exit;
use crate::flags::address::Address;
use crate::output::terminal;
use application::{Applied, Cluster, Setup};
use arguments::Renewal;
use config::{CONFIG, Config};
use directories::Directories;
use files::{File, Reader};
use instruction::{first_start, instruct, is_member, vacate};
use names::{ADMIN, AUTHORITY, PASSWORD, SECRET};
use secret::ClusterSecret;
use shared::{choose_application, choose_secret};
use sqlrep_env::Env;
use toml::{Table, Value};

pub(crate) fn run(arguments: &InitArguments) -> Exit {
    terminal::print_result(match &arguments.renewal {
        Some(Renewal::Certificate { name, days, place }) => {
            renew::run(place, Some((&name[..], *days)))
        }
        Some(Renewal::Secret(place)) => renew::run(place, None),
        Some(Renewal::BackupKey { change, place }) => rotate::run(change, place),
        Some(Renewal::MoveOut { dir }) => application::move_out::run(dir),
        None if !arguments.dir.join(CONFIG).exists() => {
            if let Err(error) = arguments.check_for_new_machine() {
                terminal::error(error);
                return Exit::Usage;
            }
            init(arguments)
        }
        None if arguments.is_addition() => configured::add_application(arguments),
        None => configured::resume(arguments),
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
    let needs_instruction = match first {
        _ if keeps_data => false,
        FirstStart::Join(_) => directories.data.join(FirstStart::FILE).exists(),
        _ => true,
    };
    if needs_instruction {
        // A rejection must come before the application's files are changed.
        vacate(&directories.data)?;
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
    if needs_instruction {
        instruct(&directories, &first)?;
    }
    let mut all = all_files(&secret, &config, &addresses.0)?;
    if let Some(applied) = &applied {
        all.insert(0, applied.record.to_file()?);
    }
    files::create_all(&arguments.dir, &all)?;
    if applied.is_some() && arguments.is_service() {
        systemd::reload()?;
    }
    next_steps::after_setup(arguments, &config, applied.as_ref(), notes)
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
