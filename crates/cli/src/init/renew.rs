//! `sqlrep init certificate` and `sqlrep init secret`, which update a configured machine.

use super::arguments::{Place, Renewal};
use super::config::{Config, read_file};
use super::secret::{Backup, ClusterSecret};
use super::{AUTHORITY, PASSWORD, SECRET, files};
use crate::address::Address;
use sqlrep_access::{Acceptor, Credentials, Identity, Users};
use sqlrep_backup::BackupKey;
use sqlrep_env::Env;
use std::path::Path;

/// The keys of the configuration that must be equal on all machines, and that the cluster can't
/// tell a new one. A leader with a shorter retention, for example, would delete restore points.
const SHARED_KEYS: [&str; 11] = [
    "backup-interval",
    "backup-proof-interval",
    "backup-retention",
    "backup-snapshot-interval",
    "key-retention-entries",
    "key-table-bytes",
    "local-time",
    "mode",
    "page-size",
    "profile",
    "setting",
];

pub(super) fn run(renewal: &Renewal) -> Result<String, String> {
    let (Renewal::Certificate { place, .. } | Renewal::Secret(place)) = renewal;
    let Place { dir, secret: file } = place;
    let (config, file) = (Config::read(dir)?, file.clone().unwrap_or(dir.join(SECRET)));
    if !file.is_file() {
        return Err(format!(
            "{} isn't a file; pass the saved {SECRET} in --secret",
            file.display()
        ));
    }
    let mut secret = read_own_secret(&file, dir)?;
    let (before, mut text) = (secret.encode(), String::new());
    match renewal {
        Renewal::Secret(_) => refresh(&mut secret, &config, dir)?,
        Renewal::Certificate { name, days, .. } => {
            secret.names.extend(name.iter().cloned());
            // The operator will save this file, which may be older than a rotation.
            if secret.encode() != before {
                refresh(&mut secret, &config, dir)?;
            }
            text = issue(&secret, &config, dir, *days)?;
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

/// Reads the secret of the cluster that `directory` was set up for.
pub(super) fn read_own_secret(file: &Path, directory: &Path) -> Result<ClusterSecret, String> {
    let secret = ClusterSecret::read(file)?;
    match read_file(directory.join(AUTHORITY))?.contains(secret.authority.certificate.trim()) {
        true => Ok(secret),
        false => Err(format!(
            "{} was set up for another cluster than that of --secret; move its files away first",
            directory.display()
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
fn refresh(secret: &mut ClusterSecret, config: &Config, directory: &Path) -> Result<(), String> {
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
    let administrator = Credentials::from_pair(&format!("{}:{}", super::ADMIN, secret.password));
    if !administrator.is_some_and(|it| runtime.block_on(users.is_in_file(&it))) {
        crate::terminal::note(&format!(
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
        secret.backup = Some(Backup {
            url: config.get("backup").unwrap_or_default().to_owned(),
            key: key.map(read_file).transpose()?.unwrap_or_default(),
        });
    }
    secret.config = config.0.clone();
    secret.config.retain(|key, _| SHARED_KEYS.contains(&key));
    Ok(())
}
