//! Authorization of each endpoint with each permission.

use super::fixture::TestApi;
use crate::Options;
use sqlrep_access::{Credentials, Users};
use sqlrep_env::Env;
use sqlrep_service::mock::Mock;
use std::sync::Arc;

/// All permissions. Each has a test user of the same name with the password `pw`.
const PERMISSIONS: [&str; 17] = [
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
    "changes",
    "manage-databases",
    "manage-users",
];

/// Method, path and required permissions of each endpoint.
pub(super) const ENDPOINTS: [(&str, &str, &[&str]); 32] = [
    ("GET", "/v1/users", &["manage-users"]),
    ("POST", "/v1/users", &["manage-users"]),
    ("POST", "/v1/users/a", &["manage-users"]),
    ("DELETE", "/v1/users/a", &["manage-users"]),
    ("POST", "/db/execute", &["execute"]),
    ("POST", "/db/query", &["query"]),
    ("GET", "/db/query?q=x", &["query"]),
    ("POST", "/db/request", &["query", "execute"]),
    ("POST", "/v1/sessions", &["query", "execute"]),
    ("GET", "/db/backup", &["backup"]),
    ("GET", "/dump", &["backup"]),
    ("GET", "/v1/changes", &["changes"]),
    ("POST", "/v1/split", &["query"]),
    ("POST", "/db/load", &["load"]),
    ("POST", "/boot", &["load"]),
    ("POST", "/v1/rewind", &["load"]),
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

pub(super) fn options_with_users() -> Options {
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
    Options {
        users: Some(Arc::new(users)),
        ..Options::default()
    }
}

pub(super) fn with_users() -> TestApi {
    TestApi::with_options(Mock::new(), options_with_users())
}

#[tokio::test(start_paused = true)]
async fn each_endpoint_requires_exactly_its_permissions() {
    let api = with_users();
    for (method, target, needs) in ENDPOINTS {
        let status = async |credentials: Option<&str>| {
            let pair = credentials.map(|credentials| {
                Credentials::from_pair(&format!("{credentials}:pw"))
                    .unwrap()
                    .header()
            });
            let headers: Vec<(&str, &str)> = pair
                .iter()
                .map(|value| ("authorization", value.as_str()))
                .collect();
            let response = api.send_with(method, target, &headers, "").await;
            let challenge = response.header("www-authenticate");
            assert_eq!(challenge, Some("Basic realm=\"rqlite\""));
            if response.status == 401 {
                assert_eq!(response.body, "", "{target}");
            }
            response.status
        };
        assert_eq!(status(None).await, 401, "{target}");
        for permission in PERMISSIONS {
            let may = permission == "all" || needs == [permission];
            let rejected = status(Some(permission)).await == 401;
            assert_eq!(rejected, !may, "{method} {target} with {permission}");
        }
        if needs.len() == 2 {
            assert_ne!(status(Some("both")).await, 401, "{target}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn authorization_is_ordered_among_the_checks_as_in_rqlite() {
    let api = with_users();
    for (method, target, status) in [
        ("OPTIONS", "/db/execute", 200),
        ("GET", "/db/query?timeout=soon", 400),
        ("GET", "/nowhere", 404),
        ("GET", "/db/execute", 401),
    ] {
        let response = api.send(method, target, "", "").await;
        assert_eq!(response.status, status, "{method} {target}");
        let allowed = response.header("access-control-allow-headers").unwrap();
        assert!(allowed.ends_with(", Authorization"));
    }
    let all = Credentials::from_pair("all:pw").unwrap().header();
    let headers = [("authorization", all.as_str())];
    let response = api.send_with("GET", "/db/execute", &headers, "").await;
    assert_eq!(response.status, 405);
}
