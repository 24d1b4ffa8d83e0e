//! Authorization of read replicas that forward writes or cluster changes.
//!
//! A node authorizes its own clients and then forwards their requests under its own ID. Voters are
//! trusted to do so. Any other node must present a *voucher* that contains one of:
//!
//! - a proof that it authorizes its clients by the same rules as the receiver
//!   ([`JoinAuthorizer::verify`]);
//! - credentials that would let it join as a voter ([`JoinAuthorizer::admits`]).
//!
//! The voucher is checked for each request and nothing is cached, so a new leader, a restart or a
//! changed users file needs no special handling.

use super::changes_calls::ChangesCall;
use super::join_authorizer::JoinAuthorizer;
use super::messages::{self, PeerRequest, PeerResponse};
use super::monitor_calls::MonitorCall;
use super::rewind_calls::RewindFailure;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use sqlrep_core::{NodeId, WriteError};
use std::sync::Arc;

#[derive(Default, Serialize, Deserialize)]
struct Voucher {
    proof: Vec<u8>,
    /// The node's join credentials. Empty unless a read replica calls a voter.
    pass: Vec<u8>,
}

/// Issues this node's vouchers and checks those of other nodes.
pub struct Authorizer {
    pub node: NodeId,
    pub join_authorizer: Arc<dyn JoinAuthorizer>,
}

impl Authorizer {
    /// See [`sqlrep_core::PeerService::voucher`].
    pub fn voucher(&self, to: NodeId, with_pass: bool) -> Bytes {
        messages::encode(&Voucher {
            proof: self.join_authorizer.prove(to),
            pass: if with_pass {
                self.join_authorizer.pass()
            } else {
                Vec::new()
            },
        })
    }

    /// See [`sqlrep_core::PeerService::authorize`].
    pub async fn authorize(&self, from: NodeId, voucher: &[u8]) -> Result<(), String> {
        // A missing or malformed voucher proves nothing, but the authorizer may admit every node.
        let Voucher { proof, pass } = messages::decode(voucher).unwrap_or_default();
        if self.join_authorizer.verify(self.node, &proof)
            || self.join_authorizer.admits(&pass, true).await.is_ok()
        {
            return Ok(());
        }
        Err(format!(
            "node {from} is not a voter and may not write or change the cluster: send the request \
             to a voter, or run node {from} with the same release and --auth file as node {}, or \
             with a --join-as user that has the permission join",
            self.node
        ))
    }

