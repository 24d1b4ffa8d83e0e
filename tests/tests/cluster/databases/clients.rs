//! The commands for databases, and how each protocol selects one.

use super::{SUM, command, create, fail, names, succeed, sum, write, write_with};
use crate::clients::dqlite::{Client as Dqlite, leader, start_cluster};
use crate::harness::cluster::Cluster;
use crate::harness::mode::test_in_both_modes;
use serde_json::{Value, json};

fn an_operator_creates_copies_renames_and_deletes_databases() {
    let mut cluster = Cluster::start(3);
    let [one, two, three] = &cluster.nodes[..] else {
        unreachable!()
    };
    fail(one, &["db", "create", "a"], "databases=true");
    succeed(one, &["settings", "databases=true"]);
    fail(two, &["settings", "databases=false"], "can't be turned off");
    create(two, "a", 1);
    fail(three, &["db", "create", "a"], "`a` already exists");
    let (odd, escaped) = ("..<b> é+%?", "..%3Cb%3E%20%C3%A9+%25%3F");
    succeed(three, &["db", "fork", "a", odd, "--max-size", "100KiB"]);
    let shell = |name, sql| command(one, &["shell", "--database", name], sql);
    assert_eq!(shell(odd, "INSERT INTO t (x) VALUES (2);").code, Some(0));
    let full = shell(odd, "INSERT INTO t VALUES (4, zeroblob(200000));").err;
    assert!(
        full.contains("size limit of this database is 102400"),
        "{full}"
    );
    let unknown = shell("b", "SELECT 1;").err;
    assert!(unknown.contains("`b` doesn't exist"), "{unknown}");
    assert_eq!((sum(one, "a"), sum(two, escaped)), (1, 3));

    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("a.db").display().to_string();
    write(one, "a", "INSERT INTO t VALUES (10, zeroblob(200000))");
    let notice = |words: &[&str]| command(two, words, "").err;
    assert!(notice(&["backup", &file]).contains("only the default database"));
    assert!(!notice(&["backup", "--database=default", &file]).contains("only the default"));
    succeed(two, &["backup", "--database", "a", &file]);
    let replaced = notice(&["load", "--database=a", &file]);
    assert!(replaced.contains("replaced the database \"a\"") && !replaced.contains("rewind"));
    fail(two, &["load", "--database", odd, &file], "size limit");
    succeed(two, &["db", "limit", odd, "0"]);
    succeed(two, &["load", "--database", odd, &file]);
    succeed(one, &["db", "rename", odd, "b"]);
    succeed(two, &["db", "delete", "a"]);
    assert_eq!(
        three
            .client
            .get("/dbs/a/db/query?q=SELECT+1&level=linearizable")
            .unwrap()
            .0,
        404
    );
    create(three, "a", 100);
    fail(one, &["db", "undelete", "a"], "already exists");
    succeed(one, &["db", "undelete", "a", "c"]);
    succeed(one, &["db", "delete", "b"]);
    succeed(one, &["db", "purge", "b"]);
    fail(one, &["db", "undelete", "b"], "no deleted database");
    fail(one, &["db", "delete", "default"], "default database");

    cluster.nodes.iter_mut().for_each(|node| node.kill());
    cluster.start_all();
    let node = &cluster.nodes[0];
    assert_eq!(names(node), ["default", "a", "c"]);
    assert_eq!((sum(node, "a"), sum(node, "c")), (100, 11));
    let identity = std::fs::read_to_string(node.directory.join("identity")).unwrap();
    assert!(identity.starts_with("sqlrep identity 2\n"), "{identity}");
    cluster.assert_same_checksums();
}

