//! Contact with the other members outside of Raft: the messages, their authorization, and what each
//! member's release supports. `service` dispatches incoming requests to the features.

mod advertised;
mod authorize;
mod changes_calls;
mod messages;
mod monitor_calls;
mod peers;
mod rewind_calls;
pub(crate) mod rules;
mod singleton_calls;
mod writer_calls;

pub(crate) use advertised::AdvertisedAddresses;
pub(crate) use authorize::Authorizer;
pub(crate) use changes_calls::{ChangesCall, ChangesResponse, ChangesResult, Fetch};
pub(crate) use messages::{
    Description, LoadStep, NOT_SERVING, PeerRequest, PeerResponse, SessionCall, SessionResponse,
    StepResult, call, call_leader, decode, encode, unopened,
};
pub(crate) use monitor_calls::{MonitorCall, MonitorResponse, Reported, RoleOffer};
pub(crate) use peers::Peers;
pub(crate) use rewind_calls::RewindResult;
pub(crate) use singleton_calls::{SingletonCall, SingletonResult, Tenure, Watcher};
pub(crate) use writer_calls::{
    Chunk, CommitHeader, CommitTerms, HoldId, Progress, WriterCall, WriterResult, commit_key,
};

#[cfg(test)]
pub(crate) use messages::decode_response;
