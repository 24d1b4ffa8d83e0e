//! `sqlrep init certificate` and `sqlrep init secret`, which update a configured machine.

use super::arguments::Place;
use super::config::Config;
use super::files::read_file;
use super::names::{ADMIN, AUTHORITY, PASSWORD, SECRET};
use super::secret::{Backup, ClusterSecret};
use super::{files, identities};
use crate::flags::address::Address;
use crate::services::{Catalog, Records};
use sqlrep_access::{Acceptor, Credentials, Identity, Users};
use sqlrep_backup::BackupKey;
use sqlrep_env::Env;
use std::path::Path;

/// The keys of the configuration that must be equal on all machines, and that the cluster can't
/// tell a new one.
pub(super) const SHARED_KEYS: [&str; 10] = [
    "backup-interval",
    "backup-proof-interval",
    "backup-snapshot-interval",
    "key-retention-entries",
    "key-table-bytes",
    "local-time",
    "mode",
    "page-size",
    "profile",
    "setting",
];

/// Refreshes the secret, or issues a `certificate` with further names and a lifetime in days.
pub(super) fn run(place: &Place, certificate: Option<(&[String], u32)>) -> Result<String, String> {
    let (dir, file) = (&place.dir, place.secret_file());
    let (config, mut secret) = (Config::read(dir)?, read_saved_secret(place)?);
    let (before, mut text) = (secret.encode(), String::new());
    match certificate {
        None => refresh(&mut secret, &config, dir)?,
        Some((name, days)) => {
            secret.names.extend(name.iter().cloned());
            // The operator will save this file, which may be older than a rotation.
            if secret.encode() != before {
                refresh(&mut secret, &config, dir)?;
            }
            text = issue(&secret, &config, dir, days)?;
        }
    }
    if secret.encode() == before {
        return Ok(format!("{text}{} is unchanged.\n", file.display()));
    }
    files::replace(&file, &secret.encode())?;
    Ok(format!(
        "{text}Updated {}. Replace your saved copy with it.\n",
        file.display()
    ))
}

/// Puts the services into the machine's own secret, if it has one. Returns what the operator has to
/// do about that.
pub(super) fn store_services(
    directory: &Path,
    services: &Catalog,
) -> Result<Option<String>, String> {
    let file = directory.join(SECRET);
    if !file.exists() {
        return Ok(services.current().next().map(|_| {
            format!("Add the services to your saved {SECRET}:\n  sqlrep init secret --secret FILE")
        }));
    }
    let mut secret = ClusterSecret::read(&file)?;
    let before = secret.services.clone();
    secret.services.merge(services.entries());
    if secret.services == before {
        return Ok(None);
    }
    files::replace(&file, &secret.encode())?;
    Ok(Some(format!(
        "Updated {}. Replace your saved copy with it.",
        file.display()
    )))
}

/// Reads the secret that a command updates.
pub(super) fn read_saved_secret(place: &Place) -> Result<ClusterSecret, String> {
    let file = place.secret_file();
    if !file.is_file() {
        return Err(format!(
            "{} isn't a file; pass the saved {SECRET} in --secret",
            file.display()
        ));
    }
    read_own_secret(&file, &place.dir)
}

/// Reads the secret of the cluster that `directory` was set up for.
pub(super) fn read_own_secret(file: &Path, directory: &Path) -> Result<ClusterSecret, String> {
    let secret = ClusterSecret::read(file)?;
    match read_file(directory.join(AUTHORITY))?.contains(secret.authority.certificate.trim()) {
        true => Ok(secret),
        false => Err(format!(
            "{} was set up for another cluster than that of {}: {AUTHORITY} differs. Use this \
             cluster's secret, or move the directory's files away first",
            directory.display(),
            file.display()
        )),
    }
}

/// The key stays, so that no crash can leave a certificate with the wrong one.
fn issue(
    secret: &ClusterSecret,
    config: &Config,
    directory: &Path,
    days: u32,
) -> Result<String, String> {
    let (file, configured) = (directory.join("cert.pem"), config.require("http-cert")?);
    if read_file(&file)? != read_file(configured)? {
        return Err(format!(
            "the node uses {configured}, which sqlrep init didn't issue"
        ));
    }
    let mut names = secret.names.clone();
    names.insert(
        config
            .require("http-adv-addr")?
            .parse::<Address>()?
            .host()
            .to_owned(),
    );
    let key = read_file(config.require("http-key")?)?;
    files::replace(
        &file,
        &secret.authority.issue(&names, &key, days, &Env::real())?,
    )?;
    Ok(format!(
        "Issued {} for {}.\n",
        file.display(),
        Vec::from_iter(names).join(", ")
    ))
}

/// Validates each file, because a damaged secret would show only after the cluster is lost.
pub(super) fn refresh(
    secret: &mut ClusterSecret,
    config: &Config,
    directory: &Path,
) -> Result<(), String> {
    let (nodes, users) = (config.require("node-secret")?, config.require("auth")?);
    Acceptor::new(Identity::Secret(nodes.into()), None).map_err(|error| error.to_string())?;
    (secret.node_secret, secret.users) = (read_file(nodes)?, Some(read_file(users)?));
    let password = directory.join(PASSWORD);
    if password.exists() {
        read_file(&password)?
            .trim_end_matches(['\r', '\n'])
            .clone_into(&mut secret.password);
    }
    let users =
        Users::read(Path::new(users), &*Env::real().entropy).map_err(|error| error.to_string())?;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .build()
        .map_err(|error| error.to_string())?;
    let administrator = Credentials::from_pair(&format!("{}:{}", ADMIN, secret.password));
    if !administrator.is_some_and(|it| runtime.block_on(users.is_in_file(&it))) {
        crate::output::terminal::note(&format!(
            "warning: the users file doesn't accept {}\n",
            password.display()
        ));
    }
    let key = config.get("backup-key");
    if let Some(key) = key {
        BackupKey::read(Path::new(key)).map_err(|error| error.to_string())?;
    }
    // Without either, the secret keeps the way to the last backup.
    if key.or(config.get("backup")).is_some() {
        let keys = match (key, secret.backup_key()) {
            // This machine may have missed a rotation, and the secret may be a key's last copy.
            (Some(key), saved) => identities::combine(&read_file(key)?, saved.unwrap_or_default()),
            (None, None) => String::new(),
            // With the key, a new machine would reject the backup, which isn't encrypted.
            (None, Some(saved)) => {
                keep_unused_keys(saved, directory)?;
                String::new()
            }
        };
        secret.backup = Some(Backup {
            url: config.get("backup").unwrap_or_default().to_owned(),
            key: keys,
        });
    }
    // A machine that runs only a node leaves the others' services in the secret.
    let records = Records::read(directory)?;
    (secret.services).merge(records.all().map(|it| &it.application));
    secret.config = config.0.clone();
    secret.config.retain(|key, _| SHARED_KEYS.contains(&key));
    Ok(())
}

/// Leaves keys that the configuration no longer names in the file that `sqlrep init` gave them.
fn keep_unused_keys(keys: &str, directory: &Path) -> Result<(), String> {
    let file = directory.join("backup-key");
    let own = file.exists().then(|| read_file(&file)).transpose()?;
    files::replace(&file, &identities::merge(&own.unwrap_or_default(), keys))?;
    crate::output::terminal::note(&format!(
        "warning: the configuration has no backup-key, so {SECRET} no longer has one; save {} for \
         the earlier backups\n",
        file.display()
    ));
    Ok(())
}
