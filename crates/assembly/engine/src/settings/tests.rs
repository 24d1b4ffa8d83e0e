//! The stored form of the settings, and their changes by name.

use super::by_name::WRITE_MEMORY;
use super::switches::{FOREIGN_KEYS, VOTERS, WRITERS_WAIT};
use super::{BACKUP_RETENTION, ClusterSettings, LOCAL_TIME, SWITCHES, Values};
use crate::NodeError;
use proptest::prelude::*;
use sqlrep_sql::Rules;
use std::collections::BTreeMap;

fn values(name: &str, value: &str) -> BTreeMap<String, String> {
    BTreeMap::from([(name.to_owned(), value.to_owned())])
}

#[test]
fn values_are_replaced_by_name_and_round_trip() {
    let standard = ClusterSettings::default();
    let changed = standard.with(&values("page_bytes", "8192")).unwrap();
    assert_eq!(changed.page_bytes, 8192);
    let changed = changed.with(&values("foreign_keys", "true")).unwrap();
    assert!(changed.sql.foreign_keys);
    assert_eq!(ClusterSettings::decode(&changed.encode()).unwrap(), changed);
    let names: Vec<String> = changed
        .differences(&standard)
        .into_iter()
        .map(|difference| difference.name)
        .collect();
    assert_eq!(names, ["foreign_keys", "page_bytes"]);
}

/// A cluster formed before this setting existed uses UTC, and its nodes must still be able to
/// decode settings that specify UTC.
#[test]
fn local_time_is_a_string_and_is_omitted_for_utc() {
    let standard = ClusterSettings::default();
    let written = String::from_utf8(standard.encode()).unwrap();
    assert!(!written.contains("local_time"), "{written}");
    assert_eq!(standard.describe()["local_time"], "UTC");
    let same = standard.with(&values("local_time", "UTC")).unwrap();
    assert_eq!(same.encode(), standard.encode());
    let zone = "CET-1CEST,M3.5.0,M10.5.0/3";
    let changed = standard.with(&values("local_time", zone)).unwrap();
    assert_eq!(ClusterSettings::decode(&changed.encode()).unwrap(), changed);
    let stored = ClusterSettings::decode(&changed.encode()).unwrap();
    let message = stored.disagreement("the cluster", &standard.encode());
    let message = message.unwrap();
    assert!(
        message.contains("local_time of the cluster is UTC"),
        "{message}"
    );
    assert!(message.contains(zone), "{message}");
}

#[test]
fn a_disagreement_names_the_setting_and_both_values() {
    let own = ClusterSettings::default();
    let message = |theirs: &[u8]| own.disagreement("the node at a:1", theirs);
    assert_eq!(message(&own.encode()), None);
    let theirs = own.with(&values("page_bytes", "8192")).unwrap();
    let what = message(&theirs.encode()).unwrap();
    assert!(
        what.contains("page_bytes of the node at a:1 is 8192"),
        "{what}"
    );
    assert!(what.contains("uses 4096"), "{what}");
    assert!(message(b"{}").unwrap().contains("failed to decode"));
}

#[test]
fn invalid_values_are_rejected_by_name() {
    for (name, value) in [
        ("page_bytes", "4097"),
        ("page_size", "4096"),
        ("foreign_keys", "3"),
        ("foreign_keys", "yes"),
        ("request_bytes_max", "0"),
        ("key_table_bytes", "1"),
        ("key_table_bytes", "268435457"),
        ("key_retention_entries", "-1"),
        ("steps_max", "-1"),
        ("local_time", "Europe/Berlin"),
    ] {
        let error = ClusterSettings::default().with(&values(name, value));
        let text = error.unwrap_err().to_string();
        assert!(text.contains(name) || text.contains("invalid"), "{text}");
    }
}

proptest! {
    #[test]
    fn decoding_arbitrary_bytes_does_not_panic(
        bytes in proptest::collection::vec(any::<u8>(), 0..200),
    ) {
        prop_assert!(ClusterSettings::decode(&bytes).is_err());
    }
}

fn with_write_memory(text: &str) -> Result<ClusterSettings, NodeError> {
    ClusterSettings::default().with(&[(WRITE_MEMORY.to_owned(), text.to_owned())].into())
}

#[test]
fn the_stored_form_is_stable() {
    let first = concat!(
        r#"{"page_bytes":4096,"request_bytes_max":134217728,"key_retention_entries":1000000,"#,
        r#""key_table_bytes":67108864,"foreign_keys":false,"recursive_triggers":false,"#,
        r#""value_bytes_max":134217728,"sql_bytes_max":134217728,"columns_max":2000,"#,
        r#""expression_depth_max":1000,"compound_select_max":500,"vdbe_operations_max":10000000,"#,
        r#""function_arguments_max":127,"like_pattern_bytes_max":50000,"variables_max":32766,"#,
        r#""trigger_depth_max":1000,"statements_max":1000000000,"steps_max":500000000,"#,
        r#""reply_bytes_max":67108864,"transaction_pages_max":65536}"#,
    );
    assert_eq!(
        String::from_utf8(ClusterSettings::default().encode()).unwrap(),
        first
    );
    let added = concat!(
        r#","write_memory_bytes_max":67108864,"writers_wait":true,"driver_foreign_keys":true,"#,
        r#""driver_drop_keeps_rows":true,"key_expiry_by_age":true,"pipelined_transactions":true,"#,
        r#""change_feed":true,"voters":3,"databases":true,"default_aliases":"a","#,
        r#""backup_retention":1,"overruled":[1],"has_users":true}"#,
    );
    let all = first.replace('}', added);
    let settings = ClusterSettings::decode(all.as_bytes()).unwrap();
    assert_eq!(settings.describe()[WRITE_MEMORY], "67108864");
    assert_eq!(
        settings.with(&Values::new()).unwrap().encode(),
        all.as_bytes()
    );
}

