#!/usr/bin/env python3
"""Record the compatibility fixtures of a release: its stored data, its interface and its responses.

Usage: record.py LEASEHOLD DESCRIPTORS OUT

LEASEHOLD is the release's binary, and DESCRIPTORS the `descriptors.bin` in the build folder of its
`leasehold-wire`. Needs curl, GNU tar and libfaketime. `tests/it/compat.rs` reads the result.
"""

import glob
import http.client
import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

Json = dict[str, Any]

ALGORITHMS = ["token", "leaky", "shaper", "window", "calendar", "log", "counter"]
# Peer addresses are part of the stored data. The test kit allocates from 127.64.0.0 up.
NODES = ["127.63.0.1", "127.63.0.2", "127.63.0.3"]
STANDALONE = "127.63.0.4"
SIDECAR = "127.63.0.5"
CLIENTS, PEERS, ADMIN, GOSSIP = 9600, 9601, 9602, 9603
# A shard clock never runs backwards, so quota that was used in the future does not refill as the fixture ages.
FUTURE = "+60y"
LEASED_CHECKS = 400


def send(host: str, port: int, path: str, body: Json | None = None, headers: Json | None = None) -> Json:
    """POST the body, or GET without one."""
    connection = http.client.HTTPConnection(host, port, timeout=20)
    try:
        text = None if body is None else json.dumps(body)
        sent = {"content-type": "application/json", **(headers or {})}
        connection.request("POST" if text else "GET", path, text, sent)
        response = connection.getresponse()
        content = response.read().decode()
        is_json = content and "json" in response.getheader("content-type", "")
        return {
            "status": response.status,
            "headers": sorted(name for name, _ in response.getheaders()),
            "body": json.loads(content) if is_json else content,
        }
    finally:
        connection.close()


def check(attributes: Json, **fields: object) -> Json:
    return {"domain": "shop", "attributes": attributes, **fields}


def charge(host: str, body: Json) -> Json:
    response = send(host, CLIENTS, "/v1/check", body)
    if response["status"] != 200 or response["body"]["degraded"]:
        sys.exit(f"{body} was not charged: {response}")
    return dict(response["body"]["matched"][0])


def wait_until_ready(host: str) -> None:
    for _ in range(600):
        try:
            if send(host, CLIENTS, "/readyz")["status"] == 200:
                return
        except ConnectionError:
            pass
        time.sleep(0.1)
    sys.exit(f"{host} did not become ready")


@contextmanager
def running(binary: Path, folder: Path, command: str, config: str) -> Iterator[None]:
    """Run a server, and kill it at the end so that it returns no lease."""
    environment = {
        **os.environ,
        "LD_PRELOAD": glob.glob("/usr/lib/*/faketime/libfaketimeMT.so.1")[0],
        "FAKETIME": FUTURE,
        "FAKETIME_DONT_FAKE_MONOTONIC": "1",
        "LEASEHOLD_LOG": "warn",
    }
    with subprocess.Popen([binary, command, "--config", config], cwd=folder, env=environment) as process:
        try:
            yield
        finally:
            process.kill()


def output(*command: str | Path) -> str:
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout


def write_configs(binary: Path, out: Path) -> None:
    def listeners(host: str) -> str:
        return f"clients: {{ listen: '{host}:{CLIENTS}' }}\nadmin: {{ listen: '{host}:{ADMIN}' }}\n"

    shutil.copy(Path(__file__).with_name("rules.yaml"), out)
    for number, host in enumerate(NODES):
        (out / f"n{number}.yaml").write_text(
            f"{listeners(host)}rules: rules.yaml\ncounters: {{ retry_window_seconds: 3600 }}\n"
            f"cluster:\n  name: test\n  node: n{number}\n  data: n{number}/data\n"
            f"  seeds: {[f'{seed}:{PEERS}' for seed in NODES]}\n"
            f"  peers: {{ listen: '{host}:{PEERS}' }}\n  gossip: {{ listen: '{host}:{GOSSIP}' }}\n"
            "  shards: 2\n  snapshot_every: 100\n"
        )
    (out / "standalone.yaml").write_text(f"{listeners(STANDALONE)}rules: rules.yaml\n")
    (out / "edge.yaml").write_text(f"{listeners(SIDECAR)}upstreams: ['http://{NODES[0]}:{CLIENTS}']\n")
    for command in ["node", "edge"]:
        lines = output(binary, command, "--print-default-config").splitlines(keepends=True)
        fields = [line for line in lines if line.strip() and not line.lstrip().startswith("#")]
        (out / f"default-{command}.yaml").write_text("".join(fields))


def metric_names(host: str) -> list[str]:
    return sorted(re.findall(r"^# TYPE (.+)$", send(host, ADMIN, "/metrics")["body"], re.MULTILINE))


