//! Reaches the cluster that a new machine joins, before that machine has a configuration.

use super::application::Member;
use super::files::{self, File, Reader};
use super::names::{ADMIN, AUTHORITY, PASSWORD};
use super::secret::ClusterSecret;
use crate::client::profile;
use crate::flags::address::Address;
use crate::services::Catalog;
use toml::{Table, Value};

/// Returns the administrator's profile for the nodes at these URLs.
pub(super) fn client_profile(mut addresses: Vec<String>) -> Table {
    addresses.dedup();
    let entries: [(&str, Value); 4] = [
        ("addr", addresses.into()),
        ("user", ADMIN.into()),
        ("password-file", PASSWORD.into()),
        ("ca-cert", AUTHORITY.into()),
    ];
    let entries = entries.map(|(key, value)| (key.to_owned(), value));
    entries.into_iter().collect()
}

/// Returns the likely URLs of the cluster. `--join` has Raft's ports, which by default follow those
/// of HTTPS. A wrong guess gets no password, because it lacks a certificate of the cluster.
fn addresses(join: &[Address], first: &str) -> Vec<String> {
    let is_first = |it: &&Address| first.starts_with(&format!("https://{}:", it.host()));
    let guess = |it: &Address| format!("https://{}:{}", it.host(), it.port().saturating_sub(1));
    let others = join.iter().filter(|it| !is_first(it)).map(guess);
    others.chain([first.to_owned()]).collect()
}

/// Adds the cluster's current services to `known`. Returns a note if no node responds.
pub(super) fn add_services(
    join: &[Address],
    secret: &ClusterSecret,
    known: &mut Catalog,
) -> Result<Option<String>, String> {
    let directory = tempfile::tempdir();
    let directory = directory.map_err(|error| format!("failed to create a directory: {error}"))?;
    let profile = client_profile(addresses(join, &secret.first));
    let all = [
        (profile::FILE_NAME, profile.to_string()),
        (PASSWORD, secret.password.clone()),
        (AUTHORITY, secret.authority.certificate.clone()),
    ];
    let reader = Reader::Operator;
    files::create_all(
        directory.path(),
        &all.map(|(name, text)| File { name, reader, text }),
    )?;
    Ok(Member::of(directory.path())?.add_services_to(known))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_machine_is_asked_last_and_at_its_known_port() {
        let join = ["db1:7", "db2:4002"].map(|it| it.parse().unwrap());
        let expected = ["https://db2:4001", "https://db1:443"];
        assert_eq!(addresses(&join, "https://db1:443"), expected);
    }
}
