//! The history of a run, as JSON Lines. It is the only input of the checks and the report.
//!
//! The first line is `run`, and `rules` precede the checks under them. Other events come in any order. A scenario ends with
//! peeks at the counters that barely refill, so that their usage can be compared with the admissions.

mod busy;
mod event;
#[cfg(test)]
pub(crate) mod fixtures;
mod names;
mod reader;
mod writer;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, BufRead, BufReader};
use std::path::Path;

use thiserror::Error;

pub(crate) use busy::BusyPeriods;
// `Mode` says whose rules, traffic and faults a run has. `Thresholds` are a scenario's own pass criteria.
pub(crate) use event::{
    Algorithm, Busy, Check, Event, Fault, FaultPhase, LeaseTotals, Limit, Mode, OnUnavailable, Outcome,
    OutcomeLookup, Phase, PhaseName, Reached, Rules, Run, Shard, Source, State, Thresholds,
};
pub(crate) use names::{Interned, Interner};
pub(crate) use reader::{ReadError, Reader};
pub(crate) use writer::Writer;

/// A history in memory. Strings are interned, because a run has millions of checks and few distinct names.
#[derive(Debug, Default)]
pub(crate) struct History {
    pub(crate) run: Run,
    /// In the order of the file.
    pub(crate) rules: Vec<Rules>,
    /// In the order of the file.
    pub(crate) calls: Vec<Call>,
    /// The outcomes of unanswered requests that were looked up afterwards, by request id.
    pub(crate) looked_up_outcomes: BTreeMap<Interned, LookedUpOutcome>,
    pub(crate) faults: Vec<Fault>,
    pub(crate) process_states: Vec<State>,
    pub(crate) phases: Vec<Phase>,
    /// The coverage states that the harness observed.
    pub(crate) reached: Vec<Reached>,
    /// When the machine kept the run waiting for a CPU or for the disk.
    pub(crate) busy: BusyPeriods,
    /// The highest cost of a request for each key.
    costs_max: BTreeMap<Interned, u64>,
    names: Interner,
    /// The distinct sets of keys that requests had.
    key_sets: Vec<Vec<Interned>>,
    key_set_of: BTreeMap<Vec<Interned>, KeySet>,
    /// `domain/limit` of all versions.
    limits: BTreeSet<(String, String)>,
}

/// An interned set of keys, which [`History::keys`] resolves.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct KeySet(usize);

/// A [`Check`] with interned strings.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Call {
    pub(crate) invoked: u64,
    pub(crate) returned: Option<u64>,
    pub(crate) endpoint: Interned,
    pub(crate) keys: KeySet,
    pub(crate) cost: u64,
    pub(crate) id: Option<Interned>,
    pub(crate) outcome: Outcome,
    pub(crate) degraded: bool,
    pub(crate) source: Option<Source>,
    pub(crate) remaining: Option<u64>,
    pub(crate) retry_after_ns: Option<u64>,
    /// Whether the caller gave up early on purpose.
    pub(crate) gave_up_early: bool,
    /// Whether it was admitted from the `max_overshoot` reserve. That happens to rarely used keys in a healthy cluster too, so
    /// it does not show that the owner was unavailable.
    pub(crate) from_max_overshoot: bool,
}

impl Call {
    /// Whether it got a failure mode's answer, or none.
    pub(crate) const fn is_degraded_or_unanswered(&self) -> bool {
        (self.degraded && !self.from_max_overshoot)
            || matches!(self.outcome, Outcome::Unavailable | Outcome::Unknown)
    }
}

/// An [`OutcomeLookup`] with interned strings.
#[derive(Clone, Debug)]
pub(crate) struct LookedUpOutcome {
    /// When it was looked up. Any charge happened before.
    pub(crate) at: u64,
    /// The keys that it was charged to.
    pub(crate) charged: Vec<Interned>,
    pub(crate) refused: bool,
}