    /// Returns a rejection if `request` requires authorization and `from` is not authorized.
    pub async fn rejection(
        &self,
        from: NodeId,
        voucher: &[u8],
        request: &PeerRequest,
    ) -> Option<PeerResponse> {
        let reject: fn(WriteError) -> PeerResponse = match request {
            PeerRequest::Open { .. }
            | PeerRequest::OpenWriter { .. }
            | PeerRequest::Session { .. }
            | PeerRequest::SessionIn { .. } => |error| PeerResponse::Session(Err(error.into())),
            PeerRequest::Load(_) | PeerRequest::Compact { .. } => {
                |error| PeerResponse::Loaded(Err(error))
            }
            PeerRequest::Rewind { .. } => {
                |error| PeerResponse::Rewound(Err(RewindFailure::Failed(error.to_string())))
            }
            PeerRequest::Writer(_) => |error| PeerResponse::Writer(Err(error)),
            PeerRequest::Singleton(_) => |error| PeerResponse::Singleton(Err(error)),
            // A false cursor would make the webhook skip events.
            PeerRequest::Changes(ChangesCall::Delivered(Some(_))) => {
                |error| PeerResponse::Changes(Err(error.to_string()))
            }
            PeerRequest::Monitor(
                MonitorCall::Problems
                | MonitorCall::LeaderStatus
                | MonitorCall::Standbys
                | MonitorCall::Mounts
                | MonitorCall::Workload,
            ) => return None,
            // The response to `Role` contains this node's credentials. `InDatabase` is unwrapped
            // before it gets here.
            PeerRequest::Monitor(_) | PeerRequest::Role | PeerRequest::InDatabase { .. } => {
                |error| PeerResponse::Rejected(error.to_string())
            }
            PeerRequest::Query { .. }
            | PeerRequest::Changes(_)
            | PeerRequest::Describe
            | PeerRequest::HasWriter
            | PeerRequest::FreeBytes
            | PeerRequest::BackedUp { .. }
            | PeerRequest::LegacyAddress
            | PeerRequest::Address { .. } => return None,
        };
        let what = self.authorize(from, voucher).await.err()?;
        Some(reject(WriteError::Unsupported { what }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peer::{LoadStep, SessionCall, SingletonCall, WriterCall};
    use async_trait::async_trait;
    use sqlrep_service::{SessionId, SessionOptions, WriterWait};
    use sqlrep_sql::Begin;

    #[derive(Debug)]
    struct TestAuthorizer {
        users: &'static str,
        pass: &'static str,
    }

    #[async_trait]
    impl JoinAuthorizer for TestAuthorizer {
        fn pass(&self) -> Vec<u8> {
            self.pass.into()
        }

        async fn admits(&self, pass: &[u8], voter: bool) -> Result<(), String> {
            (pass == b"join" || !voter)
                .then_some(())
                .ok_or_else(String::new)
        }

        fn prove(&self, to: NodeId) -> Vec<u8> {
            format!("{} for {to}", self.users).into()
        }

        fn verify(&self, own: NodeId, proof: &[u8]) -> bool {
            self.prove(own) == proof
        }
    }

    fn node(id: u64) -> NodeId {
        NodeId::new(id).unwrap()
    }

    fn authorizer(id: u64, users: &'static str, pass: &'static str) -> Authorizer {
        Authorizer {
            node: node(id),
            join_authorizer: Arc::new(TestAuthorizer { users, pass }),
        }
    }

    #[tokio::test]
    async fn read_replica_needs_the_same_users_or_voter_credentials() {
        let leader = authorizer(1, "strict", "");
        for (users, pass, to, with_pass, is_authorized) in [
            ("strict", "read-only", 1, true, true),
            ("lax", "join", 1, true, true),
            ("lax", "read-only", 1, true, false),
            ("lax", "join", 1, false, false),
            ("strict", "read-only", 2, true, false),
        ] {
            let voucher = authorizer(7, users, pass).voucher(node(to), with_pass);
            let outcome = leader.authorize(node(7), &voucher).await;
            assert_eq!(outcome.is_ok(), is_authorized, "{users} {pass} {to}");
        }
    }

    #[tokio::test]
    async fn sessions_and_loads_need_authorization_and_probes_do_not() {
        let leader = authorizer(1, "strict", "");
        let options = SessionOptions::new(Begin::Immediate);
        let (session, call) = (SessionId::new(node(1), 3), SessionCall::Commit);
        let open_writer = PeerRequest::OpenWriter {
            options: options.clone(),
            wait: WriterWait::new(std::time::Duration::ZERO, ""),
        };
        let delivered = |cursor: Option<sqlrep_changes::Cursor>| {
            PeerRequest::Changes(ChangesCall::Delivered(cursor.map(Into::into)))
        };
        for (request, is_rejected) in [
            (open_writer, true),
            (PeerRequest::Open { options }, true),
            (PeerRequest::Session { session, call }, true),
            (PeerRequest::Load(LoadStep::End { load: 1, parts: 1 }), true),
            (
                PeerRequest::Compact {
                    wait_max: std::time::Duration::ZERO,
                },
                true,
            ),
            (PeerRequest::Writer(WriterCall::Renew { hold: 1 }), true),
            (delivered(Some("7".parse().unwrap())), true),
            (delivered(None), false),
            (PeerRequest::Monitor(MonitorCall::CancelWrite(1)), true),
            (PeerRequest::Monitor(MonitorCall::Activity), true),
            (PeerRequest::Monitor(MonitorCall::Problems), false),
            (PeerRequest::Role, true),
            (
                PeerRequest::Singleton(SingletonCall::Release { holder: 1 }),
                true,
            ),
            (
                PeerRequest::Rewind {
                    txid: 1,
                    wait_max: std::time::Duration::ZERO,
                },
                true,
            ),
            (PeerRequest::Describe, false),
        ] {
            let rejection = leader.rejection(node(7), b"", &request).await;
            assert_eq!(rejection.is_some(), is_rejected, "{request:?}");
        }
    }

    /// Checks that the voucher encoding is stable.
    #[test]
    fn encoding_is_stable() {
        let voucher = authorizer(7, "u", "p").voucher(node(1), true);
        assert_eq!(voucher[..], *b"\x01\x07u for 1\x01p");
    }
}
