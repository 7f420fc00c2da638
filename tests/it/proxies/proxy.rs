//! Starts a real proxy from its example in `deploy/`, in front of a metered application.

use std::fs;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::Command;
use std::sync::LazyLock;
use std::time::Duration;

use futures_util::future::join_all;
use leasehold_tests::example::{example, replaced, with_addresses};
use leasehold_tests::{Process, Upstream, own_port, require};
use tempfile::TempDir;

use super::client::{Client, WAIT_MAX};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Envoy,
    Nginx,
    Caddy,
    Haproxy,
    Traefik,
}

pub(super) const KINDS: [Kind; 5] = [Kind::Envoy, Kind::Nginx, Kind::Caddy, Kind::Haproxy, Kind::Traefik];

/// The installed proxies. [`require`] reports the others as skipped.
static PROGRAMS: LazyLock<Vec<(Kind, PathBuf)>> =
    LazyLock::new(|| KINDS.into_iter().filter_map(|kind| Some((kind, require(kind.name())?))).collect());

/// How long a proxy waits for Leasehold.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Timeout {
    /// As in the example: 100 ms.
    Shipped,
    /// Envoy without a `timeout`: 20 ms.
    EnvoyDefault,
    /// 10 s, so that a busy machine is no reason to fail open.
    Long,
}

/// The files of an example.
struct Layout {
    files: &'static [&'static str],
    ingress: &'static str,
    arguments: &'static [&'static str],
}

/// An example's files, before they run.
pub(super) struct Config {
    kind: Kind,
    texts: Vec<String>,
}

/// One or more processes of a proxy in front of one application.
pub(super) struct Proxy {
    pub(super) kind: Kind,
    pub(super) application: Upstream,
    pub(super) ingresses: Vec<SocketAddr>,
    _processes: Vec<(Process, TempDir)>,
}

impl Kind {
    /// The name of the program, of its folder in `deploy/` and of its rule domain.
    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Envoy => "envoy",
            Self::Nginx => "nginx",
            Self::Caddy => "caddy",
            Self::Haproxy => "haproxy",
            Self::Traefik => "traefik",
        }
    }

    const fn layout(self) -> Layout {
        match self {
            Self::Envoy => Layout {
                files: &["envoy.yaml"],
                ingress: "127.0.0.1:10000",
                arguments: &[
                    "--concurrency",
                    "1",
                    "--disable-hot-restart",
                    "-l",
                    "warning",
                    "-c",
                    "envoy.yaml",
                ],
            },
            // One process: a worker would outlive the test, and run as a user who cannot read the folder.
            Self::Nginx => Layout {
                files: &["nginx.conf"],
                ingress: "127.0.0.1:10080",
                arguments: &[
                    "-g",
                    "daemon off; master_process off;",
                    "-e",
                    "stderr",
                    "-c",
                    "nginx.conf",
                    "-p",
                    ".",
                ],
            },
            Self::Caddy => Layout { files: &["Caddyfile"], ingress: "127.0.0.1:10081", arguments: &["run"] },
            Self::Haproxy => Layout {
                files: &["haproxy.cfg", "leasehold.lua"],
                ingress: "127.0.0.1:10082",
                arguments: &["-f", "haproxy.cfg"],
            },
            Self::Traefik => Layout {
                files: &["traefik.yaml", "routes.yaml"],
                ingress: "127.0.0.1:10083",
                arguments: &["--configFile", "traefik.yaml"],
            },
        }
    }
}

impl Config {
    /// The example of `kind`, checking with the node or sidecar at `leasehold`.
    pub(super) fn new(kind: Kind, leasehold: SocketAddr, timeout: Timeout) -> Self {
        let texts = kind.layout().files.iter().map(|file| example(&format!("{}/{file}", kind.name())));
        Self { kind, texts: texts.collect() }.address("127.0.0.1:7600", leasehold).timeout(timeout)
    }

    /// Another Envoy configuration, which already points at Leasehold.
    pub(super) fn envoy(text: String) -> Self {
        Self::envoy_as_is(text).timeout(Timeout::Long)
    }

    /// The same, with its own timeouts.
    pub(super) fn envoy_as_is(text: String) -> Self {
        Self { kind: Kind::Envoy, texts: vec![text] }
    }

