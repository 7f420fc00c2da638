//! The harness behind `leasehold chaos`: starts a real cluster, sends load, injects faults and judges the result.
//!
//! A run records its events in a *history* file. The checks and the report read only that. A program that
//! runs scenarios must have the `node` and `edge` commands of `leasehold`, because the harness starts it
//! again for each process.

mod check;
mod faults;
mod history;
mod isolate;
#[doc(hidden)]
pub mod kit;
mod machine;
mod meter;
mod net;
mod planted;
mod poll;
mod recorder;
mod renamed;
mod report;
mod run;
mod scenario;
// A library that is preloaded into nodes, to fail or delay their disk syncs.
mod shim;
mod testbed;
mod traffic;
mod workload;

// `enter` restarts the program in its own process group and namespaces, so that it leaves nothing behind.
pub use isolate::{enter, interruptible};
pub use meter::RuleStats;
// A scenario's result with one planted bug.
pub use planted::Trial;
pub use recorder::Progress;
pub use report::{Report, Verdict, html};
// Runs scenarios. It is unrelated to the runner of Raft groups.
pub use run::Runner;
pub use scenario::{Scenario, ScenarioError, Settings};
pub use traffic::player::{Endpoint, Response, Transport};
pub use workload::{Attributes, RATE_MAX, REQUESTS_MAX, Workload};

pub use renamed::*;

/// The name of each invariant, and the guarantee that it checks.
pub fn invariants() -> impl Iterator<Item = (&'static str, &'static str)> {
    check::INVARIANTS.iter().map(|invariant| (invariant.name, invariant.guarantee))
}
