//! Authentication and authorization of users, from a file in rqlite's format.
//!
//! ```json
//! [{"username": "ann", "password": "$argon2id$v=19$…", "perms": ["query", "status"]},
//!  {"username": "*", "perms": ["ready"]}]
//! ```
//!
//! The permissions of `*` apply to all clients, including anonymous ones. A password is stored
//! either in plain text or as a hash from [`hash_password`].
//!
//! Verifying a hash takes tens of milliseconds and 19 MiB. Concurrent verifications are therefore
//! limited, and a verified password is cached as an HMAC whose key exists only in this process.

mod cache;
mod file;
mod password;
mod replicated;

pub use cache::AuthCache;
pub use file::Permission;
pub use password::hash_password;
pub use replicated::{EditedUser, UserSource};

use crate::AccessError;
use crate::databases::DEFAULT_DATABASE;
use crate::watched::Watched;
use base64::Engine;
use base64::alphabet;
use base64::engine::general_purpose::STANDARD;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use file::{MANAGE_DATABASES, UserTable};
use password::PasswordChecker;
use ring::hmac;
use sqlrep_env::Entropy;
use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// Base64 decoders for tokens. Users encode tokens with arbitrary tools, so both alphabets are
/// accepted, with or without padding.
const TOKENS: [GeneralPurpose; 2] = {
    let any = GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent);
    [
        GeneralPurpose::new(&alphabet::STANDARD, any),
        GeneralPurpose::new(&alphabet::URL_SAFE, any),
    ]
};

/// Minimum time to reject credentials, whatever the reason for the rejection.
const REJECTION_DELAY: Duration = Duration::from_millis(200);

/// A user name and a password.
#[derive(Clone, PartialEq, Eq)]
pub struct Credentials {
    user: String,
    password: String,
}

impl std::fmt::Debug for Credentials {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Credentials")
    }
}

impl Credentials {
    /// Parses the value of an `Authorization: Basic …` header (RFC 7617).
    #[must_use]
    pub fn from_basic_header(value: &[u8]) -> Option<Self> {
        let (scheme, encoded) = std::str::from_utf8(value).ok()?.split_once(' ')?;
        if !scheme.eq_ignore_ascii_case("basic") {
            return None;
        }
        let text = String::from_utf8(STANDARD.decode(encoded.trim()).ok()?).ok()?;
        Self::from_pair(&text)
    }

    /// Parses `user:password`.
    #[must_use]
    pub fn from_pair(text: &str) -> Option<Self> {
        let (user, password) = text.split_once(':')?;
        Some(Self {
            user: user.to_owned(),
            password: password.to_owned(),
        })
    }

    /// Parses the value of an `Authorization: Bearer …` header (RFC 6750) that contains a
    /// [token](Self::from_token).
    #[must_use]
    pub fn from_bearer_header(value: &[u8]) -> Option<Self> {
        let (scheme, token) = std::str::from_utf8(value).ok()?.split_once(' ')?;
        let is_bearer = scheme.eq_ignore_ascii_case("bearer");
        is_bearer.then(|| Self::from_token(token.trim()))?
    }

    /// Parses a token from a client that supports only tokens. The token is `user:password`, in
    /// plain text or base64.
    #[must_use]
    pub fn from_token(token: &str) -> Option<Self> {
        let decoded = || TOKENS.iter().find_map(|form| form.decode(token).ok());
        Self::from_pair(token).or_else(|| Self::from_pair(std::str::from_utf8(&decoded()?).ok()?))
    }

    /// Returns the user name.
    #[must_use]
    pub fn user(&self) -> &str {
        &self.user
    }

    /// Returns the credentials as `user:password`.
    #[must_use]
    pub fn pair(&self) -> String {
        format!("{}:{}", self.user, self.password)
    }

    /// Returns the credentials as the value of a Basic `Authorization` header.
    #[must_use]
    pub fn header(&self) -> String {
        format!("Basic {}", STANDARD.encode(self.pair()))
    }
}

/// The users and permissions defined in a file.
pub struct Users {
    table: Watched<UserTable>,
    checker: Arc<PasswordChecker>,
    replicated: Option<Arc<dyn UserSource>>,
}

impl std::fmt::Debug for Users {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Users")
    }
}

