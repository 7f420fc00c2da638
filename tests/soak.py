#!/usr/bin/env python3
"""Send 3,000 new keys per second through a sidecar to three nodes, and fail unless memory and disk level off.

A resource has levelled off if its peak in the last third of the run is close to its peak in the middle third.
Counters live for a minute and logs are compacted every few minutes, so a run needs about 30 minutes to pass. Linux only.
"""

import argparse
import json
import socket
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections import defaultdict
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from pathlib import Path

KEYS_PER_SECOND = 3_000
NODES = ["node-0", "node-1", "node-2"]
GROWTH_MAX = 1.1
# Allowed on top of that: allocator noise, and one preallocated log segment.
SLACK_MIB = {"memory": 2, "disk": 16}
# The rule fails closed, so every admitted request has created a counter.
ADMITTED_MIN = 0.98
RULES = """\
domain: api
limits:
  - { name: bucket, per: [ip], limit: 1/minute, burst: 100, on_unavailable: deny }
"""

Process = subprocess.Popen[bytes]
# MiB once a second, by process and resource.
Samples = dict[tuple[str, str], list[float]]


def free_addresses(count: int) -> Iterator[str]:
    with ExitStack() as stack:
        sockets = [stack.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(count)]
        return iter([f"127.0.0.1:{bound.getsockname()[1]}" for bound in sockets])


def configure(folder: Path) -> dict[str, str]:
    """Write each process's configuration, and return the URL of its client listener."""
    free = free_addresses(4 * len(NODES) + 2)
    clients = {name: next(free) for name in [*NODES, "sidecar"]}
    peers = {name: next(free) for name in NODES}
    (folder / "rules.yaml").write_text(RULES)
    for name, address in clients.items():
        config: dict[str, object] = {"clients": {"listen": address}, "admin": {"listen": next(free)}}
        config["log"] = {"level": "warn"}
        if name in NODES:
            config["rules"] = str(folder / "rules.yaml")
            config["cluster"] = {
                "name": "soak",
                "node": name,
                "data": str(folder / name),
                "seeds": list(peers.values()),
                "peers": {"listen": peers[name]},
                "gossip": {"listen": next(free)},
            }
        else:
            config["upstreams"] = [f"http://{clients[node]}" for node in NODES]
        (folder / f"{name}.yaml").write_text(json.dumps(config))
    return {name: f"http://{address}" for name, address in clients.items()}


def start(stack: ExitStack, output: Path, command: list[str]) -> Process:
    with output.open("wb") as file:
        process = stack.enter_context(subprocess.Popen(command, stdout=file))
    stack.callback(process.kill)
    return process


def wait_until_ready(name: str, url: str) -> None:
    direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    for _ in range(120):
        with suppress(OSError), direct.open(f"{url}/readyz", timeout=1):
            return
        time.sleep(0.5)
    sys.exit(f"{name} did not become ready")


def memory_mib(process: Process) -> float:
    status = Path(f"/proc/{process.pid}/status").read_text()
    return int(status.split("VmRSS:")[1].split()[0]) / 1024


def disk_mib(data: Path) -> float:
    size = 0
    for file in data.rglob("*"):
        # The node compacts its files meanwhile.
        with suppress(FileNotFoundError):
            size += file.stat().st_size
    return size / 2**20


def sample(folder: Path, servers: dict[str, Process], load: Process) -> Samples:
    samples: Samples = defaultdict(list)
    while load.poll() is None:
        for name, server in servers.items():
            if server.poll() is not None:
                sys.exit(f"{name} exited with code {server.returncode}")
            samples[name, "memory"].append(memory_mib(server))
            if name in NODES:
                samples[name, "disk"].append(disk_mib(folder / name))
        if len(samples["sidecar", "memory"]) % 60 == 1:
            print(", ".join(f"{' '.join(key)} {mib[-1]:.0f}" for key, mib in samples.items()), flush=True)
        time.sleep(1)
    return samples


def report(samples: Samples) -> bool:
    """Print the peaks, and return whether all have levelled off."""
    print("peak MiB in each third of the run")
    passed = True
    for (name, resource), mib in samples.items():
        first, middle, last = (max(mib[len(mib) * third // 3 : len(mib) * (third + 1) // 3]) for third in range(3))
        level = last <= middle * GROWTH_MAX + SLACK_MIB[resource]
        print(f"{name:8}{resource:7}{first:7.0f}{middle:7.0f}{last:7.0f}  {'level' if level else 'STILL GROWING'}")
        passed &= level
    return passed


def soak(binary: str, seconds: int) -> bool:
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="leasehold-soak-")))
        urls = configure(folder)
        servers = {}
        for name in urls:
            command = [binary, "node" if name in NODES else "edge", "--config", str(folder / f"{name}.yaml")]
            servers[name] = start(stack, folder / f"{name}.out", command)
        for name, url in urls.items():
            wait_until_ready(name, url)
        # Keys are drawn from so many that 97 % of those in 30 minutes are new.
        options = f"--rate {KEYS_PER_SECOND} --duration {seconds}s --keys 100000000 --streams 128 --output json"
        load = start(stack, folder / "load.json", [binary, "bench", urls["sidecar"], *options.split()])
        samples = sample(folder, servers, load)
        result = json.loads((folder / "load.json").read_text() or sys.exit("the load generator failed"))
    admitted: float = (result["allowed"] - result["unmatched"]) / (KEYS_PER_SECOND * seconds)
    print(f"{admitted:.1%} of the planned requests were admitted (minimum {ADMITTED_MIN:.0%})")
    print(", ".join(f"{name}: {result[name]}" for name in ["denied", "unsent", "errors"]))
    return report(samples) and admitted >= ADMITTED_MIN


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", help="a release build of leasehold")
    parser.add_argument("minutes", type=int, help="how long to send load, 1 to 60")
    arguments = parser.parse_args()
    if not 1 <= arguments.minutes <= 60:
        parser.error("minutes: use 1 to 60")
    sys.exit(0 if soak(arguments.binary, 60 * arguments.minutes) else "the soak test failed")


if __name__ == "__main__":
    main()
