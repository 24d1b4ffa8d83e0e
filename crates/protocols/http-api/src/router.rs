//! The state that the handlers share. `dispatch` passes requests to the handlers.

use crate::access::auth::{Authorizer, Login};
use crate::access::browser::BrowserPolicy;
use crate::access::client_limits::ClientLimiter;
use crate::access::stream_limits::Streams;
use crate::body_memory::Bodies;
use crate::queue::Queue;
use crate::request::Call;
use crate::request::selector::Selector;
use crate::response::{ApiError, Response};
use crate::{AccessOptions, Api};
use hyper::HeaderMap;
use hyper::header::{HeaderName, HeaderValue};
use sqlrep_env::{Env, MemoryBudget};
use sqlrep_hrana::{Hrana, Limits};
use sqlrep_service::catalog::{Catalog, DEFAULT_DATABASE, DatabaseError, Handle, Handles};
use sqlrep_service::{Database, Role};
use std::borrow::Cow;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

const SERVED_BY: HeaderName = HeaderName::from_static("x-rqlite-served-by");

/// Memory cost of one JSON object, in the units of
/// [`Options::items_max`](crate::Options::items_max).
const ITEMS_PER_OBJECT: usize = 4;

/// Dispatches requests to their handlers, and holds the state that the handlers share.
pub(crate) struct Router {
    pub(crate) api: Api,
    handles: Handles,
    pub(crate) local_addr: SocketAddr,
    pub(crate) authorizer: Arc<Authorizer>,
    pub(crate) browsers: BrowserPolicy,
    pub(crate) queue: Queue,
    pub(crate) limiter: Arc<ClientLimiter>,
    pub(crate) hrana: Hrana,
    pub(crate) streams: Arc<Streams>,
    /// Memory budget for request bodies.
    pub(crate) bodies: Bodies,
    /// Memory budget for large responses that are being sent.
    pub(crate) responses: Arc<MemoryBudget>,
    /// This node's advertised HTTP address.
    served_by: Option<HeaderValue>,
    pub(crate) allow_origin: Option<HeaderValue>,
    database_domain: Option<String>,
}

impl Router {
    pub(crate) fn new(api: Api, local_addr: SocketAddr, access: &AccessOptions) -> Self {
        let header = |text: &str| HeaderValue::from_str(text).ok();
        let status = api.admin.status();
        let traffic = MemoryBudget::new(api.options.traffic_bytes_max);
        Self {
            handles: Handles::new(api.database.clone(), api.admin.clone()),
            database_domain: (access.database_domain.as_ref())
                .map(|domain| domain.trim_matches('.').to_ascii_lowercase()),
            served_by: header(&status.http_address),
            queue: Queue::new(api.options.queue.clone(), status.started_unix_ms),
            allow_origin: api.options.allow_origin.as_deref().and_then(header),
            limiter: ClientLimiter::new(
                api.options.caller.clone(),
                api.options.connections_max,
                api.options.bodies_bytes_max,
            ),
            authorizer: Authorizer::new(
                api.options.users.clone(),
                api.admin.users(),
                access.jwt_keys.clone(),
                access.owner_check,
            )
            .into(),
            browsers: BrowserPolicy::new(&api.options, access),
            hrana: new_hrana(&api),
            streams: Streams::new(&api.options),
            bodies: Bodies::new(
                MemoryBudget::inside(&traffic, api.options.bodies_bytes_max),
                api.options.caller.bodies_bytes_max.is_some(),
            ),
            responses: MemoryBudget::inside(&traffic, api.options.responses_bytes_max),
            api,
            local_addr,
        }
    }

