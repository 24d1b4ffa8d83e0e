//! The keys of an encrypted backup. Errors never quote a key.

#![allow(
    deprecated,
    reason = "age recommends post-quantum keys, which its command reads only since version 1.3"
)]

use super::{HEADER_BYTES_MAX, damage_error, key_error};
use crate::error::{BackupError, settings};
use crate::store::KeyState;
use age::secrecy::ExposeSecret;
use age::stream::{StreamReader, StreamWriter};
use age::{DecryptError, Decryptor, Encryptor, pq, x25519};
use sqlrep_access::{AccessError, Watched};
use sqlrep_env::Lock;
use std::collections::BTreeSet;
use std::fmt::{self, Display};
use std::io::{self, BufRead, Write};
use std::path::Path;
use std::sync::Arc;
use xxhash_rust::xxh3::xxh3_64;

/// Maximum size of an identity file. It stops the read if a database is given by mistake.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// Upper limit for the random padding that age adds to each header.
const PADDING_BYTES_MAX: usize = 512;

type Identity = Box<dyn age::Identity + Send + Sync>;
type Recipient = Box<dyn age::Recipient + Send + Sync>;

struct Pair {
    public: String,
    identity: Identity,
    recipient: Recipient,
}

/// The contents of an identity file.
struct Keys {
    /// It is never empty.
    pairs: Vec<Pair>,
    /// If there are any, they replace the pair that would encrypt.
    recipients: Vec<Recipient>,
}

impl Keys {
    fn find(&self, public: &str) -> Option<&Pair> {
        self.pairs.iter().find(|pair| pair.public == public)
    }

    fn fingerprint(&self) -> u64 {
        let sorted = BTreeSet::from_iter(self.pairs.iter().map(|pair| &*pair.public));
        xxh3_64(String::from_iter(sorted).as_bytes())
    }
}

#[derive(Clone)]
enum Source {
    Fixed(Arc<Keys>),
    File(Watched<Arc<Keys>>),
}

/// Which identity of a watched file encrypts.
#[derive(Default)]
struct Choice {
    public: Option<String>,
    /// The first identity of the last valid contents, which may be waiting for its approval.
    first: String,
    /// Whether a new first identity has to wait for [`BackupKey::approve`].
    needs_approval: bool,
}

/// The identities that decrypt a backup, and the recipients for which new files are encrypted.
#[derive(Clone)]
pub struct BackupKey {
    source: Source,
    choice: Arc<Lock<Choice>>,
}

impl fmt::Debug for BackupKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("BackupKey").finish_non_exhaustive()
    }
}

/// Returns the text of a new identity file.
#[must_use]
pub fn generate_age_key() -> String {
    let identity = x25519::Identity::generate();
    let (public, secret) = (identity.to_public(), identity.to_string());
    format!("# public key: {public}\n{}\n", secret.expose_secret())
}

fn parse_identity(text: &str) -> Option<Pair> {
    if let Ok(identity) = text.parse::<x25519::Identity>() {
        let recipient = identity.to_public();
        return Some(Pair {
            public: recipient.to_string(),
            identity: Box::new(identity),
            recipient: Box::new(recipient),
        });
    }
    let identity = text.parse::<pq::Identity>().ok()?;
    let recipient = identity.to_public();
    Some(Pair {
        public: recipient.to_string(),
        identity: Box::new(identity),
        recipient: Box::new(recipient),
    })
}

fn parse_recipient(text: &str) -> Option<Recipient> {
    match text.parse::<x25519::Recipient>() {
        Ok(recipient) => Some(Box::new(recipient)),
        Err(_) => Some(Box::new(text.parse::<pq::Recipient>().ok()?)),
    }
}

/// Returns the lines of `text` that are neither empty nor comments.
fn keys(text: &str) -> impl Iterator<Item = &str> {
    let lines = text.lines().map(str::trim);
    lines.filter(|line| !line.is_empty() && !line.starts_with('#'))
}

fn load(path: &Path, choice: &Lock<Choice>) -> Result<Arc<Keys>, AccessError> {
    let invalid = |what: String| AccessError::Content {
        path: path.to_owned(),
        what,
    };
    let key = BackupKey::parse(&sqlrep_access::read_text(path, FILE_BYTES_MAX)?, "");
    let keys = key.map_err(|error| invalid(error.to_string()))?.keys();
    let mut choice = choice.lock();
    let first = &keys.pairs[0].public;
    match &choice.public {
        Some(used) if keys.find(used).is_some() && choice.needs_approval => {}
        // The file was overwritten or cut short, and couldn't read the newest backup files. If it
        // still begins with the waiting identity, the old one was pruned, and must encrypt no more.
        Some(used) if keys.find(used).is_none() && *first != choice.first => {
            return Err(invalid(format!(
                "it lacks the identity of {used}, which encrypts the backup; keep that identity \
                 after the new one"
            )));
        }
        _ => choice.public = Some(first.clone()),
    }
    choice.first.clone_from(first);
    Ok(keys)
}

impl BackupKey {
    /// Like [`read`](Self::read), but follows the valid changes of the file.
    pub fn watch(path: &Path) -> Result<Self, BackupError> {
        // A pipe can be read only once.
        if !path.is_file() {
            return Self::read(path);
        }
        let choice = Arc::<Lock<Choice>>::default();
        let (file, shared) = (path.to_owned(), choice.clone());
        let watched = Watched::new([path], move || load(&file, &shared));
        let source = Source::File(watched.map_err(|error| settings(error.to_string()))?);
        Ok(Self { source, choice })
    }

