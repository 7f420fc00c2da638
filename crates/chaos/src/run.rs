//! Executes one run under load: a fault phase, recovery, and a *steady* phase in which requests must be
//! decided again. A run can also only measure the user's endpoints.
//!
//! Invariant: a run ends. Every phase and load has a bound, and dropping a run ends its processes.
//!
//! Requests come either from the scenario's own *loads*, which are streams of checks, or from a *workload*: a
//! user's rules with the requests to send under them. The `Testbed` holds the run's processes and network.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use anyhow::{Context as _, ensure};
use leasehold_model::planted::Bug;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::check::RECOVERY_TIMED_OUT;
use crate::faults::{FaultInjector, rules_version};
use crate::history::{Event, Limit, Mode, PhaseName, Rules, Run, Thresholds};
use crate::isolate;
use crate::kit::Deadline;
use crate::kit::clock::unix_ms;
use crate::kit::tools::{find_faketime, on_path};
use crate::machine::OverloadMonitor;
use crate::recorder::{HistoryRecorder, Progress};
use crate::report::{Report, Verdict};
use crate::scenario::{
    Capability, FaultKind, LimitSpec, LoadSpec, Scenario, Settings, millis, plan, rules_yaml,
};
use crate::testbed::Testbed;
use crate::traffic::Traffic;
use crate::traffic::player::{Endpoint, WorkloadSender};
use crate::workload::Workload;

/// The name of the history file in a run's folder.
const HISTORY: &str = "history.jsonl";

/// By then every load has begun and every sidecar holds a lease.
const WARM_UP: Duration = Duration::from_secs(2);
const FIRST_COUNTER_CHARGES_MAX: u32 = 20;
const FIRST_COUNTER_WAIT: Duration = Duration::from_secs(3);

/// A limit with at least this period barely refills during a run, so its usage is compared with what was admitted.
const QUOTA_PERIOD_MIN_S: u64 = 3_600;

/// Leases have expired by then: five seconds, and the margin for clocks.
const LEASE_EXPIRY_WAIT: Duration = Duration::from_millis(5_600);

/// A request can wait for this many round trips between regions in a healthy cluster.
const ROUND_TRIPS_MAX: u64 = 4;

/// What a process may use unless the scenario says otherwise.
const MEMORY_MAX_MIB: u64 = 512;
const OPEN_FDS_MAX: u64 = 300;

/// Boxed, so that the harness is compiled here once. An `async fn` is compiled again in every crate that awaits it.
type Running<'a> = Pin<Box<dyn Future<Output = anyhow::Result<Report>> + 'a>>;

/// How scenarios are run.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Runner {
    /// Seeds every random choice.
    pub seed: u64,
    /// Where each run's history and logs are kept. `None`: nowhere.
    pub out: Option<PathBuf>,
    /// The product's version, for reports.
    pub version: String,
    /// The `leasehold` binary to test. `None`: the current one.
    pub program: Option<PathBuf>,
    progress: Progress,
    pub(crate) planted: Option<Bug>,
}

impl Scenario {
    /// The approximate time for which the scenario sends load.
    #[must_use]
    pub fn length(&self) -> Duration {
        WARM_UP + self.fault_phase() + self.lease_expiry_wait() + Duration::from_secs(self.phases.steady_s)
    }

    const fn lease_expiry_wait(&self) -> Duration {
        if self.topology.edges > 0 { LEASE_EXPIRY_WAIT } else { WARM_UP }
    }
}

impl Runner {
    /// A runner with seed 1 that keeps no files.
    #[must_use]
    pub const fn new(progress: Progress) -> Self {
        Self { seed: 1, out: None, version: String::new(), program: None, progress, planted: None }
    }

    /// Runs a scenario on processes of [`Self::program`], with its own loads or else with `workload`.
    ///
    /// # Errors
    /// When the cluster does not start, or the harness cannot do its work.
    #[inline(never)]
    pub fn run<'a>(&'a self, scenario: &'a Scenario, workload: Option<Arc<Workload>>) -> Running<'a> {
        Box::pin(self.run_scenario(scenario, workload))
    }

