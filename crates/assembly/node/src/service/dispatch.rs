//! Passes the requests of other members to the features that serve them.

use super::admin::NodeService;
use super::database::DatabaseService;
use super::rewind::Rewind;
use crate::cluster::founders_adopt_time_zone;
use bytes::Bytes;
use sqlrep_async_impl::async_impl;
use sqlrep_core::{Binding, DatabaseId, NodeId, PeerService};
use sqlrep_engine::peer::{self, Authorizer, PeerRequest, PeerResponse, SessionResponse};
use sqlrep_engine::settings::ClusterSettings;
use sqlrep_host::duties::with_machine_time_zone;
use std::sync::{Arc, OnceLock, Weak};

/// Handles requests from other nodes once this node has fully started.
#[derive(Default)]
pub(crate) struct PeerHandler {
    /// Weak, because the service's member owns this handler.
    service: OnceLock<Weak<NodeService>>,
    /// `None` if no join authorizer is configured, in which case every node is authorized.
    authorizer: Option<Authorizer>,
    /// Whether a cluster that this node forms takes the time zone of this machine.
    takes_time_zone: bool,
}

impl PeerHandler {
    pub(crate) fn new(authorizer: Option<Authorizer>, takes_time_zone: bool) -> Self {
        Self {
            authorizer,
            takes_time_zone,
            ..Self::default()
        }
    }

    /// Begins to serve requests.
    pub(crate) fn attach(&self, service: &Arc<NodeService>) {
        self.service.get_or_init(|| Arc::downgrade(service));
    }

    /// Responds to `request`. `voucher` is `Some` if `from` is not a voter.
    async fn respond(&self, from: NodeId, voucher: Option<Bytes>, request: Bytes) -> PeerResponse {
        let Some(service) = self.service.get().and_then(Weak::upgrade) else {
            return PeerResponse::Rejected(peer::NOT_SERVING.to_owned());
        };
        let (binding, request) = match decode(&request) {
            Ok(decoded) => decoded,
            Err(what) => return PeerResponse::Rejected(what),
        };
        if let (Some(authorizer), Some(voucher)) = (&self.authorizer, voucher)
            && let Some(rejection) = authorizer.rejection(from, &voucher, &request).await
        {
            return rejection;
        }
        match (
            service.named_services.service(binding).await,
            request.concerns_database(),
        ) {
            (Ok(database), _) => dispatch(&service, &database, request).await,
            (Err(error), Some(reject)) => reject(error),
            (Err(error), None) => PeerResponse::Rejected(error.to_string()),
        }
    }
}

/// Decodes a request, and returns it with the database for which it is meant.
fn decode(bytes: &[u8]) -> Result<(Binding, PeerRequest), String> {
    match peer::decode(bytes)? {
        PeerRequest::InDatabase { binding, request } => {
            let request: PeerRequest = peer::decode(&request)?;
            let unsupported = || "only the default database supports this request".to_owned();
            request.concerns_database().ok_or_else(unsupported)?;
            Ok((binding, request))
        }
        request => Ok((Binding::default(), request)),
    }
}

#[async_impl]
impl PeerService for PeerHandler {
    async fn call(&self, from: NodeId, request: Bytes) -> Bytes {
        peer::encode(&self.respond(from, None, request).await)
    }

    async fn call_from_non_voter(&self, from: NodeId, voucher: Bytes, request: Bytes) -> Bytes {
        peer::encode(&self.respond(from, Some(voucher), request).await)
    }

    fn pass(&self) -> Bytes {
        let pass = self
            .authorizer
            .as_ref()
            .map(|own| own.join_authorizer.pass());
        pass.unwrap_or_default().into()
    }

    async fn admits(&self, pass: Bytes, voter: bool) -> Result<(), String> {
        match &self.authorizer {
            Some(authorizer) => authorizer.join_authorizer.admits(&pass, voter).await,
            None => Ok(()),
        }
    }

    fn voucher(&self, to: NodeId, with_pass: bool) -> Bytes {
        let voucher = self
            .authorizer
            .as_ref()
            .map(|own| own.voucher(to, with_pass));
        voucher.unwrap_or_default()
    }

    async fn authorize(&self, from: NodeId, voucher: Bytes) -> Result<(), String> {
        match &self.authorizer {
            Some(authorizer) => authorizer.authorize(from, &voucher).await,
            None => Ok(()),
        }
    }

    fn genesis_settings(&self, agreed: Bytes) -> Option<Bytes> {
        let service = self.service.get()?.upgrade()?;
        let agreed = match self.takes_time_zone && founders_adopt_time_zone(&service.peers) {
            true => with_machine_time_zone(agreed),
            false => agreed,
        };
        Some(service.extras.initial_data.genesis_settings(&agreed))
    }

