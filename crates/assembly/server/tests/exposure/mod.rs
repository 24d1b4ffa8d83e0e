//! Whom the ports of a server admit.

use super::{TIMEOUT, Toy, exchange, get, jwt_keys, options, startup_error, with_server};
use sqlrep_access::{Acceptor, Identity, Tls, Trust, Users};
use sqlrep_core::UserChange;
use sqlrep_env::Env;
use sqlrep_node::LinkTls;
use sqlrep_server::{Dqlite, Server, ServerError, ServerOptions};
use std::path::Path;
use std::sync::Arc;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

const QUERY: &str = "/db/query?q=SELECT+1";

const WEBSOCKET: &str = "GET / HTTP/1.1\r\nHost: localhost\r\nUpgrade: websocket\r\n\
    Connection: Upgrade\r\nSec-WebSocket-Version: 13\r\n\
    Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n";

/// The first byte of a WebSocket's response to a ping.
const PONG: u8 = 0x8a;

fn secret(directory: &Path) -> Identity {
    let file = directory.join("secret");
    std::fs::write(&file, "0123456789abcdef".repeat(4)).unwrap();
    Identity::Secret(file)
}

/// Returns users that allow everything to everyone.
fn users(directory: &Path) -> Arc<Users> {
    let file = directory.join("users.json");
    std::fs::write(&file, r#"[{"username":"*","perms":["all"]}]"#).unwrap();
    Arc::new(Users::read(&file, &*Env::real().entropy).unwrap())
}

/// Returns the status code of the next response.
async fn status(stream: &mut TcpStream, request: &str) -> u16 {
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut start = [0; 12];
    stream.read_exact(&mut start).await.unwrap();
    String::from_utf8_lossy(&start[9..]).parse().unwrap()
}

/// Returns what arrives before the server closes or resets the connection.
async fn read_until_closed(mut stream: TcpStream) -> Vec<u8> {
    let mut rest = Vec::new();
    let closed = tokio::time::timeout(TIMEOUT, stream.read_to_end(&mut rest)).await;
    if let Err(error) = closed.unwrap() {
        assert_eq!(error.kind(), std::io::ErrorKind::ConnectionReset);
    }
    rest
}

async fn connect(server: &Server) -> TcpStream {
    TcpStream::connect(server.http_address()).await.unwrap()
}

#[test]
fn each_port_on_a_network_address_needs_its_own_authentication() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    let open_ports = |change: &dyn Fn(&mut ServerOptions)| {
        let mut options = options(path);
        options.http_address = "0.0.0.0:0".to_owned();
        options.node.raft_address = "0.0.0.0:0".to_owned();
        change(&mut options);
        let ServerError::OpenPorts(ports) = startup_error(options) else {
            panic!("the server failed for another reason");
        };
        Vec::from_iter(ports.0.iter().map(|port| port.name)).join(" ")
    };
    let with_tls = |clients: Option<Trust>, plain_too| {
        open_ports(&|options| {
            let acceptor = Arc::new(Acceptor::new(secret(path), clients.clone()).unwrap());
            options.http.tls = Some(Tls {
                acceptor,
                plain_too,
            });
            options.register(Dqlite, "0.0.0.0:0");
        })
    };
    let with_secret = |plain_too| {
        open_ports(&|options| {
            let tls = LinkTls::mutual(secret(path), Trust::default()).unwrap();
            options.node.tls = Some(LinkTls { plain_too, ..tls });
        })
    };
    assert_eq!(open_ports(&|it| it.http.users = Some(users(path))), "raft");
    assert_eq!(open_ports(&|it| it.jwt_keys = Some(jwt_keys(path))), "raft");
    assert_eq!(with_tls(Some(Trust::default()), false), "raft");
    assert_eq!(with_tls(Some(Trust::default()), true), "http raft dqlite");
    assert_eq!(with_tls(None, false), "http raft dqlite");
    assert_eq!(with_secret(false), "http");
    assert_eq!(with_secret(true), "http raft");
    assert!(!path.join("data").exists());
}

#[test]
fn the_explicit_choice_opens_a_port_but_only_under_known_names() {
    let directory = tempfile::tempdir().unwrap();
    let mut options = options(directory.path());
    options.http_address = "0.0.0.0:0".to_owned();
    options.node.http_advertised = "db.example.com:4001".to_owned();
    options.node.allow_unauthenticated = true;
    with_server(options, async |server| {
        for (host, expected) in [("db.example.com", 200), ("page.example.com", 403)] {
            let address = ("127.0.0.1", server.http_address().port());
            let mut stream = TcpStream::connect(address).await.unwrap();
            let request = format!("GET {QUERY} HTTP/1.1\r\nHost: {host}\r\n\r\n");
            assert_eq!(status(&mut stream, &request).await, expected, "{host}");
        }
    });
}