    /// Sends `workload` to endpoints for `length`, without starting processes or injecting faults.
    ///
    /// # Errors
    /// When an endpoint rejects the requests or has other rules.
    #[inline(never)]
    pub fn measure<'a>(
        &'a self,
        endpoints: Vec<Endpoint>,
        workload: Arc<Workload>,
        length: Duration,
        settings: &'a Settings,
    ) -> Running<'a> {
        Box::pin(self.measure_endpoints(endpoints, workload, length, settings))
    }

    async fn run_scenario(
        &self,
        scenario: &Scenario,
        workload: Option<Arc<Workload>>,
    ) -> anyhow::Result<Report> {
        let name = &scenario.name;
        ensure!(scenario.loads.is_empty() == workload.is_some(), "{name} needs either loads or a workload");
        self.progress.print_line(&format!("{name}, seed {}: {}", self.seed, scenario.about));
        if let Some(need) = scenario.needs().into_iter().find(|need| !is_available(*need)) {
            return Ok(Report::without_history(
                name,
                self.seed,
                Verdict::Skipped,
                format!("needs {}", need.name()),
            ));
        }
        let temporary = tempfile::tempdir().context("cannot create a temporary folder")?;
        let folder = self.folder(name, temporary.path())?;
        // A task of its own, so that a panic in a fault is this run's result.
        let (mut task, runner, owned, files) =
            (JoinSet::new(), self.clone(), scenario.clone(), folder.clone());
        task.spawn(async move { runner.inject(&owned, workload, &files).await });
        match task.join_next().await.expect("a task was spawned") {
            Ok(ran) => ran.with_context(|| format!("cannot run {name}"))?,
            Err(panic) => {
                return Ok(Report::without_history(
                    name,
                    self.seed,
                    Verdict::Failed,
                    format!("ended early: {panic}"),
                ));
            }
        }
        Report::read(&folder.join(HISTORY))
    }

    async fn measure_endpoints(
        &self,
        endpoints: Vec<Endpoint>,
        workload: Arc<Workload>,
        length: Duration,
        settings: &Settings,
    ) -> anyhow::Result<Report> {
        ensure!(!endpoints.is_empty(), "there is no endpoint to measure");
        let temporary = tempfile::tempdir().context("cannot create a temporary folder")?;
        let history = self.folder("measure", temporary.path())?.join(HISTORY);
        let recorder = HistoryRecorder::create(&history, self.progress.clone())?;
        let expectations = Thresholds {
            false_denials_max: settings.false_denials_max,
            fail_open_max: settings.fail_open_max,
            failover_max_ms: settings.failover_max.map(millis),
            ..Thresholds::default()
        };
        let run = Run {
            topology: format!("{} endpoints, measure only", endpoints.len()),
            mode: Mode::MeasureOnly,
            warnings: workload.untested_rules_warning().into_iter().collect(),
            expectations,
            ..self.run_header("measure", &recorder, settings.round_trip.unwrap_or_default())
        };
        // With a round trip between regions, each endpoint may be in another one.
        let regions = if settings.round_trip.is_some() { endpoints.len() } else { 1 };
        begin(&recorder, run, 1, workload.limits(regions));
        recorder.print_line(&format!("sending requests for {} s; inject your faults now", length.as_secs()));
        let wait = async {
            sleep(length).await;
            Ok(())
        };
        WorkloadSender { workload, endpoints, recorder: recorder.clone(), seed: self.seed }
            .during(wait)
            .await?;
        recorder.phase(PhaseName::End);
        Report::read(&history)
    }

    fn folder(&self, name: &str, temporary: &Path) -> anyhow::Result<PathBuf> {
        let folder = self.out.as_deref().unwrap_or(temporary).join(format!("{name}-{}", self.seed));
        fs::create_dir_all(&folder).with_context(|| format!("cannot create {}", folder.display()))?;
        Ok(folder)
    }

    async fn inject(
        &self,
        scenario: &Scenario,
        workload: Option<Arc<Workload>>,
        folder: &Path,
    ) -> io::Result<()> {
        self.progress.print_line(&format!("starting {}", topology(scenario)));
        let rules =
            workload.as_ref().map_or_else(|| rules_yaml(&scenario.limits), |workload| workload.rule_file());
        let program = self.program.clone().map_or_else(std::env::current_exe, Ok)?;
        let mut testbed = Testbed::start(program, scenario, rules, self.seed, self.planted).await?;
        let recorder = HistoryRecorder::create(&folder.join(HISTORY), self.progress.clone())?;
        let (run, version) =
            (self.scenario_header(scenario, &recorder), rules_version(&testbed).await.unwrap_or(1));
        // Records when the machine is short of CPU or its disk is slow.
        let monitor = OverloadMonitor::start(recorder.clone(), testbed.cluster.folder())?;
        let mut watching = JoinSet::new();
        let ran = if let Some(workload) = workload {
            let expectations = Thresholds {
                failover_max_ms: scenario.expectations.failover_max_ms,
                ..run.expectations.clone()
            };
            let warnings = workload.untested_rules_warning().into_iter().collect();
            begin(
                &recorder,
                Run { mode: Mode::UserRules, expectations, warnings, ..run },
                version,
                workload.limits(scenario.regions().len()),
            );
            watching.spawn(testbed.poller().watch(recorder.clone()));
            let sender = WorkloadSender {
                workload,
                endpoints: testbed.endpoints(),
                recorder: recorder.clone(),
                seed: self.seed,
            };
            sender.during(phases(scenario, self.seed, &mut testbed, &recorder)).await
        } else {
            begin(&recorder, run, version, scenario.limits.iter().map(LimitSpec::history_limit).collect());
            watching.spawn(testbed.poller().watch(recorder.clone()));
            with_loads(scenario, self.seed, &mut testbed, &recorder).await
        };
        drop(monitor);
        watching.shutdown().await;
        testbed.poller().poll(&recorder).await;
        recorder.phase(PhaseName::End);
        testbed.write_logs(&folder.join("logs")).and(ran)
    }

    fn run_header(&self, name: &str, recorder: &HistoryRecorder, round_trip: Duration) -> Run {
        let defaults = Run::default();
        let date = Command::new("date").args(["-u", "+%Y-%m-%dT%H:%M:%SZ"]).output();
        let started = date.map(|date| String::from_utf8_lossy(&date.stdout).trim().to_owned());
        Run {
            scenario: name.to_owned(),
            seed: self.seed,
            product_version: self.version.clone(),
            started: started.unwrap_or_default(),
            began_unix_ns: (unix_ms() * 1_000_000).checked_sub(recorder.now_ns()),
            machine: machine(),
            healthy_latency_ns_max: millis(round_trip)
                .saturating_mul(ROUND_TRIPS_MAX * 1_000_000)
                .saturating_add(defaults.healthy_latency_ns_max),
            ..defaults
        }
    }

    fn scenario_header(&self, scenario: &Scenario, recorder: &HistoryRecorder) -> Run {
        let (expectations, run) =
            (&scenario.expectations, self.run_header(&scenario.name, recorder, scenario.round_trip()));
        let sets_clocks = scenario.has(FaultKind::ClockStep) || scenario.has(FaultKind::ClockDrift);
        let faults: BTreeSet<FaultKind> = scenario.faults.iter().map(|fault| fault.kind).collect();
        let stall = expectations.stall_max_ms.zip(scenario.loads.first());
        Run {
            topology: topology(scenario),
            began_unix_ns: run.began_unix_ns.filter(|_| !sets_clocks),
            clock_drift_ppm: expectations.clock_drift_ppm.unwrap_or(run.clock_drift_ppm),
            failover_max_ns: expectations.failover_max_ms.map_or(run.failover_max_ns, |ms| ms * 1_000_000),
            failover_p50_ns: expectations.failover_p50_ms.map(|ms| ms * 1_000_000),
            memory_max: Some(expectations.memory_max_mib.unwrap_or(MEMORY_MAX_MIB) << 20),
            open_fds_max: Some(expectations.open_fds_max.unwrap_or(OPEN_FDS_MAX)),
            expectations: Thresholds {
                stall_max: stall.map(|(ms, load)| (load.limits[0].clone(), ms * 1_000_000)),
                // How many of an exact limiter's admissions may be refused.
                undershoot_max_percent: expectations.undershoot_max_percent,
                false_denials_max: expectations.false_denials_max,
                fail_open_max: expectations.fail_open_max,
                failover_max_ms: None,
            },
            faults: faults.into_iter().map(|kind| kind.name().to_owned()).collect(),
            must_reach: expectations.must_reach.clone(),
            ..run
        }
    }
}

