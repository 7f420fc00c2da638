//! Simulates one counter in virtual time, with the production algorithms. Nothing here reads a clock.
//!
//! The same inputs give the same answers to the nanosecond, so a limit (a *policy*) can be tried out first.

pub(crate) mod answer;
pub(crate) mod compare;
pub(crate) mod events;
pub(crate) mod policy;
pub(crate) mod svg;

use leasehold_limit::{ConversionCause, Limit, Outstanding, State, TokenRequest};
use leasehold_model::{MonotonicTime, Stamp};

use answer::{Answer, AnsweredEvent};
use events::{Action, Event};

#[cfg(test)]
mod tests;

/// Replays `events` in order against a new counter, and returns one step per event.
///
/// Time never runs backwards: an event stamped before the latest one is decided at the latest.
pub(crate) fn replay(limit: &Limit, events: &[Event]) -> Vec<AnsweredEvent> {
    let mut counter = Counter { limit: limit.clone(), state: limit.fresh(), clock: MonotonicTime::default() };
    events.iter().map(|event| counter.step(event)).collect()
}

/// One counter with its own monotonic clock.
struct Counter {
    limit: Limit,
    state: State,
    clock: MonotonicTime,
}

impl Counter {
    fn step(&mut self, event: &Event) -> AnsweredEvent {
        let answer = match &event.action {
            Action::Take(cost) => self.take(event.at, *cost),
            Action::SetPolicy(limit) => self.set_policy(event.at, limit),
        };
        AnsweredEvent { at: event.at, answer }
    }

    fn take(&mut self, at: Stamp, cost: i128) -> Answer {
        let Ok(cost) = u64::try_from(cost) else { return Answer::InvalidCost { cost } };
        let at = self.clock.advance(at);
        let decision = self.limit.acquire(&mut self.state, at, TokenRequest::exactly(cost));
        let shaper = matches!(self.limit.algorithm(), leasehold_limit::Algorithm::Shaper { .. });
        Answer::Decided { cost, decision, shaper }
    }

    fn set_policy(&mut self, at: Stamp, limit: &Limit) -> Answer {
        let at = self.clock.advance(at);
        limit.convert(&self.limit, ConversionCause::Rules, &mut self.state, at, Outstanding::NONE);
        self.limit = limit.clone();
        Answer::PolicySet
    }
}
