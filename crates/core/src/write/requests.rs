//! Type aliases for the write queue of a given state machine, and the messages between the proposer
//! and an interactive transaction.

use crate::read::Rounds;
use crate::state::in_flight::Base;
use crate::state::{Client, Key, Keyed, QueueResponse};
use crate::write::queue::Queue;
use crate::{Cancellation, EpochId, Interrupt, StateMachine, Step, WriteError};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::sync::{mpsc, oneshot, watch};

pub(crate) type KeyedOf<M> = Keyed<<M as StateMachine>::Request>;
pub(crate) type Requests<M> = Queue<KeyedOf<M>, <M as StateMachine>::Reply, Grant<M>>;
pub(crate) type ClientOf<M> = Client<KeyedOf<M>, <M as StateMachine>::Reply>;
/// The client of a request, and the request's idempotency key.
pub(crate) type Waiting<M> = (ClientOf<M>, Option<Key>);
/// Requests to be executed, in order.
pub(crate) type BatchOf<M> = Vec<(Waiting<M>, (<M as StateMachine>::Request, Cancellation))>;
pub(crate) type ResponseOf<M> = QueueResponse<KeyedOf<M>, <M as StateMachine>::Reply>;

/// Makes the changes of a transaction that didn't run in the epoch.
pub(crate) type CommitJob<M> =
    Box<dyn FnOnce(&mut <M as StateMachine>::Epoch) -> Step<<M as StateMachine>::Reply> + Send>;
pub(crate) type Follower<M> = (CommitJob<M>, Waiting<M>);

/// A request to commit, from an interactive transaction to the proposer.
pub(crate) struct CommitCall<M: StateMachine> {
    /// The changes to propose, or `None` to commit the transaction that is open in the epoch.
    pub(super) job: Option<CommitJob<M>>,
    /// The commit's outcome goes to this client, which is dropped if nothing is proposed.
    pub(super) client: Waiting<M>,
    /// Further changes for the same entry. Each is made only if the previous ones were.
    pub(super) followers: Vec<Follower<M>>,
    /// Kept until Raft has the whole commit, or never will.
    pub(super) guards: Vec<tokio::sync::OwnedRwLockReadGuard<()>>,
    pub(super) to: oneshot::Sender<Result<Proposed<M::Reply>, WriteError>>,
}

/// The immediate result of a commit.
pub(crate) enum Proposed<R> {
    /// The commit failed, and the transaction is still open.
    Open(R),
    /// The commit is being proposed.
    InFlight,
}

/// The handles that a client receives with exclusive use of the writer.
pub(crate) struct Grant<M: StateMachine> {
    /// Closing this channel ends the reservation.
    pub(super) commits: mpsc::Sender<CommitCall<M>>,
    pub(super) revocation: Arc<Revocation>,
    /// The reason why exclusive use has ended, once it has.
    pub(super) over: watch::Receiver<Option<WriteError>>,
    pub(super) epoch: EpochId,
    /// The transaction's sequence number in the write queue.
    pub(super) number: u64,
    /// The commands that precede the transaction.
    pub(super) base: Base,
    pub(super) confirmations: Rounds,
}

/// Ends a transaction's access to the epoch. The transaction submits its steps to the writer
/// itself, so a late step could otherwise run in the next transaction.
pub(crate) struct Revocation {
    revoked: AtomicBool,
    /// Stops the running step. `None` if the transaction doesn't run in the epoch.
    interrupt: Option<Arc<dyn Interrupt>>,
}

impl Revocation {
    pub(super) fn new(interrupt: Option<Arc<dyn Interrupt>>) -> Arc<Self> {
        let revoked = AtomicBool::new(false);
        Arc::new(Self { revoked, interrupt })
    }

    /// Rejects all further steps.
    pub(super) fn revoke(&self) {
        self.revoked.store(true, Ordering::SeqCst);
    }

    /// Rejects all further steps, and interrupts the running step.
    pub(super) fn abort(&self) {
        self.revoke();
        if let Some(interrupt) = &self.interrupt {
            interrupt.interrupt();
        }
    }

    pub(super) fn is_revoked(&self) -> bool {
        self.revoked.load(Ordering::SeqCst)
    }
}
