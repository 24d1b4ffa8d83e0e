//! Transfers money in transactions: `cargo run -p sqlrep --example bank`.
#![expect(clippy::print_stdout, reason = "the example prints its result")]

use sqlrep::{Database, Node, named_params};

#[derive(Debug, thiserror::Error)]
enum BankError {
    #[error("the balance is only {0}")]
    InsufficientFunds(i64),
    #[error("no such account")]
    NoAccount,
    #[error(transparent)]
    Database(#[from] sqlrep::Error),
}

async fn transfer(db: &Database, from: &str, to: &str, amount: i64) -> Result<(), BankError> {
    db.transaction(async |tx| {
        let select = "SELECT balance FROM account WHERE name = ?";
        let row = tx.query_opt(select, [from]).await?;
        let balance: i64 = row.ok_or(BankError::NoAccount)?.get(0)?;
        if balance < amount {
            return Err(BankError::InsufficientFunds(balance));
        }
        let add = "UPDATE account SET balance = balance + ? WHERE name = ?";
        tx.execute(add, (-amount, from)).await?;
        match tx.execute(add, (amount, to)).await? {
            0 => Err(BankError::NoAccount),
            _ => Ok(()),
        }
    })
    .await
}

#[tokio::main]
pub async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let data = tempfile::tempdir()?;
    let node = Node::builder(data.path()).start().await?;
    let db = node.database();
    db.execute_batch(
        "CREATE TABLE account (name TEXT PRIMARY KEY, balance INTEGER CHECK (balance <= 100));
         INSERT INTO account VALUES ('Ann', 100), ('Bob', 30);",
    )
    .await?;

    let own = db.clone();
    tokio::spawn(async move { transfer(&own, "Ann", "Bob", 60).await }).await??;
    // Each of these transfers fails, and changes neither account.
    for (to, amount) in [("Bob", 50), ("Eve", 10), ("Bob", 20)] {
        if let Err(error) = transfer(&db, "Ann", to, amount).await {
            println!("failed to transfer {amount} to {to}: {error}");
        }
    }

    let mut balances = Vec::new();
    let select = "SELECT name, balance FROM account WHERE balance >= :least ORDER BY name";
    for row in db.query(select, named_params! { ":least": 10 }).await? {
        balances.push((row.get::<String>("name")?, row.get::<i64>(1)?));
    }
    assert_eq!(balances, [("Ann".into(), 40), ("Bob".into(), 90)]);
    Ok(node.shutdown().await?)
}

#[test]
fn failed_transfers_change_nothing() {
    main().unwrap();
}
