//! A user-space switch. Each process has a network namespace with one TUN device, and a seeded RNG decides which packets are
//! dropped, delayed or duplicated.
//!
//! Packets for unknown addresses are dropped, so nothing leaves the namespaces. The kernel removes the devices and
//! namespaces when the harness exits.

use std::collections::{BTreeMap, VecDeque};
use std::ffi::OsString;
use std::fs;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::process::Command;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError, RwLock};
use std::time::Duration;

use crate::kit::{Deadline, Process, ProcessSetup, Timeline};
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use tokio::task::JoinSet;

use super::bandwidth::Queue;
use super::device::{self, Tun};
use super::{Host, LinkFaults};

/// Above the devices' MTU.
const PACKET_BYTES_MAX: usize = 2_048;

/// How long a process may take to create its namespace.
const ENTERS_WITHIN: Duration = Duration::from_secs(10);

/// Gossip datagrams kept for replay. At the bound, the oldest is dropped.
const CAPTURED_GOSSIP_MAX: usize = 512;

/// Packets delayed at once. Further ones are dropped, as by a full queue.
const DELAYED_MAX: usize = 20_000;

/// All processes use the same ports, because each has its own address.
const CLIENT_PORT: u16 = 7_600;
const PEER_PORT: u16 = 7_601;
const ADMIN_PORT: u16 = 7_602;
pub(crate) const GOSSIP_PORT: u16 = 7_603;

const HARNESS: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 1);
const HARNESS_DEVICE: &str = "lh0";
const PREFIX: u8 = 16;

#[derive(Debug)]
pub(crate) struct Switch {
    shared: Arc<Shared>,
    readers: JoinSet<()>,
    /// Each of these processes keeps a namespace alive.
    namespace_keepers: Vec<Process>,
    seed: u64,
}

struct Shared {
    ports: RwLock<BTreeMap<Ipv4Addr, Port>>,
    links: RwLock<BTreeMap<(Host, Host), LinkFaults>>,
    captured_gossip: Mutex<VecDeque<Vec<u8>>>,
    delay_permits: tokio::sync::Semaphore,
    lost: AtomicU64,
}

#[derive(Clone)]
struct Port {
    host: Host,
    device: Arc<Tun>,
}

impl std::fmt::Debug for Shared {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Shared").field("ways", &self.links).finish_non_exhaustive()
    }
}

impl Switch {
    /// Creates the switch, with a device for the harness in its current namespace.
    ///
    /// # Errors
    /// When the device can't be made.
    pub(crate) fn new(seed: u64) -> io::Result<Self> {
        let shared = Arc::new(Shared {
            ports: RwLock::default(),
            links: RwLock::default(),
            captured_gossip: Mutex::default(),
            delay_permits: tokio::sync::Semaphore::new(DELAYED_MAX),
            lost: AtomicU64::new(0),
        });
        let device = device::create(HARNESS_DEVICE)?;
        let mut switch = Self { shared, readers: JoinSet::new(), namespace_keepers: Vec::new(), seed };
        run(Command::new("sh").args(["-c", &bring_up(HARNESS_DEVICE, HARNESS)]))?;
        switch.plug(Host::Harness, HARNESS, device);
        Ok(switch)
    }

    /// Creates and connects a namespace for a process.
    ///
    /// # Errors
    /// When it can't be made.
    pub(crate) fn process_setup(&mut self, host: Host) -> io::Result<ProcessSetup> {
        let address = address(host);
        let keeper =
            Process::spawn("namespace", Command::new("unshare").args(["--net", "sleep", "infinity"]));
        let namespace = format!("/proc/{}/ns/net", keeper.id());
        let own = fs::read_link("/proc/self/ns/net")?;
        let entered = || fs::read_link(&namespace).ok().filter(|theirs| *theirs != own);
        if Deadline::after(ENTERS_WITHIN).poll(entered).is_none() {
            return Err(io::Error::other(format!("no namespace for {host:?}: {}", keeper.printed())));
        }
        let name = format!("lh{}", self.namespace_keepers.len() + 1);
        let device = device::create(&name)?;
        run(Command::new("ip").args(["link", "set", &name, "netns", &keeper.id().to_string()]))?;
        let enter = format!("--net={namespace}");
        run(Command::new("nsenter").args([&enter, "sh", "-c", &bring_up(&name, address)]))?;
        self.plug(host, address, device);
        self.namespace_keepers.push(keeper);
        let at = |port| SocketAddr::from((address, port));
        Ok(ProcessSetup {
            clients: at(CLIENT_PORT),
            admin: at(ADMIN_PORT),
            peers: at(PEER_PORT),
            gossip: at(GOSSIP_PORT),
            enter: vec![OsString::from("nsenter"), OsString::from(enter)],
            ..ProcessSetup::on_loopback()
        })
    }

