//! Applies committed page sets: decides whether each set is accepted, copies its pages, and tracks
//! the parts of an incomplete set.
//!
//! ```text
//!   prepare ─► does the set continue the tail? ─no─► rejected on every node
//!                │ yes
//!                ├─ sealed by the current local epoch ─► its version already exists
//!                └─ any other set ─► copied, one uncommitted version per part
//!   finish  ─► last or only part: committed, the tail advances, replies are released
//!              earlier part: invisible, and its applied state is not checkpointed or sent
//! ```
//!
//! # Invariants
//!
//! 1. The effect of a page set depends only on the log. The tail and the progress of the staged set
//!    follow from the entries since the newest anchor, and an anchor never lies between two parts
//!    of a set (safety rules 22 (page set order) and 26 (split page sets)).
//! 2. Versions above the committed version belong to the staged or prepared set, or to the current
//!    epoch.
//! 3. The outcome of `prepare` takes effect only in `finish`, so the same entry may be prepared
//!    again.
//!
//! A page set is normally rejected because an earlier proposal of its leader was lost, and then
//! every node rejects it. A node whose tail has diverged, however, rejects sets that the others
//! accept, so its applied index advances while its database stays unchanged.
//! [`State::check_rejection`] detects this (safety rule 31: divergence).

use crate::body::Body;
use crate::error::malformed;
use crate::events::{self, EventChunk};
use crate::metadata::Metadata;
use crate::source::CommittedPages;
use crate::{AppliedPageSet, PageModeError, PageSet, PageSetApplier, PageSetHeader, Part, Tail};
use sqlrep_changes::{GapReason, Item};
use sqlrep_core::{Applied, AppliedState, Committed, LogIndex, Mismatch, Term};
use sqlrep_env::Moment;
use sqlrep_state_machine::{EntryEvents, Finished, Replica, Sink};
use sqlrep_store::{Change, PageCount, Store, Version};
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

/// Number of consecutive rejected sets from one epoch at which divergence is assumed. A lost
/// proposal ends its epoch, so it can only cause the rejection of the few sets that were in flight.
const REJECTIONS_MAX: u32 = 32;

/// A page set that the current epoch has sealed, but whose entry has not been fully applied yet.
pub(crate) struct SealedSet {
    pub(crate) tail: Tail,
    /// The database's version after the set.
    pub(crate) version: Version,
    /// Time spent sealing the set, which approximates the time to copy it during replay.
    pub(crate) took: Duration,
}

/// A split page set of which only some parts have been applied.
#[derive(Clone)]
struct Staged {
    header: PageSetHeader,
    /// The next expected part.
    due: Part,
    pages: Pages,
    /// The events in the parts so far. It is empty if the leader didn't capture the set's changes.
    events: Vec<EventChunk>,
}

/// The origin of a page set's pages.
#[derive(Clone)]
enum Pages {
    /// The local epoch created the pages. They are in its versions up to `version`.
    Own { version: Version, took: Duration },
    /// The pages were copied from the set's parts into versions up to `version`.
    Copied {
        applier: Box<PageSetApplier>,
        version: Version,
    },
}

/// The effect that an entry has when it is finished.
enum Effect {
    /// The set is rejected. The database is unchanged, and any staged set is discarded.
    Rejected {
        header: PageSetHeader,
        part: Part,
    },
    Part(Staged),
    Set {
        version: Version,
        own: bool,
        differs: Option<PageModeError>,
    },
}

fn version_of(staged: &Staged) -> Version {
    match staged.pages {
        Pages::Own { version, .. } | Pages::Copied { version, .. } => version,
    }
}

struct Prepared {
    effect: Effect,
    metadata: Metadata,
    events: EntryEvents,
    took: Duration,
}

impl Prepared {
    /// Returns whether preparing the entry copied pages into the store.
    fn has_copied_pages(&self) -> bool {
        match &self.effect {
            Effect::Rejected { .. } => false,
            Effect::Part(staged) => matches!(staged.pages, Pages::Copied { .. }),
            Effect::Set { own, .. } => !own,
        }
    }
}

/// The state of the apply worker, which the current epoch also accesses.
pub(crate) struct State {
    replica: Arc<Replica>,
    /// The metadata after the last applied entry.
    metadata: Metadata,
    /// The sealed, unfinished sets of the current epoch in order, or `None` if there is no epoch.
    speculation: Option<VecDeque<SealedSet>>,
    staged: Option<Staged>,
    prepared: Option<Prepared>,
    /// The term and epoch number of the last rejected set, and the number of consecutive sets from
    /// that epoch that were rejected.
    rejections: Option<((Term, u64), u32)>,
    /// Number of checksum mismatches.
    mismatches: u64,
    /// The most recent mismatch, until it is taken.
    mismatch: Option<Mismatch>,
}

