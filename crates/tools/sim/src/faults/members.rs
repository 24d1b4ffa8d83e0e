//! Changes of the membership, which have their own schedule alongside the faults.
//!
//! They affect only the machine whose disk may be lost, so the others always form a quorum. A
//! removed node keeps running for a while, and then returns with an empty disk.

use super::Faults;
use crate::hosts::Hosts;
use crate::machine::{Phase, ProcessCommand};
use crate::random::Random;
use crate::world::World;
use std::time::Duration;

pub(super) struct Schedule {
    random: Random,
    /// The time of the next change, or `None` if there are no more.
    next: Option<Duration>,
    votes: bool,
    /// Whether the node may be removed. A rewind could restore a directory from after the removal.
    may_leave: bool,
    has_left: bool,
}

impl Schedule {
    pub(super) fn new(world: &World, has_rewind: bool) -> Self {
        let random = Random::new(world.seed, "members");
        Self {
            next: random.chance(40).then(|| random.millis(500, 4_000)),
            votes: true,
            may_leave: !has_rewind,
            has_left: false,
            random,
        }
    }
}

impl Faults {
    pub(super) fn step_members(&mut self, sim: &mut Hosts) {
        let (now, machine) = (
            self.world.now(),
            self.machine(self.corruptible_node).clone(),
        );
        let members = &mut self.members;
        if members.next.is_none_or(|next| now < next) || !self.world.formed() {
            return;
        }
        members.next = Some(now + members.random.millis(500, 4_000));
        if members.has_left {
            return self.replace_removed_node(sim);
        }
        if machine.phase() != Phase::On {
            return;
        }
        members.has_left = members.may_leave && !self.disk_lost && members.random.chance(50);
        members.votes = !members.votes;
        machine.send_command(match members.has_left {
            true => ProcessCommand::Leave,
            false => ProcessCommand::SetVote(members.votes),
        });
    }

    pub(super) fn replace_removed_node(&mut self, sim: &mut Hosts) {
        if std::mem::take(&mut self.members.has_left) {
            self.members.votes = true;
            self.lose_disk(sim);
        }
    }
}
