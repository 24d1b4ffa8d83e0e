//! The query parameters of Hrana's routes, an extension for the shell and the web console. They
//! apply to one request, and drivers send none of them.

use crate::request::Call;
use crate::response::ApiError;
use crate::router::Router;
use crate::sql::{sessions, statements};
use serde_json::Value;
use sqlrep_hrana::RequestOptions;
use std::net::IpAddr;

/// Returns the options of a request from `client`.
pub(crate) fn parse(
    router: &Router,
    call: &Call<'_>,
    client: IpAddr,
) -> Result<RequestOptions, ApiError> {
    let params = &call.params;
    let millis = |name: &str| {
        let number = |text: &str| text.parse::<u64>().map_or(Value::Null, Value::from);
        let value = params.get(name).map(number);
        value.map(|it| sessions::millis(name, &it)).transpose()
    };
    let read = statements::query_options(router, call);
    let level = params.get("level").map(Value::from);
    let mut options = RequestOptions::default();
    let connection = &mut options.connection;
    connection.client = format!("Hrana over HTTP from {client}");
    connection.level = level.as_ref().map(sessions::level).transpose()?;
    connection.bound = read.bound;
    connection.run_max = read.run_max;
    connection.wait_max = params.duration("timeout");
    connection.idle_max = millis("idle_ms")?;
    connection.total_max = millis("total_ms")?;
    options.sqlite_defaults = match params.get("defaults") {
        None => false,
        Some("sqlite") => true,
        Some(_) => {
            let text = "invalid value for defaults: expected sqlite";
            return Err(ApiError::BadRequest(text.to_owned()));
        }
    };
    Ok(options)
}