impl Users {
    /// Loads a users file, which is reloaded whenever it changes.
    ///
    /// # Errors
    ///
    /// Fails if the file can't be read or is invalid.
    pub fn read(path: &Path, entropy: &dyn Entropy) -> Result<Self, AccessError> {
        let file = path.to_owned();
        Ok(Self {
            table: Watched::new([path], move || UserTable::read(&file))?,
            checker: Arc::new(PasswordChecker::new(entropy)),
            replicated: None,
        })
    }

    /// Returns whether `text` is a valid users file. Internal to sqlrep.
    #[must_use]
    pub fn is_valid_file(text: &str) -> bool {
        UserTable::parse(text).is_ok()
    }

    /// Returns the credentials that a node presents to join a cluster as user `name`. The password
    /// is the value stored in the file, even if that is a hash.
    #[must_use]
    pub fn join_credentials(&self, name: &str) -> Option<Credentials> {
        let password = self.table.get().user(name)?.password.clone();
        Some(Credentials {
            user: name.to_owned(),
            password,
        })
    }

    /// Returns a proof that this node has exactly these users, passwords and permissions. The proof
    /// is valid only for `audience`, so its receiver can't present it elsewhere.
    #[must_use]
    pub fn prove(&self, audience: &[u8]) -> Vec<u8> {
        hmac::sign(&self.table.get().key, audience)
            .as_ref()
            .to_vec()
    }

    /// Returns whether a node with the same users created `proof` for `audience` with
    /// [`prove`](Self::prove).
    #[must_use]
    pub fn verify(&self, audience: &[u8], proof: &[u8]) -> bool {
        hmac::verify(&self.table.get().key, audience, proof).is_ok()
    }

    /// Like [`prove`](Self::prove), but doesn't wait for a check of the file that is due.
    #[must_use]
    pub fn prove_without_waiting(&self, audience: &[u8]) -> Vec<u8> {
        let proof = hmac::sign(&self.table.latest().key, audience);
        proof.as_ref().to_vec()
    }

    /// Like [`verify`](Self::verify), but doesn't wait for a check of the file that is due.
    #[must_use]
    pub fn verify_without_waiting(&self, audience: &[u8], proof: &[u8]) -> bool {
        hmac::verify(&self.table.latest().key, audience, proof).is_ok()
    }

    /// Returns whether a node with these credentials may join as a voter or as a read replica. The
    /// password may be the stored hash itself, which the joining node has in its own users file.
    pub async fn admit(&self, credentials: Option<&Credentials>, voter: bool) -> bool {
        let table = self.table.current().await;
        // Any one of these permissions is sufficient.
        let needs: &[Permission] = match voter {
            true => &[Permission::Join],
            false => &[
                Permission::Join,
                Permission::JoinReadOnly,
                Permission::JoinReadReplica,
            ],
        };
        if needs
            .iter()
            .any(|need| table.allows_anyone(*need, DEFAULT_DATABASE))
        {
            return true;
        }
        let Some(credentials) = credentials else {
            return false;
        };
        let started = Instant::now();
        let is_known =
            self.checker
                .matches_stored(&table, &credentials.user, &credentials.password)
                || self
                    .checker
                    .verify(&table, &credentials.user, &credentials.password)
                    .await;
        let admitted = is_known
            && needs
                .iter()
                .any(|need| table.allows(&credentials.user, *need, DEFAULT_DATABASE));
        if !admitted {
            tokio::time::sleep_until(started + REJECTION_DELAY).await;
        }
        admitted
    }

    /// Returns whether the client has all permissions in `needs`, for the default database. An
    /// empty list is always allowed.
    pub async fn allow(&self, credentials: Option<&Credentials>, needs: &[Permission]) -> bool {
        self.allowed(credentials, needs, &[]).await.is_some()
    }

    /// Returns whether every client has all of `needs`, so that no password is verified for them.
    #[must_use]
    pub fn allows_anyone(&self, needs: &[Permission], database: &str) -> bool {
        let table = self.table.get();
        needs
            .iter()
            .all(|need| table.allows_anyone(*need, database))
    }

    /// Returns the database of a client that selects none, if its user has one. The password
    /// isn't verified, because selecting a database grants nothing.
    #[must_use]
    pub fn database_of(&self, credentials: impl FnOnce() -> Option<Credentials>) -> Option<String> {
        let may_have_one = self.table.get().has_own_databases || self.replicated_digest() != 0;
        let credentials = may_have_one.then(credentials)?;
        let table = self.table_for(credentials.as_ref());
        let user = credentials.as_ref().map(Credentials::user);
        table.database_of(user).map(str::to_owned)
    }

