//! Tests that each key of Litestream's configuration file has its effect or is reported by name.

use super::*;
use std::fs;

fn variables(name: &str) -> Option<String> {
    let value = match name {
        "AWS_ACCESS_KEY_ID" | "AWS_SECRET_ACCESS_KEY" => "key",
        "BUCKET" => "backups",
        _ => return None,
    };
    Some(value.to_owned())
}

fn parse(text: &str) -> Result<Config, String> {
    Config::parse(text, &variables).map_err(|error| error.to_string())
}

/// Parses a file with one database, and further keys at the top, in the database and in its
/// replica.
fn with_keys(top: &str, database: &str, replica: &str) -> Result<Config, String> {
    parse(&format!(
        "{top}\ndbs: [{{path: a, replica: {{path: b, {replica}}}, {database}}}]"
    ))
}

fn seconds(seconds: u64) -> Option<Duration> {
    Some(Duration::from_secs(seconds))
}

#[test]
fn equivalent_spellings_give_the_same_destination() {
    let block = "dbs:\n  - path: a\n    replica:\n      url: s3://backups/app\n";
    for text in [
        block,
        &format!("---\n{block}---\n"),
        &block.replace('\n', "\r\n"),
        &format!("snapshot:\nlogging: ~\nlevels: null\naddr: $UNSET\n{block}      region:\n"),
        &format!("socket: {{enabled: false, path: /s}}\nskip-verify: off\nage: {{}}\n{block}"),
        "dbs: [{path: a, replica: {url: s3://${BUCKET}/app}}]",
        "dbs: [{path: a, replica: {type: s3, bucket: backups, path: ./app}}]",
        "dbs: [{path: a, replica: {url: 's3://backups.nyc3.digitaloceanspaces.com/app'}}]",
        "x: &r {url: 's3://backups/app'}\ndbs: [{path: a, replica: *r}]",
        "x: {a: &a {type: s3, path: app}, b: &b {bucket: other, path: other}}\n\
         dbs: [{path: a, replica: {bucket: backups, <<: [*a, *b]}}]",
    ] {
        let config = parse(text).unwrap_or_else(|error| panic!("{text}: {error}"));
        let place = config.databases[0].place.to_string();
        assert_eq!(place, "s3://backups/app", "{text}");
        assert!(
            config.check().is_ok() && config.warnings.is_empty(),
            "{text}"
        );
    }
}

#[test]
fn variables_are_expanded_unless_that_is_disabled() {
    let text = "dbs: [{path: '${BUCKET}/$BUCKET', replica: {path: b}}]";
    let verbatim = Config::parse_verbatim(text, &variables).unwrap();
    assert_eq!(verbatim.databases[0].path, Path::new("${BUCKET}/$BUCKET"));
    let expanded = parse(text).unwrap();
    assert_eq!(expanded.databases[0].path, Path::new("backups/backups"));
    let config = with_keys("exec: ${BUCKET:-hush}", "", "").unwrap();
    assert_eq!((config.exec, config.warnings.len()), (None, 1));
    let error = parse("dbs:\n- path: ${BUCKET:-hush}").unwrap_err();
    assert!(error.contains("${BUCKET:-...} is always empty"), "{error}");
}

#[test]
fn every_tuning_key_is_read() {
    let config = with_keys(
        "addr: ':9090'\nheartbeat-url: https://example.com/hush\nheartbeat-interval: 2m\n\
         logging: {level: WARNING, type: json, stderr: false, source: yes}\n\
         validation: {interval: 1s}\nl0-retention-check-interval: 2s\n\
         shutdown-sync-timeout: 3s\nshutdown-sync-interval: 4s\nsync-interval: 2s",
        "busy-timeout: 5s, checkpoint-interval: 6s, monitor-interval: 7s, truncate-page-n: 1_000, \
         min-checkpoint-page-count: 8, max-sync-wal-bytes: 9, restore-if-db-not-exists: true",
        "name: first",
    );
    let config = config.unwrap();
    let entry = &config.entries[0];
    let tuning = Tuning {
        busy_timeout: seconds(5),
        checkpoint_pages: Some(8),
        checkpoint_interval: seconds(6),
        wal_pages_max: Some(1000),
        upload_bytes_max: Some(9),
        shutdown_timeout: seconds(3),
        shutdown_interval: seconds(4),
        expiry_interval: seconds(2),
        validation_interval: seconds(1),
    };
    assert_eq!(entry.tuning, tuning);
    assert_eq!(entry.database.sync_interval, seconds(7));
    assert!(entry.restore_if_missing);
    assert_eq!(entry.name.as_deref(), Some("first"));
    let logging = LogSettings {
        level: Some(tracing::Level::WARN),
        json: true,
        stdout: true,
        source: true,
    };
    assert_eq!(config.logging, logging);
    assert_eq!(config.metrics_address.as_deref(), Some(":9090"));
    assert!(!format!("{config:?}").contains("hush"));
    assert_eq!(config.heartbeat.map(|beat| beat.interval), seconds(120));
}