    /// Returns a request's selector, and the path that the route table has to match.
    pub(crate) fn selector<'p>(
        &self,
        path: &'p str,
        headers: &HeaderMap,
    ) -> Result<(Selector, &'p str), ApiError> {
        Selector::parse(path, headers, self.database_domain.as_deref())
    }

    /// Returns the name of the database that a client means.
    pub(crate) async fn select(
        &self,
        selector: &Selector,
        login: Login<'_>,
    ) -> Result<Cow<'static, str>, ApiError> {
        let name = match (selector, self.api.admin.catalog()) {
            (Selector::Name(name), _) => Some(name.clone()),
            (Selector::Header(name), _) if name == DEFAULT_DATABASE => Some(name.clone()),
            (Selector::Header(name), Some(catalog)) if catalog.is_enabled().await? => {
                Some(name.clone())
            }
            _ => self.authorizer.database_of(login),
        };
        Ok(name.map_or(DEFAULT_DATABASE.into(), Cow::Owned))
    }

    pub(crate) fn catalog(&self) -> Result<&dyn Catalog, ApiError> {
        Ok(self.api.admin.catalog().ok_or(DatabaseError::Disabled)?)
    }

    /// Looks up a database.
    pub(crate) async fn open(&self, name: &str) -> Result<Handle, ApiError> {
        let opened = self.handles.open(name).await;
        opened.map_err(|error| ApiError::of_database(name, error))
    }

    /// Returns the database of an authorized request.
    pub(crate) async fn selected<'c>(&'c self, call: &'c Call<'_>) -> Result<&'c Handle, ApiError> {
        if let Some(handle) = self.handles.permanent(&call.database).or(call.handle.get()) {
            return Ok(handle);
        }
        let handle = self.open(&call.database).await?;
        Ok(call.handle.get_or_init(|| handle))
    }

    /// Like [`selected`](Self::selected), for a request that only runs SQL.
    pub(crate) async fn database<'c>(
        &'c self,
        call: &'c Call<'_>,
    ) -> Result<&'c dyn Database, ApiError> {
        Ok(&*self.selected(call).await?.sql)
    }

    /// Sets `X-Rqlite-Served-By` to the leader's Raft address if the request was forwarded, or else
    /// to this node's HTTP address.
    pub(crate) fn served_by(&self, response: &mut Response, leader: Option<&str>) {
        let value = match leader {
            Some(address) => HeaderValue::from_str(address).ok(),
            None => self.served_by.clone(),
        };
        if let Some(value) = value {
            response.headers_mut().insert(SERVED_BY, value);
        }
    }

    /// Returns the timeout for operations that wait for other nodes.
    pub(crate) fn members_timeout(&self, call: &Call<'_>) -> Duration {
        call.params
            .duration("timeout")
            .unwrap_or(self.api.options.members_timeout)
    }

    /// Fails with a redirect to the leader if the request has the `redirect` parameter and this
    /// node is not the leader.
    pub(crate) async fn redirect(&self, call: &Call<'_>) -> Result<(), ApiError> {
        if !call.params.has("redirect") || self.api.admin.role() == Role::Leader {
            return Ok(());
        }
        let leader = self.api.admin.leader(self.members_timeout(call)).await;
        let address = leader.ok_or(ApiError::NoLeader)?.http_address;
        let address = address.ok_or(ApiError::LeaderUnreachable)?;
        let (mark, query) = call.raw_query.map_or(("", ""), |query| ("?", query));
        Err(ApiError::Redirect(format!(
            "{}{address}{}{mark}{query}",
            self.scheme(),
            call.full_path
        )))
    }

    /// Returns the URL scheme for any node's HTTP address. This assumes that all nodes use TLS if
    /// this node does.
    pub(crate) fn scheme(&self) -> &'static str {
        match self.api.options.tls {
            Some(_) => "https://",
            None => "http://",
        }
    }
}

/// Creates the Hrana protocol handler for the API's database.
fn new_hrana(api: &Api) -> Hrana {
    let limits = Limits {
        items_max: api.options.items_max / ITEMS_PER_OBJECT,
        ..Limits::default()
    };
    let (database, admin) = (api.database.clone(), api.admin.clone());
    Hrana::new(database, admin, Env::real().entropy, limits)
}