#[test]
fn libsql_clients_use_its_admin_api_and_every_selector() {
    let mut cluster = Cluster::with_flags(1, &["--database-domain=db.test"]);
    cluster.start_all();
    let node = &cluster.nodes[0];
    let pipeline = json!({"requests": [{"type": "execute", "stmt": {"sql": SUM}}]}).to_string();
    let read = |path: &str, headers: &[(&str, &str)]| {
        let response = node
            .client
            .request_with("POST", path, headers, &pipeline)
            .unwrap();
        let value = &response.json()["results"][0]["response"]["result"]["rows"][0][0]["value"];
        (
            response.status,
            value.as_str().unwrap_or_default().to_owned(),
        )
    };
    write(
        node,
        "default",
        "CREATE TABLE t (x); INSERT INTO t VALUES (7)",
    );
    assert_eq!(
        read("/v2/pipeline", &[("x-namespace", "a")]),
        (200, "7".to_owned())
    );
    succeed(node, &["settings", "databases=true"]);
    assert_eq!(read("/v2/pipeline", &[("x-namespace", "a")]).0, 404);
    let admin = |path: &str, body: Value| {
        node.client
            .post(&format!("/v1/namespaces/{path}"), &body)
            .unwrap()
    };
    let (status, rejected) = admin("a/create", json!({"jwt_key": "key"}));
    assert!(
        status == 400 && rejected["error"].to_string().contains("jwt_key"),
        "{rejected}"
    );
    let unused = json!({"dump_url": null, "shared_schema": false, "max_db_size": "1 MB"});
    assert_eq!(admin("a/create", unused).0, 200);
    assert_eq!(
        admin("a/config", json!({"block_reads": false})).1["max_db_size"],
        1_000_000
    );
    write(node, "a", "CREATE TABLE t (x); INSERT INTO t VALUES (1)");
    for (path, headers) in [
        ("/dbs/a/v3/pipeline", &[][..]),
        ("/dev/a/v2/pipeline", &[]),
        ("/v2/pipeline", &[("x-namespace", "a")]),
        ("/v2/pipeline", &[("host", "a.db.test:8080")]),
    ] {
        assert_eq!(
            read(path, headers),
            (200, "1".to_owned()),
            "{path} {headers:?}"
        );
    }
    assert_eq!(read("/v2/pipeline", &[]), (200, "7".to_owned()));
}

#[test]
fn a_busy_database_does_not_delay_the_queued_writes_of_another() {
    let mut cluster = Cluster::with_flags(1, &["--databases"]);
    cluster.start_all();
    let node = &cluster.nodes[0];
    create(node, "a", 0);
    create(node, "b", 0);
    let options = json!({"begin": "immediate", "idle_ms": 600_000, "total_ms": 600_000});
    let (_, opened) = node.client.post("/dbs/a/v1/sessions", &options).unwrap();
    write_with(node, "a", "queue", "INSERT INTO t (x) VALUES (1)");
    write_with(node, "b", "queue&wait", "INSERT INTO t (x) VALUES (2)");
    assert_eq!((sum(node, "a"), sum(node, "b")), (0, 2));
    let commit = format!(
        "/dbs/a/v1/sessions/{}/commit",
        opened["session"].as_str().unwrap()
    );
    assert_eq!(node.client.post(&commit, &json!({})).unwrap().0, 200);
    write_with(node, "a", "queue&wait", "INSERT INTO t (x) VALUES (4)");
    assert_eq!(sum(node, "a"), 5);
}

#[test]
fn a_single_database_has_one_dqlite_name_on_every_node_and_after_a_restart() {
    let (mut cluster, addresses) = start_cluster();
    write(
        &cluster.nodes[0],
        "default",
        "CREATE TABLE t AS SELECT 7 AS x",
    );
    let names = ["app.db", "default", "a,b", ""];
    let opens = |address: &str, name: &str| match Dqlite::open_named(address, name) {
        Ok(mut client) => client.number(SUM) == 7,
        Err(error) => {
            assert!(error.contains("databases=true"), "{name}: {error}");
            false
        }
    };
    let address = leader(&addresses).1;
    let first = std::thread::scope(|scope| {
        let (opens, address) = (&opens, &address);
        let clients = names.map(|name| scope.spawn(move || opens(address, name)));
        clients.map(|client| client.join().unwrap())
    });
    assert_eq!(first.iter().filter(|is_open| **is_open).count(), 1);

    for node in &mut cluster.nodes {
        node.kill();
    }
    for (node, address) in cluster.nodes.iter_mut().zip(&addresses) {
        node.spawn(&[format!("--dqlite-addr={address}")]);
    }
    cluster.wait_until_ready();
    let address = leader(&addresses).1;
    assert_eq!(names.map(|name| opens(&address, name)), first);

    let aliases = r#"default_aliases=app.db,"a\x2cb","""#;
    succeed(&cluster.nodes[0], &["settings", aliases]);
    assert_eq!(
        names.map(|name| opens(&address, name)),
        [true, false, true, true]
    );
}

