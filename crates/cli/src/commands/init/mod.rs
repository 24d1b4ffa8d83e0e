//! `sqlrep init`: sets up a machine that begins, joins or rebuilds a cluster.
//!
//! The result consists of the ordinary files that the flags of `sqlrep node` name. Everything
//! that the machines share is in the cluster secret, so a new machine needs no other node. It only
//! asks one whether the services have changed since that secret was saved.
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
mod joined;
mod names;
mod next_steps;
mod node_unit;
mod renew;
mod rotate;
mod secret;
mod shared;
mod unit_files;

pub(crate) use arguments::InitArguments;

use crate::client::profile;
use crate::commands::node::FirstStart;
use crate::exit::Exit;
use crate::flags::address::Address;
use crate::output::terminal;
use crate::systemd;
use application::{Cluster, Setup, store};
use arguments::Renewal;
use config::{CONFIG, Config};
use directories::Directories;
use files::{File, Reader};
use instruction::{first_start, instruct, is_member, vacate};
use names::{AUTHORITY, PASSWORD, SECRET};
use secret::ClusterSecret;
use shared::choose_secret;
use sqlrep_env::Env;

pub(crate) fn run(arguments: &InitArguments) -> Exit {
    terminal::print_result(match &arguments.renewal {
        Some(Renewal::Certificate { name, days, place }) => {
            renew::run(place, Some((&name[..], *days)))
        }
        Some(Renewal::Secret(place)) => renew::run(place, None),
        Some(Renewal::BackupKey { change, place }) => rotate::run(change, place),
        Some(Renewal::MoveOut { service, dir }) => {
            application::move_out::run(dir, service.as_deref())
        }
        None if !arguments.dir.join(CONFIG).exists() => {
            if let Err(error) = arguments.check_for_new_machine() {
                terminal::error(error);
                return Exit::Usage;
            }
            init(arguments)
        }
        None if arguments.is_addition() => configured::update_applications(arguments),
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
    let mut known = secret.services.clone();
    let unanswered = match &first {
        _ if arguments.application.no_service => None,
        FirstStart::Restore(url) => {
            let key = secret.backup_key();
            destination::add_services(url, key, arguments.is_service(), &mut known)?
        }
        _ if arguments.join.is_empty() => None,
        _ => joined::add_services(&arguments.join, &secret, &mut known)?,
    };
    let setup = Setup::check(arguments, known, &mut config, &cluster)?;
    let data = Directories::of(arguments, &config)?.data;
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
        FirstStart::Join(_) => data.join(FirstStart::FILE).exists(),
        _ => true,
    };
    if needs_instruction {
        // A rejection must come before the application's files are changed.
        vacate(&data)?;
    }
    secret.services.clone_from(&setup.catalog);
    let mut applied = setup.apply(arguments, &config, &cluster)?;
    applied.notes.extend(unanswered);
    if !applied.seeds.is_empty() {
        first = FirstStart::MoveIn(applied.seeds.iter().cloned().collect());
    }
    // The configuration comes last, so that the command can be repeated after a failure.
    if needs_instruction {
        instruct(&Directories::of(arguments, &config)?, &first)?;
    }
    let mut all = store::new_files(&applied)?;
    all.extend(all_files(&secret, &config, &addresses.0)?);
    files::create_all(&arguments.dir, &all)?;
    if arguments.is_service() {
        systemd::reload()?;
    }
    next_steps::after_setup(arguments, &config, &applied)
}

fn all_files(secret: &ClusterSecret, config: &Config, http: &Address) -> Result<Vec<File>, String> {
    let (mut names, key) = (secret.names.clone(), authority::generate_key()?);
    names.insert(http.host().to_owned());
    let certificate = secret
        .authority
        .issue(&names, &key, authority::NODE_DAYS, &Env::real())?;
    let profile = joined::client_profile(vec![format!("https://{http}"), secret.first.clone()]);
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
