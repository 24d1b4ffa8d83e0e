//! The cluster setting `services`: a JSON array with the set-up of each application's service.
//!
//! `sqlrep init` writes and interprets it. A node reads only what shows that its own machine has
//! missed a change.

use super::cluster::ClusterSettings;
use crate::NodeError;
use serde::Deserialize;

/// The name of the cluster setting for the set-up of the services.
pub const SERVICES: &str = "services";

/// Every start and stop of a singleton writes all settings to the log.
const BYTES_MAX: usize = 64 << 10;

#[derive(Deserialize)]
struct Entry {
    service: String,
    #[serde(flatten)]
    revision: ServiceRevision,
}

/// The latest change of a service's set-up.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub struct ServiceRevision {
    #[serde(rename = "revision")]
    pub number: u64,
    /// Whether that change was a move-out.
    pub is_removed: bool,
}

pub(super) fn check_services(text: &str) -> Result<String, NodeError> {
    let invalid = |why: String| NodeError::rejected(format!("invalid {SERVICES}: {why}"));
    if text.len() > BYTES_MAX {
        return Err(invalid(format!("it has more than {BYTES_MAX} bytes")));
    }
    if !text.is_empty() {
        let parsed = serde_json::from_str::<Vec<Entry>>(text);
        parsed.map_err(|error| invalid(format!("{error}; change it with sqlrep init")))?;
    }
    Ok(text.to_owned())
}

impl ClusterSettings {
    /// Returns the revision of a service's set-up, whose number is 0 without a record.
    pub fn service_revision(&self, name: &str) -> ServiceRevision {
        // Only the empty text is no array.
        let entries: Vec<Entry> = serde_json::from_str(&self.services).unwrap_or_default();
        let entry = entries.iter().find(|entry| entry.service == name);
        entry.map(|entry| entry.revision).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::Values;

    fn with(text: &str) -> Result<ClusterSettings, NodeError> {
        ClusterSettings::default().with(&Values::from([(SERVICES.to_owned(), text.to_owned())]))
    }

    #[test]
    fn the_set_up_is_stored_as_given_and_shows_its_revisions() {
        let text =
            r#"[{"service":"a","revision":7,"files":["/a"]},{"service":"b","is_removed":true}]"#;
        let settings = ClusterSettings::decode(&with(text).unwrap().encode()).unwrap();
        assert_eq!(settings.describe()[SERVICES], text);
        let revisions = ["a", "b", "c"].map(|name| settings.service_revision(name));
        assert_eq!(revisions.map(|it| it.number), [7, 0, 0]);
        assert_eq!(revisions.map(|it| it.is_removed), [false, true, false]);
        assert_eq!(with("").unwrap(), ClusterSettings::default());
    }

    #[test]
    fn other_text_is_rejected() {
        let long = format!("[{}]", " ".repeat(BYTES_MAX));
        for text in ["notes", "{}", "[{}]", &long] {
            assert!(with(text).unwrap_err().to_string().contains(SERVICES));
        }
    }
}
