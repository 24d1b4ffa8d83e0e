//! Chooses the units that the start of a service needs, as systemd would.
//!
//! An ordinary start would also start the unit that records the operator's intent. It would thereby
//! undo a stop that has just happened, as one does when all machines are stopped in turn, and each
//! hands over to the next. The service's units are therefore started without their requirements,
//! and those separately.

use crate::systemd::Unit;
use std::collections::BTreeSet;

const REQUIREMENTS: [&str; 3] = ["Requires", "Wants", "BindsTo"];

pub(super) struct StartOrder {
    /// The requirements that don't belong to the service.
    pub(super) foreign: Vec<String>,
    /// The service's units. systemd orders a job only after those that are already queued.
    pub(super) own: Vec<String>,
}

impl StartOrder {
    /// The first of the `units` is the service's own. `except` has sqlrep's units.
    pub(super) fn of(units: &[Unit], except: &[String]) -> Self {
        let mut pending = vec![&units[0]];
        pending.extend(units[1..].iter().filter(|unit| unit.is_enabled()));
        let mut chosen = Vec::<&Unit>::new();
        let mut foreign = BTreeSet::new();
        while let Some(unit) = pending.pop() {
            if chosen.iter().any(|it| it.name == unit.name) {
                continue;
            }
            chosen.push(unit);
            for name in REQUIREMENTS.iter().flat_map(|key| unit.words(key)) {
                match units.iter().find(|it| it.name == name) {
                    Some(required) => pending.push(required),
                    None => foreign.extend((!except.contains(&name)).then_some(name)),
                }
            }
        }

        let mut own = Vec::new();
        while !chosen.is_empty() {
            let is_next = |unit: &&Unit| {
                let earlier = unit.words("After");
                !chosen.iter().any(|it| earlier.contains(&it.name))
            };
            // systemd breaks a cycle arbitrarily too.
            let next = chosen.iter().position(is_next).unwrap_or(0);
            own.push(chosen.remove(next).name.clone());
        }
        Self {
            foreign: foreign.into_iter().collect(),
            own,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn required_and_enabled_units_start_in_their_order_and_without_the_intent() {
        let units = [
            ("app", "Wants=intent migrate cache\nAfter=migrate socket"),
            ("worker", "UnitFileState=enabled\nRequires=app\nAfter=app"),
            ("nightly", "UnitFileState=static\nWants=mail"),
            ("migrate", "Requires=volume\nAfter=socket"),
            ("socket", "UnitFileState=enabled\nWants=intent"),
        ];
        let units = units.map(|(name, shown)| Unit::new(name, shown));
        let order = StartOrder::of(&units, &["intent".to_owned()]);
        assert_eq!(order.own, ["socket", "migrate", "app", "worker"]);
        assert_eq!(order.foreign, ["cache", "volume"]);
    }
}
