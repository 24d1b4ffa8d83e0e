//! The requests of a replicated user that wait for a leader on a node that is cut off.

use super::mode::test_in_both_modes;
use super::sessions::{leader, query_integer, start_with_rows};
use super::world::{LIMIT, World, simulated};
use futures_util::future::join_all;
use sqlrep_access::Users;
use sqlrep_core::UserChange;
use sqlrep_http_api::{Api, InProcess, Options};
use sqlrep_node::Node;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

const SECOND: Duration = Duration::from_secs(1);
const QUERY: &str = r#"["SELECT x FROM t"]"#;

/// Requests that need a leader. Together they add three rows.
const REQUESTS: [(&str, &str); 6] = [
    ("/db/execute", r#"["INSERT INTO t (x) VALUES (1)"]"#),
    ("/db/query?level=weak", QUERY),
    ("/db/query?level=linearizable", QUERY),
    ("/db/query?level=strong", QUERY),
    ("/settings", r#"{"statements_max": 54321}"#),
    (
        "/v2/pipeline",
        r#"{"requests": [{"type": "execute", "stmt": {"sql": "INSERT INTO t (x) VALUES (2)"}},
            {"type": "execute", "stmt": {"sql": "INSERT INTO t (x) VALUES (3)"}}]}"#,
    ),
];

async fn set_user(node: &Node, name: &str, exists: bool) {
    let record = || format!(r#"{{"username":"{name}","password":"x","perms":["all"]}}"#).into();
    let (name, from, to) = (name.to_owned(), (!exists).then(record), exists.then(record));
    let users = node.admin().users().unwrap();
    users
        .change(UserChange { name, from, to }, LIMIT)
        .await
        .unwrap();
}

/// Sends the requests as `ann`, `delay` after a node was cut off, while the others remove the user
/// `removed`. Returns the statuses, and the number of new rows.
async fn send_across_a_removal(offset: usize, delay: Duration, removed: &str) -> (Vec<u16>, i64) {
    let mut world = World::new(5);
    let nodes = start_with_rows(&mut world).await;
    let [node, other] = [0, 1].map(|step| &nodes[(leader(&nodes) + offset + step) % 3]);
    for name in ["ann", "bob"] {
        set_user(other, name, true).await;
    }
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, r#"[{"username": "*", "perms": ["ready"]}]"#).unwrap();
    let users = Users::read(file.path(), &*sqlrep_env::Env::inline(1).entropy).unwrap();
    let api = Api {
        database: node.database(),
        admin: node.admin(),
        options: Options {
            users: Some(Arc::new(users)),
            ..Options::default()
        },
    };
    let api = InProcess::new(api, 1);
    let send = async |(target, body): (&str, &'static str)| {
        let response = api.post(target, &[("Authorization", "Basic YW5uOng=")], body.into());
        let response = response.await.unwrap();
        // A deposed leader reports an unknown outcome with status 200.
        let has_error = String::from_utf8_lossy(response.body()).contains(r#""error""#);
        match response.status().as_u16() {
            200 if has_error => 0,
            status => status,
        }
    };

    world.network.isolate(node.id());
    let client = async {
        sleep(delay).await;
        assert_eq!(send(("/db/query?level=none", QUERY)).await, 200);
        join_all(REQUESTS.map(send)).await
    };
    let operator = async {
        tokio::join!(set_user(other, removed, false), sleep(5 * SECOND));
        world.network.heal();
    };
    let (statuses, ()) = tokio::join!(client, operator);
    (
        statuses,
        query_integer(other, "SELECT count(*) - 2 FROM t").await,
    )
}

/// The node is the leader or a follower, and has or hasn't noticed that it is cut off.
const CASES: [(usize, u64); 4] = [(0, 400), (0, 4990), (1, 0), (1, 4990)];

fn a_removal_applies_to_the_requests_that_wait_for_a_leader() {
    for (offset, ms) in CASES {
        let delay = Duration::from_millis(ms);
        let result = simulated(async || send_across_a_removal(offset, delay, "ann").await);
        assert!(
            result.1 == 0 && result.0.iter().all(|status| matches!(status, 0 | 401)),
            "{offset} {ms}: {result:?}"
        );
    }
}

fn the_requests_of_other_users_continue() {
    let result = simulated(async || send_across_a_removal(1, 4 * SECOND, "bob").await);
    assert_eq!(result, (vec![200; REQUESTS.len()], 3));
}

test_in_both_modes!(
    a_removal_applies_to_the_requests_that_wait_for_a_leader,
    the_requests_of_other_users_continue,
);
