//! The built-in extensions next to earlier execution rules and application-defined functions.

use crate::fixture::Fixture;
use sqlrep_sql::{Functions, ReadLimits, Request, Rules, SqlSettings, Value};

/// Statements that need an extension, with the messages of the releases that had none.
const EARLIER_ERRORS: [(&str, &str); 6] = [
    ("SELECT 'a' REGEXP 'a'", "no such function: REGEXP"),
    ("SELECT vec_f32('[1]')", "no such function: vec_f32"),
    ("SELECT * FROM vec_each('[1]')", "no such table: vec_each"),
    ("INSERT INTO t VALUES ('a')", "unknown function: REGEXP()"),
    ("INSERT INTO v(e) VALUES ('[1]')", "no such module: vec0"),
    (
        "CREATE VIRTUAL TABLE IF NOT EXISTS w USING vec0(e float[1])",
        "virtual tables of module vec0 aren't allowed; these are: fts5, fts5vocab, fts4, fts4aux, \
         fts3, rtree, rtree_i32, geopoly",
    ),
];

#[test]
fn earlier_rules_have_no_extensions_even_after_later_entries() {
    let mut fixture = Fixture::new();
    fixture.run("CREATE TABLE t (a CHECK (a REGEXP 'a'))");
    fixture.run("CREATE VIRTUAL TABLE v USING vec0(e float[1])");
    for rules in [Rules::V6, Rules::V1] {
        fixture.writer.begin_entry_under(rules);
        for (sql, message) in EARLIER_ERRORS {
            assert_eq!(fixture.error(sql).message, message, "{rules:?}");
        }
        fixture.run("DELETE FROM v_info WHERE 0; DELETE FROM v_vector_chunks00 WHERE 0");
        fixture.writer.begin_entry_under(Rules::V7);
        for (sql, _) in EARLIER_ERRORS {
            fixture.run(sql);
        }
        fixture.run("DROP TABLE w");
    }
}

#[test]
fn application_functions_replace_the_built_in_functions() {
    let mut functions = Functions::default();
    functions.add("regexp", None, |_| Ok(Value::Integer(7)));
    functions.add("vec_length", Some(1), |_| Ok(Value::Integer(8)));
    functions.add("VEC_LENGTH", None, |_| Ok(Value::Integer(9)));
    functions.check().unwrap();
    let mut fixture = Fixture::page_mode(SqlSettings::default());
    fixture.writer = fixture.writer.with_functions(&functions).unwrap();
    let select = "SELECT 'a' REGEXP '(', vec_length(1), vec_length(), vec_type('[1]')";
    fixture.run(&format!("CREATE TABLE t AS {select}"));
    let mut expected = [7, 8, 9].map(Value::Integer).to_vec();
    expected.push(Value::Text("float32".to_owned()));
    assert_eq!(fixture.values("SELECT * FROM t"), [expected.clone()]);
    let mut reader = fixture.reader().with_functions(&functions).unwrap();
    let reply = reader.run(&Request::query(select), &ReadLimits::default());
    let rows = crate::fixture::table(crate::fixture::only(reply.unwrap()));
    assert_eq!(rows.values, [expected]);
}

#[test]
fn a_missing_module_is_named() {
    for mut fixture in Fixture::both(&SqlSettings::default()) {
        let error = fixture.error("CREATE VIRTUAL TABLE g USING geopoly(a)");
        assert_eq!(error.message, "no such module: geopoly");
        let error = fixture.error("CREATE VIRTUAL TABLE g USING spellfix1");
        assert!(error.message.contains("spellfix1"), "{error:?}");
        let error = fixture.error("CREATE VIRTUAL TABLE g USING dbstat");
        assert!(error.message.ends_with("rtree_i32, vec0"), "{error:?}");
    }
}
