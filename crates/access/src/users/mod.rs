//! Users and what they may do, from a file as rqlite reads it.
//!
//! ```json
//! [{"username": "ann", "password": "$argon2id$v=19$…", "perms": ["query", "status"]},
//!  {"username": "*", "perms": ["ready"]}]
//! ```
//!
//! `*` is everybody, also who names no user. A password stands there hashed, as [`hashed`] makes it, or as it is.
//!
//! A hashed password costs tens of milliseconds and 19 MiB to check: few are checked at once, and one that was right is recognized by a
//! keyed digest that lives in this process alone.

mod admitted;
mod book;
mod password;

pub use admitted::Admitted;
pub use book::Permission;
pub use password::hashed;

use crate::AccessError;
use crate::watched::Watched;
use base64::Engine;
use base64::alphabet;
use base64::engine::general_purpose::STANDARD;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use book::Book;
use password::Checked;
use ring::hmac;
use sqlrep_env::Entropy;
use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;
use tokio::time::Instant;

/// Tokens are made with any tool: in either alphabet, padded or not.
const TOKENS: [GeneralPurpose; 2] = {
    let any = GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent);
    [
        GeneralPurpose::new(&alphabet::STANDARD, any),
        GeneralPurpose::new(&alphabet::URL_SAFE, any),
    ]
};

/// Whoever named a user and is refused waits this long, whatever was wrong.
const REFUSAL: Duration = Duration::from_millis(200);

/// Who somebody says to be.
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
    /// From a header `Authorization: Basic …` (RFC 7617).
    #[must_use]
    pub fn of_header(value: &[u8]) -> Option<Self> {
        let (scheme, encoded) = std::str::from_utf8(value).ok()?.split_once(' ')?;
        if !scheme.eq_ignore_ascii_case("basic") {
            return None;
        }
        let text = String::from_utf8(STANDARD.decode(encoded.trim()).ok()?).ok()?;
        Self::of_pair(&text)
    }

    /// From `user:password`.
    #[must_use]
    pub fn of_pair(text: &str) -> Option<Self> {
        let (user, password) = text.split_once(':')?;
        Some(Self {
            user: user.to_owned(),
            password: password.to_owned(),
        })
    }

    /// From a header `Authorization: Bearer …` with a [token](Self::of_token) (RFC 6750).
    #[must_use]
    pub fn of_bearer(value: &[u8]) -> Option<Self> {
        let (scheme, token) = std::str::from_utf8(value).ok()?.split_once(' ')?;
        let is_bearer = scheme.eq_ignore_ascii_case("bearer");
        is_bearer.then(|| Self::of_token(token.trim()))?
    }

    /// From what a program sends that knows tokens and no users: `user:password`, as it is or in base64.
    #[must_use]
    pub fn of_token(token: &str) -> Option<Self> {
        let decoded = || TOKENS.iter().find_map(|form| form.decode(token).ok());
        Self::of_pair(token).or_else(|| Self::of_pair(std::str::from_utf8(&decoded()?).ok()?))
    }

    /// As `user:password`.
    #[must_use]
    pub fn pair(&self) -> String {
        format!("{}:{}", self.user, self.password)
    }

    /// As a header tells them.
    #[must_use]
    pub fn header(&self) -> String {
        format!("Basic {}", STANDARD.encode(self.pair()))
    }
}

/// The users of a file.
pub struct Users {
    book: Watched<Book>,
    checked: Checked,
}

impl std::fmt::Debug for Users {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Users")
    }
}

impl Users {
    /// Reads them, and reads them again when the file changes.
    ///
    /// # Errors
    ///
    /// The file can't be read, or isn't what it should be.
    pub fn read(path: &Path, entropy: &dyn Entropy) -> Result<Self, AccessError> {
        let file = path.to_owned();
        Ok(Self {
            book: Watched::new([path], move || Book::read(&file))?,
            checked: Checked::new(entropy),
        })
    }

    /// What a node shows that joins a cluster as this user: the password as it stands in the file, hashed or not.
    #[must_use]
    pub fn pass(&self, name: &str) -> Option<Credentials> {
        let password = self.book.get().user(name)?.password.clone();
        Some(Credentials {
            user: name.to_owned(),
            password,
        })
    }

    /// A proof that this node has exactly these users, passwords and permissions. It is valid only
    /// for `audience`, so its receiver can't present it elsewhere.
    #[must_use]
    pub fn prove(&self, audience: &[u8]) -> Vec<u8> {
        hmac::sign(&self.book.get().key, audience).as_ref().to_vec()
    }

    /// Whether `proof` was [made](Self::prove) for `audience` by a node with the same users.
    #[must_use]
    pub fn verify(&self, audience: &[u8], proof: &[u8]) -> bool {
        hmac::verify(&self.book.get().key, audience, proof).is_ok()
    }

    /// Whether a node may join that shows this, as a voter or a read replica. Where passwords are hashed, its file has the same hash.
    pub async fn admit(&self, who: Option<&Credentials>, voter: bool) -> bool {
        let book = self.book.get();
        // Each of them is enough.
        let needs: &[Permission] = match voter {
            true => &[Permission::Join],
            false => &[
                Permission::Join,
                Permission::JoinReadOnly,
                Permission::JoinReadReplica,
            ],
        };
        if needs.iter().any(|need| book.gives_all(*need)) {
            return true;
        }
        let Some(who) = who else { return false };
        let began = Instant::now();
        let is_known = self.checked.is_shown(&book, &who.user, &who.password)
            || self.checked.is_right(&book, &who.user, &who.password).await;
        let admitted = is_known && needs.iter().any(|need| book.gives(&who.user, *need));
        if !admitted {
            tokio::time::sleep_until(began + REFUSAL).await;
        }
        admitted
    }

    /// Whether somebody may do all of this; everybody may do nothing.
    pub async fn allow(&self, who: Option<&Credentials>, needs: &[Permission]) -> bool {
        self.allowed(who, needs, &[]).await.is_some()
    }

    /// Which of `more` somebody may do who may do all of `needs`; none for one who may not.
    pub async fn allowed(
        &self,
        who: Option<&Credentials>,
        needs: &[Permission],
        more: &[Permission],
    ) -> Option<BTreeSet<Permission>> {
        let book = self.book.get();
        let given = |gives: &dyn Fn(Permission) -> bool| {
            let all = needs.iter().all(|need| gives(*need));
            all.then(|| {
                more.iter()
                    .copied()
                    .filter(|one| gives(*one))
                    .collect::<BTreeSet<_>>()
            })
        };
        let to_all = given(&|need| book.gives_all(need));
        if to_all
            .as_ref()
            .is_some_and(|given| given.len() == more.len())
        {
            return to_all;
        }
        let Some(who) = who else { return to_all };
        let began = Instant::now();
        let is_known = self.checked.is_right(&book, &who.user, &who.password).await;
        let given = given(&|need| is_known && book.gives(&who.user, need));
        if given.is_none() {
            tokio::time::sleep_until(began + REFUSAL).await;
        }
        given
    }
}