impl State {
    /// Creates the state at the last applied entry.
    pub(crate) fn begin(replica: Arc<Replica>, metadata: Metadata) -> Self {
        Self {
            replica,
            metadata,
            speculation: None,
            staged: None,
            prepared: None,
            rejections: None,
            mismatches: 0,
            mismatch: None,
        }
    }

    pub(crate) fn mismatches(&self) -> u64 {
        self.mismatches
    }

    pub(crate) fn take_mismatch(&mut self) -> Option<Mismatch> {
        self.mismatch.take()
    }

    /// Starts an epoch, and returns the metadata and version that it builds on. Any staged parts
    /// are discarded: the outcome of all earlier proposals is known, so the remaining parts will
    /// never arrive.
    pub(crate) fn lead(&mut self) -> (Metadata, Version) {
        assert!(
            self.speculation.is_none(),
            "only one epoch may exist at a time"
        );
        (self.prepared, self.staged) = (None, None);
        self.store().abort();
        self.speculation = Some(VecDeque::new());
        (self.metadata, self.store().committed().version)
    }

    /// Records a page set that the current epoch has sealed.
    pub(crate) fn record_sealed(&mut self, set: SealedSet) {
        let sets = self.speculation.as_mut();
        sets.expect("only the current epoch seals page sets")
            .push_back(set);
    }

    /// Drops the versions of an ended epoch, except those of a set that is being applied. The
    /// epoch's connection must already be closed. If any of the epoch's sets commit later, their
    /// pages are copied as they would be on a follower (safety rule 24: epochs).
    pub(crate) fn end_epoch(&mut self) {
        self.speculation = None;
        let keep = self.applying_version();
        self.store().abort_above(keep);
    }

    /// Returns the newest version of the set that is being applied, or else the committed version.
    fn applying_version(&self) -> Version {
        let committed = self.store().committed().version;
        match (&self.prepared, &self.staged) {
            (Some(prepared), _) => match &prepared.effect {
                Effect::Set { version, .. } => *version,
                Effect::Part(staged) => version_of(staged),
                Effect::Rejected { .. } => committed,
            },
            (None, Some(staged)) => version_of(staged),
            (None, None) => committed,
        }
    }

    fn store(&self) -> &Store {
        self.replica.store()
    }

    /// Drops the parts of a set that will never be completed.
    pub(crate) fn discard(&mut self) {
        if self.staged.take().is_some() && self.speculation.is_none() {
            self.store().abort();
        }
    }

    /// Prepares an entry that contains a page set or one part of it.
    pub(crate) fn prepare<R>(
        &mut self,
        command: &Committed<'_>,
    ) -> Result<Applied<R>, PageModeError> {
        let began = self.replica.env().clock.now();
        self.undo();
        let body = Body::decode(command.body)?;
        let (header, part) = PageSet::decode_header(&body.part)?;
        let staged = self.continue_staged(&header, part, command.id.term);
        let begins = part.number == 1
            && Tail::accepts(
                self.metadata.tail,
                header.predecessor,
                header.tail.term,
                command.id.term,
            );
        let staged = match staged {
            Some(staged) => staged,
            None if begins => {
                self.discard();
                self.begin_set(&body, header, part)?
            }
            None => {
                self.prepared = Some(self.reject(header, part, began));
                return Ok(Applied::Refused);
            }
        };
        self.prepared = Some(self.apply_part(&body, staged, began)?);
        Ok(if part.number == part.of {
            Applied::Accepted
        } else {
            Applied::Part
        })
    }

    /// Undoes the previous `prepare` if its entry could not be finished and is being prepared
    /// again.
    fn undo(&mut self) {
        if self
            .prepared
            .take()
            .is_some_and(|former| former.has_copied_pages())
        {
            let staged = self.staged.as_ref().map_or(Version(0), version_of);
            self.store().abort_above(staged);
        }
    }

    /// Returns the staged set if `part` is its next part.
    fn continue_staged(&self, header: &PageSetHeader, part: Part, term: Term) -> Option<Staged> {
        let staged = self.staged.as_ref()?;
        let same = staged.header == *header && staged.due == part && header.tail.term == term;
        same.then(|| staged.clone())
    }

