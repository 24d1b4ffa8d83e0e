//! The SSH connection to an SFTP server: algorithms, verification of the host key, and
//! authentication.

use super::sftp_session::SftpSession;
use crate::secret::Secret;
use russh::client::{self, AuthResult, Handle, KeyboardInteractiveAuthResponse};
use russh::keys::{
    Algorithm, HashAlg, PrivateKeyWithHashAlg, PublicKey, PublicKeyOrCertificate, known_hosts,
    load_secret_key,
};
use russh::{Preferred, cipher, kex};
use std::error::Error;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// Keepalive interval. The connection is closed after three intervals without a response.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);

/// Ciphers in order of preference. AES-GCM comes first because CPUs accelerate it.
const CIPHERS: [cipher::Name; 6] = [
    cipher::AES_256_GCM,
    cipher::AES_128_GCM,
    cipher::CHACHA20_POLY1305,
    cipher::AES_256_CTR,
    cipher::AES_192_CTR,
    cipher::AES_128_CTR,
];

/// Key exchange methods for servers without Curve25519, such as those in FIPS mode.
const NIST_KEY_EXCHANGES: [kex::Name; 3] = [
    kex::ECDH_SHA2_NISTP256,
    kex::ECDH_SHA2_NISTP384,
    kex::ECDH_SHA2_NISTP521,
];

/// Key files in the user's `.ssh` directory that are tried if no key is configured.
const KEYS: [&str; 3] = ["id_ed25519", "id_ecdsa", "id_rsa"];

const KNOWN_HOSTS: &str = ".ssh/known_hosts";

/// Maximum number of rounds of keyboard-interactive authentication.
const PROMPT_ROUNDS_MAX: usize = 4;

type Failure = Box<dyn Error + Send + Sync>;

/// The address of an SFTP server and the credentials for it.
#[derive(Clone, Debug)]
pub(crate) struct Login {
    pub(crate) host: String,
    pub(crate) port: u16,
    pub(crate) user: String,
    pub(crate) password: Option<Secret>,
    pub(crate) key: Option<PathBuf>,
    /// The expected host key. If `None`, the key must be in the user's `known_hosts` file.
    pub(crate) host_key: Option<PublicKey>,
    /// The user's home directory, which contains the default keys and `known_hosts`.
    pub(crate) home: Option<PathBuf>,
    /// Whether several writes to a file may be in flight.
    pub(crate) writes_concurrently: bool,
}

impl Login {
    /// Returns the URL of `path` on the server, without the password.
    pub(crate) fn url(&self, path: &str) -> String {
        let start = if path.starts_with('/') { "" } else { "/~/" };
        format!(
            "sftp://{}@{}:{}{start}{path}",
            self.user, self.host, self.port
        )
    }

    /// Returns the algorithms for the host key. Those of the keys that can be verified come first,
    /// because the server presents only one of its keys.
    fn host_key_algorithms(&self) -> Vec<Algorithm> {
        let recorded = || {
            let file = self.home.as_ref()?.join(KNOWN_HOSTS);
            // If the file can't be read, the verification of the key reports that.
            let keys = known_hosts::known_host_keys_path(&self.host, self.port, file).ok()?;
            Some(keys.iter().map(|(_, key)| key.algorithm()).collect())
        };
        let known: Vec<Algorithm> = match &self.host_key {
            Some(key) => vec![key.algorithm()],
            None => recorded().unwrap_or_default(),
        };
        let mut algorithms = Preferred::DEFAULT.key.to_vec();
        algorithms.sort_by_key(|offered| {
            !known.iter().any(|known| match (known, offered) {
                (Algorithm::Rsa { .. }, Algorithm::Rsa { .. }) => true,
                _ => known == offered,
            })
        });
        algorithms
    }
}

/// Verifies the server's host key.
pub(super) struct HostKey(Login);

impl client::Handler for HostKey {
    type Error = Failure;

