//! `/v1/users`: lists and changes the replicated users.

use crate::access::auth::Login;
use crate::request::Call;
use crate::response::{ApiError, Response, json};
use crate::router::Router;
use hyper::Method;
use percent_encoding::percent_decode_str;
use serde_json::{Map, Value, json};
use sqlrep_core::UserChange;
use sqlrep_env::Env;

pub(crate) const PATH: &str = "/v1/users";

/// The path before the name of one user.
pub(crate) const ONE: &str = "/v1/users/";

pub(crate) async fn handle(
    router: &Router,
    call: &Call<'_>,
    body: &[u8],
) -> Result<Response, ApiError> {
    let login = Login::from_call(call);
    let users = router.authorizer.authorize_users(login).await?;
    let store = router
        .api
        .admin
        .users()
        .ok_or(ApiError::NotImplemented(PATH))?;
    let wait_max = router.members_timeout(call);
    let records = store.read(wait_max).await?;
    // The node may only now have learned that this client's own user was removed.
    router.authorizer.authorize_users(login).await?;
    if call.method == Method::GET {
        let all = users.list(records.all().map(|(_, record)| &**record));
        let text = format!(
            "{{\"users\":[{}]}}",
            all.map_err(ApiError::BadRequest)?.join(",")
        );
        return Ok(json(text.into_bytes(), call.pretty()));
    }
    let (name, fields) = parse(call, body).ok_or_else(|| {
        let text =
            r#"invalid user: expected an object such as {"username": "app", "perms": ["query"]}"#;
        ApiError::BadRequest(text.to_owned())
    })?;
    users.check_name(&name).map_err(ApiError::BadRequest)?;
    let from = match (records.get(&name), call.path == PATH) {
        (Some(_), true) => return Err(ApiError::UserExists(name)),
        (None, false) => return Err(ApiError::NoSuchUser(name)),
        (record, _) => record.cloned(),
    };
    let (to, mut result) = match fields {
        None => (None, json!({ "username": name })),
        Some(fields) => {
            let edited = users
                .edit(&name, from.as_deref(), fields, Env::real().entropy)
                .await;
            let edited = edited.map_err(ApiError::BadRequest)?;
            (Some(edited.record.into()), edited.description)
        }
    };
    let (user, exists) = (name.clone(), to.is_some());
    let unconfirmed = store
        .change(UserChange { name, from, to }, wait_max)
        .await?;
    tracing::info!(user, exists, "changed a user");
    result["unconfirmed"] = unconfirmed.iter().map(ToString::to_string).collect();
    Ok(json(result.to_string().into_bytes(), call.pretty()))
}

/// Returns the user's name, and its new fields unless it is to be removed.
fn parse(call: &Call<'_>, body: &[u8]) -> Option<(String, Option<Map<String, Value>>)> {
    let fields: Option<Map<String, Value>> = match call.method == Method::DELETE {
        true => None,
        false => Some(serde_json::from_slice(body).ok()?),
    };
    let name = match call.path.strip_prefix(ONE) {
        Some(name) => percent_decode_str(name).decode_utf8().ok()?.into_owned(),
        None => fields.as_ref()?.get("username")?.as_str()?.to_owned(),
    };
    Some((name, fields))
}
