//! A saved profile: the addresses and credentials of a cluster, for all client commands.

use crate::client::node::Target;
use serde::Deserialize;
use sqlrep_access::read_text;
use std::path::{Path, PathBuf};

/// The directory of a node that was set up with the defaults of `sqlrep init`.
pub(crate) const SYSTEM_DIRECTORY: &str = "/etc/sqlrep";

/// The name of the profile that `sqlrep init` writes.
pub(crate) const FILE_NAME: &str = "profile.toml";

const BYTES_MAX: u64 = 1 << 20;

/// The contents of a profile. Its keys are the names of the flags.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub(crate) struct Profile {
    addr: Vec<String>,
    pub(crate) user: Option<String>,
    pub(crate) password_file: Option<PathBuf>,
    pub(crate) ca_cert: Option<PathBuf>,
    pub(crate) client_cert: Option<PathBuf>,
    pub(crate) client_key: Option<PathBuf>,
}

fn user_directory() -> Option<PathBuf> {
    let variable = |name| std::env::var_os(name).filter(|value| !value.is_empty());
    let home = || variable("HOME").map(|home| Path::new(&home).join(".config"));
    let config = variable("XDG_CONFIG_HOME").map(PathBuf::from);
    Some(config.or_else(home)?.join("sqlrep"))
}

impl Profile {
    /// Reads the profile in a file or directory, or the user's profile with that name.
    pub(crate) fn find(name: &Path) -> Result<Self, String> {
        let is_name = name.components().count() == 1 && name.extension().is_none();
        let saved = user_directory().map(|directory| directory.join(name).with_extension("toml"));
        match saved.filter(|saved| is_name && (saved.exists() || !name.exists())) {
            Some(saved) => Self::read(&saved),
            None if name.is_dir() => Self::read(&name.join(FILE_NAME)),
            None => Self::read(name),
        }
    }

    /// Reads the user's default profile, or else the host's if the user may read it.
    pub(crate) fn find_default() -> Result<Self, String> {
        let own = user_directory().map(|directory| directory.join("default.toml"));
        let system = Path::new(SYSTEM_DIRECTORY).join(FILE_NAME);
        match own.filter(|own| own.exists()) {
            Some(own) => Self::read(&own),
            None if std::fs::File::open(&system).is_ok() => Self::read(&system),
            None => Ok(Self::default()),
        }
    }

    fn read(path: &Path) -> Result<Self, String> {
        let text = read_text(path, BYTES_MAX);
        let text = text.map_err(|error| format!("failed to read the profile: {error}"))?;
        // The parser's full message quotes the line, which may contain a password.
        let invalid = |why: &str| format!("invalid profile {}: {why}", path.display());
        let mut profile: Self = toml::from_str(&text).map_err(|error| invalid(error.message()))?;
        if profile.addr.is_empty() {
            return Err(invalid(
                r#"it needs addresses, as in addr = ["https://db1:4001"]"#,
            ));
        }
        let (directory, it) = (path.parent().unwrap_or(path), &mut profile);
        let files = [
            &mut it.password_file,
            &mut it.ca_cert,
            &mut it.client_cert,
            &mut it.client_key,
        ];
        for file in files.into_iter().flatten() {
            *file = directory.join(&*file);
        }
        Ok(profile)
    }

    pub(crate) fn targets(&self) -> Result<Vec<Target>, String> {
        let parse = |text: &String| match text.contains('@') {
            true => Err("a profile's addr must not contain a user or password".to_owned()),
            false => text.parse().map_err(|why| format!("in the profile: {why}")),
        };
        self.addr.iter().map(parse).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_are_relative_to_the_profile_and_mistakes_are_named() {
        let directory = tempfile::tempdir().unwrap();
        let read = |text: &str| {
            std::fs::write(directory.path().join(FILE_NAME), text).unwrap();
            Profile::find(directory.path())
        };
        let text = "\u{feff}addr = ['a:1', 'b:1']\r\nca-cert = 'ca.pem'\r\nclient-key = '/key'";
        let profile = read(text).unwrap();
        assert_eq!(profile.targets().unwrap().len(), 2);
        assert_eq!(profile.ca_cert, Some(directory.path().join("ca.pem")));
        assert_eq!(profile.client_key, Some("/key".into()));
        for (text, fragment) in [
            ("user = 'ann'", "needs addresses"),
            ("password = 'hush'", "unknown field `password`"),
            ("addr = ['a']", "add a port"),
            ("addr = ['ann:hush@a:1']", "must not contain"),
        ] {
            let error = read(text).and_then(|it| it.targets()).unwrap_err();
            assert!(
                error.contains(fragment) && !error.contains("hush"),
                "{error}"
            );
        }
    }
}
