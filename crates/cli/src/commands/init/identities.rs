//! Edits the text of an age identity file, and keeps the operator's comments.

use sqlrep_backup::BackupKey;

const COMMENT: &str = "# public key: ";

/// Returns the public keys, beginning with the one that encrypts.
pub(super) fn public_keys(text: &str) -> Vec<String> {
    BackupKey::identities_in(text)
        .into_iter()
        .map(|(public, _)| public)
        .collect()
}

/// Returns whether `start` has identities, and they are the first ones of `text`.
pub(super) fn begins_with(text: &str, start: &str) -> bool {
    let start = public_keys(start);
    !start.is_empty() && public_keys(text).starts_with(&start)
}

/// Returns `first`, followed by the identities that only `second` has.
pub(super) fn merge(first: &str, second: &str) -> String {
    let rest = without(second, &public_keys(first));
    match public_keys(&rest).is_empty() {
        true => first.to_owned(),
        false => format!("{}\n{rest}", first.trim_end()),
    }
}

/// Returns the keys of a machine and of a secret. The machine's come first, unless the secret has
/// put a key before them that the machine lacks.
pub(super) fn combine(machine: &str, secret: &str) -> String {
    let has_first = |text, of| {
        public_keys(of)
            .first()
            .is_some_and(|it| public_keys(text).contains(it))
    };
    match has_first(secret, machine) && !has_first(machine, secret) {
        true => merge(secret, machine),
        false => merge(machine, secret),
    }
}

/// Removes the identities of some public keys.
pub(super) fn without(text: &str, keys: &[String]) -> String {
    let mut removed = BackupKey::identities_in(text);
    removed.retain(|(public, _)| keys.contains(public));
    let is_removed = |line: &str| {
        removed
            .iter()
            .any(|(public, secret)| line == *secret || line.strip_prefix(COMMENT) == Some(public))
    };
    text.split_inclusive('\n')
        .filter(|line| !is_removed(line.trim()))
        .collect()
}
