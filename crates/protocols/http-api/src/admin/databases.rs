//! `/v1/namespaces`: lists, creates and changes databases. The routes and fields are those of the
//! admin API of libSQL's server, which calls a database a namespace, with some additions.

use crate::access::auth::{Login, NameTest};
use crate::request::Call;
use crate::request::selector::decode_name;
use crate::response::{ApiError, Response, error_response, json};
use crate::router::Router;
use hyper::Method;
use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::TimeZone;
use serde_json::{Map, Value, json};
use sqlrep_core::DatabaseId;
use sqlrep_service::catalog::{Catalog, DatabaseError, DatabaseInfo, NewDatabase};

pub(crate) const PATH: &str = "/v1/namespaces";

pub(crate) async fn handle(
    router: &Router,
    call: &Call<'_>,
    body: &[u8],
) -> Result<Response, ApiError> {
    let respond = |value: Value| json(value.to_string().into_bytes(), call.pretty());
    let error = match serve(router, call, body).await {
        Ok(value) => return Ok(respond(value)),
        Err(error) if error.to_string().is_empty() => return Err(error),
        Err(error) => error,
    };
    // libSQL's clients expect the message in an object.
    let (mut response, rejection) = (
        respond(json!({ "error": sqlrep_lexer::shorten_message(error.to_string()) })),
        error_response(&error, false),
    );
    let (mut head, _) = rejection.into_parts();
    head.headers.extend(std::mem::take(response.headers_mut()));
    Ok(Response::from_parts(head, response.into_body()))
}

async fn serve(router: &Router, call: &Call<'_>, body: &[u8]) -> Result<Value, ApiError> {
    let login = Login::from_admin_call(call);
    let may_manage = router.authorizer.authorize_management(login).await?;
    let rest = call.path.strip_prefix(PATH).unwrap_or_default();
    let segments: Vec<&str> = rest.trim_end_matches('/').split('/').collect();
    let (name, action) = match segments[..] {
        [""] if call.method == Method::GET => {
            return Manager(router.catalog()?).list(may_manage).await;
        }
        [""] => return Err(ApiError::MethodNotAllowed),
        ["", name, ref action @ ..] => (decode_name(name)?, action),
        _ => return Err(ApiError::NoSuchPath),
    };
    let to = action
        .get(1)
        .map_or(Ok(name.clone()), |to| decode_name(to))?;
    if !(may_manage(&name) && may_manage(&to)) {
        return Err(ApiError::Unauthorized);
    }
    let manager = Manager(router.catalog()?);
    let fields = Fields::parse(body)?;
    match (call.method.as_str(), action) {
        ("GET", [] | ["config" | "stats"]) => manager.describe(&name).await,
        ("POST", ["create"]) => manager.create(&name, None, fields).await,
        ("POST", ["fork", _]) => {
            // A copy would otherwise give access to data that the user can't read.
            router.authorizer.authorize_dump(login, &name).await?;
            manager.create(&to, Some(&name), fields).await
        }
        ("POST", ["rename", _]) => manager.rename(&name, &to, fields).await,
        ("POST", ["config"]) => manager.configure(&name, fields).await,
        // Checkpoints are automatic, and a write is durable without one.
        ("POST", ["checkpoint"]) => manager.describe(&name).await,
        ("DELETE", []) => manager.delete(&name, fields).await,
        ("POST", ["undelete"] | ["undelete", _]) => manager.undelete(&name, &to, fields).await,
        ("POST", ["purge"]) => manager.purge(&name, fields).await,
        (_, [] | ["create" | "config" | "stats" | "checkpoint" | "undelete" | "purge"])
        | (_, ["fork" | "rename" | "undelete", _]) => Err(ApiError::MethodNotAllowed),
        _ => Err(ApiError::NoSuchPath),
    }
}

/// Performs the requests of an authorized client.
struct Manager<'a>(&'a dyn Catalog);

fn named(name: &str) -> impl Fn(DatabaseError) -> ApiError {
    move |error| ApiError::of_database(name, error)
}

/// Converts the error of an operation that reads one name and takes another.
fn from_to<'a>(from: &'a str, to: &'a str) -> impl Fn(DatabaseError) -> ApiError {
    move |error| match error {
        DatabaseError::NotFound => ApiError::of_database(from, error),
        _ => ApiError::of_database(to, error),
    }
}

fn render(info: &DatabaseInfo) -> Value {
    let deleted = info
        .deleted_ms
        .and_then(|ms| Timestamp::from_millisecond(ms.try_into().ok()?).ok());
    json!({
        "id": info.id.to_string(),
        "name": info.name,
        "storage_bytes_used": info.bytes,
        "max_db_size": (info.bytes_max > 0).then_some(info.bytes_max),
        "deleted": deleted.map(|time| format!("{time:.3}")),
    })
}

fn changed(id: DatabaseId, name: &str) -> Value {
    json!({ "id": id.to_string(), "name": name })
}

