//! The state machine that tracks whether this node's data can be trusted (safety rules 16 (repair
//! below Raft), 31 (divergence) and 36 (replies and failures)). All transitions are in
//! [`Trust::next`].
//!
//! ```text
//!             checksum mismatch or                   equal
//!             internal error                      ┌────────► Trusted
//!   Trusted ───────────────────────► Suspected ───┤ different engine
//!      │                                 │        └────────► Foreign (still serves)
//!      │ unreadable or corrupt           │ diverged              │
//!      └──────────────► Quarantined ◄────┘                       │
//!                            └────────────► Replacing ◄──────────┘
//!                                               └── replaced and caught up ──► Trusted
//! ```
//!
//! During an upgrade (`cluster::upgrade`), a command for an earlier engine leads from any state
//! that applies entries to `AwaitingResults`. A repair leads on to `Replacing`, and `Replaying` is
//! the last resort.
//!
//! `divergence::decision` decides which node has diverged, and `replace` installs the repair.

use crate::EntryId;

/// The fault of a state that [`Trust::Replaying`] has left unverified.
pub(crate) const REPLAY_INTERRUPTED: &str = "the replay of the last writes was interrupted";

/// The reason why a state is suspect.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Suspicion {
    pub why: String,
    /// An entry that hit an internal error. Results from that entry onward are withheld until the
    /// state has been compared.
    pub withheld: Option<EntryId>,
}

/// The reason why a state is quarantined.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Fault {
    pub why: String,
    /// Whether the state has diverged or is corrupt, so that it must not be served after a restart
    /// either. Otherwise it was only unreadable, and a restart may help.
    pub diverged: bool,
    /// Whether the quarantine has been recorded in the data directory.
    pub recorded: bool,
}

/// Whether this node trusts its state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) enum Trust {
    /// The node is in service.
    #[default]
    Trusted,
    /// The node is in service while its state is compared with the other nodes.
    Suspected(Suspicion),
    /// The state differs because the leader uses a different engine (safety rule 32: SQLite
    /// versions). The node stays in service until it has received the leader's pages.
    Foreign { withheld: Option<EntryId> },
    /// The state is correct, but the next command is for an earlier engine. The node serves that
    /// state like a lagging follower, and acknowledges entries without applying them.
    AwaitingResults,
    /// The node executes the commands of an earlier engine. It neither shows nor stores the results
    /// until it has passed all checksums in the log.
    Replaying,
    /// The node is out of service, and acknowledges entries without applying them.
    Quarantined(Fault),
    /// The state is being replaced.
    Replacing {
        /// The fault of the old state, or `None` if the node stays in service during the
        /// replacement.
        fault: Option<Fault>,
        /// Whether the new state is installed and entries are being applied to it.
        applies: bool,
        /// The reason why the currently installed state is suspect, if it is.
        suspicion: Option<Suspicion>,
    },
}

/// An event that affects trust in the state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum TrustEvent {
    /// The checksum differs from the log's or from another node's.
    Suspect(String),
    /// This entry hit an internal error, which may not have occurred on other nodes.
    Withhold(EntryId, String),
    /// The comparison at this entry found the state to be correct.
    Equal(EntryId),
    /// The state differs from the leader's, and the leader uses a different engine.
    OtherEngine,
    /// The next command is for an earlier engine.
    EarlierEngine,
    /// No other node has the results of such commands.
    Replay,
    /// The state can't be read or written.
    Unreadable(String),
    /// The state has diverged or is corrupt.
    Diverged(String),
    /// The divergence has been recorded in the data directory, or recording it failed.
    Recorded,
    /// A replacement is about to be installed. No entries are applied in the meantime.
    Installing,
    /// The replacement is installed and is about to replay the log.
    Installed,
    /// The replacement was outdated, so the old state remains.
    Overtaken,
    /// The replacement, or the replay, has caught up with the log.
    Replaced,
    /// Raft has installed a snapshot, which clears everything known about the old state.
    Snapshot,
}

impl Suspicion {
    fn new(why: String) -> Self {
        let withheld = None;
        Self { why, withheld }
    }
}