#[test]
fn dqlite_names_become_databases_without_hiding_existing_data() {
    let (cluster, addresses) = start_cluster();
    let (node, address) = (&cluster.nodes[0], leader(&addresses).1);
    let open = |name| Dqlite::open_named(&address, name);
    open("app.db")
        .unwrap()
        .execute_ok("CREATE TABLE t (x); INSERT INTO t VALUES (7)");
    succeed(node, &["settings", "databases=true"]);
    assert_eq!(open("app.db").unwrap().number(SUM), 7);
    succeed(node, &["settings", "default_aliases="]);
    assert!(open("app.db").err().unwrap().contains("default_aliases"));
    succeed(node, &["settings", "default_aliases=app.db, old.db"]);
    let [mut app, mut new, mut pooled] = ["old.db", "new.db", "new.db"].map(|it| open(it).unwrap());
    new.execute_ok("CREATE TABLE t (x); BEGIN; INSERT INTO t VALUES (1)");
    app.execute_ok("INSERT INTO t VALUES (10)");
    new.execute_ok("COMMIT; BEGIN IMMEDIATE; PRAGMA delete_database; ROLLBACK");
    assert_eq!(
        (app.number(SUM), pooled.number(SUM), sum(node, "new.db")),
        (17, 1, 1)
    );
    // As in dqlite, another change cancels the deletion.
    new.execute_ok("BEGIN IMMEDIATE; PRAGMA delete_database; INSERT INTO t VALUES (2); COMMIT");
    new.execute_ok("BEGIN IMMEDIATE; INSERT INTO t VALUES (3); PRAGMA delete_database; COMMIT");
    new.execute_ok("BEGIN IMMEDIATE");
    new.exec("PRAGMA delete_database = 0");
    new.execute_ok("COMMIT");
    assert_eq!(sum(node, "new.db"), 6);

    // The deletion never reaches a later database of the name.
    new.execute_ok("BEGIN IMMEDIATE; PRAGMA delete_database");
    succeed(node, &["db", "rename", "new.db", "moved.db"]);
    succeed(node, &["db", "fork", "moved.db", "new.db"]);
    assert_eq!(new.exec("COMMIT").0, 0);
    assert_eq!((sum(node, "new.db"), sum(node, "moved.db")), (6, 6));
    succeed(node, &["db", "delete", "moved.db"]);
    new.execute_ok("BEGIN IMMEDIATE; PRAGMA delete_database; COMMIT");
    assert_eq!(names(node), ["default"]);
    assert_eq!(pooled.number("SELECT count(*) FROM sqlite_schema"), 0);
}

#[test]
fn dqlite_deletes_a_database_only_if_a_write_transaction_commits_the_pragma() {
    let (cluster, addresses) = start_cluster();
    let (node, address) = (&cluster.nodes[0], leader(&addresses).1);
    succeed(node, &["settings", "databases=true"]);
    let cases = [
        ("BEGIN; ?", "write transaction", true),
        ("SAVEPOINT a; ?", "write transaction", true),
        (
            "BEGIN IMMEDIATE; COMMIT; BEGIN; ?",
            "write transaction",
            true,
        ),
        ("BEGIN; CREATE TABLE t (x); ?", "", true),
        ("BEGIN IMMEDIATE; SAVEPOINT a; ?; ROLLBACK TO a", "", true),
        ("BEGIN; ROLLBACK; begin exclusive; ?", "", false),
        (
            "BEGIN IMMEDIATE; ?; SAVEPOINT a; ?; ROLLBACK TO a",
            "",
            false,
        ),
        (
            "BEGIN IMMEDIATE; SAVEPOINT a; ?; RELEASE a; SAVEPOINT b; ROLLBACK TO b",
            "",
            false,
        ),
    ];
    let run = |client: &mut Dqlite, sql: &str| {
        let (kind, code, message) = client.exec(&sql.replace('?', "PRAGMA delete_database"));
        (kind == 0).then(|| format!("{code}: {message}"))
    };
    for (sql, error, stays) in cases {
        let mut client = Dqlite::open_named(&address, "a").unwrap();
        let failure = run(&mut client, sql);
        client.execute_ok("COMMIT");
        assert_eq!(names(node).len() == 2, stays, "{sql}");
        assert_eq!(failure.is_none(), error.is_empty(), "{sql}");
        assert!(failure.unwrap_or_default().contains(error), "{sql}");
    }
    let mut default = Dqlite::open_named(&address, "default").unwrap();
    let failure = run(&mut default, "BEGIN IMMEDIATE; ?").unwrap();
    assert!(failure.starts_with("23:"), "{failure}");
    assert!(failure.contains("default database"), "{failure}");
}

#[test]
fn a_name_that_could_reach_another_database_is_rejected() {
    let mut cluster = Cluster::with_flags(1, &["--databases"]);
    cluster.start_all();
    let node = &cluster.nodes[0];
    create(node, "a", 1);
    succeed(node, &["db", "delete", "a"]);
    create(node, "b", 1);
    fail(node, &["settings", "default_aliases=a, b"], "\"b\"");
    succeed(node, &["settings", "default_aliases=a,default"]);
    for words in [
        &["create", "a"][..],
        &["fork", "b", "a"],
        &["rename", "b", "a"],
        &["undelete", "a"],
    ] {
        fail(node, &[&["db"], words].concat(), "default_aliases");
    }
    for name in ["x/../b", "x\\..\\b"] {
        fail(node, &["db", "create", name], "slash");
    }
}

test_in_both_modes!(an_operator_creates_copies_renames_and_deletes_databases);
