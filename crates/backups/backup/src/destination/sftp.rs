//! The settings of an SFTP destination.

use super::settings::Settings;
use crate::environment::{Variables, expand_home};
use crate::error::{BackupError, settings};
use crate::remote::Login;
use crate::secret::Secret;
use russh::keys::PublicKey;
use std::path::PathBuf;

/// Returns the login, and the path on the server.
pub(super) fn parse(
    given: &mut Settings,
    variables: Variables<'_>,
) -> Result<(Login, String), BackupError> {
    let host = given.require("sftp", "host")?;
    let (host, port) = match host.rsplit_once(':') {
        Some((name, port)) if !name.ends_with(':') && !port.ends_with(']') => {
            let port = port.parse();
            (
                name.to_owned(),
                port.map_err(|_| settings("invalid SFTP port: expected a number up to 65535"))?,
            )
        }
        _ => (host, 22),
    };
    let key = given.take("key-path");
    if key.as_ref().is_some_and(|key| key.contains("PRIVATE KEY")) {
        return Err(settings(
            "key-path must be the path of a key file, not its contents",
        ));
    }
    let login = Login {
        host: host.trim_matches(['[', ']']).to_owned(),
        port,
        user: given.require("sftp", "user")?,
        password: given.take("password").map(Secret::new),
        key: key.map(|path| expand_home(&path, variables)),
        host_key: given
            .take("host-key")
            .as_deref()
            .map(parse_host_key)
            .transpose()?,
        home: variables("HOME").map(PathBuf::from),
        writes_concurrently: given.flag("concurrent-writes")?.unwrap_or(true),
    };
    let path = given.take("path").unwrap_or_default();
    // A URL has no relative paths, so `/~/` stands for the login directory, as it does for curl.
    let path = match path
        .strip_prefix("/~/")
        .unwrap_or(&path)
        .trim_end_matches('/')
    {
        "" => "/",
        path => path,
    };
    Ok((login, path.to_owned()))
}

/// Parses a public key. It may follow a host name, as in the output of `ssh-keyscan`.
fn parse_host_key(text: &str) -> Result<PublicKey, BackupError> {
    let text = text.trim();
    let after_host = text.split_once(' ').map_or(text, |(_, rest)| rest);
    let key = PublicKey::from_openssh(text);
    key.or_else(|error| PublicKey::from_openssh(after_host).map_err(|_| error))
        .map_err(|error| {
            settings(format!(
                "invalid host-key: expected a key such as `ssh-ed25519 AAAA…`: {error}"
            ))
        })
}
