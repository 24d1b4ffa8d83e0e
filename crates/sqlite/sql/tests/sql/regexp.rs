//! The REGEXP operator. Its results and messages are replicated state, so these tests freeze them.

use crate::fixture::Fixture;
use sqlrep_sql::{Rules, SqlSettings, Value};

#[test]
fn a_pattern_is_searched_in_the_text_of_any_value() {
    let fixture = Fixture::new();
    for (expression, expected) in [
        ("'abc' REGEXP 'b'", "1"),
        ("'abc' REGEXP '^b'", "0"),
        ("'abc' NOT REGEXP 'B'", "1"),
        ("'abc' REGEXP ''", "1"),
        ("regexp('^a.c$', 'aéc')", "1"),
        // Django sends this expression for an `iregex` lookup.
        ("'ÉCOLE' REGEXP '(?i)' || '^éc'", "1"),
        (r"'größe' REGEXP '^\w+$'", "1"),
        ("'a' || char(10) REGEXP 'a$'", "0"),
        // A pattern that the `regex` crate accepts keeps that meaning, even if Python's differs.
        (r"'a b c' REGEXP '\<b\>'", "1"),
        ("'a' REGEXP '[a&&b]'", "0"),
        ("'aa' REGEXP 'a*+a'", "1"),
        ("NULL REGEXP 'a'", "NULL"),
        ("'a' REGEXP NULL", "NULL"),
        ("-120 REGEXP 12", "1"),
        (r"1e20 REGEXP '^1\.0e\+20$'", "1"),
        ("x'6162' REGEXP x'62'", "1"),
        ("x'610062' REGEXP 'b'", "0"),
        ("x'61ff62' REGEXP '^a.b$'", "1"),
    ] {
        let found = fixture.text(&format!("SELECT quote({expression})"));
        assert_eq!(found, expected, "{expression}");
    }
    let sql = "SELECT 'ab' REGEXP column1 FROM (VALUES ('a'), ('c'), ('b'))";
    assert_eq!(
        fixture.values(sql),
        [1, 0, 1].map(|is| [Value::Integer(is)])
    );
}

#[test]
fn an_invalid_pattern_is_rejected_with_its_reason() {
    let mut fixture = Fixture::new();
    for (pattern, reason) in [
        ("(?=a)", "look-ahead and look-behind aren't supported"),
        (r"(a)\1", "backreferences aren't supported"),
        ("(repetition", "a ( has no matching )"),
        ("a)", "a ) has no matching ("),
        ("[a", "a [ has no matching ]"),
        ("[b-a]", "a range in [] is invalid"),
        (r"[\d-a]", "a range in [] is invalid"),
        ("*a", "a repetition (*, +, ? or {}) is invalid"),
        (r"a\y", "an escape sequence is invalid"),
        (r"\p{Nothing}", "a Unicode property is unknown"),
        ("(?Q)", "syntax error"),
        (
            &("(".repeat(101) + &")".repeat(101)),
            "it is nested too deeply",
        ),
        (&"a".repeat(4097), "it is longer than 4096 bytes"),
        (
            "[ab]{1000}{1000}",
            "it is too large when compiled; use smaller counts, or ASCII classes such as [a-z]",
        ),
    ] {
        for rules in [Rules::V7, Rules::V8] {
            fixture.writer.begin_entry_under(rules);
            let error = fixture.error(&format!("SELECT NULL REGEXP '{pattern}'"));
            let expected = format!("invalid REGEXP pattern: {reason}");
            assert_eq!((error.code, error.message), (1, expected), "{pattern}");
        }
    }
}

