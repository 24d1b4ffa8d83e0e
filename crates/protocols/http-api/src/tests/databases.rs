//! Tries every route with credentials that are valid only for another database. The mock has only
//! the default database, so an authorized request for another one gets 404.

use super::fixture::{TestApi, build_api};
use super::jwt::Issuer;
use crate::routes::Route;
use crate::{AccessOptions, Options, Server};
use futures_util::{SinkExt, StreamExt};
use serde_json::{Value, json};
use sqlrep_access::{Credentials, Users};
use sqlrep_env::Env;
use sqlrep_service::mock::Mock;
use std::sync::Arc;
use tokio::net::{TcpListener, TcpStream};
use tokio_tungstenite::client_async;
use tokio_tungstenite::tungstenite::Message;

const METHODS: [&str; 5] = ["GET", "HEAD", "POST", "PUT", "DELETE"];

/// The routes that need no permission, and reveal nothing of any database.
const PUBLIC: [&str; 5] = ["/health", "/version", "/console", "/", "/v1/cancel"];

/// The routes that list the databases of their user, whichever one the request selects.
const LISTS: [&str; 2] = ["/v1/namespaces", "/v1/databases"];

fn server(issuer: &Issuer) -> (Options, AccessOptions) {
    let perms = [
        "query",
        "execute",
        "backup",
        "load",
        "changes",
        "manage-databases",
    ];
    let users = json!([
        {"username": "own", "password": "pw", "perms": perms, "database": "a"},
        {"username": "pattern", "password": "pw", "perms": perms, "databases": ["a*"]},
        {"username": "earlier", "password": "pw", "perms": perms[..5]},
    ]);
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, users.to_string()).unwrap();
    let users = Users::read(file.path(), &*Env::real().entropy).unwrap();
    let options = Options {
        users: Some(Arc::new(users)),
        ..Options::default()
    };
    let mut access = issuer.access.clone();
    access.database_domain = Some("db.test".to_owned());
    (options, access)
}

/// Returns tokens, each with the database for which it is valid.
fn tokens(issuer: &Issuer) -> Vec<(String, &'static str)> {
    let jwt = |mut claims: Value| {
        claims["sqlrep_changes"] = true.into();
        issuer.token(&claims)
    };
    vec![
        ("own:pw".to_owned(), "a"),
        ("pattern:pw".to_owned(), "a"),
        ("earlier:pw".to_owned(), "default"),
        (jwt(json!({"id": "a"})), "a"),
        (jwt(json!({"p": {"rw": {"ns": ["a"]}}})), "a"),
        (jwt(json!({"sqlrep_databases": ["a*"]})), "a"),
        (jwt(json!({"id": "a", "sqlrep_databases": ["*"]})), "a"),
        (jwt(json!({})), "default"),
    ]
}

