//! Matches the arguments of a statement to its parameters.

use crate::HranaError;
use crate::request::{NamedArg, Stmt, WireValue};
use sqlrep_connection::parameter_names;
use sqlrep_sql::Parameter;
use std::collections::BTreeSet;

/// Removes the prefix character from a parameter name.
fn bare(name: &str) -> &str {
    name.strip_prefix([':', '@', '$', '?']).unwrap_or(name)
}

/// Moves the arguments out of `stmt` and converts them for [`sqlrep_sql::Statement`].
pub(crate) fn take(stmt: &mut Stmt) -> Vec<Parameter> {
    let args = stmt.args.take().unwrap_or_default();
    let named = stmt.named_args.take().unwrap_or_default();
    let positional = args
        .into_iter()
        .map(|WireValue(value)| Parameter::Positional(value));
    let named = named
        .into_iter()
        .map(|arg| Parameter::Named(bare(&arg.name).to_owned(), arg.value.0));
    positional.chain(named).collect()
}

/// Checks that the arguments match the parameters.
///
/// # Errors
///
/// Fails if a parameter has no value, or if there are more values than parameters.
pub(crate) fn check(sql: &str, stmt: &Stmt) -> Result<(), HranaError> {
    let args = stmt.args.as_deref().unwrap_or_default();
    let named = stmt.named_args.as_deref().unwrap_or_default();
    if args.is_empty() && named.is_empty() && !sql.contains(['?', ':', '@', '$']) {
        return Ok(());
    }
    fit(&parameter_names(sql), args, named)
}

fn fit(names: &[Option<String>], args: &[WireValue], named: &[NamedArg]) -> Result<(), HranaError> {
    let invalid = |what: String| {
        HranaError::request(
            "ARGS_INVALID",
            format!("the arguments don't match the parameters: {what}"),
        )
    };
    let given = BTreeSet::from_iter(named.iter().map(|arg| bare(&arg.name)));
    let is_named = |name: &Option<String>| name.as_ref().is_some_and(|it| given.contains(bare(it)));
    let mut positions = names.iter().enumerate().filter(|(_, name)| !is_named(name));
    let taken = positions.by_ref().take(args.len()).count();
    if let Some((position, name)) = positions.next() {
        let name = name
            .as_deref()
            .map(|name| format!(" ({name})"))
            .unwrap_or_default();
        return Err(invalid(format!(
            "there is no value for parameter {}{name}",
            position + 1
        )));
    }
    if taken < args.len() {
        let (given, known) = (args.len(), names.len());
        return Err(invalid(format!(
            "got {given} positional values for {known} parameters"
        )));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use sqlrep_sql::Value;

    fn bind(sql: &str, args: usize, named: &[&str]) -> Result<usize, String> {
        let value = || WireValue(Value::Integer(1));
        let arg = |name: &&str| NamedArg {
            name: (*name).to_owned(),
            value: value(),
        };
        let mut stmt = Stmt {
            args: Some((0..args).map(|_| value()).collect()),
            named_args: Some(named.iter().map(arg).collect()),
            ..Stmt::default()
        };
        check(sql, &stmt).map_err(|error| error.to_string())?;
        Ok(take(&mut stmt).len())
    }

    #[test]
    fn every_parameter_needs_exactly_one_value() {
        assert_eq!(bind("SELECT ?2, ?3, ?1", 3, &[]), Ok(3));
        assert_eq!(bind("SELECT ?3, ?1", 3, &[]), Ok(3));
        assert_eq!(bind("SELECT :b, :a, ?1", 0, &["a", ":b"]), Ok(2));
        assert_eq!(bind("SELECT ?, @a", 1, &["a"]), Ok(2));
        for (sql, args, named, expected_text) in [
            ("SELECT ?, ?", 1, &[][..], "parameter 2"),
            ("SELECT :a", 0, &["b"][..], "parameter 1 (:a)"),
            (
                "SELECT ?",
                2,
                &[][..],
                "2 positional values for 1 parameters",
            ),
            (
                "SELECT 1",
                1,
                &[][..],
                "1 positional values for 0 parameters",
            ),
        ] {
            let error = bind(sql, args, named).unwrap_err();
            assert!(error.contains(expected_text), "{sql}: {error}");
        }
    }
}
