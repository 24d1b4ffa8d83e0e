//! `/v1/databases`: the names of the databases that a client may see, and the one that its
//! requests select, which can depend on the host name and on the user.

use crate::access::auth::Login;
use crate::request::Call;
use crate::response::{ApiError, Response, json};
use crate::router::Router;
use serde_json::json;
use sqlrep_service::catalog::{Allowance, DEFAULT_DATABASE};

pub(crate) async fn handle(router: &Router, call: &Call<'_>) -> Result<Response, ApiError> {
    let login = Login::from_call(call);
    let is_visible = router.authorizer.visible_databases(login).await?;
    let mut names = match router.api.admin.catalog() {
        Some(catalog) => {
            let live = catalog
                .list()
                .await?
                .into_iter()
                .filter(|it| it.deleted_ms.is_none());
            let usable =
                live.filter(|it| Allowance::decode(it.bytes_max) != Allowance::Reservation);
            usable.map(|it| it.name).collect()
        }
        None => vec![DEFAULT_DATABASE.to_owned()],
    };
    names.retain(|name| is_visible(name));
    // A browser sends its password only after this status.
    if names.is_empty() && login.credentials().is_none() {
        return Err(ApiError::Unauthorized);
    }
    let (selector, _) = router.selector(call.full_path, call.headers)?;
    let selected = router.select(&selector, login).await?;
    let body = json!({ "names": names, "selected": selected });
    Ok(json(body.to_string().into_bytes(), call.pretty()))
}