#[test]
fn keys_of_version_0_3_apply_with_a_warning_unless_a_current_key_is_set() {
    let former = "retention: 30s, snapshot-interval: 20s, retention-check-interval: 10s";
    for (top, keep, effect) in [
        ("", 30, "is applied as"),
        ("snapshot: {retention: 90s}", 90, "is overridden by"),
    ] {
        let config = with_keys(top, "", former).unwrap();
        let entry = &config.entries[0];
        assert_eq!(Some(entry.database.levels.keep), seconds(keep));
        assert_eq!(Some(entry.database.levels.snapshot), seconds(20));
        assert_eq!(entry.tuning.expiry_interval, seconds(10));
        let warning = format!(
            "a: replica.retention is a setting of Litestream 0.3, and {effect} snapshot.retention"
        );
        assert_eq!(config.warnings.len(), 3);
        assert!(config.warnings.contains(&warning), "{:?}", config.warnings);
    }
    let config = with_keys("", "meta-path: m", "auto-recover: false").unwrap();
    let warnings = config.warnings.concat();
    assert!(warnings.contains("meta-path") && warnings.contains("auto-recover"));
}

#[test]
fn mistakes_are_reported_by_name() {
    for (top, database, replica, expected) in [
        (
            "snapshots: {interval: 1h}",
            "",
            "",
            "unknown setting snapshots",
        ),
        ("snapshot: {retension: 1h}", "", "", "snapshot.retension"),
        ("snapshot: {interval: 0s}", "", "", "greater than 0"),
        ("levels: [{interval: 1s, keep: 1}]", "", "", "levels.keep"),
        ("validation: {every: 1h}", "", "", "validation.every"),
        ("validation: 1h", "", "", "validation must be a mapping"),
        ("logging: {level: loud}", "", "", "logging.level"),
        ("logging: {format: json}", "", "", "logging.format"),
        ("socket: {enable: true}", "", "", "socket.enable"),
        ("addr: 9090", "", "", "addr: expected HOST:PORT"),
        ("heartbeat-url: hush", "", "", "heartbeat-url"),
        ("heartbeat-interval: 59s", "", "", "at least 1m"),
        ("verify-compaction: maybe", "", "", "verify-compaction"),
        (
            "age: {recipients: [hush]}",
            "",
            "",
            "recipient 1 is invalid",
        ),
        ("age: {identities: [hush]}", "", "", "identity 1 is invalid"),
        (
            "age: {identities: [$UNSET]}",
            "",
            "",
            "none of which is empty",
        ),
        ("age: {identities: hush}", "", "", "must be a list"),
        ("age: {identity: hush}", "", "", "age.identity"),
        ("webdav-url: hush", "", "", "webdav-url"),
        ("exec: a\nexec: b", "", "", "line 2: duplicate key exec"),
        ("x: &x [*x]", "", "", "line 1: an alias"),
        ("<<: text", "", "", "the value of <<"),
        ("", "dir: d", "", "either path or dir"),
        ("", "watch: true", "", "require dir"),
        (
            "",
            "busy-timeout: 5",
            "",
            "a: invalid value for dbs.busy-timeout",
        ),
        ("", "truncate-page-n: -1", "", "truncate-page-n"),
        ("", "", "region: x", "unknown setting region"),
        ("", "", "colour: ", "unknown setting colour"),
    ] {
        let error = with_keys(top, database, replica).unwrap_err();
        assert!(
            error.contains(expected) && !error.contains("hush"),
            "{error}"
        );
    }
    for (entry, expected) in [
        ("path: a, replica: {url: }", "replica.url is empty"),
        ("path: a, replica: {url: $UNSET}", "replica.url is empty"),
        ("path: a, replica: {path: ~}", "missing setting path"),
        ("path: a, replica: {url: 'file:///b?colour=1'}", "colour"),
        (
            "path: a, replica: {url: 's3://b/c', bucket: d}",
            "bucket differs",
        ),
        ("path: $UNSET, replica: {path: b}", "has no path"),
        ("dir: d, replica: {path: b}", "requires a pattern"),
        (
            "dir: d, pattern: '**/*.db', replica: {path: b}",
            "dbs.pattern",
        ),
        (
            "dir: d, pattern: a, restore-if-db-not-exists: true, replica: {path: b}",
            "can't be used with dir",
        ),
    ] {
        let error = parse(&format!("dbs: [{{{entry}}}]")).unwrap_err();
        assert!(error.contains(expected), "{entry}: {error}");
    }
}

