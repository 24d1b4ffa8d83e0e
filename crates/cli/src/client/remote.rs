//! The flags that select a node and authenticate to it, shared by all client commands.

use crate::client::node::{Client, ClientAuth, Target};
use crate::client::password;
use crate::client::profile::Profile;
use crate::exit::Exit;
use crate::output::terminal;
use clap::Args;
use sqlrep_access::{Connector, Credentials, Identity, Trust, read_text};
use std::path::PathBuf;
use std::sync::Arc;

const HEADING: &str = "Connection";

const DEFAULT_TARGET: &str = "http://127.0.0.1:4001";

/// The environment variable that holds the password.
const PASSWORD: &str = "SQLREP_PASSWORD";

/// Maximum size of a password file. A larger file must have been given by mistake.
const PASSWORD_BYTES_MAX: u64 = 1 << 20;

/// The address of a node, with the TLS settings and credentials for connecting to it.
#[derive(Args, Clone, Debug, Default)]
pub(crate) struct NodeAddress {
    /// URL of the node's HTTP API, with http:// or https://. Of several URLs, separated by commas,
    /// the first that works is used. Default: those of the profile, or http://127.0.0.1:4001
    #[arg(
        long = "addr",
        env = "SQLREP_ADDR",
        value_name = "URL",
        value_delimiter = ',', help_heading = HEADING)]
    targets: Vec<Target>,

    /// Saved addresses and credentials: a file, a directory of sqlrep init, or NAME for
    /// ~/.config/sqlrep/NAME.toml. Default: without --addr, the profile named default, or else the
    /// one in /etc/sqlrep
    #[arg(long, env = "SQLREP_CLIENT_PROFILE", value_name = "NAME", help_heading = HEADING)]
    profile: Option<PathBuf>,

    /// User name. The password is read from --password-file or SQLREP_PASSWORD, or is prompted for.
    /// Default: no authentication
    #[arg(long, env = "SQLREP_USER", value_name = "NAME", help_heading = HEADING)]
    pub(crate) user: Option<String>,

    /// File that contains the user's password
    #[arg(long, env = "SQLREP_PASSWORD_FILE", value_name = "FILE", help_heading = HEADING)]
    pub(crate) password_file: Option<PathBuf>,

    /// CA certificates with which the node's certificate is verified. Default: the system's CAs
    #[arg(long, env = "SQLREP_CA_CERT", value_name = "FILE", help_heading = HEADING)]
    pub(crate) ca_cert: Option<PathBuf>,

    /// Don't verify the node's certificate. An attacker on the network can then read and modify all
    /// traffic
    #[arg(long, help_heading = HEADING)]
    pub(crate) insecure: bool,

    /// Client certificate, for a node that requires mutual TLS
    #[arg(
        long,
        env = "SQLREP_CLIENT_CERT",
        value_name = "FILE",
        requires = "client_key", help_heading = HEADING)]
    pub(crate) client_cert: Option<PathBuf>,

    /// Private key for --client-cert
    #[arg(
        long,
        env = "SQLREP_CLIENT_KEY",
        value_name = "FILE",
        requires = "client_cert", help_heading = HEADING)]
    pub(crate) client_key: Option<PathBuf>,
}

impl NodeAddress {
    /// Returns a client with the profile in the file `path`, whatever the environment selects.
    pub(crate) fn client_of_profile(path: PathBuf) -> Result<Client, String> {
        let address = Self {
            profile: Some(path),
            ..Self::default()
        };
        address.with_profile()?.connect()
    }

    /// Returns a client for the node. On failure, prints the error and returns the exit code.
    pub(crate) fn client(&self) -> Result<Client, Exit> {
        let client = self.clone().with_profile().and_then(|it| it.connect());
        client.map_err(|why| {
            terminal::error(why);
            Exit::Usage
        })
    }

    /// Returns the flags that were given, as words of another command that connects in the same
    /// way. It must not get an --addr that this one lacks, which would disable the default profile.
    pub(crate) fn flags(&self) -> Vec<String> {
        let path = |path: &Option<PathBuf>| path.as_ref().map(|it| it.display().to_string());
        let targets = Vec::from_iter(self.targets.iter().map(Target::to_string)).join(",");
        let values = [
            ("addr", Some(targets).filter(|it| !it.is_empty())),
            ("profile", path(&self.profile)),
            ("user", self.user.clone()),
            ("password-file", path(&self.password_file)),
            ("ca-cert", path(&self.ca_cert)),
            ("client-cert", path(&self.client_cert)),
            ("client-key", path(&self.client_key)),
        ];
        let flag = |(name, value): (_, Option<String>)| {
            Some(format!("--{name}={}", terminal::quote_word(&value?)))
        };
        let insecure = self.insecure.then(|| "--insecure".to_owned());
        values
            .into_iter()
            .filter_map(flag)
            .chain(insecure)
            .collect()
    }