#[test]
fn the_safe_defaults_spare_foreign_keys_and_an_operators_choice() {
    let old = ClusterSettings::default();
    let differences = old.with_safe_defaults().differences(&old);
    assert_eq!(
        Vec::from_iter(differences.into_iter().map(|it| it.name)),
        [
            "driver_drop_keeps_rows",
            "key_expiry_by_age",
            "writers_wait"
        ]
    );

    let chosen = old.with(&values(WRITERS_WAIT, "false")).unwrap();
    let stored = ClusterSettings::decode(&chosen.encode()).unwrap();
    assert!(!stored.with_safe_defaults().writers_wait());
}

#[test]
fn only_a_new_cluster_has_the_new_connection_defaults() {
    let defaults = |settings: &ClusterSettings| {
        let defaults = settings.connection_defaults();
        (defaults.writers_wait, defaults.foreign_keys)
    };
    let upgraded = ClusterSettings::decode(&ClusterSettings::default().encode()).unwrap();
    assert_eq!(defaults(&upgraded), (false, false));
    assert_eq!(ClusterSettings::for_new_cluster(Rules::V5), upgraded);
    let new = ClusterSettings::for_new_cluster(Rules::default());
    assert_eq!(defaults(&new), (true, true));
    let previous = ClusterSettings::for_new_cluster(Rules::V8);
    let keeps = [&new, &previous].map(|one| one.connection_defaults().drop_keeps_rows);
    assert_eq!(keeps, [true, false]);
    assert!(!new.pipelined_transactions && !new.change_feed && !new.sql.foreign_keys);
    let enforced = upgraded.with(&[(FOREIGN_KEYS.to_owned(), "true".to_owned())].into());
    assert_eq!(defaults(&enforced.unwrap()), (false, true));
}

#[test]
fn each_switch_is_changed_by_name_and_round_trips() {
    let default = ClusterSettings::default();
    for name in SWITCHES {
        let with = |text: &str| default.with(&[(name.to_owned(), text.to_owned())].into());
        let on = with(match name {
            VOTERS => "3",
            LOCAL_TIME => "JST-9",
            _ => "true",
        })
        .unwrap();
        assert_eq!(ClusterSettings::decode(&on.encode()).unwrap(), on);
        let differences = on.differences(&default);
        assert_eq!(differences.len(), 1);
        assert_eq!(differences[0].name, name);
        assert!(with("yes").unwrap_err().to_string().contains(name));
    }
    let unknown = default.with(&[("writer_wait".to_owned(), "true".to_owned())].into());
    assert!(unknown.unwrap_err().to_string().contains(WRITERS_WAIT));
}

#[test]
fn a_singleton_has_a_stable_record_that_a_change_of_a_setting_keeps() {
    let record = r#","singletons":{"a":{"generation":1,"holder":2,"node":"3","lease_ms":4}}}"#;
    let mut bytes = ClusterSettings::default().encode();
    bytes.pop();
    bytes.extend(record.bytes());
    let settings = ClusterSettings::decode(&bytes).unwrap();
    assert!(settings.has_generation(1) && !settings.has_generation(2));
    assert_eq!(settings.with(&Values::new()).unwrap().encode(), bytes);
    bytes.pop();
    bytes.extend(br#","overruled":[1]}"#);
    let settings = ClusterSettings::decode(&bytes).unwrap();
    assert_eq!(settings.overruled, [1]);
    assert_eq!(settings.with(&Values::new()).unwrap().encode(), bytes);
}

#[test]
fn the_backup_retention_is_stored_in_milliseconds_and_cannot_be_unset() {
    let values = |text: &str| Values::from([(BACKUP_RETENTION.to_owned(), text.to_owned())]);
    let settings = ClusterSettings::default().with(&values("1m30s")).unwrap();
    assert!(
        settings
            .encode()
            .ends_with(br#","backup_retention":90000}"#)
    );
    assert_eq!(
        ClusterSettings::decode(&settings.encode()).unwrap(),
        settings
    );
    assert_eq!(settings.describe()[BACKUP_RETENTION], "90s");
    assert!(settings.with(&values("")).is_err());
}

#[test]
fn an_invalid_write_memory_is_rejected_by_name() {
    for text in ["1", "8388607", "-1", "64MiB", ""] {
        let error = with_write_memory(text).unwrap_err().to_string();
        assert!(error.contains(WRITE_MEMORY), "{error}");
    }
    assert_eq!(with_write_memory("0").unwrap(), ClusterSettings::default());
}
