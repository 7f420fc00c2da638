//! Starts the servers that Leasehold is compared with.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use leasehold_tests::Process;

use super::{ADMIN, NODES, READY_WITHIN, Servers};
use crate::protocol::{Protocol, TOKEN_BUCKET};

impl Servers {
    /// With Redis pipelining, which its manual recommends for throughput.
    pub(super) fn start_ratelimit(&mut self, program: &Path, redis: &Path) {
        let port = self.address(1, 0).port().to_string();
        let mut redis = Command::new(redis);
        let mut redis =
            Process::spawn("Redis", redis.args(["--bind", "127.0.0.1", "--port", &port, "--save", ""]));
        redis.wait_for_port(self.address(1, 0), READY_WITHIN);
        let mut command = self.ratelimit_command(program, 0);
        command.env("REDIS_URL", self.address(1, 0).to_string());
        command.envs([("REDIS_SOCKET_TYPE", "tcp"), ("REDIS_PIPELINE_WINDOW", "150us")]);
        self.processes.push(redis);
        self.start_one("ratelimit", &mut command);
    }

    /// With a cache that holds every key.
    pub(super) fn start_gubernator(&mut self, program: &Path) -> Result<()> {
        for node in 0..NODES {
            // It tells its peers apart by their IP address.
            let gossip =
                SocketAddr::from(([127, 0, 0, u8::try_from(node + 1)?], self.address(node, 1).port()));
            let addresses = [
                ("GRPC_ADDRESS", self.address(node, 0)),
                ("ADVERTISE_ADDRESS", self.address(node, 0)),
                ("HTTP_ADDRESS", self.address(node, ADMIN)),
                ("MEMBERLIST_ADDRESS", gossip),
                ("MEMBERLIST_BIND_ADDRESS", gossip),
                ("MEMBERLIST_NODE_NAME", gossip),
                ("MEMBERLIST_KNOWN_NODES", self.address(0, 1)),
            ];
            let mut command = Command::new(program);
            command.envs(addresses.map(|(name, address)| (format!("GUBER_{name}"), address.to_string())));
            command.envs([
                ("GUBER_CACHE_SIZE", "1000000"),
                ("OTEL_TRACES_EXPORTER", "none"),
                ("OTEL_TRACES_SAMPLER", "always_off"),
            ]);
            let mut process = Process::spawn("Gubernator", &mut command);
            process.wait_for_port(self.address(node, ADMIN), READY_WITHIN);
            self.processes.push(process);
            self.addresses.push(self.address(node, 0));
        }
        (0..NODES).try_for_each(|node| self.wait_for_gubernator_peers(node))
    }

    fn wait_for_gubernator_peers(&self, node: u16) -> Result<()> {
        for _ in 0..100 {
            let (mut stream, mut health) = (TcpStream::connect(self.address(node, ADMIN))?, String::new());
            stream.write_all(b"GET /v1/HealthCheck HTTP/1.0\r\n\r\n")?;
            stream.read_to_string(&mut health)?;
            if health.replace(' ', "").contains(&format!("\"peer_count\":{NODES}")) {
                return Ok(());
            }
            std::thread::sleep(Duration::from_millis(100));
        }
        bail!("the Gubernator nodes did not find each other")
    }

    pub(super) fn start_redis(&mut self, program: &Path) -> Result<()> {
        let mut command = Command::new(program);
        command.args(["--bind", "127.0.0.1", "--port", &self.port.to_string(), "--save", ""]);
        command.args(["--appendonly", "yes", "--appendfsync", "always", "--dir"]).arg(self.work.path());
        self.start_one("Redis", &mut command);
        let mut connection =
            redis::Client::open(format!("redis://{}", self.address(0, 0)))?.get_connection()?;
        redis::Script::new(TOKEN_BUCKET).load(&mut connection).context("load the script")?;
        Ok(())
    }

    pub(super) fn start_throttlecrab(&mut self, program: &Path, protocol: Protocol) {
        let api = if protocol == Protocol::ThrottlecrabHttp { "--http" } else { "--grpc" };
        let mut command = Command::new(program);
        command.args([
            api,
            &format!("{api}-host"),
            "127.0.0.1",
            &format!("{api}-port"),
            &self.port.to_string(),
        ]);
        self.start_one("throttlecrab", command.args(["--log-level", "error"]));
    }

    /// With one thread, at which an empty service uses the least CPU per call.
    pub(super) fn start_empty(&mut self, program: &Path, api: &str) {
        let mut command = Command::new(program);
        command.args([api, &self.address(0, 0).to_string()]).env("TOKIO_WORKER_THREADS", "1");
        self.start_one("the empty service", &mut command);
    }

    fn start_one(&mut self, name: &str, command: &mut Command) {
        let mut process = Process::spawn(name, command);
        process.wait_for_port(self.address(0, 0), READY_WITHIN);
        self.processes.push(process);
        self.addresses = vec![self.address(0, 0)];
    }
}