    /// Replaces `from`, which one of the files must contain.
    pub(super) fn replace(self, from: &str, to: &str) -> Self {
        assert!(self.texts.iter().any(|text| text.contains(from)), "{:?} has no {from:?}", self.kind);
        Self { texts: self.texts.iter().map(|text| text.replace(from, to)).collect(), ..self }
    }

    fn address(mut self, documented: &str, actual: SocketAddr) -> Self {
        if self.kind != Kind::Envoy {
            return self.replace(documented, &actual.to_string());
        }
        self.texts[0] = with_addresses(&self.texts[0], ", port_value: ", &[(documented, actual)]);
        self
    }

    fn timeout(self, timeout: Timeout) -> Self {
        let deadline = |config: Self| config.replace("timeout_ms=100", "timeout_ms=10000");
        match (timeout, self.kind) {
            (Timeout::Shipped, _) => self,
            (Timeout::EnvoyDefault, _) => self.replace("timeout: 0.1s", ""),
            (Timeout::Long, Kind::Envoy) => {
                self.replace("timeout: 0.1s", "timeout: 10s").replace("0.25s", "10s")
            }
            (Timeout::Long, Kind::Nginx | Kind::Caddy) => deadline(self).replace(" 100ms", " 10s"),
            (Timeout::Long, Kind::Haproxy) => self.replace(" 100ms", " 10000ms"),
            (Timeout::Long, Kind::Traefik) => deadline(self),
        }
    }

    fn spawn(mut self, ingress: SocketAddr, application: SocketAddr) -> Option<(Process, TempDir)> {
        let (kind, layout) = (self.kind, self.kind.layout());
        let (_, program) = PROGRAMS.iter().find(|(installed, _)| *installed == kind)?;
        self = self.address(layout.ingress, ingress).address("127.0.0.1:8080", application);
        match kind {
            Kind::Envoy => self = self.address("127.0.0.1:9901", own_port()),
            Kind::Caddy => {
                let site = format!(":{} {{\n\tbind {}", ingress.port(), ingress.ip());
                self.texts[0] = replaced(&self.texts[0], ":10081 {\n\tbind 127.0.0.1", &site);
            }
            Kind::Nginx | Kind::Haproxy | Kind::Traefik => {}
        }
        let folder = tempfile::tempdir().expect("a temporary folder can be made");
        fs::create_dir(folder.path().join("tmp")).expect("the folder is writable");
        for (file, text) in layout.files.iter().zip(self.texts) {
            fs::write(folder.path().join(file), text).expect("the folder is writable");
        }
        let mut command = Command::new(program);
        command.args(layout.arguments).current_dir(folder.path());
        command.env("XDG_CONFIG_HOME", folder.path()).env("XDG_DATA_HOME", folder.path());
        Some((Process::spawn(kind.name(), &mut command), folder))
    }
}

impl Proxy {
    /// Starts one process per configuration. `None` if the proxy is not installed.
    pub(super) async fn start(configs: Vec<Config>) -> Option<Self> {
        let (kind, application) = (configs[0].kind, Upstream::start().await);
        let ingresses: Vec<_> = configs.iter().map(|_| own_port()).collect();
        let spawned =
            configs.into_iter().zip(&ingresses).map(|(config, at)| config.spawn(*at, application.address));
        let mut processes = spawned.collect::<Option<Vec<_>>>()?;
        // Lets proxies that start together spawn before the first one blocks.
        tokio::time::sleep(Duration::from_millis(1)).await;
        for ((process, _), ingress) in processes.iter_mut().zip(&ingresses) {
            process.wait_for_port(*ingress, WAIT_MAX);
        }
        let proxy = Self { kind, application, ingresses, _processes: processes };
        // Traefik listens before it has loaded its routes.
        for instance in 0..proxy.ingresses.len() {
            Client::new(&proxy).via(instance).repeat_until("/", |outcome| outcome.status != 404).await;
        }
        Some(proxy)
    }

    /// Starts every installed proxy with long timeouts.
    pub(super) async fn start_all(leasehold: SocketAddr) -> Vec<Self> {
        let start = |kind| Self::start(vec![Config::new(kind, leasehold, Timeout::Long)]);
        join_all(KINDS.map(start)).await.into_iter().flatten().collect()
    }
}
