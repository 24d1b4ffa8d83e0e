//! Starting and stopping a node or a server.

use crate::{INCREMENT, MODES, Single, assert_fails, read_and_increment, single, sum, until};
use sqlrep::{Error, Node};
use tokio::sync::Notify;

#[tokio::test]
async fn handles_fail_after_a_shutdown_or_drop_and_the_directory_reopens() {
    for mode in MODES {
        let Single { db, node, data } = single(|node| node.mode(mode)).await;
        let start = || tokio::spawn(Node::builder(data.path()).start());
        assert_fails!(start().await.unwrap(), Error::Node(_));
        db.execute(INCREMENT, ()).await.unwrap();
        drop(node);
        let node = start().await.unwrap().unwrap();
        assert_fails!(db.execute(INCREMENT, ()).await, Error::Stopped);
        let db = node.database();
        node.shutdown().await.unwrap();
        assert_fails!(db.query("SELECT 1", ()).await, Error::Stopped);
        assert_fails!(read_and_increment(&db).await, Error::Stopped);
        assert_eq!(sum(&start().await.unwrap().unwrap().database()).await, 1);
    }
}

#[tokio::test]
async fn a_network_address_needs_authentication_or_the_explicit_choice() {
    let data = tempfile::tempdir().unwrap();
    let raft = Node::builder(data.path().join("raft")).raft_address("0.0.0.0:0");
    let cases = [
        (raft.advertised_raft_address("127.0.0.1:1"), "secret_file"),
        #[cfg(feature = "server")]
        (
            Node::builder(data.path().join("http")).http_address("0.0.0.0:0"),
            "auth_file",
        ),
    ];
    for (builder, remedy) in cases {
        let error = builder.clone().start().await.unwrap_err().to_string();
        assert!(error.contains(remedy), "{error}");
        let node = builder.allow_unauthenticated().start().await.unwrap();
        node.shutdown().await.unwrap();
    }
}

#[tokio::test]
async fn shutdown_lets_an_open_transaction_finish() {
    let Single { db, node, data } = single(|node| node).await;
    let (begun, closing) = (Notify::new(), Notify::new());
    let transaction = db.transaction(async |tx| {
        begun.notify_one();
        closing.notified().await;
        tx.execute(INCREMENT, ()).await
    });
    let shut_down = async {
        begun.notified().await;
        let stopped = tokio::spawn(node.shutdown());
        until(async || db.query("SELECT 1", ()).await == Err(Error::Stopped)).await;
        closing.notify_one();
        stopped.await.unwrap()
    };
    assert_eq!(tokio::join!(transaction, shut_down), (Ok(1), Ok(())));
    let node = Node::builder(data.path()).start().await.unwrap();
    assert_eq!(sum(&node.database()).await, 1);
}

#[tokio::test]
async fn shutdown_interrupts_a_write_that_never_ends() {
    let begun = std::sync::Arc::new(Notify::new());
    let notify = begun.clone();
    let signal = move |_: &[sqlrep::types::ValueRef<'_>]| {
        notify.notify_one();
        Ok(0)
    };
    // Each row takes so long that the statement can't reach the limit on steps.
    let endless = "INSERT INTO t WITH RECURSIVE c(x) AS (SELECT signal() UNION ALL \
                   SELECT length(randomblob(100000)) FROM c) SELECT count(*) FROM c";
    let Single { db, node, data } = single(|node| node.function("signal", None, signal)).await;
    let write = tokio::spawn(db.execute(endless, ()));
    begun.notified().await;
    let limit = std::time::Duration::from_secs(60);
    let stopped = tokio::time::timeout(limit, node.shutdown()).await;
    assert_eq!(stopped, Ok(Ok(())));
    assert!(write.await.unwrap().is_err());
    let node = Node::builder(data.path()).start().await.unwrap();
    assert_eq!(sum(&node.database()).await, 0);
}

