//! From flags to a client: which node, over TLS or not, and as whom.

use crate::client::{Client, ClientAuth, Target};
use crate::exit::Exit;
use crate::{password, terminal};
use clap::Args;
use sqlrep_access::{Connector, Credentials, Identity, Trust, read_text};
use std::path::PathBuf;
use std::sync::Arc;

/// The password's place in the environment.
const PASSWORD: &str = "SQLREP_PASSWORD";

/// No password is longer: another file was named.
const PASSWORD_BYTES_MAX: u64 = 1 << 20;

/// Which node to speak to, and as whom.
#[derive(Args, Clone, Debug)]
pub(crate) struct NodeAddress {
    /// The node's client address, http:// or https://. Default: http://127.0.0.1:4001
    #[arg(
        long = "addr",
        env = "SQLREP_ADDR",
        value_name = "URL",
        default_value = "http://127.0.0.1:4001",
        hide_default_value = true
    )]
    pub(crate) target: Target,

    /// User of this name. The password is in SQLREP_PASSWORD or --password-file, or is asked for. Default: nobody
    #[arg(long, env = "SQLREP_USER", value_name = "NAME")]
    pub(crate) user: Option<String>,

    /// File with the user's password
    #[arg(long, env = "SQLREP_PASSWORD_FILE", value_name = "FILE")]
    pub(crate) password_file: Option<PathBuf>,

    /// Authorities that sign the node's certificate. Default: those that this machine trusts
    #[arg(long, env = "SQLREP_CA_CERT", value_name = "FILE")]
    pub(crate) ca_cert: Option<PathBuf>,

    /// Take any certificate of the node: whoever is in between can read and change everything
    #[arg(long)]
    pub(crate) insecure: bool,

    /// Certificate to show to a node that asks for one
    #[arg(
        long,
        env = "SQLREP_CLIENT_CERT",
        value_name = "FILE",
        requires = "client_key"
    )]
    pub(crate) client_cert: Option<PathBuf>,

    /// Its key
    #[arg(
        long,
        env = "SQLREP_CLIENT_KEY",
        value_name = "FILE",
        requires = "client_cert"
    )]
    pub(crate) client_key: Option<PathBuf>,
}

impl NodeAddress {
    /// A client for that node; else how the process ends, which was told.
    pub(crate) fn client(&self) -> Result<Client, Exit> {
        let auth = self.auth().map_err(|why| {
            terminal::error(why);
            Exit::Usage
        })?;
        Ok(Client::with_auth(self.target.clone(), auth))
    }

    fn auth(&self) -> Result<ClientAuth, String> {
        let certificates = match self.target.is_encrypted() {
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
                "--user is a name alone: everybody on this machine can read a password there; put it into {PASSWORD} or a \
                 --password-file"
            ));
        }
        let password = match (std::env::var(PASSWORD), &self.password_file) {
            (_, Some(file)) => {
                let text = read_text(file, PASSWORD_BYTES_MAX);
                let text = text.map_err(|error| error.to_string())?;
                text.trim_end_matches(['\r', '\n']).to_owned()
            }
            (Ok(password), None) => password,
            (Err(_), None) => password::asked(&format!("Password of {user}: "))
                .map_err(|error| format!("no password of {user}: {error}"))?,
        };
        Credentials::of_pair(&format!("{user}:{password}")).ok_or_else(|| "no user".to_owned())
    }
}