    /// Starts applying a set, using the local epoch's versions if that epoch sealed the set.
    fn begin_set(
        &self,
        body: &Body,
        header: PageSetHeader,
        part: Part,
    ) -> Result<Staged, PageModeError> {
        let front = self.speculation.as_ref().and_then(VecDeque::front);
        let pages = match front.filter(|set| set.tail == header.tail) {
            Some(SealedSet { version, took, .. }) => Pages::Own {
                version: *version,
                took: *took,
            },
            None => {
                if self.speculation.is_some() {
                    return Err(malformed(
                        "the set does not belong to this node's current epoch",
                    ));
                }
                let set = PageSet::decode(&body.part)?;
                let applier = PageSetApplier::begin(&set, &CommittedPages::of(self.store()))?;
                Pages::Copied {
                    applier: Box::new(applier),
                    version: self.store().committed().version,
                }
            }
        };
        Ok(Staged {
            header,
            due: part,
            pages,
            events: Vec::new(),
        })
    }

    /// Applies the next expected part.
    fn apply_part(
        &self,
        body: &Body,
        mut staged: Staged,
        began: Moment,
    ) -> Result<Prepared, PageModeError> {
        let is_last = staged.due.number == staged.due.of;
        let mut effect = match &mut staged.pages {
            Pages::Own { version, .. } => {
                let (version, differs) = (*version, None);
                let set = Effect::Set {
                    version,
                    own: true,
                    differs,
                };
                is_last.then_some(set)
            }
            Pages::Copied { applier, version } => {
                let differs;
                (*version, differs) = self.copy(body, applier, is_last)?;
                let version = *version;
                let set = Effect::Set {
                    version,
                    own: false,
                    differs,
                };
                is_last.then_some(set)
            }
        };
        let mut took = self.replica.env().clock.now().since(began);
        if let (Pages::Own { took: sealing, .. }, true) = (&staged.pages, is_last) {
            took += *sealing;
        }
        staged.events.extend(body.events.clone());
        let (mut metadata, mut events) = (self.metadata, EntryEvents::NONE);
        if effect.is_some() {
            events = EntryEvents::Known(body.stamp, self.items_of(&staged));
            metadata = Metadata {
                last_stamp: body.stamp,
                counters: body.counters,
                tail: Some(staged.header.tail),
            };
        } else {
            staged.due.number += 1;
            effect = Some(Effect::Part(staged));
        }
        Ok(Prepared {
            effect: effect.expect("both branches set the outcome"),
            metadata,
            events,
            took,
        })
    }

    /// Returns the events of a complete set. The setting at the set's last entry decides whether it
    /// has any, not the setting under which the leader executed it.
    fn items_of(&self, set: &Staged) -> Vec<Item> {
        match set.events[..] {
            _ if !self.replica.is_change_feed_on() => Vec::new(),
            [] if set.header.base == set.header.post => Vec::new(),
            [] => vec![Item::Gap(GapReason::Disabled)],
            _ => events::join(&set.events),
        }
    }

    /// Copies the pages of a part into a new version. For the last part, also returns any checksum
    /// mismatch with the leader.
    fn copy(
        &self,
        body: &Body,
        applier: &mut PageSetApplier,
        is_last: bool,
    ) -> Result<(Version, Option<PageModeError>), PageModeError> {
        let store = self.store();
        let (set, before) = (PageSet::decode(&body.part)?, CommittedPages::of(store));
        let pages = applier.part(&set, &before)?;
        let (_, held) = store.newest();
        let last = pages.keys().next_back().map_or(0, |page| page.get());
        let AppliedPageSet { count, differs } = if is_last {
            applier.clone().end(&before)?
        } else {
            // Parts are ordered by page number, so all new pages up to `last` have arrived.
            let (count, differs) = (PageCount(held.0.max(last)), None);
            AppliedPageSet { count, differs }
        };
        let version = store.publish(Change { pages, count })?;
        Ok((version, differs))
    }

    fn reject(&self, header: PageSetHeader, part: Part, began: Moment) -> Prepared {
        Prepared {
            effect: Effect::Rejected { header, part },
            metadata: self.metadata,
            events: EntryEvents::NONE,
            took: self.replica.env().clock.now().since(began),
        }
    }

