//! Finds the damage in a secret without a checksum, as releases up to 0.1.7 wrote it.
//!
//! A lost line either shortens a value, or joins two and takes the keys between them along. Both
//! show in values of a known form, but not always in a long URL, the names or the configuration,
//! and not if the line had a whole entry of the users file.

use crate::flags::address::Address;
use sqlrep_access::Users;
use sqlrep_backup::BackupKey;

/// The keys that those releases wrote, in their order. Each release wrote at least the first six.
const KEYS: [&str; 10] = [
    "node_secret",
    "authority",
    "password",
    "password_hash",
    "first",
    "backup",
    "names",
    "users",
    "config",
    "application",
];

/// The number of parts of an Argon2id hash, which dollar signs separate.
const HASH_PARTS: usize = 6;

/// The lengths of the last parts of `password_hash`: the salt and the output.
const RANDOM_PART_BYTES: [usize; 2] = [22, 43];

/// So many characters of a random part occur in no other text by chance.
const FRAGMENT_BYTES: usize = 8;

/// The length of an age public key after its prefix.
const PUBLIC_KEY_BYTES: usize = 58;

/// The characters of an age identity after its prefix.
const IDENTITY_ALPHABET: &str = "023456789ACDEFGHJKLMNPQRSTUVWXYZ";

/// So many of those characters end no comment by chance.
const IDENTITY_TAIL_BYTES: usize = 32;

pub(super) fn is_intact_url(url: &str) -> bool {
    let address = url.strip_prefix("https://");
    address.is_some_and(|address| address.parse::<Address>().is_ok())
}

pub(super) fn has_keys_of_a_release(json: &str) -> bool {
    let Ok(serde_json::Value::Object(fields)) = serde_json::from_str(json) else {
        return false;
    };
    let mut expected = KEYS.iter().take(fields.len());
    matches!(fields.len(), 6 | 9 | 10) && expected.all(|key| fields.contains_key(*key))
}

pub(super) fn is_intact_hash(hash: &str) -> bool {
    let parts = Vec::from_iter(hash.split('$').map(str::len));
    parts.len() == HASH_PARTS && parts.ends_with(&RANDOM_PART_BYTES)
}

/// The file has the administrator's first `hash`, unless the operator has replaced that.
pub(super) fn is_intact_users_file(text: &str, hash: &str) -> bool {
    // The operator's tools may have escaped characters of the hash.
    let json = serde_json::from_str::<serde_json::Value>(text).map(|json| json.to_string());
    let unescaped = json.as_deref().unwrap_or(text);
    let random_parts = hash.rsplit('$').take(RANDOM_PART_BYTES.len());
    let mut fragments = random_parts.flat_map(|part| part.as_bytes().windows(FRAGMENT_BYTES));
    let has_fragment = fragments.any(|it| memchr::memmem::find(text.as_bytes(), it).is_some());
    let mut hashes = text.split('"').filter(|it| it.starts_with("$argon2id$"));
    Users::is_valid_file(text)
        && (unescaped.contains(hash) || !has_fragment)
        && hashes.all(|hash| hash.split('$').count() == HASH_PARTS)
}

pub(super) fn is_intact_key_file(text: &str) -> bool {
    let mut comments = text.lines().filter(|line| line.starts_with('#'));
    BackupKey::parse(text, "").is_ok() && !comments.any(has_swallowed_identity)
}

/// Returns whether a comment has lost its end, and continues with the identity after it.
fn has_swallowed_identity(comment: &str) -> bool {
    if let Some(rest) = comment.strip_prefix("# public key: age1") {
        // A public key is in lower case, and an identity in upper case.
        let mut words = rest.split([' ', '\t', ',', ';', '.', ':', '(']);
        let key = words.next().unwrap_or_default();
        return key.len() > PUBLIC_KEY_BYTES || key.contains(|it: char| it.is_ascii_uppercase());
    }
    let before_tail = comment.trim_end_matches(|it: char| IDENTITY_ALPHABET.contains(it));
    // The operator may have put a whole identity into a comment.
    let last_word = comment.rsplit([' ', '#']).next().unwrap_or_default();
    comment.len() - before_tail.len() >= IDENTITY_TAIL_BYTES
        && (comment.starts_with("# public") || BackupKey::identities_in(last_word).is_empty())
}
