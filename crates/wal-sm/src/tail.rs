//! Page set identifiers, and the rule that decides whether a page set is accepted.

use sqlrep_core::{NodeId, Term};

/// Identifies a page set. The identifier of the last accepted set, called the *tail*, is stored in
/// the replicated metadata.
///
/// Each set names its predecessor, so every node detects a lost proposal in the same way. Epoch
/// numbers are unique only within one process and term, which is why a leader never resumes its
/// leadership after a restart (safety rule 19: no restored leader).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Tail {
    /// The term of the leader that created the set.
    pub term: Term,
    /// The leader that created the set. It is only informational, since a term has one leader.
    pub node: NodeId,
    /// The leader's epoch number.
    pub epoch: u64,
    /// The sequence number of the set within the epoch.
    pub sequence: u64,
}

impl Tail {
    /// Returns whether a page set is accepted: its `predecessor` must equal `tail`, and it must
    /// have been committed in the term in which it was created (`made_in`). This depends only on
    /// the log.
    #[must_use]
    pub fn accepts(
        tail: Option<Self>,
        predecessor: Option<Self>,
        made_in: Term,
        committed_in: Term,
    ) -> bool {
        predecessor == tail && made_in == committed_in
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tail(term: u64, epoch: u64, sequence: u64) -> Tail {
        Tail {
            term: Term(term),
            node: NodeId::new(1).expect("small"),
            epoch,
            sequence,
        }
    }

    /// Rule 22: a page set is accepted if and only if its predecessor is the tail and its term is
    /// the term of its entry.
    #[test]
    fn set_is_accepted_only_if_it_continues_the_tail() {
        let (one, two) = (tail(3, 1, 1), tail(3, 1, 2));
        assert!(
            Tail::accepts(None, None, Term(3), Term(3)),
            "the very first set"
        );
        assert!(Tail::accepts(Some(one), Some(one), Term(3), Term(3)));
        assert!(
            !Tail::accepts(Some(one), Some(two), Term(3), Term(3)),
            "an earlier set was lost"
        );
        assert!(
            !Tail::accepts(Some(two), Some(one), Term(3), Term(3)),
            "duplicate set"
        );
        assert!(
            !Tail::accepts(Some(one), None, Term(3), Term(3)),
            "no predecessor although a tail exists"
        );
        assert!(
            !Tail::accepts(Some(one), Some(one), Term(3), Term(4)),
            "committed in a later term"
        );
        assert!(
            !Tail::accepts(Some(one), Some(tail(3, 2, 1)), Term(3), Term(3)),
            "predecessor from another epoch"
        );
    }
}