#[tokio::test]
async fn mistakes_about_members_are_errors() {
    let one = single(|node| node).await;
    assert_fails!(one.node.remove_member("typo").await, Error::Rejected(_));
    let data = tempfile::tempdir().unwrap();
    let alone = Node::builder(data.path()).read_replica().start().await;
    assert_fails!(alone, Error::Node(_));
}

#[test]
fn application_needs_no_timers_and_may_change_runtimes() {
    let runtime = || {
        tokio::runtime::Builder::new_current_thread()
            .build()
            .unwrap()
    };
    let one = runtime().block_on(single(|node| node));
    assert_eq!(runtime().block_on(read_and_increment(&one.db)), Ok(1));
}

#[tokio::test]
async fn custom_function_returns_values_and_errors() {
    let data = tempfile::tempdir().unwrap();
    let builder = Node::builder(data.path()).function("shout", Some(1), |arguments| {
        Ok(arguments[0].as_str()?.to_uppercase())
    });
    let node = builder.start().await.unwrap();
    let row = node.database().query_row("SELECT shout('a')", ()).await;
    assert_eq!(row.unwrap().get(0), Ok("A".to_owned()));
    assert_fails!(
        node.database().query("SELECT shout(1)", ()).await,
        Error::Sql { .. }
    );
}

#[tokio::test]
async fn servers_use_tls_and_authenticate_clients() {
    let files = tempfile::tempdir().unwrap();
    let [certificate, key, users] = ["cert", "key", "users"].map(|name| files.path().join(name));
    let own = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    std::fs::write(&certificate, own.cert.pem()).unwrap();
    std::fs::write(&key, own.signing_key.serialize_pem()).unwrap();
    std::fs::write(
        &users,
        r#"[{"username":"ann","password":"pw","perms":["all"]}]"#,
    )
    .unwrap();
    let secure = |node: sqlrep::Builder| {
        node.raft_tls(&certificate, &key, &certificate)
            .http_tls(&certificate, &key)
            .auth_file(&users)
    };
    let one = single(|node| secure(node).http_address("127.0.0.1:0")).await;
    let second = secure(Node::builder(files.path().join("2"))).join([one.node.raft_address()]);
    assert_fails!(second.clone().start().await, Error::Node(_));
    let second = second.http_address("127.0.0.1:0").start().await.unwrap();
    second.ready().await.unwrap();
    let url = format!("https://{}/db/execute", second.http_address().unwrap());
    for (user, count) in [("ann:wrong", 0), ("ann:pw", 1)] {
        let mut curl = std::process::Command::new("curl");
        curl.args([
            "-sS",
            "--noproxy",
            "*",
            "-u",
            user,
            &url,
            "-d",
            &format!("[{INCREMENT:?}]"),
        ]);
        let output = curl.arg("--cacert").arg(&certificate).output().unwrap();
        assert_eq!(sum(&one.db).await, count, "{output:?}");
    }
    second.shutdown().await.unwrap();
}

#[tokio::test]
async fn members_are_listed_with_their_advertised_addresses() {
    let one = single(|node| {
        node.advertised_raft_address("localhost:1")
            .http_address("127.0.0.1:0")
            .advertised_http_address("localhost:2")
    })
    .await;
    assert_eq!(one.node.raft_address(), "localhost:1");
    let url = format!("http://{}/nodes", one.node.http_address().unwrap());
    let mut curl = std::process::Command::new("curl");
    let output = curl.args(["-sS", "--noproxy", "*", &url]).output().unwrap();
    let nodes = String::from_utf8_lossy(&output.stdout);
    assert!(nodes.contains(r#""localhost:1""#), "{output:?}");
    assert!(nodes.contains(r#""http://localhost:2""#), "{output:?}");
}

#[tokio::test]
async fn server_listens_for_dqlite_clients() {
    let one = single(|node| {
        node.http_address("127.0.0.1:0")
            .dqlite_address("127.0.0.1:0")
    })
    .await;
    assert_ne!(one.node.dqlite_address(), one.node.http_address());
    std::net::TcpStream::connect(one.node.dqlite_address().unwrap()).unwrap();
    assert_eq!(read_and_increment(&one.db).await, Ok(1));
}
