//! What a host does for SQL in both modes.

use crate::fixture::{Counter, Site, assert_fails, lead, test_with, until};
use sqlrep_host::{Request, Sql, SqlMode, Value, named_params, request};
use std::fs;

test_with!(
    page: sqlrep_host::PageMachine, statement: sqlrep_host::StatementMachine
    => [
        settings_reach_a_new_member_and_survive_a_restart,
        a_query_that_finds_damage_starts_a_repair,
        parameters_are_bound_and_a_repetition_returns_no_rows
    ]
);

async fn settings_reach_a_new_member_and_survive_a_restart<M: SqlMode>() {
    let (site, other) = (Site::new(1), Site::new(1));
    let first = site.start::<Sql<M>>(0).await;
    first
        .change_settings(|it| {
            it.foreign_keys = true;
            it.local_time = "XXX-5".to_owned().try_into().unwrap();
        })
        .await
        .unwrap();
    assert_fails(
        first.change_settings(|it| it.columns_max = 0).await,
        "columns_max",
    );
    let schema = "CREATE TABLE parent (id PRIMARY KEY); CREATE TABLE t (x REFERENCES parent)";
    first.execute(Request::execute(schema)).await.unwrap();
    first.stop().await.unwrap();

    let first = site.start::<Sql<M>>(0).await;
    let second = other
        .node(0)
        .join(&site.addresses)
        .start_sql::<M>()
        .await
        .unwrap();
    assert_eq!(Sql::count(&second).await.unwrap(), 0);
    for host in [&first, &second] {
        lead(host).await;
        let insert = |value| Request::execute(format!("INSERT INTO t VALUES ({value})"));
        assert_fails(host.execute(insert("1")).await, "FOREIGN KEY");
        assert_fails(host.query(insert("NULL")).await, "attempt to");
        let noon = insert("nullif(time('07:00', 'localtime'), '12:00:00')");
        host.execute(noon).await.unwrap();
        // REGEXP exists only under execution rules that the members must have agreed on.
        host.execute(insert("nullif('a' REGEXP 'a', 1)"))
            .await
            .unwrap();
    }
    assert_eq!(Sql::count(&first).await.unwrap(), 4);
}

async fn a_query_that_finds_damage_starts_a_repair<M: SqlMode>() {
    let site = Site::new(3);
    let [a, b, c] = site.start_three::<Sql<M>>().await;
    let create = "CREATE TABLE large AS SELECT zeroblob(100000) AS x";
    a.execute(Request::execute(create)).await.unwrap();
    a.query(Request::query("SELECT 1")).await.unwrap();
    let created = a.member().status().applied;
    for (host, key) in [(&a, "a"), (&b, "b")] {
        lead(host).await;
        Sql::add(host, key).await.unwrap();
    }
    until("the table is in the file", async || {
        c.member().checkpoint(true).await.unwrap() >= created
    })
    .await;
    c.stop().await.unwrap();
    let generations = fs::read_dir(site.directory(2).join("db")).unwrap();
    let mut files = generations.map(|entry| entry.unwrap().path().join("main.db"));
    let file = files.find(|file| file.exists()).unwrap();
    let mut bytes = fs::read(&file).unwrap();
    bytes[50_000] ^= 1;
    fs::write(file, bytes).unwrap();

    let c = site.start::<Sql<M>>(2).await;
    let query = || c.query(Request::query("SELECT x = zeroblob(100000) FROM large"));
    assert_fails(query().await, "being repaired");
    until("the node is repaired", async || query().await.is_ok()).await;
    assert_eq!(query().await.unwrap().values, [[Value::Integer(1)]]);
}

async fn parameters_are_bound_and_a_repetition_returns_no_rows<M: SqlMode>() {
    let site = Site::new(1);
    let host = site.start::<Sql<M>>(0).await;
    host.execute(Request::execute("CREATE TABLE t (x, y)"))
        .await
        .unwrap();
    let insert = "INSERT INTO t VALUES (:x, :y)";
    let named = request(insert, named_params! { ":y": "Ann", ":x": 7 }).unwrap();
    let first = host.execute_once("named", named.clone()).await.unwrap();
    let again = host.execute_once("named", named).await.unwrap();
    for reply in [first, again] {
        let [sqlrep_host::Outcome::Written(written)] = &reply.outcomes[..] else {
            panic!("{reply:?}");
        };
        assert_eq!((written.last_insert_id, written.rows_affected), (1, 1));
    }
    let returning = request("UPDATE t SET x = x + ? RETURNING x", [1]).unwrap();
    host.execute_once("rows", returning.clone()).await.unwrap();
    assert_fails(host.execute_once("rows", returning).await, "reply not kept");
    let select = request("SELECT x FROM t WHERE y = ?", ["Ann"]).unwrap();
    assert_eq!(
        host.query(select).await.unwrap().values,
        [[Value::Integer(8)]]
    );

    assert_fails(request(insert, (1, 2, 3)), "needs 2, but got 3");
    assert_fails(
        request(insert, named_params! { ":x": 7 }),
        "\":y\" has no value",
    );
    assert_fails(
        request("SELECT ?; SELECT ?", (1, 2)),
        "more than one statement",
    );
}