impl Trust {
    /// Returns the state after `event`.
    pub(crate) fn next(self, event: TrustEvent) -> Self {
        use TrustEvent as On;
        match (event, self) {
            (On::Suspect(why), Self::Trusted) => Self::Suspected(Suspicion::new(why)),
            (On::Suspect(why), state) => state.add_suspicion(why, None),
            (On::Withhold(entry, why), Self::Trusted) => {
                let withheld = Some(entry);
                Self::Suspected(Suspicion { why, withheld })
            }
            (On::Withhold(entry, why), state) => state.add_suspicion(why, Some(entry)),
            (On::Equal(at), Self::Suspected(suspicion)) if suspicion.withheld <= Some(at) => {
                Self::Trusted
            }
            (On::OtherEngine, Self::Suspected(Suspicion { withheld, .. })) => {
                Self::Foreign { withheld }
            }
            (On::EarlierEngine, Self::Replaying) => Self::Replaying,
            (On::EarlierEngine, state) if state.applies() => Self::AwaitingResults,
            (On::Replay, Self::AwaitingResults) => Self::Replaying,
            (On::Replaced, Self::Replaying) => Self::Trusted,
            (On::Unreadable(why), state) => Self::Quarantined(state.unreadable(why)),
            (On::Diverged(why), _) => Self::Quarantined(Fault {
                why,
                diverged: true,
                recorded: false,
            }),
            (On::Recorded, Self::Quarantined(fault)) => Self::Quarantined(Fault {
                recorded: true,
                ..fault
            }),
            (On::Installing, state) => state.installing(),
            (On::Installed, Self::Replacing { fault, .. }) => Self::catching_up(fault),
            // The old state was quarantined while it was being replaced.
            (On::Installed, Self::Quarantined(fault)) => Self::catching_up(Some(fault)),
            (On::Overtaken, state) => state.kept(),
            (On::Replaced, Self::Replacing { suspicion, .. }) => {
                suspicion.map_or(Self::Trusted, Self::Suspected)
            }
            (On::Snapshot, _) => Self::Trusted,
            (_, state) => state,
        }
    }

    /// Adds a suspicion to a state that is already suspect or is being replaced.
    fn add_suspicion(mut self, why: String, entry: Option<EntryId>) -> Self {
        match &mut self {
            Self::Suspected(known) => known.withheld = known.withheld.max(entry),
            Self::Foreign { withheld } => *withheld = (*withheld).max(entry),
            Self::Replacing {
                applies: true,
                suspicion,
                ..
            } => {
                let known = suspicion.get_or_insert_with(|| Suspicion::new(why));
                known.withheld = known.withheld.max(entry);
            }
            Self::Trusted | Self::Quarantined(_) | Self::Replacing { .. } => {}
            Self::AwaitingResults | Self::Replaying => {}
        }
        self
    }

    /// Returns the fault for an unreadable state. An earlier divergence is preserved, unless that
    /// state has since been replaced.
    fn unreadable(self, why: String) -> Fault {
        let former = match self {
            Self::Quarantined(fault) => Some(fault),
            Self::Replacing {
                fault,
                applies: false,
                ..
            } => fault,
            _ => None,
        };
        Fault {
            why,
            diverged: former.as_ref().is_some_and(|fault| fault.diverged),
            recorded: former.is_some_and(|fault| fault.recorded),
        }
    }

    fn installing(self) -> Self {
        let (fault, suspicion) = match self {
            Self::Quarantined(fault) => (Some(fault), None),
            Self::Suspected(suspicion) => (None, Some(suspicion)),
            Self::Foreign { withheld } => {
                let why = "the state was produced by another build of SQLite".to_owned();
                (None, Some(Suspicion { why, withheld }))
            }
            Self::AwaitingResults => (None, None),
            Self::Replaying => (Some(self.unreadable(REPLAY_INTERRUPTED.to_owned())), None),
            Self::Trusted | Self::Replacing { .. } => return self,
        };
        Self::Replacing {
            fault,
            applies: false,
            suspicion,
        }
    }

    fn catching_up(fault: Option<Fault>) -> Self {
        Self::Replacing {
            fault,
            applies: true,
            suspicion: None,
        }
    }

    fn kept(self) -> Self {
        match self {
            Self::Replacing {
                fault: Some(fault), ..
            } => Self::Quarantined(fault),
            Self::Replacing { suspicion, .. } => Self::Foreign {
                withheld: suspicion.and_then(|known| known.withheld),
            },
            state => state,
        }
    }

    /// Returns whether the node is in service.
    pub(crate) fn serves(&self) -> bool {
        self.fault().is_none()
    }

