"""Installs the Helm chart into a real API server, and takes its pods through edits, restarts and scaling."""

import json
import os
import ssl
import subprocess
from pathlib import Path

from pods import Pod, get, project
from support import REPOSITORY, Lab, fetch, has_limit, hit, is_up, open_lab, per_user, run, wait

CHART = REPOSITORY / "deploy/helm"
NODES = "statefulset/limits"


def start_api_server(lab: Lab) -> None:
    run("sh", "-ec", "ip link add pods address 02:00:00:00:00:01 up type bridge; ip address add 192.0.2.1/24 dev pods")
    run("openssl", "genrsa", "-out", "accounts.key")
    Path("tokens.csv").write_text("test,test,test,system:masters\n")
    lab.spawn("etcd", "etcd", "--unsafe-no-fsync", "--log-level=error")
    flags = """--etcd-servers=http://127.0.0.1:2379 --cert-dir=api --advertise-address=192.0.2.1 --token-auth-file=tokens.csv
        --service-account-key-file=accounts.key --service-account-signing-key-file=accounts.key --service-account-issuer=test
        --authorization-mode=RBAC --disable-admission-plugins=ServiceAccount --service-cluster-ip-range=198.51.100.0/24"""
    lab.spawn("apiserver", "kube-apiserver", *flags.split())
    wait(
        "the API server",
        lambda: is_up("192.0.2.1:6443", "/readyz", ssl.create_default_context(cafile="api/apiserver.crt")),
    )
    os.environ.update(KUBECONFIG=str(lab.folder / "kubeconfig"), HOME=str(lab.folder))
    for line in (
        "config set-cluster test --server=https://192.0.2.1:6443 --certificate-authority=api/apiserver.crt",
        "config set-credentials test --token=test",
        "config set-context test --cluster=test --user=test",
        "config use-context test",
        "create namespace eu",
        "create namespace us",
        "label namespace eu pod-security.kubernetes.io/enforce=restricted",
    ):
        run("kubectl", *line.split())


def helm(namespace: str, **values: object) -> None:
    run(
        "helm",
        "upgrade",
        "--install",
        "--reuse-values",
        "-n",
        namespace,
        "limits",
        CHART,
        "-f",
        "-",
        stdin=json.dumps(values),
    )


def client(role: str) -> ssl.SSLContext:
    project(get("eu", f"secret/limits-{role}"), Path(role))
    context = ssl.create_default_context(cafile=f"{role}/ca.crt")
    context.load_cert_chain(f"{role}/tls.crt", f"{role}/tls.key")
    context.check_hostname = False
    return context


def ready(pods: list[Pod]) -> list[Pod]:
    for pod in pods:
        pod.wait_until_ready()
    return pods


