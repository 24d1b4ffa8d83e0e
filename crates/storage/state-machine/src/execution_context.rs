//! Generates the current time and random seed for each statement of a session, on the node that
//! runs the session.
//!
//! Timestamps follow the same rule as those of log entries: they do not decrease within a session,
//! and are never earlier than the timestamp of the version that the session started on (safety rule
//! 39: timestamps).

use crate::stamp::stamp;
use sqlrep_env::{Env, UnixMillis};
use sqlrep_sql::ExecutionContext;

/// Generates the execution context (time and random seed) of each statement in a session.
#[derive(Clone, Debug)]
pub struct ContextGenerator {
    env: Env,
    last: UnixMillis,
}

impl ContextGenerator {
    /// Creates a generator. `last` is the latest timestamp of the version that the session sees.
    #[must_use]
    pub fn begin(env: &Env, last: UnixMillis) -> Self {
        let env = env.clone();
        Self { env, last }
    }

    /// Returns the execution context for the next statement.
    pub fn generate(&mut self) -> ExecutionContext {
        self.last = stamp(self.env.clock.wall(), self.last).at;
        ExecutionContext {
            now: self.last,
            seed: self.env.entropy.next(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Rule 39: a session's time is never earlier than the timestamp of the version that it sees.
    #[test]
    fn time_does_not_precede_the_version() {
        let env = Env::inline(1);
        let last = UnixMillis(env.clock.wall().0 + 5_000);
        let mut generator = ContextGenerator::begin(&env, last);
        let (one, two) = (generator.generate(), generator.generate());
        assert_eq!((one.now, two.now), (last, last));
        assert_ne!(one.seed, two.seed);
    }
}
