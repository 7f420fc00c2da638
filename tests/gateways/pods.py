"""Runs a pod's container as a process with its own address, root folder, user, volumes and probes, in place of a kubelet."""

import base64
import itertools
import json
import os
import ssl
from pathlib import Path
from typing import Any

from support import LEASEHOLD, Lab, is_up, run, wait

SERIALS = itertools.count(2)
# The pod's own namespaces hold these mounts, so they end with it.
ENTER = """
root=$1 name=$2 address=$3 binary=$4 user=$5; shift 5
ip link add eth0 type veth peer name "veth$$" netns "$PPID"
nsenter -t "$PPID" -n ip link set "veth$$" master pods up
ip address add "$address/24" dev eth0; ip link set eth0 up; ip link set lo up
hostname "$name"
for folder in usr bin lib lib64 proc dev; do
  if [ -e "/$folder" ]; then mkdir -p "$root/$folder"; mount --rbind -o ro "/$folder" "$root/$folder"; fi
done
touch "$root/leasehold" "$root/etc/hosts"
mount --bind -o ro "$binary" "$root/leasehold"; mount --bind hosts "$root/etc/hosts"
echo 'multi on' >"$root/etc/host.conf"
exec chroot --userspec "$user:$user" "$root" "$@"
"""


def get(namespace: str, name: str) -> Any:
    return json.loads(run("kubectl", "-n", namespace, "get", name, "-o", "json"))


def project(source: Any, folder: Path) -> None:
    """Writes a ConfigMap or Secret as a kubelet does: behind a link that is swapped."""
    version, files = folder / f"..{os.urandom(4).hex()}", source.get("data", {})
    version.mkdir(parents=True)
    for name, text in files.items():
        (version / name).write_bytes(base64.b64decode(text) if source["kind"] == "Secret" else text.encode())
    (folder / "..new").symlink_to(version.name)
    (folder / "..new").replace(folder / "..data")
    for name in files.keys() - {path.name for path in folder.iterdir()}:
        (folder / name).symlink_to(f"..data/{name}")
    for path in folder.iterdir():
        if not path.exists():
            path.unlink()


class Pod:
    """Each start gives it a new address. Its data volume stays."""

    def __init__(self, lab: Lab, namespace: str, workload: str, ordinal: int, zone: str = "") -> None:
        self.lab, self.namespace, self.workload, self.zone = lab, namespace, workload, zone
        self.name = f"{workload.split('/')[1]}-{ordinal}"
        self.root = lab.folder / f"{self.name}.{namespace}"
        self.start()

    def start(self) -> None:
        workload = get(self.namespace, self.workload)["spec"]
        self.spec, self.ip = workload["template"]["spec"], f"192.0.2.{next(SERIALS)}"
        self.container, self.user = self.spec["containers"][0], self.spec["securityContext"]["runAsUser"]
        fields = {
            "metadata.name": self.name,
            "status.podIP": self.ip,
            "metadata.labels['topology.kubernetes.io/zone']": self.zone,
        }
        self.env = ["env", "-i", "PATH=/"]
        for variable in self.container["env"]:
            self.env.append(
                f"{variable['name']}={variable.get('value') or fields[variable['valueFrom']['fieldRef']['fieldPath']]}"
            )
        self.sync()
        labels, services = workload["template"]["metadata"]["labels"], get(self.namespace, "services")["items"]
        names = [one["metadata"]["name"] for one in services if one["spec"]["selector"].items() <= labels.items()]
        names += [f"{self.name}.{name}" for name in names if name == workload.get("serviceName")]
        with Path("hosts").open("a") as hosts:
            print(self.ip, *(f"{name}.{self.namespace}.svc" for name in names), file=hosts)
        enter = [
            "unshare",
            "-mnu",
            "sh",
            "-ec",
            ENTER,
            "pod",
            str(self.root),
            self.name,
            self.ip,
            str(LEASEHOLD),
            str(self.user),
        ]
        self.process = self.lab.spawn(self.root.name, *enter, *self.env, *self.container["command"])

    def sync(self) -> None:
        volumes = {volume["name"]: volume for volume in self.spec["volumes"]}
        for mount in self.container["volumeMounts"]:
            folder = self.root / mount["mountPath"].lstrip("/")
            match volumes.get(mount["name"]):
                case {"configMap": {"name": name}}:
                    project(get(self.namespace, f"configmap/{name}"), folder)
                case {"secret": {"secretName": name}}:
                    project(get(self.namespace, f"secret/{name}"), folder)
                case _:
                    (folder / "lost+found").mkdir(parents=True, exist_ok=True)
                    os.chown(folder, 0, self.spec["securityContext"]["fsGroup"])
                    folder.chmod(0o2775)

    def address(self, port: str) -> str:
        return next(f"{self.ip}:{one['containerPort']}" for one in self.container["ports"] if one["name"] == port)

    def wait_until_ready(self) -> None:
        unverified = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        unverified.check_hostname, unverified.verify_mode = False, ssl.CERT_NONE
        for probe in (value["httpGet"] for key, value in self.container.items() if key.endswith("Probe")):
            tls = unverified if probe["scheme"] == "HTTPS" else None
            assert self.process.poll() is None, f"{self.name} has exited"
            wait(f"{self.name}: {probe}", is_up, self.address(probe["port"]), probe["path"], tls)

    def execute(self, *command: str) -> str:
        return run("nsenter", "-t", str(self.process.pid), "-m", "-n", "-r", "-w", *self.env, *command)

    def stop(self) -> None:
        hosts = Path("hosts")
        hosts.write_text("".join(line for line in hosts.read_text().splitlines(True) if line.split()[0] != self.ip))
        self.process.terminate()
        assert self.process.wait(self.spec["terminationGracePeriodSeconds"]) == 0, self.name
