//! The time zone of a new cluster.

use bytes::Bytes;
use serde_json::{Map, Value};
use sqlrep_vfs::LocalTime;

/// Returns the settings that the founders have `agreed` on, with this machine's time zone.
///
/// Only the genesis entry gets the zone. The founders compare their settings, and may be in
/// different zones.
#[must_use]
pub fn with_machine_time_zone(agreed: Bytes) -> Bytes {
    match LocalTime::of_this_machine() {
        Ok(zone) => with_time_zone(agreed, &zone),
        Err(error) => {
            // The C library falls back to UTC too, so a mount agrees with the cluster.
            tracing::warn!(
                %error,
                "this machine's time zone is unknown, so the new cluster uses UTC; change the \
                 cluster setting local_time for another zone"
            );
            agreed
        }
    }
}

fn with_time_zone(agreed: Bytes, zone: &LocalTime) -> Bytes {
    if zone.is_utc() {
        return agreed;
    }
    tracing::info!(%zone, "the new cluster takes local_time from this machine");
    let mut settings: Map<String, Value> =
        serde_json::from_slice(&agreed).expect("this node encoded the settings");
    settings.insert("local_time".to_owned(), zone.to_string().into());
    Value::Object(settings).to_string().into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use sqlrep_sql::SqlSettings;

    #[test]
    fn only_a_zone_other_than_utc_changes_the_settings() {
        let mut settings = SqlSettings::default();
        let agreed = Bytes::from(serde_json::to_vec(&settings).unwrap());
        assert_eq!(
            with_time_zone(agreed.clone(), &LocalTime::default()),
            agreed
        );
        settings.local_time = LocalTime::try_from("JST-9".to_owned()).unwrap();
        let genesis = with_time_zone(agreed, &settings.local_time);
        assert_eq!(
            serde_json::from_slice::<SqlSettings>(&genesis).unwrap(),
            settings
        );
    }
}