impl Manager<'_> {
    async fn list(&self, may_manage: NameTest) -> Result<Value, ApiError> {
        let all = self.0.list().await?;
        let own = all.iter().filter(|info| may_manage(&info.name));
        Ok(json!({ "databases": Vec::from_iter(own.map(render)) }))
    }

    async fn describe(&self, name: &str) -> Result<Value, ApiError> {
        Ok(render(&self.0.describe(name).await.map_err(named(name))?))
    }

    async fn create(
        &self,
        name: &str,
        source: Option<&str>,
        mut fields: Fields,
    ) -> Result<Value, ApiError> {
        let new = NewDatabase {
            source,
            before_ms: source.map_or(Ok(None), |_| fields.time())?,
            bytes_max: fields.size()?,
        };
        fields.end()?;
        let id = self.0.create_with(name, new).await;
        Ok(changed(
            id.map_err(from_to(source.unwrap_or(name), name))?,
            name,
        ))
    }

    async fn rename(&self, from: &str, to: &str, fields: Fields) -> Result<Value, ApiError> {
        fields.end()?;
        self.0.rename(from, to).await.map_err(from_to(from, to))?;
        Ok(json!({ "name": to }))
    }

    async fn configure(&self, name: &str, mut fields: Fields) -> Result<Value, ApiError> {
        let bytes_max = fields.size()?;
        // A client may send back the object that it has received.
        for shown in ["id", "name", "storage_bytes_used"] {
            fields.0.remove(shown);
        }
        fields.end()?;
        if let Some(bytes_max) = bytes_max {
            self.0.limit(name, bytes_max).await.map_err(named(name))?;
        }
        self.describe(name).await
    }

    async fn delete(&self, name: &str, mut fields: Fields) -> Result<Value, ApiError> {
        // The backup is always kept for its retention period.
        fields.0.remove("keep_backup");
        fields.end()?;
        Ok(changed(
            self.0.delete(name).await.map_err(named(name))?,
            name,
        ))
    }

    /// Returns the deleted databases that had `name`, oldest first, or the one with the given ID.
    async fn deleted(&self, name: &str, mut fields: Fields) -> Result<Vec<DatabaseInfo>, ApiError> {
        let id = fields.0.remove("id");
        fields.end()?;
        let is_meant = |info: &DatabaseInfo| {
            let has_id = id.as_ref().is_none_or(|id| *id == info.id.to_string());
            info.deleted_ms.is_some() && info.name == name && has_id
        };
        let found = Vec::from_iter(self.0.list().await?.into_iter().filter(is_meant));
        match found.is_empty() {
            true => Err(ApiError::NoDeletedDatabase(name.to_owned())),
            false => Ok(found),
        }
    }

    async fn undelete(&self, name: &str, to: &str, fields: Fields) -> Result<Value, ApiError> {
        // An application or an unfinished copy may have had the name for an empty database since.
        let found = self.deleted(name, fields).await?;
        let last = found.iter().max_by_key(|info| info.bytes > 0);
        let id = last.map(|info| info.id).unwrap_or_default();
        self.0.undelete(id, to).await.map_err(from_to(name, to))?;
        Ok(changed(id, to))
    }

    async fn purge(&self, name: &str, fields: Fields) -> Result<Value, ApiError> {
        let ids = Vec::from_iter(self.deleted(name, fields).await?.iter().map(|info| info.id));
        for id in &ids {
            self.0.purge(*id).await.map_err(named(name))?;
        }
        Ok(json!({ "purged": Vec::from_iter(ids.iter().map(ToString::to_string)) }))
    }
}

/// The fields of a body that haven't been read yet.
struct Fields(Map<String, Value>);

impl Fields {
    /// libSQL's clients send the options that they don't use as null or false.
    fn parse(body: &[u8]) -> Result<Self, ApiError> {
        let mut fields: Map<String, Value> = match body.trim_ascii() {
            b"" | b"null" => Map::new(),
            body => serde_json::from_slice(body).map_err(|error| {
                ApiError::BadRequest(format!("invalid body: expected a JSON object: {error}"))
            })?,
        };
        fields.retain(|_, value| !matches!(value, Value::Null | Value::Bool(false)));
        Ok(Self(fields))
    }

    fn take<T>(
        &mut self,
        name: &str,
        expected: &str,
        parse: impl FnOnce(&Value) -> Option<T>,
    ) -> Result<Option<T>, ApiError> {
        let invalid = || ApiError::BadRequest(format!("invalid {name}: expected {expected}"));
        self.0
            .remove(name)
            .map(|value| parse(&value).ok_or_else(invalid))
            .transpose()
    }

    fn size(&mut self) -> Result<Option<u64>, ApiError> {
        self.take(
            "max_db_size",
            "a number of bytes, or a size such as \"100MiB\"",
            |value| {
                let text = || sqlrep_env::parse_size(&value.as_str()?.replace(' ', "")).ok();
                value.as_u64().or_else(text)
            },
        )
    }

    /// libSQL's server expects a time in UTC without a zone.
    fn time(&mut self) -> Result<Option<i64>, ApiError> {
        self.take(
            "timestamp",
            "a time such as \"2026-01-31T12:00:00Z\"",
            |value| {
                let text = value.as_str()?;
                let in_utc = || {
                    TimeZone::UTC
                        .to_timestamp(text.parse::<DateTime>().ok()?)
                        .ok()
                };
                text.parse()
                    .ok()
                    .or_else(in_utc)
                    .map(Timestamp::as_millisecond)
            },
        )
    }

    /// Rejects the fields that remain. Ignoring `jwt_key` or `block_writes` would leave data open.
    fn end(self) -> Result<(), ApiError> {
        match self.0.keys().next() {
            Some(name) => Err(ApiError::BadRequest(format!(
                "the field {name:?} is not supported"
            ))),
            None => Ok(()),
        }
    }
}