    /// Returns a test for the names of the databases that the client may manage, or `None` if the
    /// client lacks the permission `manage-databases`.
    pub async fn manageable(
        &self,
        credentials: Option<&Credentials>,
    ) -> Option<impl Fn(&str) -> bool + Send + Sync + use<>> {
        let table = self.table_for(credentials);
        let is_allowed = self.allow_added(credentials, MANAGE_DATABASES, None).await;
        // If anyone has the permission, the password hasn't been verified yet.
        let user = match credentials.filter(|_| is_allowed) {
            Some(Credentials { user, password }) => self
                .checker
                .verify(&table, user, password)
                .await
                .then(|| user.clone()),
            None => None,
        };
        is_allowed.then_some(move |name: &str| {
            table.allows_added(user.as_deref(), MANAGE_DATABASES, Some(name))
        })
    }

    /// Returns a test for the names of the databases that the client may use or manage, or
    /// `None` if its password is wrong.
    pub async fn visible(
        &self,
        credentials: Option<&Credentials>,
    ) -> Option<impl Fn(&str) -> bool + Send + Sync + use<>> {
        let table = self.table_for(credentials);
        let started = Instant::now();
        if let Some(Credentials { user, password }) = credentials
            && !self.checker.verify(&table, user, password).await
        {
            tokio::time::sleep_until(started + REJECTION_DELAY).await;
            return None;
        }
        let user = credentials.map(|it| it.user.clone());
        Some(move |name: &str| table.shows(user.as_deref(), name))
    }

    /// Returns a message if the file has changed and is invalid.
    #[must_use]
    pub fn reload_failure(&self) -> Option<String> {
        self.table.failure()
    }

    /// Returns whether the client has a permission that isn't rqlite's. `all` includes it.
    async fn allow_added(
        &self,
        credentials: Option<&Credentials>,
        need: &'static str,
        database: Option<&str>,
    ) -> bool {
        let table = self.table_for(credentials);
        let is_public = table.allows_added(None, need, database);
        let Some(Credentials { user, password }) = credentials.filter(|_| !is_public) else {
            return is_public;
        };
        let started = Instant::now();
        let is_known = self.checker.verify(&table, user, password).await;
        let allowed = is_known && table.allows_added(Some(user), need, database);
        if !allowed {
            tokio::time::sleep_until(started + REJECTION_DELAY).await;
        }
        allowed
    }

    /// Returns the subset of the optional permissions `more` that the client has, or `None` if the
    /// client lacks any permission in `needs`.
    pub async fn allowed(
        &self,
        credentials: Option<&Credentials>,
        needs: &[Permission],
        more: &[Permission],
    ) -> Option<BTreeSet<Permission>> {
        self.allowed_in(credentials, needs, more, DEFAULT_DATABASE)
            .await
    }

    /// Like [`allowed`](Self::allowed), for any database.
    pub async fn allowed_in(
        &self,
        credentials: Option<&Credentials>,
        needs: &[Permission],
        more: &[Permission],
        database: &str,
    ) -> Option<BTreeSet<Permission>> {
        let table = self.table_for(credentials);
        let granted = |allows: &dyn Fn(Permission) -> bool| {
            let all = needs.iter().all(|need| allows(*need));
            all.then(|| {
                more.iter()
                    .copied()
                    .filter(|one| allows(*one))
                    .collect::<BTreeSet<_>>()
            })
        };
        let granted_to_anyone = granted(&|need| table.allows_anyone(need, database));
        if granted_to_anyone
            .as_ref()
            .is_some_and(|granted| granted.len() == more.len())
        {
            return granted_to_anyone;
        }
        let Some(credentials) = credentials else {
            return granted_to_anyone;
        };
        let started = Instant::now();
        let is_known = self
            .checker
            .verify(&table, &credentials.user, &credentials.password)
            .await;
        let granted = granted(&|need| is_known && table.allows(&credentials.user, need, database));
        if granted.is_none() {
            tokio::time::sleep_until(started + REJECTION_DELAY).await;
        }
        granted
    }
}
