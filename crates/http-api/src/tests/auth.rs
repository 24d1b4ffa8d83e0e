//! Authorization of each endpoint with each permission.

use super::fixture::Served;
use crate::Options;
use sqlrep_access::{Credentials, Users};
use sqlrep_env::Env;
use sqlrep_service::mock::Mock;
use std::sync::Arc;

/// rqlite's permissions. Each has a test user of the same name with the password `pw`.
const PERMISSIONS: [&str; 14] = [
    "all",
    "join",
    "join-read-only",
    "join-read-replica",
    "remove",
    "execute",
    "query",
    "status",
    "ready",
    "backup",
    "load",
    "snapshot",
    "leader-ops",
    "ui",
];

/// Method, path and required permissions of each endpoint.
const ENDPOINTS: [(&str, &str, &[&str]); 24] = [
    ("POST", "/db/execute", &["execute"]),
    ("POST", "/db/query", &["query"]),
    ("GET", "/db/query?q=x", &["query"]),
    ("POST", "/db/request", &["query", "execute"]),
    ("POST", "/v1/sessions", &["query", "execute"]),
    ("GET", "/db/backup", &["backup"]),
    ("POST", "/db/load", &["load"]),
    ("POST", "/boot", &["load"]),
    ("GET", "/db/sql", &["query"]),
    ("DELETE", "/remove", &["remove"]),
    ("GET", "/status", &["status"]),
    ("GET", "/nodes", &["status"]),
    ("GET", "/metrics", &["status"]),
    ("GET", "/v1/check", &["status"]),
    ("GET", "/settings", &["status"]),
    ("GET", "/licenses", &["status"]),
    ("POST", "/settings", &["leader-ops"]),
    ("GET", "/leader", &["leader-ops"]),
    ("POST", "/promote", &["leader-ops"]),
    ("POST", "/demote", &["leader-ops"]),
    ("GET", "/readyz", &["ready"]),
    ("POST", "/snapshot", &["snapshot"]),
    ("POST", "/reap", &["snapshot"]),
    ("GET", "/console/", &["ui"]),
];

pub(super) fn guarded() -> Served {
    let file = tempfile::NamedTempFile::new().unwrap();
    let user = |name: &str, perms: &str| {
        format!(r#"{{"username":"{name}","password":"pw","perms":[{perms}]}}"#)
    };
    let mut users: Vec<String> = PERMISSIONS
        .iter()
        .map(|name| user(name, &format!("\"{name}\"")))
        .collect();
    users.push(user("both", r#""query","execute""#));
    std::fs::write(&file, format!("[{}]", users.join(","))).unwrap();
    let users = Users::read(file.path(), &*Env::real().entropy).unwrap();
    let options = Options {
        users: Some(Arc::new(users)),
        ..Options::default()
    };
    Served::with_options(Mock::new(), options)
}

#[tokio::test(start_paused = true)]
async fn each_endpoint_requires_exactly_its_permissions() {
    let served = guarded();
    for (method, target, needs) in ENDPOINTS {
        let status = async |who: Option<&str>| {
            let pair = who.map(|who| Credentials::of_pair(&format!("{who}:pw")).unwrap().header());
            let headers: Vec<(&str, &str)> = pair
                .iter()
                .map(|value| ("authorization", value.as_str()))
                .collect();
            let came = served.send_with(method, target, &headers, "").await;
            let asks = came.header("www-authenticate");
            assert_eq!(asks, Some("Basic realm=\"rqlite\""));
            if came.status == 401 {
                assert_eq!(came.body, "", "{target}");
            }
            came.status
        };
        assert_eq!(status(None).await, 401, "{target}");
        for permission in PERMISSIONS {
            let may = permission == "all" || needs == [permission];
            let refused = status(Some(permission)).await == 401;
            assert_eq!(refused, !may, "{method} {target} with {permission}");
        }
        if needs.len() == 2 {
            assert_ne!(status(Some("both")).await, 401, "{target}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn authorization_is_ordered_among_the_checks_as_in_rqlite() {
    let served = guarded();
    for (method, target, status) in [
        ("OPTIONS", "/db/execute", 200),
        ("GET", "/db/query?timeout=soon", 400),
        ("GET", "/nowhere", 404),
        ("GET", "/db/execute", 401),
    ] {
        let came = served.send(method, target, "", "").await;
        assert_eq!(came.status, status, "{method} {target}");
        let allowed = came.header("access-control-allow-headers").unwrap();
        assert!(allowed.ends_with(", Authorization"));
    }
    let all = Credentials::of_pair("all:pw").unwrap().header();
    let headers = [("authorization", all.as_str())];
    let came = served.send_with("GET", "/db/execute", &headers, "").await;
    assert_eq!(came.status, 405);
}
