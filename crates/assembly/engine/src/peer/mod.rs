//! Contact with the other members outside of Raft: the messages, their authorization, and what each
//! member's release supports. `sqlrep-node` dispatches incoming requests to the features.

mod advertised;
mod authorize;
mod changes_calls;
mod join_authorizer;
mod messages;
mod monitor_calls;
mod peers;
mod rewind_calls;
pub mod rules;
mod singleton_calls;
mod writer_calls;

pub use advertised::AdvertisedAddresses;
pub use authorize::Authorizer;
pub use changes_calls::{ChangesCall, ChangesResponse, ChangesResult, Fetch};
pub use join_authorizer::JoinAuthorizer;
pub use messages::{
    Description, LoadStep, NOT_SERVING, PeerRequest, PeerResponse, SessionCall, SessionResponse,
    StepResult, call, call_leader, decode, encode, unopened,
};
pub use monitor_calls::{MonitorCall, MonitorResponse, Reported, RoleOffer};
pub use peers::Peers;
pub use rewind_calls::RewindResult;
pub use singleton_calls::{SingletonCall, SingletonResult, Tenure, Watcher};
pub use writer_calls::{
    Chunk, CommitHeader, CommitTerms, HoldId, Progress, WriterCall, WriterResult, commit_key,
};

pub use messages::decode_response;
