//! Polls the servers on a separate thread, so that a slow server does not block key presses.

use std::collections::BTreeMap;
use std::sync::mpsc::{self, Receiver, Sender};
use std::thread;
use std::time::Duration;

use leasehold_wire::proto::leasehold::v1 as pb;
use leasehold_wire::proto::leasehold::v1::admin_client::AdminClient;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{MissedTickBehavior, interval, timeout};

use super::model::{Sample, Update};
use crate::commands::cluster::health::{self, Overview};
use crate::commands::events;
use crate::failure::Failure;
use crate::output;
use crate::remote::{AdminServer, block_on};
use leasehold_loadgen::clock::now;

/// How many keys, leases and events to fetch: at most what fits on a screen.
const KEYS: u32 = 20;
const LEASES: u32 = 1;
const EVENTS: u32 = 50;
/// The longest that a silent server of `--also` delays the screen.
const OTHER_SERVER_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug)]
pub(super) struct Options {
    pub(super) every: Duration,
    pub(super) show_values: bool,
}

pub(super) fn check_reachable(server: &AdminServer) -> Result<(), Failure> {
    block_on(async { server.connect().await.map(drop) })
}

/// Polls until the receiver is dropped. The first server supplies everything, and the others only decision counts.
pub(super) fn start(servers: Vec<AdminServer>, options: Options) -> Receiver<Update> {
    let (updates, receiver) = mpsc::channel();
    thread::spawn(move || {
        let result = block_on(async {
            until_stopped(&servers, options, &updates).await;
            Ok(())
        });
        if let Err(failure) = result {
            let _gone = updates.send(Update::Failed(failure.error.to_string()));
        }
    });
    receiver
}

async fn until_stopped(servers: &[AdminServer], options: Options, updates: &Sender<Update>) {
    let mut tick = interval(options.every);
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    // Handle SIGTERM so that the terminal is restored.
    let mut terminate = signal(SignalKind::terminate()).ok();
    loop {
        let stopped = async {
            match &mut terminate {
                Some(terminate) => terminate.recv().await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            _ = stopped => {
                let _gone = updates.send(Update::Stop);
                return;
            }
            _ = tick.tick() => {}
        }
        let update = match sample(servers, options).await {
            Ok(sample) => Update::Sample(Box::new(sample)),
            Err(failure) => Update::Failed(first_line(&failure)),
        };
        if updates.send(update).is_err() {
            return;
        }
    }
}

fn first_line(failure: &Failure) -> String {
    output::in_one_line(&failure.error).lines().next().unwrap_or_default().to_owned()
}

async fn sample(servers: &[AdminServer], options: Options) -> Result<Sample, Failure> {
    let (first, others) = servers.split_first().expect("--admin always names a server");
    let remote = first.connect().await?;
    let report = health::fetch(&remote).await?;
    let mut decisions_by_node: BTreeMap<_, _> =
        counts(first, Some(report.overview.clone())).into_iter().collect();
    for other in others {
        let overview = async { health::overview(&other.connect().await?).await };
        decisions_by_node
            .extend(counts(other, timeout(OTHER_SERVER_TIMEOUT, overview).await.ok().and_then(Result::ok)));
    }
    let mut client = AdminClient::new(remote.channel.clone());
    let keys = pb::TopKeysRequest { limit: KEYS, show_values: options.show_values, ..Default::default() };
    let keys = client.top_keys(remote.request(keys)).await;
    let leases = pb::LeasesRequest { limit: LEASES, ..Default::default() };
    let leases = client.leases(remote.request(leases)).await;
    Ok(Sample {
        taken_at: now(),
        report,
        decisions_by_node: decisions_by_node.into_iter().collect(),
        keys: keys.map(tonic::Response::into_inner).map_err(|status| status.message().to_owned()),
        leases: leases.ok().and_then(|leases| leases.into_inner().totals),
        // An older server has no events API.
        events: events::latest(&remote, EVENTS).await.map(|feed| feed.events).unwrap_or_default(),
    })
}

/// The decision counts that a server reports, by node name. A process without a name is listed
/// under its address.
fn counts(server: &AdminServer, overview: Option<Overview>) -> Vec<(String, Option<Overview>)> {
    let named = |name: String| if name.is_empty() { server.address().to_owned() } else { name };
    match overview {
        Some(Overview { decisions, .. }) if !decisions.is_empty() => {
            decisions.into_iter().map(|(name, counts)| (named(name), Some(counts))).collect()
        }
        own => vec![(server.address().to_owned(), own)],
    }
}