class Release:
    def __init__(self, lab: Lab) -> None:
        rules = {"edge": per_user(50)}
        helm(
            "eu",
            rules=rules,
            ratelimit={"enabled": True, "rules": rules},
            cluster={"region": "eu"},
            config={"cluster": {"shards": 4}},
        )
        self.lab, self.tls, self.limit, self.rounds = lab, client("edge"), 50, 0
        self.replicas = [Pod(lab, "eu", "deployment/limits-ratelimit", n) for n in range(2)]
        self.nodes = [Pod(lab, "eu", NODES, n, zone=f"eu-{n}") for n in range(3)]
        for pod in ready(self.nodes + self.replicas):
            manifest = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": pod.name}, "spec": pod.spec}
            manifest["spec"] = pod.spec | {"volumes": [*pod.spec["volumes"], {"name": "data", "emptyDir": {}}]}
            run("kubectl", "-n", "eu", "create", "--dry-run=server", "-f", "-", stdin=json.dumps(manifest))
        assert "eu-2" in self.nodes[0].execute("leasehold", "members")
        assert "leasehold_keys" in fetch(self.nodes[0].address("admin"), "/metrics", tls=client("observer"))[1]
        self.check("install")

    def check(self, step: str) -> None:
        """Two nodes continue one count, and so do the two replicas."""
        for pods, port, tls in (self.nodes[-2:], "clients", self.tls), (self.replicas, "http", None):
            for pod in pods:
                wait(f"{step}: {pod.name}", has_limit, pod.address(port), self.limit, "edge", tls)
            used = [self.limit - hit(pod.address(port), "ann", tls=tls)["limitRemaining"] for pod in pods]
            assert used == [2 * self.rounds + 1, 2 * self.rounds + 2], (step, port, used)
        self.rounds += 1
        print("ok:", step)

    def edit_rules(self) -> None:
        def stable() -> list[object]:
            return [
                get("eu", NODES)["spec"],
                *(get("eu", f"secret/limits-{name}")["data"] for name in ("ca", "node", "gossip")),
            ]

        before, self.limit = stable(), 5_000_000
        rules = {"edge": per_user(self.limit)}
        helm("eu", rules=rules, ratelimit={"rules": rules})
        assert stable() == before
        for pod in self.nodes[:2] + self.replicas:
            pod.sync()
        self.check("a rule edit, with one stale mount")

    def restart(self) -> None:
        for pod in reversed(self.nodes):
            pod.stop()
            pod.start()
            pod.wait_until_ready()
        self.check("a rolling restart")
        for pod in self.nodes:
            pod.stop()
        ready(self.replicas)
        for pod in self.nodes:
            pod.start()
        ready(self.nodes)
        self.check("all nodes at new addresses")

    def scale(self) -> None:
        helm("eu", replicas=4)
        self.nodes += ready([Pod(self.lab, "eu", NODES, 3)])
        self.check("four nodes")
        self.nodes[0].execute("leasehold", "decommission", "limits-3.eu")
        self.nodes[3].process.wait(120)
        helm("eu", replicas=3)
        self.nodes.pop().stop()
        self.nodes[0].execute("leasehold", "members", "forget", "limits-3.eu")
        self.check("three nodes again")

    def add_region(self) -> None:
        for name in "ca", "gossip":
            copy = get("eu", f"secret/limits-{name}") | {"metadata": {"name": name}}
            run("kubectl", "-n", "us", "create", "-f", "-", stdin=json.dumps(copy))
        cluster = {
            "region": "us",
            "gossipSecret": "gossip",
            "seeds": [f"limits-{n}.limits-peers.eu.svc:7601" for n in range(3)],
        }
        helm(
            "us",
            rules={"edge": per_user(self.limit)},
            tls={"caSecret": "ca"},
            cluster=cluster,
            config={"cluster": {"shards": 4}},
        )
        self.nodes += ready([Pod(self.lab, "us", NODES, n) for n in range(3)])
        self.check("a second region")


def check_values(lab: Lab) -> None:
    """Unquoted numbers, other ports, plaintext listeners and a removed rule file."""
    run("kubectl", "create", "namespace", "other")
    clients, peers, admin, gossip = ({"listen": f"0.0.0.0:{port}"} for port in range(9600, 9604))
    helm(
        "other",
        image={"tag": 20250101},
        podAnnotations={"prometheus.io/scrape": True, "build": 20250101},
        rules={"removed": None},
        config={
            "clients": clients | {"plaintext": True},
            "admin": admin | {"plaintext": True},
            "cluster": {"shards": 1, "peers": peers, "gossip": gossip},
        },
        ratelimit={"enabled": True, "rules": {"edge": per_user(1)}, "env": {"PORT": 9080}},
    )
    nodes = [Pod(lab, "other", NODES, n) for n in range(3)]
    pods = ready([*nodes, Pod(lab, "other", "deployment/limits-ratelimit", 0)])
    assert nodes[0].spec["containers"][0]["image"] == "leasehold:20250101"
    assert "limits-2" in nodes[0].execute("leasehold", "members")
    for pod in pods:
        pod.stop()
    for value, field in (
        ("rules.api.yaml=text", "rules.api"),
        ("rules.api.domain=api,rules.api.limits[0].when.country=false", "rules.api.limits.0.when.country"),
        ("config.drain_seconds=2m", "drain_seconds"),
    ):
        done = subprocess.run(["helm", "template", CHART, "--set", value], capture_output=True, text=True, check=False)
        assert done.returncode and field in done.stderr, done.stderr
    print("ok: other values")


def main() -> None:
    with open_lab() as lab:
        run("helm", "lint", "--strict", CHART, "--set", "tls.source=cert-manager,serviceMonitor.enabled=true")
        start_api_server(lab)
        run("kubectl", "apply", "-k", REPOSITORY / "deploy/kubernetes")
        check_values(lab)
        release = Release(lab)
        release.edit_rules()
        release.restart()
        release.scale()
        release.add_region()


if __name__ == "__main__":
    main()