    /// Changes the faults on one link.
    pub(crate) fn change(&self, from: Host, to: Host, change: impl FnOnce(&mut LinkFaults)) {
        let mut links = self.shared.links.write().unwrap_or_else(PoisonError::into_inner);
        change(links.entry((from, to)).or_default());
    }

    /// Changes every link that has ever had a fault.
    pub(crate) fn change_all(&self, change: impl Fn(&mut LinkFaults)) {
        self.shared.links.write().unwrap_or_else(PoisonError::into_inner).values_mut().for_each(change);
    }

    /// The number of packets lost since the last call.
    pub(crate) fn take_lost(&self) -> u64 {
        self.shared.lost.swap(0, Ordering::Relaxed)
    }

    /// A handle for replaying captured packets.
    pub(crate) fn packet_injector(&self) -> PacketInjector {
        PacketInjector(Arc::clone(&self.shared))
    }

    fn plug(&mut self, host: Host, address: Ipv4Addr, device: Arc<Tun>) {
        let port = Port { host, device: Arc::clone(&device) };
        self.shared.ports.write().unwrap_or_else(PoisonError::into_inner).insert(address, port);
        let number = u64::try_from(self.readers.len()).unwrap_or_default();
        let rng = SmallRng::seed_from_u64(self.seed ^ number.rotate_right(8));
        self.readers.spawn(read(Arc::clone(&self.shared), host, device, rng));
    }
}

impl Drop for Switch {
    /// Delayed packets keep the harness's device open, and the next scenario needs its name and address.
    fn drop(&mut self) {
        // If the device remains, creating the next one reports it.
        let _ = run(Command::new("ip").args(["link", "delete", HARNESS_DEVICE]));
    }
}

/// Injects packets with any source address.
#[derive(Clone, Debug)]
pub(crate) struct PacketInjector(Arc<Shared>);

impl PacketInjector {
    /// Recently captured gossip packets, oldest first.
    pub(crate) fn captured_gossip(&self) -> Vec<Vec<u8>> {
        self.0.captured_gossip.lock().unwrap_or_else(PoisonError::into_inner).iter().cloned().collect()
    }

    /// Delivers a packet to its destination, regardless of link faults.
    pub(crate) async fn inject(&self, packet: &[u8]) {
        if let Some(port) = destination(packet).and_then(|to| self.0.port(to)) {
            // A full device loses packets, as a network does.
            let _ = port.device.send(packet).await;
        }
    }
}

impl Shared {
    fn port(&self, address: Ipv4Addr) -> Option<Port> {
        self.ports.read().unwrap_or_else(PoisonError::into_inner).get(&address).cloned()
    }

    fn link(&self, from: Host, to: Host) -> LinkFaults {
        self.links
            .read()
            .unwrap_or_else(PoisonError::into_inner)
            .get(&(from, to))
            .copied()
            .unwrap_or_default()
    }

    fn capture_gossip(&self, packet: &[u8]) {
        let mut captured_gossip = self.captured_gossip.lock().unwrap_or_else(PoisonError::into_inner);
        if captured_gossip.len() == CAPTURED_GOSSIP_MAX {
            captured_gossip.pop_front();
        }
        captured_gossip.push_back(packet.to_owned());
    }
}

/// Forwards one device's packets until the switch is dropped.
async fn read(shared: Arc<Shared>, from: Host, device: Arc<Tun>, mut rng: SmallRng) {
    let mut buffer = vec![0; PACKET_BYTES_MAX];
    let (clock, mut queues) = (Timeline::start(), BTreeMap::<Host, Queue>::new());
    while let Ok(length) = device.recv(&mut buffer).await {
        let packet = &buffer[..length];
        let Some(to) = destination(packet).and_then(|to| shared.port(to)) else { continue };
        if is_gossip(packet) {
            shared.capture_gossip(packet);
        }
        let link = shared.link(from, to.host);
        let mut delays = delays(link, &mut rng);
        if let Some(rate) = link.kbit_per_s {
            let queue = queues.entry(to.host).or_default();
            let queued = |delay| Some(queue.admit(clock.elapsed(), length, rate)? + delay);
            delays = delays.into_iter().filter_map(queued).collect();
        }
        if delays.is_empty() {
            shared.lost.fetch_add(1, Ordering::Relaxed);
        }
        for wait in delays {
            if wait.is_zero() {
                let _ = to.device.send(packet).await;
            } else {
                deliver_later(Arc::clone(&shared), to.clone(), packet.to_owned(), wait);
            }
        }
    }
}

