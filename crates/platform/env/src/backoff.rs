//! Delays that double after each failure.

use std::time::Duration;

/// The delays between the attempts of an operation.
#[derive(Clone, Copy, Debug)]
pub struct Backoff {
    next: Duration,
    max: Duration,
}

impl Backoff {
    /// Creates delays that grow from `first` to `max`.
    #[must_use]
    pub const fn new(first: Duration, max: Duration) -> Self {
        Self { next: first, max }
    }

    /// Returns the delay after another failure.
    pub fn advance(&mut self) -> Duration {
        let following = self.next.saturating_mul(2).min(self.max);
        std::mem::replace(&mut self.next, following)
    }

    /// Returns the delay that [`advance`](Self::advance) will return.
    #[must_use]
    pub const fn peek(&self) -> Duration {
        self.next
    }

    /// Returns whether the delays have stopped growing.
    #[must_use]
    pub fn is_at_max(&self) -> bool {
        self.next >= self.max
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delays_double_up_to_the_maximum() {
        let mut backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(5));
        assert_eq!(
            [(); 5].map(|()| backoff.advance().as_secs()),
            [1, 2, 4, 5, 5]
        );
    }
}