    async fn check_server_key(&mut self, key: &PublicKeyOrCertificate) -> Result<bool, Failure> {
        let PublicKeyOrCertificate::PublicKey { key, .. } = key else {
            return Err(
                "the server presented a certificate; only plain host keys are supported".into(),
            );
        };
        let Login {
            host,
            port,
            home,
            host_key,
            ..
        } = &self.0;
        let fingerprint = key.fingerprint(HashAlg::Sha256);
        if let Some(expected) = host_key {
            if expected.key_data() == key.key_data() {
                return Ok(true);
            }
            return Err(format!(
                "the server's host key {fingerprint} doesn't match the host-key setting"
            )
            .into());
        }
        let Some(home) = home else {
            return Err(format!("unknown host key {fingerprint}: set host-key").into());
        };
        let file = home.join(KNOWN_HOSTS);
        if file.exists() && known_hosts::check_known_hosts_path(host, *port, key, &file)? {
            return Ok(true);
        }
        let file = file.display();
        Err(format!(
            "the server's host key {fingerprint} isn't in {file}: add it with ssh-keyscan, or set \
                 host-key"
        )
        .into())
    }
}

/// Logs in and starts an SFTP session, which lasts as long as the returned connection.
pub(super) async fn connect(login: &Login) -> Result<(Handle<HostKey>, SftpSession), Failure> {
    let mut config = client::Config::default();
    config.keepalive_interval = Some(KEEPALIVE_INTERVAL);
    config.nodelay = true;
    config.preferred = Preferred {
        cipher: CIPHERS.as_slice().into(),
        kex: [&*Preferred::DEFAULT.kex, &NIST_KEY_EXCHANGES]
            .concat()
            .into(),
        key: login.host_key_algorithms().into(),
        ..Preferred::DEFAULT
    };
    let address = (login.host.as_str(), login.port);
    let mut connection = client::connect(Arc::new(config), address, HostKey(login.clone())).await?;
    authenticate(&mut connection, login).await?;
    let channel = connection.channel_open_session().await?;
    channel.request_subsystem(true, "sftp").await?;
    let session = SftpSession::begin(channel.into_stream(), login.writes_concurrently).await?;
    Ok((connection, session))
}

async fn authenticate(connection: &mut Handle<HostKey>, login: &Login) -> Result<(), Failure> {
    let defaults = login
        .home
        .iter()
        .flat_map(|home| KEYS.map(|key| home.join(".ssh").join(key)));
    let keys: Vec<PathBuf> = match (&login.key, &login.password) {
        (Some(key), _) => vec![key.clone()],
        (None, Some(_)) => Vec::new(),
        (None, None) => defaults.filter(|key| key.exists()).collect(),
    };
    let mut tried = Vec::new();
    for path in keys {
        let named = |error: Failure| format!("{}: {error}", path.display());
        let key = load_secret_key(&path, None).map_err(|error| named(error.into()))?;
        let hash = connection.best_supported_rsa_hash().await?.flatten();
        let key = PrivateKeyWithHashAlg::new(Arc::new(key), hash);
        if let AuthResult::Success = connection.authenticate_publickey(&login.user, key).await? {
            return Ok(());
        }
        tried.push(path.display().to_string());
    }
    if let Some(password) = &login.password {
        let result = connection
            .authenticate_password(&login.user, password.reveal())
            .await?;
        if result.success() || answer_prompts(connection, &login.user, password).await? {
            return Ok(());
        }
        tried.push("the password".to_owned());
    }
    if tried.is_empty() {
        return Err("missing SFTP credentials: set key-path or password".into());
    }
    Err(format!("SFTP authentication failed (tried {})", tried.join(", ")).into())
}

/// Logs in on a server that takes the password only at a prompt, as is common with PAM.
async fn answer_prompts(
    connection: &mut Handle<HostKey>,
    user: &str,
    password: &Secret,
) -> Result<bool, Failure> {
    let mut response = connection
        .authenticate_keyboard_interactive_start(user, None)
        .await?;
    for _ in 0..PROMPT_ROUNDS_MAX {
        let KeyboardInteractiveAuthResponse::InfoRequest { prompts, .. } = &response else {
            break;
        };
        let answers = vec![password.reveal().to_owned(); prompts.len()];
        response = connection
            .authenticate_keyboard_interactive_respond(answers)
            .await?;
    }
    Ok(matches!(response, KeyboardInteractiveAuthResponse::Success))
}