fn begin(recorder: &HistoryRecorder, run: Run, version: u64, limits: Vec<Limit>) {
    recorder.write(&Event::Run(run));
    recorder.write(&Event::Rules(Rules { version, sent_at: 0, in_force_at: Some(0), limits }));
}

/// Faults, recovery and the steady phase. The caller sends the load.
async fn phases(
    scenario: &Scenario,
    seed: u64,
    testbed: &mut Testbed,
    recorder: &HistoryRecorder,
) -> io::Result<()> {
    recorder.print_line(&format!("sending requests for about {} s", scenario.length().as_secs()));
    sleep(WARM_UP).await;

    recorder.phase(PhaseName::Faults);
    let fault_phase = Deadline::after(scenario.fault_phase());
    FaultInjector::new(testbed, recorder.clone()).run(&plan(scenario, seed, scenario.fault_phase())).await?;
    sleep(fault_phase.left()).await;

    recorder.phase(PhaseName::Recovery);
    recorder.print_line("waiting for recovery");
    let health_problems = testbed.heal(Duration::from_secs(scenario.phases.recovery_s)).await;
    if !health_problems.is_empty() {
        recorder.reached(RECOVERY_TIMED_OUT, health_problems.join("; "));
    }
    sleep(scenario.lease_expiry_wait()).await;

    recorder.phase(PhaseName::Steady);
    recorder.print_line("measuring the steady state");
    sleep(Duration::from_secs(scenario.phases.steady_s)).await;
    Ok(())
}