async fn status(api: &TestApi, (method, path): (&str, &str), token: &str, host: &str) -> u16 {
    let user = Credentials::from_pair(token).map(|it| it.header());
    let authorization = user.unwrap_or_else(|| format!("Bearer {token}"));
    let headers = [("authorization", &*authorization), ("host", host)];
    let response = api.respond(method, path, &headers, r#"["SELECT 1"]"#).await;
    response.status().as_u16()
}

#[tokio::test(start_paused = true)]
async fn the_list_of_names_has_only_the_databases_of_its_user() {
    let issuer = Issuer::new();
    let (options, access) = server(&issuer);
    let api = TestApi::with_access(Mock::new(), options, &access);
    for (user, names) in [
        ("earlier:pw", json!(["default"])),
        ("pattern:pw", json!([])),
    ] {
        let header = Credentials::from_pair(user).unwrap().header();
        let response = api
            .send_with("GET", LISTS[1], &[("authorization", &header)], "")
            .await;
        let expected = json!({ "names": names, "selected": "default" });
        assert_eq!(response.body, expected.to_string());
    }
    for token in ["earlier:wrong", "", &issuer.token(&json!({"id": "a"}))] {
        assert_eq!(status(&api, ("GET", LISTS[1]), token, "").await, 401);
    }
}

#[tokio::test(start_paused = true)]
async fn no_route_accepts_the_credentials_of_another_database() {
    let issuer = Issuer::new();
    let (options, access) = server(&issuer);
    let api = TestApi::with_access(Mock::new(), options, &access);
    let mut tried = 0;
    for (token, own) in tokens(&issuer) {
        for other in ["default", "a", "b"]
            .into_iter()
            .filter(|other| *other != own)
        {
            let actions = ["", "/create", "/config", "/stats", "/undelete", "/purge"]
                .map(|it| format!("{other}{it}"));
            let moves = ["fork", "rename", "undelete"]
                .map(|it| [format!("{other}/{it}/{own}"), format!("{own}/{it}/{other}")]);
            let managed = actions
                .iter()
                .chain(moves.as_flattened())
                .map(|it| format!("/v1/namespaces/{it}"));
            let table = Route::all()
                .map(|it| it.0)
                .filter(|it| !PUBLIC.contains(it) && !LISTS.contains(it));
            for path in table.map(str::to_owned).chain(managed) {
                let forms = [
                    (format!("/dbs/{other}{path}"), String::new()),
                    (path, format!("{other}.db.test")),
                ];
                for (method, (path, host)) in METHODS
                    .iter()
                    .flat_map(|m| forms.iter().map(move |it| (m, it)))
                {
                    let status = status(&api, (method, path), &token, host).await;
                    assert!(
                        matches!(status, 401 | 405),
                        "{method} {host}{path} {token}: {status}"
                    );
                    tried += u32::from(status == 401);
                }
            }
        }
    }
    assert!(
        tried > 5000 && api.calls().is_empty(),
        "{tried} {:?}",
        api.calls()
    );
}

#[tokio::test(start_paused = true)]
async fn a_named_database_never_falls_back_to_the_default_one() {
    let issuer = Issuer::new();
    let (options, access) = server(&issuer);
    let api = TestApi::with_access(Mock::new(), options, &access);
    for (path, route) in Route::all().filter(|(_, route)| route.concerns_database()) {
        let mut statuses = Vec::new();
        for method in ["GET", "POST"]
            .into_iter()
            .filter(|it| route.accepts(&it.parse().unwrap()))
        {
            let query = format!("{path}?q=SELECT+1");
            statuses
                .push(status(&api, (method, &format!("/dbs/a{query}")), "pattern:pw", "").await);
            statuses.push(status(&api, (method, &query), "own:pw", "").await);
        }
        assert!(!statuses.contains(&401), "{path}: {statuses:?}");
        assert_eq!(api.calls(), [], "{path}");
    }
}

#[tokio::test]
async fn a_websocket_is_authorized_for_its_database_before_that_is_looked_up() {
    let issuer = Issuer::new();
    let (options, access) = server(&issuer);
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let _server = Server::start_with_access(listener, build_api(Mock::new(), options).1, &access);
    for (token, own) in tokens(&issuer) {
        for name in ["default", "a", "b"] {
            let stream = TcpStream::connect(address).await.unwrap();
            let (mut socket, _) = client_async(format!("ws://{address}/dbs/{name}"), stream)
                .await
                .unwrap();
            let hello = json!({"type": "hello", "jwt": token}).to_string();
            socket.send(Message::text(hello)).await.unwrap();
            let response = loop {
                // The first keepalive ping can precede the response.
                if let Message::Text(text) = socket.next().await.unwrap().unwrap() {
                    break text;
                }
            };
            let expected = match name {
                _ if name != own => "AUTH_FAILED",
                "default" => "hello_ok",
                _ => "single database",
            };
            assert!(response.contains(expected), "{name} {token}: {response}");
        }
    }
}