/// The delay of each copy of a packet. Empty if it is lost.
fn delays(link: LinkFaults, rng: &mut SmallRng) -> Vec<Duration> {
    let mut occurs = |percent: u8| percent > 0 && rng.random_range(0..100) < percent;
    if link.cut || occurs(link.loss_percent) {
        return Vec::new();
    }
    let (copies, late) = (1 + usize::from(occurs(link.duplicate_percent)), occurs(link.reorder_percent));
    let jitter = u64::try_from(link.jitter.as_micros()).unwrap_or(u64::MAX);
    (0..copies)
        .map(|_| {
            let more = if jitter == 0 { 0 } else { rng.random_range(0..jitter) };
            let wait = link.delay + Duration::from_micros(more);
            if late { wait * 3 } else { wait }
        })
        .collect()
}

/// Delivers a packet after `wait`.
fn deliver_later(shared: Arc<Shared>, to: Port, packet: Vec<u8>, wait: Duration) {
    tokio::spawn(async move {
        let Ok(_permit) = shared.delay_permits.try_acquire() else { return };
        tokio::time::sleep(wait).await;
        let _ = to.device.send(&packet).await;
    });
}

/// `None` unless the packet is IPv4.
fn destination(packet: &[u8]) -> Option<Ipv4Addr> {
    let header: &[u8; 20] = packet.first_chunk()?;
    (header[0] >> 4 == 4).then(|| Ipv4Addr::new(header[16], header[17], header[18], header[19]))
}

/// The offset of the payload, if the packet is a gossip datagram.
pub(crate) fn gossip_payload_offset(packet: &[u8]) -> Option<usize> {
    const UDP: u8 = 17;
    const UDP_HEADER_BYTES: usize = 8;
    let header_bytes = usize::from(packet.first()? & 0x0f) * 4;
    let port = u16::from_be_bytes([*packet.get(header_bytes + 2)?, *packet.get(header_bytes + 3)?]);
    (packet.get(9) == Some(&UDP) && port == GOSSIP_PORT).then_some(header_bytes + UDP_HEADER_BYTES)
}

fn is_gossip(packet: &[u8]) -> bool {
    gossip_payload_offset(packet).is_some()
}

fn address(host: Host) -> Ipv4Addr {
    let low = |index: usize| u8::try_from(index + 10).expect("a run has few processes");
    match host {
        Host::Harness => HARNESS,
        Host::Node(node) => Ipv4Addr::new(10, 77, 1, low(node)),
        Host::Edge(edge) => Ipv4Addr::new(10, 77, 2, low(edge)),
    }
}

fn bring_up(device: &str, address: Ipv4Addr) -> String {
    format!("ip link set lo up && ip addr add {address}/{PREFIX} dev {device} && ip link set {device} up")
}

/// # Errors
/// When the command cannot start or fails. The error has its output.
fn run(command: &mut Command) -> io::Result<()> {
    let output = command.output()?;
    if output.status.success() {
        return Ok(());
    }
    let message = String::from_utf8_lossy(&output.stderr).into_owned();
    Err(io::Error::other(format!("{command:?}: {}", message.trim())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_dead_link_delivers_nothing_and_a_healthy_one_delivers_once_without_delay() {
        let mut rng = SmallRng::seed_from_u64(1);
        assert_eq!(delays(LinkFaults::default(), &mut rng), [Duration::ZERO]);
        for link in [
            LinkFaults { cut: true, ..LinkFaults::default() },
            LinkFaults { loss_percent: 100, ..LinkFaults::default() },
        ] {
            assert!(delays(link, &mut rng).is_empty());
        }
    }

    #[test]
    fn the_same_seed_gives_the_same_losses_and_delays() {
        let link = LinkFaults {
            loss_percent: 10,
            duplicate_percent: 10,
            reorder_percent: 10,
            delay: Duration::from_millis(5),
            jitter: Duration::from_millis(5),
            ..LinkFaults::default()
        };
        let fates_of = |seed| {
            let mut rng = SmallRng::seed_from_u64(seed);
            (0..200).map(|_| delays(link, &mut rng)).collect::<Vec<_>>()
        };
        assert_eq!(fates_of(7), fates_of(7));
        assert_ne!(fates_of(7), fates_of(8));
        let all = fates_of(7);
        assert!(all.iter().any(Vec::is_empty) && all.iter().any(|copies| copies.len() == 2), "{all:?}");
    }

    #[test]
    fn gossip_is_known_by_its_port() {
        let mut packet = vec![0; 40];
        (packet[0], packet[9]) = (0x45, 17);
        packet[22..24].copy_from_slice(&GOSSIP_PORT.to_be_bytes());
        assert_eq!(gossip_payload_offset(&packet), Some(28));
        packet[9] = 6;
        assert_eq!(gossip_payload_offset(&packet), None);
    }
}
