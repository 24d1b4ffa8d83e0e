//! Type aliases for the write queue of a given state machine, and the messages between the proposer
//! and an interactive transaction.

use crate::state::{Client, Key, Keyed, QueueResponse};
use crate::write::queue::Queue;
use crate::{Interrupt, StateMachine, StepOutcome, WriteError};
use std::sync::Arc;
use tokio::sync::{mpsc, oneshot, watch};

pub(crate) type KeyedOf<M> = Keyed<<M as StateMachine>::Request>;
pub(crate) type Requests<M> = Queue<KeyedOf<M>, <M as StateMachine>::Reply, GrantOf<M>>;
pub(crate) type GrantOf<M> = Grant<<M as StateMachine>::Request, <M as StateMachine>::Reply>;
pub(crate) type ClientOf<M> = Client<KeyedOf<M>, <M as StateMachine>::Reply>;
/// The client of a request, and the request's idempotency key.
pub(crate) type Waiting<M> = (ClientOf<M>, Option<Key>);
/// Requests to be executed, in order.
pub(crate) type BatchOf<M> = Vec<(Waiting<M>, <M as StateMachine>::Request)>;
pub(crate) type ResponseOf<M> = QueueResponse<KeyedOf<M>, <M as StateMachine>::Reply>;

/// A command from an interactive transaction to the proposer.
pub(crate) enum TransactionCall<Q, R> {
    Run(Q, oneshot::Sender<Result<StepOutcome<R>, WriteError>>),
    Commit(
        Option<Key>,
        oneshot::Sender<Result<Proposed<Q, R>, WriteError>>,
    ),
}

/// The immediate result of a commit.
pub(crate) enum Proposed<Q, R> {
    /// The commit failed, and the transaction is still open.
    Open(R),
    /// The commit is being proposed, and its outcome arrives on this channel.
    InFlight(oneshot::Receiver<QueueResponse<Keyed<Q>, R>>),
}

/// The handles that a client receives with exclusive use of the writer.
pub(crate) struct Grant<Q, R> {
    pub(super) calls_sender: mpsc::Sender<TransactionCall<Q, R>>,
    pub(super) interrupt: Arc<dyn Interrupt>,
    /// The reason why exclusive use has ended, once it has.
    pub(super) over: watch::Receiver<Option<WriteError>>,
}