    /// Reads an identity file. Its first identity encrypts, and all of them decrypt.
    pub fn read(path: &Path) -> Result<Self, BackupError> {
        let name = path.to_string_lossy();
        if name.contains("AGE-SECRET-KEY-") {
            return Err(settings("expected the path of an identity file, not a key"));
        }
        let text = sqlrep_access::read_text(path, FILE_BYTES_MAX);
        let text = text.map_err(|error| settings(error.to_string()))?;
        Self::parse(&text, "").map_err(|error| settings(format!("{name}: {error}")))
    }

    /// Parses keys, one on each line. Without recipients, the first identity encrypts.
    pub fn parse(identities: &str, recipients: &str) -> Result<Self, BackupError> {
        let invalid = |kind: &str, at: usize, start: &str| {
            let number = at + 1;
            settings(format!(
                "{kind} {number} is invalid: expected a key that starts with {start}"
            ))
        };
        let identities = keys(identities).enumerate().map(|(at, text)| {
            parse_identity(text).ok_or_else(|| invalid("identity", at, "AGE-SECRET-KEY-"))
        });
        let pairs = identities.collect::<Result<Vec<_>, _>>()?;
        let recipients = keys(recipients).enumerate().map(|(at, text)| {
            parse_recipient(text).ok_or_else(|| invalid("recipient", at, "age1"))
        });
        let recipients = recipients.collect::<Result<Vec<_>, _>>()?;
        if pairs.is_empty() {
            return Err(settings(
                "there is no identity; compaction and verification need one to read the backup",
            ));
        }
        let key = Self {
            source: Source::Fixed(Arc::new(Keys { pairs, recipients })),
            choice: Arc::default(),
        };
        key.check_round_trip().map(|()| key)
    }

    /// Returns the public key and the line of each valid identity in the text of a file.
    #[must_use]
    pub fn identities_in(text: &str) -> Vec<(String, &str)> {
        keys(text)
            .filter_map(|line| Some((parse_identity(line)?.public, line)))
            .collect()
    }

    pub(super) fn reload_failure(&self) -> Option<String> {
        match &self.source {
            Source::Fixed(_) => None,
            Source::File(file) => file.failure(),
        }
    }

    fn keys(&self) -> Arc<Keys> {
        match &self.source {
            Source::Fixed(keys) => keys.clone(),
            Source::File(file) => Arc::clone(&*file.get()),
        }
    }

    fn chosen<'a>(&self, keys: &'a Keys) -> &'a Pair {
        let chosen = self
            .choice
            .lock()
            .public
            .as_ref()
            .and_then(|it| keys.find(it));
        chosen.unwrap_or(&keys.pairs[0])
    }

    pub(crate) fn state(&self) -> KeyState {
        let keys = self.keys();
        KeyState {
            all: keys.pairs.iter().map(|pair| pair.public.clone()).collect(),
            encrypting: self.chosen(&keys).public.clone(),
            fingerprint: keys.fingerprint(),
        }
    }

    pub(super) fn approve(&self, state: &KeyState) {
        let keys = self.keys();
        let mut choice = self.choice.lock();
        choice.needs_approval = true;
        if keys.fingerprint() == state.fingerprint {
            choice.public = Some(keys.pairs[0].public.clone());
        }
    }

    /// Returns the public key of the first identity that decrypts a file which begins with `start`.
    pub(super) fn key_of(&self, start: &[u8]) -> Option<String> {
        let fits = |pair: &&Pair| {
            let identity = std::iter::once(&*pair.identity as _);
            Decryptor::new_buffered(start)
                .and_then(|it| it.decrypt(identity))
                .is_ok()
        };
        Some(self.keys().pairs.iter().find(fits)?.public.clone())
    }

    /// Fails if the files that this key encrypts couldn't be read with it.
    fn check_round_trip(&self) -> Result<(), BackupError> {
        let sample = self.encrypt(Vec::new()).and_then(StreamWriter::finish);
        let sample = sample.map_err(|error| settings(format!("invalid recipients: {error}")))?;
        if sample.len() + PADDING_BYTES_MAX > HEADER_BYTES_MAX {
            return Err(settings("there are too many recipients"));
        }
        match self.decrypt(&"a sample", &sample[..]) {
            Ok(_) => Ok(()),
            Err(_) => Err(settings("none of the identities belongs to a recipient")),
        }
    }

    /// Starts an encrypted file. It is complete once the caller has called `finish` on the result.
    pub fn encrypt<W: Write>(&self, to: W) -> io::Result<StreamWriter<W>> {
        let keys = self.keys();
        let own = keys
            .recipients
            .is_empty()
            .then(|| &self.chosen(&keys).recipient);
        let recipients = keys.recipients.iter().chain(own).map(|it| &**it as _);
        let encryptor = Encryptor::with_recipients(recipients).map_err(io::Error::other)?;
        encryptor.wrap_output(to)
    }

    /// Reads the header of the encrypted `file`, and returns a reader of its contents.
    pub(super) fn decrypt<R: BufRead>(
        &self,
        file: &dyn Display,
        mut from: R,
    ) -> Result<StreamReader<R>, BackupError> {
        let start = from.fill_buf().map_err(|error| damage_error(file, error))?;
        super::reject_armor(file, start)?;
        let keys = self.keys();
        let identities = keys.pairs.iter().map(|it| &*it.identity as _);
        let decrypted = Decryptor::new_buffered(from).and_then(|it| it.decrypt(identities));
        decrypted.map_err(|error| match error {
            DecryptError::NoMatchingKeys => key_error(
                file,
                "it was encrypted for another key; add that key to the file of --backup-key",
            ),
            DecryptError::UnknownFormat => key_error(file, "it needs a newer version of age"),
            error => damage_error(file, error),
        })
    }
}