#[test]
fn aliases_that_grow_exponentially_are_rejected() {
    let line = |n: usize| format!("a{n}: &a{n} [*a{0}, *a{0}]\n", n - 1);
    let text = format!("a0: &a0 x\n{}", String::from_iter((1..64).map(line)));
    assert!(parse(&text).unwrap_err().contains("16 MiB"));
}

#[test]
fn a_database_is_found_by_any_spelling_of_its_path() {
    let config = parse("dbs: [{path: ./data/app.db, replica: {path: b}}]").unwrap();
    let absolute = std::env::current_dir().unwrap().join("data/app.db");
    for path in [
        "data/app.db",
        "data//x/../app.db",
        absolute.to_str().unwrap(),
    ] {
        assert!(config.database(path.as_ref()).is_some(), "{path}");
    }
    assert!(config.database("app.db".as_ref()).is_none());
}

#[test]
fn a_database_of_a_directory_is_stored_below_its_relative_path() {
    for (replica, expected) in [
        ("path: /srv/backup/", "/srv/backup/x/a.db"),
        ("url: 's3://b/app?region=r'", "s3://b/app/x/a.db"),
        ("url: 's3://b'", "s3://b/x/a.db"),
        ("type: s3, bucket: b", "s3://b/x/a.db"),
    ] {
        let entry =
            format!("dir: /d, pattern: '[^_]*.db', recursive: true, replica: {{{replica}}}");
        let config = parse(&format!("dbs: [{{{entry}}}]")).unwrap();
        let find = |path: &str| config.find(path.as_ref(), &variables).unwrap();
        assert_eq!(find("/d/x/a.db").unwrap().place.to_string(), expected);
        for other in ["/d", "/d/_a.db", "/d/a.txt", "/d/../a.db", "/dd/a.db"] {
            assert!(find(other).is_none(), "{other}");
        }
    }
}

#[test]
fn subdirectories_are_searched_only_on_request() {
    let root = tempfile::tempdir().unwrap();
    fs::create_dir(root.path().join("x.db")).unwrap();
    for name in ["b.db", "a.txt", "x.db/a.db"] {
        fs::write(root.path().join(name), []).unwrap();
    }
    for (recursive, expected) in [(false, &["b.db"][..]), (true, &["b.db", "x.db/a.db"])] {
        let entry =
            format!("dir: d, pattern: '*.db', recursive: {recursive}, replica: {{path: b}}");
        let config = parse(&format!("dbs: [{{{entry}}}]")).unwrap();
        let directory = config.entries[0].directory.as_ref().unwrap();
        let expected = Vec::from_iter(expected.iter().map(PathBuf::from));
        assert_eq!(directory.files(root.path()).unwrap(), expected);
    }
}

#[test]
fn empty_age_settings_mean_no_encryption_as_in_earlier_releases() {
    for age in ["{}", "{identities: [], recipients: []}", "{identities: }"] {
        let text = format!("dbs: [{{path: /a.db, replica: {{path: /b, age: {age}}}}}]");
        let config = Config::parse(&text, &|_| None).unwrap();
        let database = config.find(Path::new("/a.db"), &|_| None).unwrap().unwrap();
        assert!(database.place.key().is_none());
    }
}
