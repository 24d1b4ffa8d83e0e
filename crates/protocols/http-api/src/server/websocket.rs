//! WebSocket upgrades on the HTTP port for libSQL's Hrana protocol, and authentication of WebSocket
//! clients.

use crate::access::auth::Login;
use crate::access::client_limits::ConnectionPermit;
use crate::access::revocation::Revocation;
use crate::request::selector::Selector;
use crate::response::{ApiError, Response, empty, with_body};
use crate::router::Router;
use crate::sql::hrana;
use async_trait::async_trait;
use hyper::header::{
    CONNECTION, HeaderName, HeaderValue, SEC_WEBSOCKET_ACCEPT, SEC_WEBSOCKET_KEY,
    SEC_WEBSOCKET_PROTOCOL, SEC_WEBSOCKET_VERSION, UPGRADE,
};
use hyper::upgrade::OnUpgrade;
use hyper::{HeaderMap, Method, Request, StatusCode};
use hyper_util::rt::TokioIo;
use sqlrep_env::Lock;
use sqlrep_hrana::{
    Authenticator, Hrana, HranaError, HttpResponse as HranaResponse, RequestOptions, Rights,
    accept_key, auth_error, subprotocol,
};
use sqlrep_service::ShutdownSignal;
use sqlrep_service::monitor::Caller;
use std::borrow::Cow;
use std::pin::pin;
use std::sync::Arc;
use tokio::sync::OnceCell;

/// A connection's pending WebSocket upgrade, which takes effect after its last HTTP response.
#[derive(Default)]
pub(crate) struct Upgrade(Lock<Option<(OnUpgrade, Selector)>>);

fn text<'h>(headers: &'h HeaderMap, name: &HeaderName) -> Option<&'h str> {
    headers.get(name)?.to_str().ok()
}

impl Upgrade {
    /// Returns the response to a WebSocket upgrade request, or `None` for any other request.
    pub(crate) fn handle<B>(
        &self,
        router: &Router,
        request: &mut Request<B>,
        permit: &ConnectionPermit,
    ) -> Option<Response> {
        let headers = request.headers();
        let is_upgrade =
            text(headers, &UPGRADE).is_some_and(|word| word.eq_ignore_ascii_case("websocket"));
        if !is_upgrade || request.method() != Method::GET {
            return None;
        }
        // The ordinary path reports a denial, and an invalid selector.
        if permit.denial.is_some() || router.authorizer.gate.check_users().is_err() {
            return None;
        }
        let (selector, "/") = router.selector(request.uri().path(), headers).ok()? else {
            return None;
        };
        if let Some(rejection) = router.browsers.reject(headers) {
            return Some(rejection);
        }
        let key = headers.get(SEC_WEBSOCKET_KEY);
        let (Some(key), Some("13")) = (key, text(headers, &SEC_WEBSOCKET_VERSION)) else {
            let mut response = empty(StatusCode::UPGRADE_REQUIRED);
            response
                .headers_mut()
                .insert(SEC_WEBSOCKET_VERSION, HeaderValue::from_static("13"));
            return Some(response);
        };
        let accepted = HeaderValue::from_str(&accept_key(key.as_bytes())).ok()?;
        let protocol = text(headers, &SEC_WEBSOCKET_PROTOCOL)
            .map(subprotocol)
            .transpose();
        let protocol = match protocol {
            Ok(protocol) => protocol,
            Err(error) => {
                let response = HranaResponse::rejected(400, "VERSION_UNKNOWN", &error.to_string());
                return Some(with_body(
                    StatusCode::BAD_REQUEST,
                    response.body,
                    response.content_type,
                ));
            }
        };
        let mut response = empty(StatusCode::SWITCHING_PROTOCOLS);
        let response_headers = response.headers_mut();
        response_headers.insert(CONNECTION, HeaderValue::from_static("upgrade"));
        response_headers.insert(UPGRADE, HeaderValue::from_static("websocket"));
        response_headers.insert(SEC_WEBSOCKET_ACCEPT, accepted);
        if let Some(protocol) = protocol {
            response_headers.insert(SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static(protocol));
        }
        *self.0.lock() = Some((hyper::upgrade::on(request), selector));
        Some(response)
    }

    /// If the connection was upgraded, serves the WebSocket until the client closes it or the
    /// server shuts down.
    pub(crate) async fn serve_websocket(
        &self,
        router: &Router,
        permit: &ConnectionPermit,
        mut shutdown: ShutdownSignal,
    ) {
        let upgrade = self.0.lock().take();
        let Some((upgrade, selector)) = upgrade else {
            return;
        };
        match upgrade.await {
            Ok(socket) => {
                let mut options = RequestOptions::default();
                options.connection.client = format!("Hrana over WebSocket from {}", permit.client);
                let selected = OnceCell::new();
                let authenticator = Client {
                    router,
                    selector,
                    selected,
                    revocation: router.authorizer.revocation(),
                    caller: Lock::new(permit.caller.clone()),
                };
                let session = router.hrana.serve_websocket_with(
                    TokioIo::new(socket),
                    &authenticator,
                    shutdown.wait(),
                    options,
                );
                let revocation = authenticator.revocation.as_ref();
                let session = pin!(router.authorizer.guard(Box::pin(session)));
                if let Err(error) = Revocation::guard(revocation, session).await.flatten() {
                    tracing::debug!(%error, "closed a WebSocket");
                }
            }
            Err(error) => tracing::debug!(%error, "WebSocket upgrade failed"),
        }
    }
}

/// Authenticates the client of one WebSocket, whose first accepted token fixes the database.
struct Client<'a> {
    router: &'a Router,
    selector: Selector,
    /// The name of the database, and its handler.
    selected: OnceCell<(Cow<'static, str>, Hrana)>,
    revocation: Option<Arc<Revocation>>,
    /// The client, with the user of the last accepted token.
    caller: Lock<Caller>,
}

impl Client<'_> {
    async fn authorize(&self, login: Login<'_>) -> Result<Rights, ApiError> {
        let router = self.router;
        if router.authorizer.lacks_users() {
            Box::pin(router.authorizer.wait_for_users(login, None)).await?;
        }
        if let Some(revocation) = &self.revocation {
            revocation.set_user(|| login.credentials());
        }
        if let Some((name, _)) = self.selected.get() {
            return self.rights_in(login, name).await;
        }
        let name = router.select(&self.selector, login).await?;
        let rights = self.rights_in(login, &name).await?;
        let hrana = router.hrana.for_database(router.open(&name).await?.sql);
        self.selected.get_or_init(async || (name, hrana)).await;
        Ok(rights)
    }

    async fn rights_in(&self, login: Login<'_>, database: &str) -> Result<Rights, ApiError> {
        let (rights, user) = self
            .router
            .authorizer
            .driver_rights(login, database)
            .await?;
        let mut caller = self.caller.lock();
        *caller = caller.clone().with_user(user.as_deref());
        Ok(rights)
    }
}

#[async_trait]
impl Authenticator for Client<'_> {
    async fn rights(&self, token: Option<&str>) -> Option<Rights> {
        self.authenticate(token).await.ok()
    }

    async fn authenticate(&self, token: Option<&str>) -> Result<Rights, HranaError> {
        let rights = self.authorize(Login::from_token(token)).await;
        rights.map_err(|error| match hrana::describe(&error) {
            _ if matches!(error, ApiError::Unauthorized) => auth_error(),
            (code, message) => HranaError::Request { code, message },
        })
    }

    fn caller(&self) -> Caller {
        self.caller.lock().clone()
    }

    fn selected(&self) -> Option<&Hrana> {
        Some(&self.selected.get()?.1)
    }
}