    /// Returns the reason why the node is out of service.
    pub(crate) fn fault(&self) -> Option<&Fault> {
        match self {
            Self::Quarantined(fault) => Some(fault),
            Self::Replacing { fault, .. } => fault.as_ref(),
            Self::Trusted | Self::Suspected(_) | Self::Foreign { .. } => None,
            Self::AwaitingResults | Self::Replaying => None,
        }
    }

    /// Returns whether entries are applied. Otherwise they are only acknowledged to Raft (safety
    /// rule 16: repair below Raft).
    pub(crate) fn applies(&self) -> bool {
        match self {
            Self::Trusted | Self::Suspected(_) | Self::Foreign { .. } | Self::Replaying => true,
            Self::Quarantined(_) | Self::AwaitingResults => false,
            Self::Replacing { applies, .. } => *applies,
        }
    }

    /// Returns the reason why the state is being compared with the other nodes.
    pub(crate) fn suspicion(&self) -> Option<&Suspicion> {
        match self {
            Self::Suspected(suspicion) => Some(suspicion),
            _ => None,
        }
    }

    /// Returns the entry from which results are being withheld.
    pub(crate) fn withheld(&self) -> Option<EntryId> {
        match self {
            Self::Suspected(suspicion) => suspicion.withheld,
            Self::Foreign { withheld } => *withheld,
            Self::Replacing { suspicion, .. } => suspicion.as_ref().and_then(|one| one.withheld),
            Self::Trusted | Self::Quarantined(_) | Self::AwaitingResults | Self::Replaying => None,
        }
    }

    /// Returns whether results may be sent to clients now.
    pub(crate) fn may_respond(&self) -> bool {
        self.serves() && self.withheld().is_none() && *self != Self::Replaying
    }

    /// Returns whether this node has no verified results of an earlier engine's commands yet.
    pub(crate) fn lacks_results(&self) -> bool {
        matches!(self, Self::AwaitingResults | Self::Replaying)
    }

    /// Returns whether the state must be replaced with the leader's.
    pub(crate) fn needs_replacement(&self) -> bool {
        !matches!(self, Self::Trusted | Self::Suspected(_) | Self::Replaying)
    }