/// Why a history cannot be loaded.
#[derive(Debug, Error)]
pub(crate) enum HistoryError {
    #[error("open the history {path}")]
    Open { path: String, source: io::Error },
    #[error("{path}")]
    Read { path: String, source: ReadError },
    /// A line contradicts itself or an earlier one.
    #[error("{path}: line {line}: {field}: {problem}")]
    Invalid { path: String, line: u64, field: &'static str, problem: String },
}

/// A field, and why it is invalid.
type Invalid = (&'static str, String);

impl History {
    /// Reads a file.
    ///
    /// # Errors
    /// When the file is unreadable or invalid. The error names the line and the field.
    pub(crate) fn read(path: &Path) -> Result<Self, HistoryError> {
        let shown = path.display().to_string();
        let file = File::open(path).map_err(|source| HistoryError::Open { path: shown.clone(), source })?;
        Self::read_from(BufReader::with_capacity(1 << 20, file), &shown)
    }

    /// Reads `input`. Errors name it `path`.
    ///
    /// # Errors
    /// As [`History::read`].
    pub(crate) fn read_from(input: impl BufRead, path: &str) -> Result<Self, HistoryError> {
        let mut history = Self::default();
        let mut reader = Reader::new(input);
        while let Some(event) = reader.next() {
            let event = event.map_err(|source| HistoryError::Read { path: path.to_owned(), source })?;
            history.add(event).map_err(|(field, problem)| HistoryError::Invalid {
                path: path.to_owned(),
                line: reader.line(),
                field,
                problem,
            })?;
        }
        if history.run.scenario.is_empty() {
            let (line, field, problem) = (1, "run.scenario", "no line says what was run".to_owned());
            return Err(HistoryError::Invalid { path: path.to_owned(), line, field, problem });
        }
        Ok(history)
    }

    /// Appends an event.
    ///
    /// # Errors
    /// When the event contradicts itself or an earlier one. It is then not added.
    pub(crate) fn add(&mut self, event: Event) -> Result<(), Invalid> {
        match event {
            Event::Run(run) => self.run = run,
            Event::Rules(rules) => {
                let name = |limit: &Limit| (limit.domain.clone(), limit.name.clone());
                if let Some(limit) = rules.limits.iter().find(|limit| limit.period_ns == 0) {
                    return Err(("rules.limits.period_ns", format!("0 of {}/{}", limit.domain, limit.name)));
                }
                self.limits.extend(rules.limits.iter().map(name));
                self.rules.push(rules);
            }
            Event::Check(check) => {
                let call = self.call(&check)?;
                self.calls.push(call);
            }
            Event::OutcomeLookup(lookup) => {
                let charged = self.key_names(&lookup.charged, "log.charged")?;
                let id = self.names.intern(&lookup.id);
                self.looked_up_outcomes
                    .insert(id, LookedUpOutcome { at: lookup.at, charged, refused: lookup.refused });
            }
            Event::Fault(fault) => self.faults.push(fault),
            Event::State(state) => self.process_states.push(state),
            Event::Phase(phase) => self.phases.push(phase),
            Event::Reached(reached) => self.reached.push(reached),
            Event::Busy(Busy { from, to }) if to < from => {
                return Err(("busy.to", format!("{to} is before {from}")));
            }
            Event::Busy(busy) => self.busy.add(busy),
        }
        Ok(())
    }

    fn call(&mut self, check: &Check) -> Result<Call, Invalid> {
        if let Some(returned) = check.returned
            && returned < check.invoked
        {
            return Err(("check.returned", format!("{returned} is before {}, invoked", check.invoked)));
        }
        if check.outcome != Outcome::Unknown && check.returned.is_none() {
            return Err(("check.returned", "absent although there was an outcome".to_owned()));
        }
        let keys = self.key_names(&check.keys, "check.keys")?;
        for key in &keys {
            let cost_max = self.costs_max.entry(*key).or_default();
            *cost_max = check.cost.max(*cost_max);
        }
        let may_overshoot = |key: &Interned| {
            self.rules
                .iter()
                .filter_map(|rules| self.limit(*key, rules))
                .any(|limit| limit.max_overshoot > 0.0)
        };
        let from_max_overshoot = check.outcome == Outcome::Allowed
            && matches!(check.source, Some(Source::Fallback | Source::BestEffort))
            && keys.iter().all(may_overshoot);
        let next = KeySet(self.key_sets.len());
        let keys = *self.key_set_of.entry(keys).or_insert_with_key(|keys| {
            self.key_sets.push(keys.clone());
            next
        });
        Ok(Call {
            invoked: check.invoked,
            returned: check.returned,
            endpoint: self.names.intern(&check.endpoint),
            keys,
            cost: check.cost,
            id: check.id.as_ref().map(|id| self.names.intern(id)),
            outcome: check.outcome,
            degraded: check.degraded,
            source: check.source,
            remaining: check.remaining,
            retry_after_ns: check.retry_after_ns,
            gave_up_early: check.gave_up_early,
            from_max_overshoot,
        })
    }

    fn key_names(&mut self, keys: &[String], field: &'static str) -> Result<Vec<Interned>, Invalid> {
        let name = |key: &String| {
            if let Some(known) = self.names.find(key) {
                return Ok(known);
            }
            let (limit, _) = key.split_once('=').unwrap_or((key, ""));
            let known = limit
                .rsplit_once('/')
                .is_some_and(|(domain, name)| self.limits.contains(&(domain.to_owned(), name.to_owned())));
            match known {
                true => Ok(self.names.intern(key)),
                false => Err((field, format!("{key}: no such limit in the rules before"))),
            }
        };
        keys.iter().map(name).collect()
    }

    pub(crate) fn text(&self, name: Interned) -> &str {
        self.names.text(name)
    }

    /// The interned form of `text`, if the history has it.
    pub(crate) fn interned(&self, text: &str) -> Option<Interned> {
        self.names.find(text)
    }

    pub(crate) fn keys(&self, set: KeySet) -> &[Interned] {
        &self.key_sets[set.0]
    }

    /// The limit of a key under `rules`.
    pub(crate) fn limit<'a>(&self, key: Interned, rules: &'a Rules) -> Option<&'a Limit> {
        let (limit, _) = self.text(key).split_once('=').unwrap_or((self.text(key), ""));
        let (domain, name) = limit.rsplit_once('/')?;
        rules.limits.iter().find(|limit| limit.domain == domain && limit.name == name)
    }

