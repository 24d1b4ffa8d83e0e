//! Combines the flags with the cluster's secret, which has what all machines share.

use super::arguments::InitArguments;
use super::files::read_file;
use super::secret::{self, ClusterSecret};
use super::{destination, identities};
use crate::commands::backups::read_key;
use crate::flags::address::Address;
use sqlrep_env::Env;

pub(super) fn choose_secret(
    arguments: &InitArguments,
    http: &Address,
) -> Result<ClusterSecret, String> {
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

pub(super) fn apply_flags(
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