    /// Takes what the flags omit from the profile. A default profile applies only without --addr,
    /// so that its password never reaches another server.
    fn with_profile(mut self) -> Result<Self, String> {
        let profile = match &self.profile {
            Some(name) => Profile::find(name)?,
            None if self.targets.is_empty() => Profile::find_default()?,
            None => return Ok(self),
        };
        if self.targets.is_empty() {
            self.targets = profile.targets()?;
        }
        if self.user.is_none() || self.user == profile.user {
            let saved = profile.password_file;
            let saved = saved.filter(|_| std::env::var_os(PASSWORD).is_none());
            (self.user, self.password_file) = (profile.user, self.password_file.or(saved));
        }
        if self.client_cert.is_none() {
            (self.client_cert, self.client_key) = (profile.client_cert, profile.client_key);
        }
        self.ca_cert = self.ca_cert.or(profile.ca_cert);
        Ok(self)
    }

    fn connect(&self) -> Result<Client, String> {
        let default = DEFAULT_TARGET.parse()?;
        let (first, others) = self.targets.split_first().unwrap_or((&default, &[]));
        if (others.iter()).any(|other| other.is_encrypted() != first.is_encrypted()) {
            return Err("the addresses must all begin with https://, or none of them".to_owned());
        }
        Ok(Client::with_auth(first.clone(), self.auth(first)?).with_alternatives(others))
    }

    fn auth(&self, target: &Target) -> Result<ClientAuth, String> {
        let certificates = match target.is_encrypted() {
            true => Some(Arc::new(self.certificates()?)),
            false => None,
        };
        let credentials = self.user.as_deref().map(|user| self.credentials(user));
        Ok(ClientAuth {
            certificates,
            credentials: credentials.transpose()?,
        })
    }

    fn certificates(&self) -> Result<Connector, String> {
        let trust = Trust {
            authorities: self.ca_cert.clone(),
            any: self.insecure,
            ..Trust::default()
        };
        let own = self.client_cert.clone().zip(self.client_key.clone());
        let own = own.map(|(certificate, key)| Identity::Files { certificate, key });
        Connector::new(trust, own).map_err(|error| error.to_string())
    }

    fn credentials(&self, user: &str) -> Result<Credentials, String> {
        if user.contains(':') {
            return Err(format!(
                "--user must not contain a password, because other users of this host can read \
                 command lines; use {PASSWORD} or --password-file"
            ));
        }
        let password = match (std::env::var(PASSWORD), &self.password_file) {
            (_, Some(file)) => {
                let text = read_text(file, PASSWORD_BYTES_MAX);
                let text = text.map_err(|error| error.to_string())?;
                text.trim_end_matches(['\r', '\n']).to_owned()
            }
            (Ok(password), None) => password,
            (Err(_), None) => password::read_password(&format!("Password for {user}: "))
                .map_err(|error| format!("failed to read the password for {user}: {error}"))?,
        };
        Credentials::from_pair(&format!("{user}:{password}"))
            .ok_or_else(|| "invalid user name".to_owned())
    }
}

/// The address of a node, and one of its databases.
#[derive(Args, Clone, Debug)]
pub(crate) struct DatabaseAddress {
    /// Name of the database. Default: the user's own database, or else the default database
    #[arg(long, env = "SQLREP_DATABASE", value_name = "NAME")]
    pub(crate) database: Option<String>,

    #[command(flatten)]
    node: NodeAddress,
}

impl DatabaseAddress {
    /// See [`NodeAddress::client`].
    pub(crate) fn client(&self) -> Result<Client, Exit> {
        let client = self.node.client()?;
        Ok(match &self.database {
            Some(name) => client.with_database(name),
            None => client,
        })
    }

    /// See [`NodeAddress::flags`].
    pub(crate) fn flags(&self) -> Vec<String> {
        let own = self
            .database
            .iter()
            .map(|name| format!("--database={}", terminal::quote_word(name)));
        self.node.flags().into_iter().chain(own).collect()
    }
}
