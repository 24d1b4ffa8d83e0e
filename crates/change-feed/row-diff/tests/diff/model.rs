//! The model rejects transactions that don't fit it. The other tests rely on that.

use crate::database::Database;
use sqlrep_row_diff::replay::Model;

const SETUP: &str = "CREATE TABLE t(a); INSERT INTO t VALUES (1), (2)";

#[test]
fn a_transaction_cannot_be_applied_twice() {
    let commits = [
        "INSERT INTO t VALUES (3)",
        "UPDATE t SET a = 1.0 WHERE a = 1",
        "DELETE FROM t WHERE a = 1",
        "CREATE VIEW v AS SELECT 1",
        "ALTER TABLE t ADD b",
        "DROP TABLE t",
    ];
    for sql in commits {
        let mut database = Database::new(SETUP);
        let earlier = database.model.clone();
        let changes = database.commit(sql);
        assert_ne!(earlier, database.model, "{sql}");
        assert!(database.model.apply(&changes).is_err(), "{sql}");
    }
    let changes = Database::new(SETUP).commit("INSERT INTO t VALUES (3)");
    let error = Model::default().apply(&changes).unwrap_err();
    assert!(error.to_string().ends_with("no such table: t"), "{error}");
}

#[test]
fn a_difference_names_the_table_and_the_row() {
    let other = Database::new(&format!("{SETUP}; DELETE FROM t WHERE a = 2"));
    assert_eq!(
        Database::new(SETUP).model.difference(&other.model).unwrap(),
        "table \"t\", row [Integer(2)]: this model has Some([Integer(2)]), and the other side has \
         None"
    );
}
