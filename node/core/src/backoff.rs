//! Exponential backoff between the attempts of a retry loop.

use std::time::Duration;

/// Pauses that double, from the `first` up to the `longest`.
#[derive(Clone, Copy, Debug)]
pub struct Backoff {
    first: Duration,
    longest: Duration,
    next: Duration,
}

impl Backoff {
    /// Begins at `first`.
    pub const fn new(first: Duration, longest: Duration) -> Self {
        Self { first, longest, next: first }
    }

    /// The pause that is due now.
    pub const fn pause(&self) -> Duration {
        self.next
    }

    /// Returns the pause that is due now, and doubles the next one.
    pub fn advance(&mut self) -> Duration {
        let doubled = self.next.saturating_mul(2).min(self.longest);
        std::mem::replace(&mut self.next, doubled)
    }

    /// Begins again, as after a success.
    pub const fn reset(&mut self) {
        self.next = self.first;
    }

    /// Skips to the longest pause.
    pub const fn saturate(&mut self) {
        self.next = self.longest;
    }

    /// Whether the pauses have stopped growing.
    pub fn is_saturated(&self) -> bool {
        self.next >= self.longest
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_double_up_to_the_longest_until_a_reset() {
        let mut backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(5));
        let steps = [(); 5].map(|()| (backoff.is_saturated(), backoff.advance().as_secs()));
        assert_eq!(steps, [(false, 1), (false, 2), (false, 4), (true, 5), (true, 5)]);
        backoff.reset();
        assert_eq!(backoff.pause().as_secs(), 1);
        backoff.saturate();
        assert_eq!(backoff.advance().as_secs(), 5);
    }
}