    /// Returns the fault if the state has diverged and that has not been recorded in the data
    /// directory yet.
    pub(crate) fn unrecorded(&self) -> Option<&Fault> {
        match self {
            Self::Quarantined(fault) if fault.diverged && !fault.recorded => Some(fault),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::TrustEvent::*;
    use super::*;
    use crate::LogIndex;

    fn entry(index: u64) -> EntryId {
        EntryId {
            index: LogIndex(index),
            ..EntryId::default()
        }
    }

    fn why() -> String {
        "why".to_owned()
    }

    fn suspected(withheld: Option<u64>) -> Trust {
        Trust::Suspected(Suspicion {
            why: why(),
            withheld: withheld.map(entry),
        })
    }

    fn foreign(withheld: Option<u64>) -> Trust {
        let withheld = withheld.map(entry);
        Trust::Foreign { withheld }
    }

    fn fault(diverged: bool, recorded: bool) -> Fault {
        Fault {
            why: why(),
            diverged,
            recorded,
        }
    }

    fn unreadable() -> Trust {
        Trust::Quarantined(fault(false, false))
    }

    fn diverged(recorded: bool) -> Trust {
        Trust::Quarantined(fault(true, recorded))
    }

    fn replacing(fault: Option<Fault>, applies: bool) -> Trust {
        Trust::Replacing {
            fault,
            applies,
            suspicion: None,
        }
    }

    /// Each row has a state, an event, and the expected next state.
    #[test]
    fn each_event_has_its_transition() {
        let trusted = || Trust::Trusted;
        let wrong = || Some(fault(true, true));
        let table = [
            (trusted(), Suspect(why()), suspected(None)),
            (trusted(), Withhold(entry(5), why()), suspected(Some(5))),
            (trusted(), Unreadable(why()), unreadable()),
            (trusted(), Diverged(why()), diverged(false)),
            (trusted(), Equal(entry(9)), trusted()),
            (trusted(), Installing, trusted()),
            (
                suspected(None),
                Suspect("later".to_owned()),
                suspected(None),
            ),
            (
                suspected(Some(5)),
                Withhold(entry(7), why()),
                suspected(Some(7)),
            ),
            (suspected(Some(7)), Equal(entry(6)), suspected(Some(7))),
            (suspected(Some(7)), Equal(entry(7)), trusted()),
            (suspected(None), Equal(entry(0)), trusted()),
            (suspected(Some(5)), OtherEngine, foreign(Some(5))),
            (suspected(None), Diverged(why()), diverged(false)),
            (suspected(None), Unreadable(why()), unreadable()),
            (foreign(None), Suspect(why()), foreign(None)),
            (foreign(None), Withhold(entry(5), why()), foreign(Some(5))),
            (foreign(None), Unreadable(why()), unreadable()),
            (unreadable(), Suspect(why()), unreadable()),
            (unreadable(), Diverged(why()), diverged(false)),
            (diverged(false), Recorded, diverged(true)),
            (diverged(true), Unreadable(why()), diverged(true)),
            (diverged(true), Equal(entry(9)), diverged(true)),
            (diverged(true), Installing, replacing(wrong(), false)),
            (
                replacing(wrong(), false),
                Suspect(why()),
                replacing(wrong(), false),
            ),
            (replacing(wrong(), false), Unreadable(why()), diverged(true)),
            (replacing(wrong(), false), Overtaken, diverged(true)),
            (
                replacing(wrong(), false),
                Installed,
                replacing(wrong(), true),
            ),
            (replacing(wrong(), true), Unreadable(why()), unreadable()),
            (replacing(wrong(), true), Replaced, trusted()),
            (replacing(None, false), Overtaken, foreign(None)),
            (diverged(true), Installed, replacing(wrong(), true)),
            (diverged(false), Replaced, diverged(false)),
            (trusted(), EarlierEngine, Trust::AwaitingResults),
            (diverged(true), EarlierEngine, diverged(true)),
            (
                replacing(wrong(), true),
                EarlierEngine,
                Trust::AwaitingResults,
            ),
            (
                replacing(None, false),
                EarlierEngine,
                replacing(None, false),
            ),
            (Trust::AwaitingResults, Installing, replacing(None, false)),
            (Trust::AwaitingResults, Replaced, Trust::AwaitingResults),
            (Trust::AwaitingResults, Replay, Trust::Replaying),
            (trusted(), Replay, trusted()),
            (Trust::Replaying, Replaced, trusted()),
            (Trust::Replaying, Unreadable(why()), unreadable()),
        ];
        for (before, event, after) in table {
            let row = format!("{before:?} on {event:?}");
            assert_eq!(before.next(event), after, "{row}");
        }
    }

    /// Installing a Raft snapshot leads to `Trusted` from every state.
    #[test]
    fn snapshot_clears_suspicion_and_quarantine() {
        let wrong = Some(fault(true, true));
        for before in [
            suspected(Some(5)),
            foreign(Some(5)),
            unreadable(),
            diverged(true),
            replacing(wrong, false),
            replacing(None, true),
        ] {
            assert_eq!(before.next(Snapshot), Trust::Trusted);
        }
    }

    /// Rule 36: results after an internal error stay withheld across other transitions.
    #[test]
    fn results_are_withheld_until_the_state_is_compared_or_replaced() {
        let state = foreign(Some(5)).next(Installing);
        assert!(state.serves() && !state.applies() && !state.may_respond());
        let overtaken = state.clone().next(Overtaken);
        assert_eq!(overtaken, foreign(Some(5)));
        let installed = state.next(Installed);
        assert!(installed.may_respond());
        let failed = installed.next(Withhold(entry(8), why()));
        assert!(!failed.may_respond());
        assert_eq!(failed.next(Replaced), suspected(Some(8)));
    }

    #[test]
    fn each_state_determines_serving_applying_and_replacement() {
        for (state, serves, applies, needs) in [
            (Trust::Trusted, true, true, false),
            (suspected(None), true, true, false),
            (foreign(None), true, true, true),
            (Trust::AwaitingResults, true, false, true),
            (Trust::Replaying, true, true, false),
            (unreadable(), false, false, true),
            (diverged(true), false, false, true),
            (replacing(Some(fault(true, true)), true), false, true, true),
            (replacing(None, false), true, false, true),
        ] {
            let found = (state.serves(), state.applies(), state.needs_replacement());
            assert_eq!(found, (serves, applies, needs), "{state:?}");
        }
        assert!(diverged(false).unrecorded().is_some());
        assert!(diverged(true).unrecorded().is_none() && unreadable().unrecorded().is_none());
    }
}