    /// The highest cost of a request for a key.
    pub(crate) fn cost_max(&self, key: Interned) -> u64 {
        self.costs_max.get(&key).copied().unwrap_or(0)
    }

    /// The calls that waited for their response. Only these measure availability.
    pub(crate) fn awaited_calls(&self) -> impl Iterator<Item = &Call> {
        self.calls.iter().filter(|call| !call.gave_up_early)
    }

    /// When a phase began, if it did.
    pub(crate) fn phase_start(&self, phase: PhaseName) -> Option<u64> {
        self.phases.iter().filter(|begun| begun.name == phase).map(|begun| begun.at).min()
    }

    /// When a fault ended. One that never did lasts to the end of the run.
    pub(crate) fn fault_end(&self, fault: &Fault) -> u64 {
        if fault.phase != FaultPhase::Begin {
            return fault.at;
        }
        let ends = self.faults.iter().filter(|end| {
            end.phase == FaultPhase::End
                && (&end.name, &end.target) == (&fault.name, &fault.target)
                && end.at >= fault.at
        });
        ends.map(|end| end.at).min().unwrap_or_else(|| self.end())
    }

    /// When the load stopped.
    pub(crate) fn load_end(&self) -> u64 {
        self.phase_start(PhaseName::OutcomeLookups)
            .or_else(|| self.phase_start(PhaseName::End))
            .unwrap_or_else(|| self.end())
    }

    /// The time of the last call, state or phase.
    pub(crate) fn end(&self) -> u64 {
        let calls = self.calls.iter().map(|call| call.returned.unwrap_or(call.invoked)).max();
        let states = self.process_states.iter().map(|state| state.at).max();
        let phases = self.phases.iter().map(|phase| phase.at).max();
        calls.max(states).max(phases).unwrap_or(0)
    }
}

#[cfg(test)]
mod tests;
