//! TLS, authentication and permissions, and enabling or rotating them on a running cluster.

use crate::harness::cluster::Cluster;
use crate::harness::command::{Run, program, run};
use crate::harness::load::{Load, writers};
use crate::harness::process::NodeProcess;
use crate::harness::waiting::{pause, until};
use rcgen::{CertificateParams, KeyPair};
use serde_json::json;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// Writes a self-signed certificate and its key, which all nodes share.
fn certificate(temp_dir: &Path) -> [PathBuf; 2] {
    let key = KeyPair::generate().unwrap();
    let params = CertificateParams::new(vec!["127.0.0.1".to_owned()]).unwrap();
    let certificate = params.self_signed(&key).unwrap();
    let files = ["cert.pem", "key.pem"].map(|name| temp_dir.join(name));
    std::fs::write(&files[0], certificate.pem()).unwrap();
    std::fs::write(&files[1], key.serialize_pem()).unwrap();
    files
}

fn flags(port: &str, [certificate, key]: &[PathBuf; 2]) -> Vec<String> {
    vec![
        format!("--{port}-cert={}", certificate.display()),
        format!("--{port}-key={}", key.display()),
    ]
}

/// The nodes are restarted with certificates one at a time, while clients write.
#[test]
fn running_cluster_is_switched_to_tls() {
    let temp_dir = tempfile::tempdir().unwrap();
    let files = certificate(temp_dir.path());
    let mut cluster = Cluster::start(3);
    cluster.nodes[0].execute_ok("CREATE TABLE ledger (id INTEGER)");
    let load = Load::start(&cluster);
    let both = [flags("node", &files), vec!["--tls-optional".to_owned()]].concat();
    let bootstrap_flags = cluster.bootstrap_flags();
    for (more, shown) in [(both, "optional"), (flags("node", &files), "on")] {
        for node in &mut cluster.nodes {
            assert!(node.stop().success());
            let all = [bootstrap_flags.clone(), more.clone()].concat();
            node.spawn(&all);
            until("the node is ready again", || node.is_ready().then_some(()));
            let tls = &node.status()["sqlrep"]["tls"];
            assert_eq!(tls, &json!({ "http": "off", "nodes": shown }));
        }
        let before = load.acknowledged();
        until("more writes are acknowledged", || {
            (load.acknowledged() > before + 100).then_some(())
        });
    }
    let (done, rejected) = load.finish();
    cluster.check_ledger(&done, &rejected);
    // A node without a certificate, or with a different certificate, can no longer join.
    let other = tempfile::tempdir().unwrap();
    let stranger = flags("node", &certificate(other.path()));
    let join = cluster.join_flags();
    let mut plain = cluster.new_node(4);
    let exited = plain.run_to_exit(&join.iter().map(String::as_str).collect::<Vec<_>>());
    assert!(exited.err.contains("expects TLS"), "{exited:?}");
    plain.spawn(&[join, stranger].concat());
    let at = cluster.leader();
    until("the failed handshake is logged", || {
        let log = cluster.nodes[at].stderr();
        log.contains("TLS handshake failed").then_some(())
    });
    plain.kill();
    let (_, nodes) = cluster.nodes[at].get("/nodes?nonvoters&ver=2").unwrap();
    assert_eq!(nodes.matches("\"id\"").count(), 3, "{nodes}");
}