#[test]
fn once_the_cluster_has_users_a_server_without_users_serves_only_probes() {
    let directory = tempfile::tempdir().unwrap();
    let mut options = options(directory.path());
    options.node.allow_unauthenticated = true;
    options.register(Toy::default(), "127.0.0.1:0");
    options.register(Dqlite, "127.0.0.1:0");
    with_server(options, async |server| {
        let address = |name| server.protocol_address(name).unwrap();
        let mut websocket = connect(server).await;
        assert_eq!(status(&mut websocket, WEBSOCKET).await, 101);
        let mut dqlite = TcpStream::connect(address("dqlite")).await.unwrap();
        // Each request is served, so each connection has passed the gate.
        let mut waiting = connect(server).await;
        let head = "POST /db/execute HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\
                    Expect: 100-continue\r\nContent-Length: 22\r\n\r\n";
        assert_eq!(status(&mut waiting, head).await, 100);
        let leader_request = [1_u64, 1, 0].map(u64::to_le_bytes).concat();
        dqlite.write_all(&leader_request).await.unwrap();
        let words = dqlite.read_u64_le().await.unwrap() & 0xffff;
        let mut leader = vec![0; usize::try_from(words * 8).unwrap()];
        dqlite.read_exact(&mut leader).await.unwrap();

        let change = UserChange {
            name: "app".to_owned(),
            from: None,
            to: Some("{}".into()),
        };
        let users = server.node().admin().users().unwrap();
        users.change(change, TIMEOUT).await.unwrap();

        let mut response = String::new();
        waiting
            .write_all(br#"["CREATE TABLE t (x)"]"#)
            .await
            .unwrap();
        waiting.read_to_string(&mut response).await.unwrap();
        assert!(response.contains("403 Forbidden"), "{response}");
        // A masked ping, which an open WebSocket would answer.
        websocket
            .write_all(&[0x89, 0x80, 0, 0, 0, 0])
            .await
            .unwrap();
        dqlite.write_all(&leader_request[8..]).await.unwrap();
        assert!(!read_until_closed(websocket).await.contains(&PONG));
        assert!(read_until_closed(dqlite).await.is_empty());

        for target in [QUERY, "/db/backup", "/dump", "/status", "/metrics", "/v2"] {
            let response = get(server, target).await;
            assert!(response.contains("403 Forbidden"), "{response}");
            assert!(response.contains("start it with --auth"), "{response}");
        }
        for probe in ["/readyz", "/health", "/version"] {
            assert!(get(server, probe).await.contains("200 OK"), "{probe}");
        }
        assert_eq!(status(&mut connect(server).await, WEBSOCKET).await, 403);
        assert_eq!(exchange(address("toy"), "").await, "");
        assert!(exchange(address("dqlite"), "").await.contains("--auth"));
    });
}

#[cfg(target_os = "linux")]
mod local_users {
    use super::*;
    use rustix::process::{Uid, geteuid};
    use sqlrep_server::Mount;
    use std::net::SocketAddr;

    fn connect_as_nobody(address: SocketAddr) -> TcpStream {
        let connect = move || {
            rustix::thread::set_thread_uid(Uid::from_raw(65534)).unwrap();
            std::net::TcpStream::connect(address).unwrap()
        };
        let stream = std::thread::scope(|scope| scope.spawn(connect).join()).unwrap();
        stream.set_nonblocking(true).unwrap();
        TcpStream::from_std(stream).unwrap()
    }

    async fn status_for_nobody(server: &Server, target: &str) -> u16 {
        let request = format!("GET {target} HTTP/1.1\r\nHost: localhost\r\n\r\n");
        status(&mut connect_as_nobody(server.http_address()), &request).await
    }

    /// Returns what the server sends before it closes the connection.
    async fn response_for_nobody(address: SocketAddr) -> String {
        let mut response = String::new();
        let mut stream = connect_as_nobody(address);
        stream.read_to_string(&mut response).await.unwrap();
        response
    }

    fn mounting(directory: &Path) -> ServerOptions {
        let mut options = options(directory);
        options.mounts.push(Mount::new(directory.join("app.db")));
        options
    }

    #[test]
    fn with_a_mount_other_users_get_only_probes_and_metrics() {
        // Only root can act as another user.
        if !geteuid().is_root() {
            return;
        }
        let directory = tempfile::tempdir().unwrap();
        let mut private = mounting(directory.path());
        private.register(Toy::default(), "127.0.0.1:0");
        private.register(Dqlite, "127.0.0.1:0");
        with_server(private, async |server| {
            assert!(get(server, QUERY).await.contains("200 OK"));
            for target in [QUERY, "/db/backup", "/status", "/v1/activity"] {
                assert_eq!(status_for_nobody(server, target).await, 403, "{target}");
            }
            for target in ["/readyz", "/health", "/metrics"] {
                assert_eq!(status_for_nobody(server, target).await, 200, "{target}");
            }
            let mut websocket = connect_as_nobody(server.http_address());
            assert_eq!(status(&mut websocket, WEBSOCKET).await, 403);
            let address = |name| server.protocol_address(name).unwrap();
            assert!(exchange(address("toy"), "").await.contains("Leader"));
            assert_eq!(response_for_nobody(address("toy")).await, "");
            let denial = response_for_nobody(address("dqlite")).await;
            assert!(denial.contains("not user 65534"), "{denial}");
        });

        let mut allowed = mounting(directory.path());
        allowed.node.allow_unauthenticated = true;
        let mut with_users = mounting(directory.path());
        with_users.http.users = Some(users(directory.path()));
        for options in [allowed, with_users, options(directory.path())] {
            with_server(options, async |server| {
                assert_eq!(status_for_nobody(server, QUERY).await, 200);
            });
        }
    }
}
