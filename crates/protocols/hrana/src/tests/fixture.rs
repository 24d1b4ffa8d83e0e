//! Serves the protocol over the service mock.

use crate::{Hrana, Limits, Rights};
use serde_json::Value as Json;
use sqlrep_env::Env;
use sqlrep_service::Role;
use sqlrep_service::mock::Mock;
use std::sync::Arc;

/// Returns a mock node with the given Raft role that executes statements in SQLite.
pub(super) fn mock_node(role: Role) -> Arc<Mock> {
    let mock = Mock::with_sqlite();
    mock.status_mut().role = role;
    Arc::new(mock)
}

pub(super) fn serve(mock: &Arc<Mock>) -> Hrana {
    let entropy = Env::inline(1).entropy;
    Hrana::new(mock.clone(), mock.clone(), entropy, Limits::default())
}

/// Posts `body` and returns the status and the response body. The lines of a cursor response are
/// returned as an array.
pub(super) async fn post(hrana: &Hrana, path: &str, body: &Json) -> (u16, Json) {
    post_as(hrana, path, body, Rights { write: true }).await
}

pub(super) async fn post_as(hrana: &Hrana, path: &str, body: &Json, rights: Rights) -> (u16, Json) {
    let response = hrana
        .handle_http(path, body.to_string().as_bytes(), None, rights)
        .await;
    let text = std::str::from_utf8(&response.body).unwrap();
    let json = match path {
        "/v3/cursor" if response.status == 200 => text
            .lines()
            .map(|line| serde_json::from_str::<Json>(line).unwrap())
            .collect(),
        _ => serde_json::from_str(text).unwrap(),
    };
    (response.status, json)
}