    fn expires_keys_by_age(&self, settings: &[u8]) -> bool {
        ClusterSettings::decode(settings).is_ok_and(|settings| settings.expires_keys_by_age())
    }

    fn favorite(&self, leader: Option<NodeId>, writes: u64) -> Option<(NodeId, u64)> {
        let service = self.service.get()?.upgrade()?;
        service.extras.mounts.favorite(leader, writes)
    }

    async fn unclaimed(&self, from: NodeId, response: Bytes) {
        let Ok(PeerResponse::Session(Ok(SessionResponse::Opened(session)))) =
            peer::decode(&response)
        else {
            return;
        };
        if let Some(service) = self.service.get().and_then(Weak::upgrade)
            && session.owner() == from
        {
            // The session's ID never reached its client.
            service.sessions.abandon(session);
        }
    }
}

async fn dispatch(
    service: &Arc<NodeService>,
    database: &DatabaseService,
    request: PeerRequest,
) -> PeerResponse {
    let (members, extras) = (&service.members, &service.extras);
    let registry = &service.sessions.registry;
    match request {
        PeerRequest::InDatabase { .. } => unreachable!("the request was unwrapped"),
        PeerRequest::Describe => PeerResponse::Describe(members.description.clone()),
        PeerRequest::Session { session, call } => {
            PeerResponse::Session(registry.call(DatabaseId::DEFAULT, session, call).await)
        }
        PeerRequest::SessionIn {
            database,
            session,
            call,
        } => PeerResponse::Session(registry.call(database, session, call).await),
        PeerRequest::Open { options } => {
            let opened = database.sessions.open_as_leader(&options, None).await;
            PeerResponse::Session(opened.map(SessionResponse::Opened))
        }
        PeerRequest::OpenWriter { options, wait } => {
            let opened = database.sessions.open_as_leader(&options, Some(wait)).await;
            PeerResponse::Session(opened.map(SessionResponse::Opened))
        }
        PeerRequest::Writer(call) => {
            let (member, store) = (&database.member, database.storage.store());
            PeerResponse::Writer(extras.mounts.holds.serve(member, store, call).await)
        }
        PeerRequest::Singleton(call) => {
            PeerResponse::Singleton(Box::pin(extras.mounts.leases.serve(call)).await)
        }
        PeerRequest::Changes(call) => PeerResponse::Changes(extras.feed.serve(call).await),
        PeerRequest::HasWriter => PeerResponse::HasWriter(extras.mounts.has_writer()),
        PeerRequest::FreeBytes => PeerResponse::FreeBytes(extras.mounts.free_bytes().await),
        PeerRequest::Monitor(call) => match Box::pin(service.serve_peer_monitor(call)).await {
            Some(response) => PeerResponse::Monitor(response),
            None => PeerResponse::Rejected("the node's file system doesn't respond".to_owned()),
        },
        PeerRequest::Role => PeerResponse::Role(service.roles.offer()),
        PeerRequest::LegacyAddress => members.advertised.respond_legacy(),
        PeerRequest::Address { protocol } => members.advertised.respond(&protocol),
        PeerRequest::Load(step) => {
            PeerResponse::Loaded(database.loads.replicator.load_locally(step).await)
        }
        PeerRequest::Compact { wait_max } => {
            PeerResponse::Loaded(database.vacuum.compact_as_leader(wait_max).await)
        }
        PeerRequest::Rewind { txid, wait_max } => {
            let backups = &extras.backups;
            let rewind = Rewind { database, backups };
            PeerResponse::Rewound(Box::pin(rewind.serve(txid, wait_max)).await)
        }
        PeerRequest::BackedUp {
            index,
            urgent,
            wait_max,
        } => extras.backups.serve_status(index, urgent, wait_max).await,
        PeerRequest::Query {
            request,
            level,
            bound,
            run_max,
        } => PeerResponse::Query(
            database
                .queries
                .serve(&request, level, bound, run_max)
                .await,
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use sqlrep_core::PeerError;

    #[tokio::test]
    async fn starting_node_counts_as_unreachable() {
        let node = NodeId::new(2).unwrap();
        let response = PeerHandler::default()
            .call(node, peer::encode(&PeerRequest::Describe))
            .await;
        let error = peer::decode_response(node, &response).unwrap_err();
        assert!(matches!(error, PeerError::Unreachable { .. }), "{error}");
        // An unreachable node is safe to retry, whereas an undecodable response may mean that the
        // request ran.
        assert_eq!(error.retry(), sqlrep_core::Retry::Safe);
        let error = peer::decode_response(node, &[2, 1]).unwrap_err();
        assert_eq!(error, PeerError::Mismatch { node });
    }
}