/// Runs the phases under the scenario's own loads, then looks up which requests were charged.
async fn with_loads(
    scenario: &Scenario,
    seed: u64,
    testbed: &mut Testbed,
    recorder: &HistoryRecorder,
) -> io::Result<()> {
    let admins = testbed.poller().nodes.into_iter().map(|(_, admin)| admin).collect();
    let (nodes, edges) = (testbed.node_listeners(), testbed.edge_listeners());
    let mut traffic = Traffic::new(recorder.clone(), nodes, edges, admins, &scenario.limits, seed);
    locate_first_counter(&traffic, &scenario.loads[0], testbed).await?;
    for (number, load) in scenario.loads.iter().enumerate() {
        traffic.start(number, load);
    }
    // Retries a sample of answered checks, to test idempotency.
    traffic.retry_answered();
    phases(scenario, seed, testbed, recorder).await?;
    traffic.stop().await;
    recorder.phase(PhaseName::OutcomeLookups);
    let (unknown, answered) = traffic.resolve_and_retry().await;
    recorder.print_line(&format!(
        "{} checks; {unknown} without a response looked up, {answered} retried",
        traffic.checks_started()
    ));
    // Leased tokens count as used until the sidecars return them.
    sleep(scenario.lease_expiry_wait()).await;
    let quotas: Vec<&LimitSpec> =
        scenario.limits.iter().filter(|limit| limit.period_s >= QUOTA_PERIOD_MIN_S).collect();
    traffic.peek(&scenario.loads, &quotas).await;
    Ok(())
}

/// Finds the counter whose owner the faults with the target `leader` go to.
async fn locate_first_counter(traffic: &Traffic, load: &LoadSpec, testbed: &mut Testbed) -> io::Result<()> {
    let mut last_status = None;
    // A fast limit's counter can refill and be evicted before any status shows it.
    for _ in 0..FIRST_COUNTER_CHARGES_MAX {
        traffic.charge_first_counter(load).await;
        match testbed.find_first_counter_shard(FIRST_COUNTER_WAIT).await {
            Ok(()) => return Ok(()),
            Err(status) => last_status = status,
        }
    }
    Err(io::Error::other(format!("no shard reports the counter of the first load; {last_status:#?}")))
}

fn topology(scenario: &Scenario) -> String {
    let topology = &scenario.topology;
    let mut text = format!("{} nodes and {} sidecars", topology.nodes, topology.edges);
    if !topology.regions.is_empty() {
        text += &format!(
            " in {} (up to {} ms apart)",
            topology.regions.join(", "),
            scenario.round_trip().as_millis()
        );
    }
    text + if isolate::is_isolated() { ", in network namespaces" } else { ", on loopback" }
}

fn machine() -> String {
    let cores = std::thread::available_parallelism().map_or(0, std::num::NonZero::get);
    let load = fs::read_to_string("/proc/loadavg").unwrap_or_default();
    format!(
        "{cores} cores, load average {} at the start",
        load.split_whitespace().next().unwrap_or("unknown")
    )
}

fn is_available(need: Capability) -> bool {
    cfg!(target_os = "linux")
        && match need {
            // A mount outside a namespace would outlive a killed harness.
            Capability::Namespaces | Capability::Mount => isolate::is_isolated(),
            Capability::Libfaketime => find_faketime().is_some(),
            Capability::CCompiler => on_path("cc").is_some(),
            Capability::Linux => true,
        }
}