    /// Marks an entry as applied. An entry without a page set changes nothing, unless its term is
    /// newer than that of the staged set. That set is then discarded, because its remaining parts
    /// will be rejected.
    pub(crate) fn finish(&mut self, end: AppliedState) -> Result<(), PageModeError> {
        let term = end.id.map(|id| id.term);
        let before = self.replica.applied().id.map(|id| id.index);
        let around = (before, end.id.map(|id| id.index));
        let over = |staged: &Staged| term.is_some_and(|term| staged.header.tail.term < term);
        let (version, metadata, stays, took) = match &self.prepared {
            None => {
                let stays = self.staged.as_ref().is_some_and(|staged| !over(staged));
                (None, self.metadata, stays, Duration::ZERO)
            }
            Some(done) => match &done.effect {
                Effect::Rejected { .. } => (None, done.metadata, false, done.took),
                Effect::Part(_) => (None, done.metadata, true, done.took),
                Effect::Set { version, .. } => (Some(*version), done.metadata, false, done.took),
            },
        };
        if !stays && version.is_none() {
            self.discard();
        }
        let finished = Finished {
            version,
            end,
            mode: metadata.encode(),
            anchor: !stays,
            took,
        };
        let events = self.prepared.as_ref().map(|done| done.events.clone());
        let events = events.unwrap_or(EntryEvents::NONE);
        self.replica.finish_with_events(finished, events)?;
        self.metadata = metadata;
        match self.prepared.take().map(|done| done.effect) {
            None => {}
            Some(Effect::Rejected { header, part }) => {
                self.staged = None;
                if term == Some(header.tail.term) {
                    self.check_rejection(&header, part, around);
                }
            }
            Some(Effect::Part(staged)) => self.staged = Some(staged),
            Some(Effect::Set { own, differs, .. }) => {
                (self.staged, self.rejections) = (None, None);
                self.complete_set(own);
                self.record_mismatch(differs, around);
            }
        }
        Ok(())
    }

    /// Removes a completed set from the local epoch's queue if that epoch sealed it.
    fn complete_set(&mut self, own: bool) {
        if let (true, Some(sets)) = (own, &mut self.speculation) {
            sets.pop_front();
        }
    }

    /// Checks whether the rejection of a set that was committed in its own term indicates
    /// divergence.
    ///
    /// An epoch starts after all previously accepted sets, so its first set must continue every
    /// node's tail, and a lost proposal causes only a few rejections. Any other rejection means
    /// that this node's tail, and therefore its database, differs from the leader's.
    fn check_rejection(
        &mut self,
        header: &PageSetHeader,
        part: Part,
        around: (Option<LogIndex>, Option<LogIndex>),
    ) {
        let Tail {
            term,
            epoch,
            sequence,
            ..
        } = header.tail;
        let whole = u32::from(part.number == part.of);
        let former = self.rejections.filter(|(of, _)| *of == (term, epoch));
        let count = former.map_or(0, |(_, count)| count) + whole;
        self.rejections = Some(((term, epoch), count.min(REJECTIONS_MAX)));
        let first = sequence == 1 && part.number == 1;
        if !first && count < REJECTIONS_MAX {
            return;
        }
        let ours = self.store().committed().checksum;
        let differs = if ours != header.base {
            let recorded = header.base;
            PageModeError::Base { ours, recorded }
        } else if ours != header.post && part.of == 1 {
            let recorded = header.post;
            PageModeError::Post { ours, recorded }
        } else {
            return;
        };
        self.record_mismatch(Some(differs), around);
    }

    /// Records a checksum mismatch with the leader, either before or after an entry.
    fn record_mismatch(
        &mut self,
        differs: Option<PageModeError>,
        (before, after): (Option<LogIndex>, Option<LogIndex>),
    ) {
        let mismatch = match differs {
            Some(PageModeError::Base { ours, recorded }) => before.map(|at| (at, ours, recorded)),
            Some(PageModeError::Post { ours, recorded }) => after.map(|at| (at, ours, recorded)),
            _ => None,
        };
        if let Some((index, ours, recorded)) = mismatch {
            self.mismatches += 1;
            self.mismatch = Some(Mismatch {
                index,
                ours: ours.0,
                recorded: recorded.0,
            });
        }
    }

    /// Replaces the state with a completely received snapshot. The epoch must already be dropped.
    pub(crate) fn install(&mut self, mut sink: Sink) -> Result<(), PageModeError> {
        assert!(
            self.speculation.is_none(),
            "cannot install a snapshot during an epoch"
        );
        let metadata = Metadata::decode(sink.mode_metadata())?;
        sink.set_earliest_time(metadata.last_stamp);
        // The versions of a partly applied set are dropped together with the old database.
        self.replica.install(sink)?;
        (self.prepared, self.staged, self.rejections) = (None, None, None);
        self.metadata = metadata;
        Ok(())
    }
}
