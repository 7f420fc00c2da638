//! Asks, again and again, on a thread of its own: a server that is slow holds up no key.

use std::collections::BTreeMap;
use std::sync::mpsc::{self, Receiver, Sender};
use std::thread;
use std::time::Duration;

use leasehold_wire::proto::leasehold::v1 as pb;
use leasehold_wire::proto::leasehold::v1::admin_client::AdminClient;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{MissedTickBehavior, interval};

use super::model::{Look, Update};
use crate::commands::cluster::health::{self, Overview};
use crate::commands::events;
use crate::failure::Failure;
use crate::output;
use crate::remote::{AdminServer, block_on};
use leasehold_loadgen::clock::now;

/// Keys, leases and events of one look: as many as a screen may have room for.
const KEYS: u32 = 20;
const LEASES: u32 = 1;
const EVENTS: u32 = 50;

/// What to ask for.
#[derive(Clone, Copy, Debug)]
pub(super) struct Wanted {
    pub(super) every: Duration,
    pub(super) show_values: bool,
}

/// Whether the server can be asked at all.
pub(super) fn first(server: &AdminServer) -> Result<(), Failure> {
    block_on(async { server.connect().await.map(drop) })
}

/// Asks the servers until nobody takes what they say. The first is asked for everything, the others for what they decided.
pub(super) fn start(servers: Vec<AdminServer>, wanted: Wanted) -> Receiver<Update> {
    let (updates, taken) = mpsc::channel();
    thread::spawn(move || {
        let asked = block_on(async {
            until_stopped(&servers, wanted, &updates).await;
            Ok(())
        });
        if let Err(failure) = asked {
            let _gone = updates.send(Update::Failed(failure.error.to_string()));
        }
    });
    taken
}

async fn until_stopped(servers: &[AdminServer], wanted: Wanted, updates: &Sender<Update>) {
    let mut tick = interval(wanted.every);
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    // Whoever ends the process this way gets the terminal back too.
    let mut told = signal(SignalKind::terminate()).ok();
    loop {
        let stopped = async {
            match &mut told {
                Some(told) => told.recv().await,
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
        let update = match look(servers, wanted).await {
            Ok(look) => Update::Look(Box::new(look)),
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

async fn look(servers: &[AdminServer], wanted: Wanted) -> Result<Look, Failure> {
    let (first, others) = servers.split_first().expect("there is the one that was named");
    let remote = first.connect().await?;
    let told = health::ask(&remote).await?;
    let mut decided: BTreeMap<_, _> = counts(first, Some(told.overview.clone())).into_iter().collect();
    for other in others {
        let overview = async { health::overview(&other.connect().await?).await };
        decided.extend(counts(other, overview.await.ok()));
    }
    let mut client = AdminClient::new(remote.channel.clone());
    let keys = pb::TopKeysRequest { limit: KEYS, show_values: wanted.show_values, ..Default::default() };
    let keys = client.top_keys(remote.request(keys)).await;
    let leases = pb::LeasesRequest { limit: LEASES, ..Default::default() };
    let leases = client.leases(remote.request(leases)).await;
    Ok(Look {
        taken: now(),
        told,
        decided: decided.into_iter().collect(),
        keys: keys.map(tonic::Response::into_inner).map_err(|status| status.message().to_owned()),
        leases: leases.ok().and_then(|leases| leases.into_inner().totals),
        // An older server has none.
        events: events::latest(&remote, EVENTS).await.map(|feed| feed.events).unwrap_or_default(),
    })
}

/// The decision counts that a server reports, by node name. A process without one goes by its address.
fn counts(server: &AdminServer, overview: Option<Overview>) -> Vec<(String, Option<Overview>)> {
    let named = |name: String| if name.is_empty() { server.named().to_owned() } else { name };
    match overview {
        Some(Overview { decisions, .. }) if !decisions.is_empty() => {
            decisions.into_iter().map(|(name, counts)| (named(name), Some(counts))).collect()
        }
        own => vec![(server.named().to_owned(), own)],
    }
}