/// Writes a users file, with passwords hashed by `sqlrep password`.
fn users_file(path: &Path, all: &[(&str, &str, &str)]) {
    let user = |(name, password, perms): &(&str, &str, &str)| {
        let mut command = program();
        command.arg("password");
        let hashed = run(command, &format!("{password}\n"));
        assert_eq!(hashed.code, Some(0), "{hashed:?}");
        let hash = hashed.out.trim();
        format!(r#"{{"username":"{name}","password":"{hash}","perms":{perms}}}"#)
    };
    let mut users: Vec<String> = all.iter().map(user).collect();
    users.push(r#"{"username":"*","perms":["ready"]}"#.to_owned());
    let text = format!("[{}]", users.join(",\r\n"));
    std::fs::write(path, text).unwrap();
}

/// Without node certificates, the leader requires rqlite's join permissions.
#[test]
fn joining_requires_a_user_with_permission() {
    let temp_dir = tempfile::tempdir().unwrap();
    let users = temp_dir.path().join("users.json");
    let all = [
        ("ann", "first", r#"["join"]"#),
        ("rob", "other", r#"["join-read-only"]"#),
    ];
    users_file(&users, &all);
    let auth = format!("--auth={}", users.display());
    let mut cluster = Cluster::new(1);
    cluster.nodes[0].spawn(std::slice::from_ref(&auth));
    cluster.wait_until_ready();
    let join = cluster.join_flags().concat();
    let mut new_node = cluster.new_node(2);
    let other = temp_dir.path().join("other.json");
    users_file(&other, &[("ann", "guessed", r#"["all"]"#)]);
    let guessed = format!("--auth={}", other.display());
    for (more, expected) in [
        (vec![&*auth], "needs the permission join"),
        (vec![&*auth, "--join-as=rob"], "needs the permission join"),
        (
            vec![&*guessed, "--join-as=ann"],
            "needs the permission join",
        ),
        (
            vec![&*auth, "--join-as=eve"],
            "\"eve\": the --auth file has no such user",
        ),
        (vec!["--join-as=ann"], "it requires --auth"),
    ] {
        let rejected = new_node.run_to_exit(&[&more[..], &[&*join]].concat());
        assert!(
            rejected.code != Some(0) && rejected.err.contains(expected),
            "{more:?}: {rejected:?}"
        );
    }
    let mut replica = cluster.new_node(3);
    let all = [join, auth];
    new_node.spawn(&[&all[..], &["--join-as=ann".to_owned()]].concat());
    let as_replica = ["--join-as=rob", "--non-voter"].map(str::to_owned);
    replica.spawn(&[&all[..], &as_replica].concat());
    for node in [&new_node, &replica] {
        until("the node has joined", || node.is_ready().then_some(()));
    }
}

struct SecuredCluster {
    cluster: Cluster,
    temp_dir: tempfile::TempDir,
    files: [PathBuf; 2],
}

impl SecuredCluster {
    fn start() -> Self {
        let temp_dir = tempfile::tempdir().unwrap();
        let files = certificate(temp_dir.path());
        let mut this = Self {
            cluster: Cluster::new(3),
            files,
            temp_dir,
        };
        this.users(&[
            ("ann", "first", r#"["all"]"#),
            ("eve", "other", r#"["query"]"#),
        ]);
        let users = format!("--auth={}", this.users_file().display());
        let all = [
            this.cluster.bootstrap_flags(),
            flags("http", &this.files),
            vec![users],
        ]
        .concat();
        for node in &mut this.cluster.nodes {
            node.spawn(&all);
        }
        for at in 0..3 {
            until("the node serves HTTPS", || {
                (this.curl(at, "/readyz", &[]) == "200").then_some(())
            });
        }
        this
    }

    fn users_file(&self) -> PathBuf {
        self.temp_dir.path().join("users.json")
    }

    fn users(&self, all: &[(&str, &str, &str)]) {
        users_file(&self.users_file(), all);
    }

    /// Requests `path` with `curl` and returns the HTTP status.
    fn curl(&self, at: usize, path: &str, more: &[&str]) -> String {
        let mut command = Command::new("curl");
        let http = &self.cluster.nodes[at].http;
        command
            .args(["-s", "-o", "/dev/null", "-w", "%{http_code}", "--cacert"])
            .arg(&self.files[0])
            .args(more)
            .arg(format!("https://{http}{path}"));
        run(command, "").out
    }

    /// Runs SQL with `sqlrep shell`.
    fn shell(&self, at: usize, user: &str, password: &str, sql: &str) -> Run {
        let mut command = program();
        command
            .args(["shell", "-c", sql, "--user", user, "--ca-cert"])
            .arg(&self.files[0])
            .arg(format!("--addr=https://{}", self.cluster.nodes[at].http))
            .env("SQLREP_PASSWORD", password);
        run(command, "")
    }
}

/// A shared secret replaces certificates. A node with a different secret can't join.
#[test]
fn node_with_another_secret_cannot_join() {
    let temp_dir = tempfile::tempdir().unwrap();
    let secret = |name: &str, text: &str| {
        let path = temp_dir.path().join(name);
        std::fs::write(&path, text).unwrap();
        format!("--node-secret={}", path.display())
    };
    let (ours, theirs) = (
        secret("ours", "correct horse battery staple"),
        secret("theirs", "correct horse battery stable"),
    );
    let mut cluster = Cluster::with_flags(3, &[&ours]);
    cluster.start_all();
    cluster.nodes[0].execute_ok("CREATE TABLE t (x)");
    let tls = &cluster.nodes[1].status()["sqlrep"]["tls"];
    assert_eq!(tls, &json!({ "http": "off", "nodes": "on" }));
    let mut stranger = cluster.new_node(4);
    let mut join = cluster.join_flags();
    join.retain(|flag| *flag != ours);
    stranger.spawn(&[join, vec![theirs]].concat());
    until("the failed handshake is logged", || {
        let has_logged = |node: &NodeProcess| node.stderr().contains("TLS handshake failed");
        cluster.nodes.iter().any(has_logged).then_some(())
    });
    assert!(!stranger.is_ready());
    stranger.kill();
    assert_eq!(cluster.query_all("SELECT count(*) FROM t"), json!([[0]]));
}

/// Each node has its own secret file, as on separate machines. The fourth node is restarted at each
/// step, so that it has to open new connections.
#[test]
fn secret_is_rotated_on_a_running_cluster() {
    let temp_dir = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::new(4);
    let path = |at: usize| temp_dir.path().join(format!("secret-{at}"));
    let (old, new) = ("correct horse battery", "staple by heart and hand");
    let replica = cluster.nodes.pop().unwrap();
    let (bootstrap_flags, join_flags) = (cluster.bootstrap_flags(), cluster.join_flags());
    for (at, node) in cluster.nodes.iter_mut().enumerate() {
        std::fs::write(path(at), old).unwrap();
        let secret = format!("--node-secret={}", path(at).display());
        node.spawn(&[&bootstrap_flags[..], &[secret]].concat());
    }
    cluster.wait_until_ready();
    cluster.nodes[0].execute_ok("CREATE TABLE ledger (id INTEGER)");
    let load = Load::start(&cluster);
    cluster.nodes.push(replica);
    std::fs::write(path(3), old).unwrap();
    let flags = [
        "--non-voter".to_owned(),
        format!("--node-secret={}", path(3).display()),
    ];
    cluster.nodes[3].spawn(&[&join_flags[..], &flags].concat());
    cluster.wait_until_ready();
    for text in [format!("{new}\n{old}\n"), new.to_owned()] {
        for at in 0..4 {
            cluster.nodes[3].stop();
            let aside = temp_dir.path().join("aside");
            std::fs::write(&aside, &text).unwrap();
            std::fs::rename(&aside, path(at)).unwrap();
            cluster.nodes[3].spawn(&[&join_flags[..], &flags].concat());
            let before = load.acknowledged();
            until("all nodes are ready and writes continue", || {
                let is_ready = cluster.nodes.iter().all(|node| node.is_ready());
                (is_ready && load.acknowledged() > before + 100).then_some(())
            });
        }
    }
    let (done, rejected) = load.finish();
    cluster.check_ledger(&done, &rejected);
}

#[test]
fn https_clients_are_limited_to_their_permissions() {
    let secured = SecuredCluster::start();
    let created = secured.shell(1, "ann", "first", "CREATE TABLE t (x)");
    assert_eq!(created.code, Some(0), "{created:?}");
    for (user, password, sql, code) in [
        ("eve", "other", "SELECT count(*) FROM t", 0),
        ("eve", "other", "BEGIN; SELECT count(*) FROM t; COMMIT", 0),
        ("eve", "other", "INSERT INTO t VALUES (2)", 1),
        ("eve", "wrong", "SELECT count(*) FROM t", 1),
        ("ann", "first", "INSERT INTO t VALUES (1)", 0),
    ] {
        let exited = secured.shell(2, user, password, sql);
        assert_eq!(exited.code, Some(code), "{user} {password}: {exited:?}");
        assert!(!exited.err.contains(password), "{exited:?}");
    }
    let query = "/db/query?q=SELECT%201";
    assert_eq!(secured.curl(0, query, &["-u", "eve:other"]), "200");
    assert_eq!(secured.curl(0, query, &[]), "401");
    assert_eq!(secured.curl(0, "/status", &["-u", "eve:other"]), "401");
    // A client without TLS gets an error that explains the problem.
    let plain = secured.cluster.nodes[0].get("/readyz").unwrap();
    assert_eq!(plain.0, 400);
    assert!(plain.1.contains("HTTPS server"), "{plain:?}");
    for node in &secured.cluster.nodes {
        let log = node.stderr();
        assert!(!log.contains("first") && !log.contains("argon2"), "{log}");
    }
}

#[test]
fn certificates_and_passwords_change_under_load() {
    let secured = Arc::new(SecuredCluster::start());
    let (stop, served) = (
        Arc::new(AtomicBool::new(false)),
        Arc::new(AtomicU64::new(0)),
    );
    let clients = writers(3, &stop, {
        let (secured, served) = (secured.clone(), served.clone());
        move |at, _| {
            let status = secured.curl(at, "/db/query?q=SELECT%201", &["-k", "-u", "ann:first"]);
            assert_eq!(status, "200");
            served.fetch_add(1, Ordering::SeqCst);
        }
    });
    let more = || {
        let before = served.load(Ordering::SeqCst);
        until("more requests are served", || {
            (served.load(Ordering::SeqCst) > before + 20).then_some(())
        });
    };
    more();
    certificate(secured.temp_dir.path());
    secured.users(&[
        ("ann", "first", r#"["all"]"#),
        ("bob", "new", r#"["query"]"#),
    ]);
    more();
    for at in 0..3 {
        // The new user is served, with a client that trusts only the new certificate.
        until("the new files take effect", || {
            let status = secured.curl(at, "/db/query?q=SELECT%201", &["-u", "bob:new"]);
            pause();
            (status == "200").then_some(())
        });
        let old = secured.curl(at, "/db/query?q=SELECT%201", &["-u", "eve:other"]);
        assert_eq!(old, "401");
    }
    stop.store(true, Ordering::Release);
    for client in clients {
        client.join().unwrap();
    }
}

#[test]
fn changes_are_streamed_over_tls_only_with_the_permission() {
    let secured = SecuredCluster::start();
    let enable = ["-u", "ann:first", "-d", r#"{"change_feed": true}"#];
    assert_eq!(secured.curl(0, "/settings", &enable), "200");
    let created = secured.shell(0, "ann", "first", "CREATE TABLE t AS SELECT 'secret'");
    assert_eq!(created.code, Some(0), "{created:?}");
    let changes = |user: &str, password: &str| {
        let mut command = program();
        command
            .args(["changes", "--after=beginning", "--until=now"])
            .args(["--user", user, "--ca-cert"])
            .arg(&secured.files[0])
            .arg(format!("--addr=https://{}", secured.cluster.nodes[1].http))
            .env("SQLREP_PASSWORD", password);
        run(command, "")
    };
    let allowed = changes("ann", "first");
    assert!(
        allowed.code == Some(0) && allowed.out.contains("secret"),
        "{allowed:?}"
    );
    let denied = changes("eve", "other");
    assert!(
        denied.code != Some(0) && denied.out.is_empty(),
        "{denied:?}"
    );
}
