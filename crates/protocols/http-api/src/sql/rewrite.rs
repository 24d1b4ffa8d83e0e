//! `/db/sql`: shows how each statement would be rewritten before replication.
//!
//! Unlike rqlite, sqlrep never rewrites SQL, because it replicates the time and the random seed
//! alongside the statement. The endpoint therefore returns each statement unchanged, or its syntax
//! error.

use crate::request::{Call, parse};
use crate::response::{ApiError, Response, json};
use crate::router::Router;
use hyper::Method;
use serde_json::{Value, json};
use sqlrep_core::{ReadBound, ReadLevel};
use sqlrep_service::QueryOptions;
use sqlrep_sql::{Outcome, Request, Shape, Statement};

/// Fragments of SQLite's parser errors. Other errors, such as a missing table, aren't reported.
const SYNTAX_ERRORS: [&str; 3] = ["syntax error", "unrecognized token", "incomplete input"];

pub(crate) async fn handle(
    router: &Router,
    call: &Call<'_>,
    body: &[u8],
) -> Result<Response, ApiError> {
    let statements = match (call.method == Method::GET, call.params.get("q")) {
        (true, Some(sql)) => vec![Statement::text(sql)],
        (true, None) => return Err(ApiError::BadRequest("query not specified".to_owned())),
        (false, _) => parse::statements(body, router.api.options.items_max)?,
    };
    let explained = statements.iter().map(|statement| {
        let sql = format!("EXPLAIN {}", statement.sql);
        Statement::text(sql)
    });
    let request = Request {
        statements: explained.collect(),
        transaction: false,
        shape: Shape::Query,
        qualify_columns: false,
        replay: None,
    };
    let options = QueryOptions {
        level: ReadLevel::None,
        bound: ReadBound::default(),
        run_max: None,
        caller: call.caller.clone(),
    };
    let result = router.database(call).await?.query(request, options).await?;
    let results = statements.iter().zip(&result.reply.outcomes).map(describe);
    let results: Vec<Value> = results.collect();
    let all = json!({ "results": results }).to_string();
    Ok(json(all.into_bytes(), call.pretty()))
}

fn describe((statement, outcome): (&Statement, &Outcome)) -> Value {
    let original = &statement.sql;
    match outcome {
        Outcome::Failed(error)
            if SYNTAX_ERRORS
                .iter()
                .any(|text| error.message.contains(text)) =>
        {
            json!({ "original": original, "error": error.message })
        }
        _ => json!({ "original": original, "rewritten": original }),
    }
}