def record_cluster(binary: Path, work: Path, out: Path) -> Json:
    """Charge counters before and after a snapshot, save an archive, and kill all processes."""
    used = []

    def use(attributes: Json, cost: int) -> None:
        remaining = charge(NODES[0], check(attributes, cost=cost))["remaining"]
        used.append({"attributes": attributes, "remaining": remaining})

    with ExitStack() as servers:
        for number in range(len(NODES)):
            servers.enter_context(running(binary, work, "node", f"n{number}.yaml"))
        servers.enter_context(running(binary, work, "edge", "edge.yaml"))
        for host in [*NODES, SIDECAR]:
            wait_until_ready(host)
        for algorithm in ALGORITHMS:
            use({algorithm: "in-snapshot"}, 3)
        use({"token": "vip"}, 20)
        use({"path": "/login/sso", "method": "POST", "ip": "203.0.113.7"}, 1)
        charge(SIDECAR, check({"reserve": "a"}))
        for number in range(400):
            charge(NODES[0], check({"token": f"filler-{number % 50}"}))
        for algorithm in ALGORITHMS:
            use({algorithm: "in-log"}, 7)
        idempotent = check({"token": "idempotent"}, cost=4, request_id="order-1")
        used.append({"attributes": idempotent["attributes"], "remaining": charge(NODES[0], idempotent)["remaining"]})
        metrics = {"node": metric_names(NODES[0]), "edge": metric_names(SIDECAR)}
        for _ in range(LEASED_CHECKS):
            charge(SIDECAR, check({"leased": "a"}))
        output(binary, "snapshot", "save", out / "archive", "--admin", f"http://{NODES[0]}:{ADMIN}")

    parts = json.loads(output(binary, "snapshot", "status", out / "archive", "--output", "json"))["parts"]
    if not any(part.get("leases") for part in parts):
        sys.exit("the archive holds no live lease")
    if len({path.parent for path in work.glob("n?/data/groups/[12]/*.snap")}) != 2 * len(NODES):
        sys.exit("a replica has no snapshot")
    output("tar", "-cSzf", out / "data.tar.gz", "--hole-detection=raw", "--numeric-owner", "-C", work, "n0", "n1", "n2")
    return {"used": used, "idempotent": idempotent, "leased": LEASED_CHECKS, "metrics": metrics}


def field(number: int, content: bytes) -> bytes:
    """A length-delimited protobuf field of less than 128 bytes."""
    return bytes([number << 3 | 2, len(content)]) + content


def grpc(path: str, message: bytes) -> Json:
    command = ["curl", "-sS", "--noproxy", "*", "--http2-prior-knowledge", "--data-binary", "@-"]
    command += ["-H", "content-type: application/grpc", f"http://{STANDALONE}:{CLIENTS}{path}"]
    framed = len(message).to_bytes(5, "big") + message
    response = subprocess.run(command, input=framed, check=True, stdout=subprocess.PIPE).stdout[5:]
    return {"request": list(message), "response": list(response)}


def record_exchanges(binary: Path, work: Path) -> Json:
    """Requests to a new standalone node, in order, with its responses."""
    both = [{"attributes": {"token": "b"}, "cost": 2}, {"attributes": [["log", "b"]]}]
    posts = [
        *[("/v1/check", check({algorithm: "a"}, cost=6)) for algorithm in ALGORITHMS for _ in range(2)],
        ("/v1/check", check({"token": "a"}, cost=11)),
        ("/v1/peek", check({"token": "a"})),
        ("/v1/reset", check({"token": "a"})),
        ("/v1/check", {"domain": "shop", "descriptors": both}),
        ("/v1/check", {"checks": [check({"trial": "a"}), check({"trial": "a"}), check({"other": "a"})]}),
        *[("/v1/check", check({"token": "c"}, cost=cost, request_id="x")) for cost in (1, 1, 2)],
        ("/v1/check", check({"token": "a"}, cost=-1)),
    ]
    proxied = {"x-forwarded-for": "203.0.113.7", "x-forwarded-uri": "/login", "x-forwarded-method": "GET"}
    requests: list[Json] = [{"path": path, "body": body, "headers": {}} for path, body in posts]
    requests += [{"path": "/v1/authorize?domain=shop", "body": None, "headers": proxied}] * 3

    domain, cost_of_six = field(1, b"shop"), b"\x18\x06"
    native = domain + field(2, field(1, b"token") + field(2, b"grpc")) + cost_of_six
    envoy = domain + field(2, field(1, field(1, b"log") + field(2, b"rls"))) + cost_of_six
    with running(binary, work, "node", "standalone.yaml"):
        wait_until_ready(STANDALONE)
        return {
            "http": [{"request": request, "response": send(STANDALONE, CLIENTS, **request)} for request in requests],
            "grpc": [grpc("/leasehold.v1.Limiter/Check", native) for _ in range(2)],
            "rls": [grpc("/envoy.service.ratelimit.v3.RateLimitService/ShouldRateLimit", envoy) for _ in range(2)],
        }


def commands(binary: Path, *words: str) -> Iterator[Json]:
    """Each command and subcommand with its flags."""
    text = output(binary, *words, "-h")
    yield {"words": words, "flags": re.findall(r"^  (?:-\w,|   ) (--[\w-]+)", text, re.MULTILINE)}
    listed = text.partition("Commands:\n")[2].partition("\n\n")[0]
    for name in re.findall(r"^  ([a-z][\w-]*)", listed, re.MULTILINE):
        if name != "help":
            yield from commands(binary, *words, name)


def write_json(path: Path, sections: Json) -> None:
    """One line for each item of a section, to keep the file short and searchable."""

    def text(value: object) -> str:
        return "[\n" + ",\n".join(map(json.dumps, value)) + "\n]" if isinstance(value, list) else json.dumps(value)

    path.write_text("{\n" + ",\n".join(f'"{name}": {text(value)}' for name, value in sections.items()) + "\n}\n")


def main() -> None:
    if len(sys.argv) != 4:
        sys.exit(__doc__)
    binary, descriptors, out = (Path(argument).resolve() for argument in sys.argv[1:])
    out.mkdir()
    write_configs(binary, out)
    shutil.copy(descriptors, out / "descriptors.bin")
    with tempfile.TemporaryDirectory() as folder:
        work = Path(shutil.copytree(out, folder, dirs_exist_ok=True))
        recorded = record_cluster(binary, work, out) | record_exchanges(binary, work)
    write_json(out / "recorded.json", recorded | {"commands": list(commands(binary))})


if __name__ == "__main__":
    main()
