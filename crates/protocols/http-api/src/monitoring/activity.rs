//! `/v1/activity`, `/v1/cancel` and `/v1/statistics`: the statements of the whole cluster.

use crate::access::client_limits::ConnectionPermit;
use crate::request::Call;
use crate::response::{ApiError, Response, json};
use crate::router::Router;
use hyper::{Method, StatusCode};
use serde_json::{Value, json};
use sqlrep_core::NodeId;
use sqlrep_service::catalog::DEFAULT_DATABASE;
use sqlrep_service::monitor::{Activity, CancelOutcome, Grouping, Monitor, StatementTotals};
use std::time::Duration;

pub(crate) const PATH: &str = "/v1/activity";

pub(super) fn monitor(router: &Router) -> Result<&dyn Monitor, ApiError> {
    router.api.admin.monitor().ok_or(ApiError::NoSuchPath)
}

/// Returns a response with a list, and with the members whose part of it is missing.
pub(super) fn respond(
    call: &Call<'_>,
    name: &str,
    items: impl Iterator<Item = Value>,
    missing: &[(NodeId, String)],
) -> Response {
    let body = json!({ name: Vec::from_iter(items), "missing": missing_nodes(missing) });
    json(body.to_string().into_bytes(), call.pretty())
}

fn missing_nodes(missing: &[(NodeId, String)]) -> Value {
    let describe =
        |(node, error): &(NodeId, _)| json!({ "node": node.to_string(), "error": error });
    missing.iter().map(describe).collect()
}

/// Returns a duration in milliseconds, with the precision of a microsecond.
fn millis(time: Duration) -> f64 {
    time.as_micros() as f64 / 1000.0
}

/// Lists the activity, or cancels the item whose ID follows in the path.
pub(crate) async fn handle(
    router: &Router,
    call: &Call<'_>,
    permit: &ConnectionPermit,
) -> Result<Response, ApiError> {
    (router
        .authorizer
        .authorize_activity(call, &permit.auth_cache))
    .await?;
    let monitor = monitor(router)?;
    let rest = call.path.strip_prefix(PATH).unwrap_or_default();
    match (rest.strip_prefix('/'), call.method) {
        (None, _) if !rest.is_empty() => Err(ApiError::NoSuchPath),
        (None, &Method::GET) => {
            let all = monitor.activity().await;
            let items = all.items.iter().map(describe);
            Ok(respond(call, "activity", items, &all.missing))
        }
        (Some(id), &Method::DELETE) => {
            let invalid = |why: &str| ApiError::BadRequest(why.to_owned());
            let (outcome, missing) = monitor.cancel(id.parse().map_err(invalid)?).await;
            Ok(cancel_response(call, outcome, &missing))
        }
        _ => Err(ApiError::MethodNotAllowed),
    }
}

fn describe(activity: &Activity) -> Value {
    json!({
        "id": activity.id.to_string(),
        "node": activity.node.to_string(),
        "kind": activity.kind,
        "user": activity.user,
        "client": activity.client,
        "age_ms": millis(activity.age),
        "idle": activity.is_idle,
        "holds_writer": activity.holds_writer,
        "database": activity.database,
        "sql": activity.sql,
    })
}

/// Cancels the statements that were sent to this node with the same cancel key. Knowing the key is
/// the authorization.
pub(crate) async fn cancel_own(router: &Router, call: &Call<'_>) -> Result<Response, ApiError> {
    let missing = || ApiError::BadRequest("X-Sqlrep-Cancel-Key is missing".to_owned());
    let key = call.cancel_key()?.ok_or_else(missing)?;
    let outcome = monitor(router)?.cancel_by_key(key).await;
    Ok(cancel_response(call, outcome, &[]))
}

fn cancel_response(
    call: &Call<'_>,
    outcome: CancelOutcome,
    missing: &[(NodeId, String)],
) -> Response {
    let (status, word, message) = match outcome {
        CancelOutcome::Canceled => (StatusCode::OK, "canceled", "canceled"),
        CancelOutcome::Released => (
            StatusCode::OK,
            "released",
            "the transaction has lost the writer or its place in the queue; its application is \
             still running, and can still commit unless something else is written first",
        ),
        CancelOutcome::Finished => (
            StatusCode::CONFLICT,
            "finished",
            "it ended before it could be canceled",
        ),
        CancelOutcome::TooLate => (
            StatusCode::CONFLICT,
            "too_late",
            "it can't be canceled any more, and may take effect: a write runs to its end once it \
             is being replicated, which in statement mode is before it is executed, or if the \
             leader runs an earlier release",
        ),
        CancelOutcome::NotFound => (
            StatusCode::NOT_FOUND,
            "not_found",
            "no such statement or transaction is running; it may have ended",
        ),
    };
    let body = json!({ "outcome": word, "message": message, "missing": missing_nodes(missing) });
    let mut response = json(body.to_string().into_bytes(), call.pretty());
    *response.status_mut() = status;
    response
}

/// Returns the statistics. A DELETE also resets them.
pub(crate) async fn statistics(
    router: &Router,
    call: &Call<'_>,
    permit: &ConnectionPermit,
) -> Result<Response, ApiError> {
    (router
        .authorizer
        .authorize_activity(call, &permit.auth_cache))
    .await?;
    let reset = call.method == Method::DELETE;
    let by = match call.params.get("by") {
        None => None,
        Some("statement") => Some(Grouping::Statement),
        Some("database") => Some(Grouping::Database),
        Some(_) => {
            return Err(ApiError::BadRequest(
                "invalid by: expected statement or database".to_owned(),
            ));
        }
    };
    let all = monitor(router)?.statistics(by, reset).await;
    let items = all
        .items
        .iter()
        .map(|(sql, totals): &(_, StatementTotals)| {
            let database = totals.database.as_deref();
            let (database, sql) = match by {
                Some(Grouping::Database) => (database.or(Some(DEFAULT_DATABASE)), None),
                _ => (database, Some(sql)),
            };
            json!({
                "database": database,
                "sql": sql,
                "calls": totals.calls,
                "errors": totals.errors,
                "rows": totals.rows,
                "total_ms": millis(totals.total),
                "max_ms": millis(totals.max),
            })
        });
    // The name lets a client notice that an earlier release has ignored the parameter.
    let name = by.map_or("statements", |_| "groups");
    Ok(respond(call, name, items, &all.missing))
}