#[test]
fn the_syntax_of_python_needs_version_8() {
    let mut fixture = Fixture::new();
    fixture.run("CREATE TABLE t (matched CHECK (matched), other CHECK (NOT other))");
    let too_large =
        "it is too large when compiled; use smaller counts, or ASCII classes such as [a-z]";
    for (pattern, text, other, reason) in [
        (
            r"^[\w.@+-]+\Z",
            "a@b",
            "a\n",
            "an escape sequence is invalid",
        ),
        (r"^[^[\]]+$", "plain", "a[", "a [ has no matching ]"),
        (
            "^{.*}$",
            "{}",
            "a",
            "a repetition (*, +, ? or {}) is invalid",
        ),
        (r"^\w{1,255}$", "größe", "a€", too_large),
        (
            r"\<[[:digit:]]\p{Lu}\>\Z",
            "<1É>",
            "1É",
            "an escape sequence is invalid",
        ),
        (
            r"\101(?#comment)",
            "A",
            "a",
            "backreferences aren't supported",
        ),
    ] {
        let sql = format!(
            "INSERT INTO t SELECT '{text}' REGEXP '{pattern}', '{other}' REGEXP '{pattern}'"
        );
        fixture.writer.begin_entry_under(Rules::V8);
        fixture.run(&sql);
        fixture.writer.begin_entry_under(Rules::V7);
        let expected = format!("invalid REGEXP pattern: {reason}");
        assert_eq!(fixture.error(&sql).message, expected);
    }
    for ambiguous in [r"a*+a\Z", r"a{1, 2}\Z", "a{,}"] {
        let error = fixture.query_error(&format!("SELECT 'a' REGEXP '{ambiguous}'"));
        assert!(error.message.contains("a repetition"), "{error:?}");
    }
}

#[test]
fn version_7_keeps_its_memory_charge() {
    let mut fixture = Fixture::new();
    fixture.writer.set_memory_limit(8 << 20);
    let sql = r"SELECT 'abc' REGEXP '^\w{3,30}$'";
    fixture.run(sql);
    fixture.writer.begin_entry_under(Rules::V7);
    assert!(
        fixture
            .error(sql)
            .message
            .contains("write_memory_bytes_max")
    );
}

#[test]
fn the_work_and_the_memory_of_a_search_are_limited() {
    let mut fixture = Fixture::new();
    let long = "printf('%.*c', 1000000, 'a')";
    assert_eq!(
        fixture.text(&format!(r"SELECT {long} REGEXP '^\w{{3}}'")),
        "1"
    );
    assert_eq!(
        fixture
            .error(&format!("SELECT {long} REGEXP '[ab]{{1000}}c'"))
            .message,
        "the text is too long for REGEXP: this pattern can search at most 131072 bytes"
    );
    fixture.writer.set_memory_limit(1 << 20);
    let searches = |count| {
        let terms = (0..count).map(|number| format!("'a' REGEXP 'a{number}+'"));
        format!("SELECT {}", terms.collect::<Vec<_>>().join(","))
    };
    // The second round finds the compiled patterns in the cache, and must be charged the same.
    for _ in 0..2 {
        fixture.run(&searches(7));
        let error = fixture.error(&searches(8));
        assert!(
            error.message.contains("write_memory_bytes_max"),
            "{error:?}"
        );
    }
}

#[test]
fn the_schema_can_use_regexp() {
    for mut fixture in Fixture::both(&SqlSettings::default()) {
        fixture.run(
            "CREATE TABLE t (a CHECK (a REGEXP '^[a-z]+$'), b AS (a REGEXP 'b') STORED);
             CREATE INDEX i ON t (a REGEXP 'c') WHERE a REGEXP '^a';
             CREATE TRIGGER r BEFORE INSERT ON t WHEN new.a REGEXP 'x' BEGIN
                 SELECT RAISE(IGNORE);
             END;
             INSERT INTO t VALUES ('ab'), ('ac'), ('ax'), ('c')",
        );
        let error = fixture.error("INSERT INTO t VALUES ('A')");
        assert!(error.is_constraint_violation(), "{error:?}");
        fixture.run("VACUUM");
        fixture.run("ALTER TABLE t ALTER COLUMN a TO a TEXT CHECK (a REGEXP '^[a-c]+$')");
        let indexed = "SELECT group_concat(a || b) FROM t INDEXED BY i WHERE a REGEXP '^a'";
        assert_eq!(fixture.text(indexed), "ab1,ac0");
        assert_eq!(fixture.text("PRAGMA integrity_check"), "ok");
    }
}
