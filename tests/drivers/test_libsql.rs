//! Tests the libsql crate against a cluster with authentication.
//!
//! The argument is the URL, and CLIENT_TOKEN contains the token.

use libsql::{Builder, Connection, TransactionBehavior, Value, params};

async fn migration(connection: &Connection) -> libsql::Result<()> {
    let schema = "DROP TABLE IF EXISTS crate_part;
        CREATE TABLE crate_part (id INTEGER PRIMARY KEY, name TEXT UNIQUE, made TEXT, mark BLOB, serial INTEGER);
        ALTER TABLE crate_part ADD COLUMN weight REAL";
    connection.execute_batch(schema).await.map(drop)
}

async fn values(connection: &Connection) -> libsql::Result<()> {
    let insert = "INSERT INTO crate_part (name, made, mark, serial, weight) VALUES (?1, ?2, ?3, ?4, ?5)";
    let sent = params!["Öse ☃", "2024-02-29", vec![0_u8, 255], i64::MAX, 7.5];
    assert_eq!(connection.execute(insert, sent).await?, 1);
    assert_eq!(connection.last_insert_rowid(), 1);
    let prepared = connection.prepare("SELECT name, made, mark, serial, weight FROM crate_part WHERE id = :id").await?;
    let mut rows = prepared.query(libsql::named_params! {":id": 1}).await?;
    let row = rows.next().await?.expect("the inserted row should exist");
    let found: Vec<Value> = (0..5).map(|at| row.get_value(at)).collect::<Result<_, _>>()?;
    let blob = Value::Blob(vec![0, 255]);
    let text = |text: &str| Value::Text(text.to_owned());
    assert_eq!(found, [text("Öse ☃"), text("2024-02-29"), blob, Value::Integer(i64::MAX), Value::Real(7.5)]);
    assert!(rows.next().await?.is_none());
    Ok(())
}

async fn count(connection: &Connection) -> libsql::Result<i64> {
    let mut rows = connection.query("SELECT count(*) FROM crate_part", ()).await?;
    rows.next().await?.expect("count(*) should return a row").get(0)
}

async fn transactions(connection: &Connection) -> libsql::Result<()> {
    let insert = "INSERT INTO crate_part (name) VALUES ('b')";
    let kept = connection.transaction_with_behavior(TransactionBehavior::Immediate).await?;
    kept.execute(insert, ()).await?;
    kept.execute("SAVEPOINT inner_one", ()).await?;
    kept.execute("DELETE FROM crate_part", ()).await?;
    kept.execute("ROLLBACK TO inner_one", ()).await?;
    kept.execute("RELEASE inner_one", ()).await?;
    let error = kept.execute(insert, ()).await.expect_err("a duplicate name should be rejected");
    assert!(error.to_string().contains("UNIQUE constraint failed: crate_part.name"), "{error}");
    kept.commit().await?;
    let rolled_back = connection.transaction().await?;
    rolled_back.execute("DELETE FROM crate_part", ()).await?;
    rolled_back.rollback().await?;
    assert_eq!(count(connection).await?, 2);
    Ok(())
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> libsql::Result<()> {
    let url = std::env::args().nth(1).expect("missing URL argument");
    let token = std::env::var("CLIENT_TOKEN").expect("CLIENT_TOKEN is not set");
    let connection = Builder::new_remote(url, token).build().await?.connect()?;
    migration(&connection).await?;
    values(&connection).await?;
    transactions(&connection).await
}
