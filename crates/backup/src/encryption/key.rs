//! The keys of an encrypted backup. Errors never quote a key.

#![allow(
    deprecated,
    reason = "age recommends post-quantum keys, which its command reads only since version 1.3"
)]

use super::{HEADER_BYTES_MAX, damage_error, key_error};
use crate::error::{BackupError, settings};
use age::secrecy::ExposeSecret;
use age::stream::{StreamReader, StreamWriter};
use age::{DecryptError, Decryptor, Encryptor, pq, x25519};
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

/// The identities that decrypt a backup, and the recipients for which new files are encrypted.
#[derive(Clone)]
pub struct BackupKey {
    identities: Arc<[Identity]>,
    recipients: Arc<[Recipient]>,
    /// A hash of the identities' public keys, regardless of their order.
    pub(super) fingerprint: u64,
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

fn parse_identity(text: &str) -> Option<(String, Identity, Recipient)> {
    if let Ok(identity) = text.parse::<x25519::Identity>() {
        let recipient = identity.to_public();
        return Some((
            recipient.to_string(),
            Box::new(identity),
            Box::new(recipient),
        ));
    }
    let identity = text.parse::<pq::Identity>().ok()?;
    let recipient = identity.to_public();
    Some((
        recipient.to_string(),
        Box::new(identity),
        Box::new(recipient),
    ))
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

#[doc(hidden)]
impl BackupKey {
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
        let (public, identities, own): (BTreeSet<_>, Vec<_>, Vec<_>) =
            identities.collect::<Result<_, _>>()?;
        let recipients = keys(recipients).enumerate().map(|(at, text)| {
            parse_recipient(text).ok_or_else(|| invalid("recipient", at, "age1"))
        });
        let mut recipients = recipients.collect::<Result<Vec<_>, _>>()?;
        let Some(first) = own.into_iter().next() else {
            return Err(settings(
                "there is no identity; compaction and verification need one to read the backup",
            ));
        };
        if recipients.is_empty() {
            recipients.push(first);
        }
        let key = Self {
            identities: identities.into(),
            recipients: recipients.into(),
            fingerprint: xxh3_64(String::from_iter(public).as_bytes()),
        };
        key.check_round_trip().map(|()| key)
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
        let recipients = self.recipients.iter().map(|it| &**it as _);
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
        let identities = self.identities.iter().map(|it| &**it as _);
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
