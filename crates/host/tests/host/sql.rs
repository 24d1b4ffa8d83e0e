//! What a host does for SQL in both modes.

use crate::fixture::{Counter, Site, assert_fails, lead, test_with, until};
use sqlrep_host::{Sql, SqlMode};
use sqlrep_sql::{Request, Value};
use std::fs;

test_with!(
    page: sqlrep_wal_sm::PageMachine, statement: sqlrep_statement_sm::StatementMachine
    => [
        settings_reach_a_new_member_and_survive_a_restart,
        a_query_that_finds_damage_starts_a_repair
    ]
);

async fn settings_reach_a_new_member_and_survive_a_restart<M: SqlMode>() {
    let (site, other) = (Site::new(1), Site::new(1));
    let first = site.start::<Sql<M>>(0).await;
    first
        .change_settings(|it| it.foreign_keys = true)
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
        // REGEXP exists only under execution rules that the members must have agreed on.
        host.execute(insert("nullif('a' REGEXP 'a', 1)"))
            .await
            .unwrap();
    }
    assert_eq!(Sql::count(&first).await.unwrap(), 2);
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
