//! rqlite's file `raft/peers.json`, which lists the members that a cluster should have.

use crate::NodeError;
use serde::Deserialize;
use sqlrep_core::NodeId;
use sqlrep_disk::{Disk, DiskError, OpenMode};
use std::collections::BTreeSet;

pub(super) const PEERS: &str = "raft/peers.json";
const PEERS_DONE: &str = "raft/peers.info";
const BYTES_MAX: u64 = 1 << 20;

#[derive(Deserialize)]
struct Entry {
    id: String,
    address: String,
    #[serde(default)]
    non_voter: bool,
}

/// A node that the file lists.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Listed {
    pub(super) name: NodeId,
    pub(super) address: String,
    pub(super) voter: bool,
}

/// Reads the file, if it exists.
pub(super) fn read(disk: &dyn Disk) -> Result<Option<Vec<Listed>>, NodeError> {
    let file = match disk.open(PEERS, OpenMode::Existing) {
        Ok(file) => file,
        Err(DiskError::NotFound { .. }) => return Ok(None),
        Err(error) => return Err(error.into()),
    };
    let bytes = file.size()?;
    if bytes > BYTES_MAX {
        let what = format!("{PEERS} is too large ({bytes} bytes)");
        return Err(NodeError::rejected(what));
    }
    let mut text = vec![0; usize::try_from(bytes).expect("the size was checked above")];
    file.read_exact_at(0, &mut text)?;
    let invalid = |why| NodeError::rejected(format!("invalid {PEERS}: {why}"));
    parse(&text).map(Some).map_err(invalid)
}

fn parse(text: &[u8]) -> Result<Vec<Listed>, String> {
    let text = sqlrep_access::decode_text(text).map_err(|_| "the file isn't valid UTF-8")?;
    let entries: Vec<Entry> = serde_json::from_str(&text).map_err(|error| error.to_string())?;
    let (mut names, mut addresses, mut listed) = (BTreeSet::new(), BTreeSet::new(), Vec::new());
    for Entry {
        id,
        address,
        non_voter,
    } in entries
    {
        let name = NodeId::named(&id)
            .map_err(|error| error.to_string())?
            .name();
        let port = address
            .rsplit_once(':')
            .map(|(_, port)| port.parse::<u16>());
        if !matches!(port, Some(Ok(_))) || address.contains('/') {
            return Err(format!("invalid address {address:?}: expected HOST:PORT"));
        }
        if !names.insert(name) {
            return Err(format!("the id {id} appears twice"));
        }
        if !addresses.insert(address.clone()) {
            return Err(format!("the address {address} appears twice"));
        }
        let voter = !non_voter;
        listed.push(Listed {
            name,
            address,
            voter,
        });
    }
    match listed.iter().any(|one| one.voter) {
        true => Ok(listed),
        false => Err("the file lists no voter".to_owned()),
    }
}

/// Renames the file as rqlite does, so that the next start ignores it.
pub(super) fn retire(disk: &dyn Disk) -> Result<(), NodeError> {
    disk.rename(PEERS, PEERS_DONE)?;
    Ok(disk.sync_dir("raft")?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_is_parsed_or_rejected_with_the_cause() {
        let own = r#"{"id":"7","address":"10.1.0.1:4002"}"#;
        let replica = r#"{"id":"db-1","address":"[::1]:4002","non_voter":true}"#;
        let listed = parse(format!("\u{feff}[{own},\r\n{replica}]\r\n").as_bytes()).unwrap();
        let roles = listed.iter().map(|one| (one.name.to_string(), one.voter));
        let expected = [("7".to_owned(), true), ("db-1".to_owned(), false)];
        assert_eq!(roles.collect::<Vec<_>>(), expected);
        for (text, cause) in [
            ("[]", "no voter"),
            (&format!("[{replica}]"), "no voter"),
            (&format!("[{own},{own}]"), "the id 7 appears twice"),
            (
                &format!("[{own},{}]", own.replace('7', "8")),
                "10.1.0.1:4002 appears twice",
            ),
            (r#"[{"id":"8"}]"#, "missing field `address`"),
            (r#"[{"id":"8","address":"http://a:1"}]"#, "HOST:PORT"),
            (r#"[{"id":"8","address":"a"}]"#, "HOST:PORT"),
            ("[{", "line 1"),
        ] {
            let error = parse(text.as_bytes()).unwrap_err();
            assert!(error.contains(cause), "{text}: {error}");
        }
    }
}
