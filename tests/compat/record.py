#!/usr/bin/env python3
"""Record the compatibility fixtures of a release: its stored data, its interface and its responses.

Usage: record.py LEASEHOLD DESCRIPTORS OUT

LEASEHOLD is the release's binary, and DESCRIPTORS its `crates/wire/generated/descriptors.bin`.
Needs curl, GNU tar and libfaketime. `tests/it/compat.rs` reads the result.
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
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

Json = dict[str, Any]

ALGORITHMS = ["token", "leaky", "shaper", "window", "calendar", "log", "counter"]
# Peer addresses are part of the stored data. The test kit allocates from 127.64.0.0 up.
NODES = ["127.63.0.1", "127.63.0.2", "127.63.0.3"]
STANDALONE = "127.63.0.4"
SIDECAR = "127.63.0.5"
REGIONS = {"ap": "127.63.0.6", "eu": "127.63.0.7", "us": "127.63.0.8"}
CLIENTS, PEERS, ADMIN, GOSSIP = 9600, 9601, 9602, 9603
# A shard clock never runs backwards, so quota that was used in the future does not refill as the fixture ages.
FUTURE = "+60y"
LEASED_CHECKS = 400
# A test uses a key up to count what is left of it, so each stage of the test has its own keys.
STAGES = ["started", "raised", "restarted"]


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
    for _ in range(10):
        response = send(host, CLIENTS, "/v1/check", body)
        # The tokens may be leased, or on their way from another region.
        if response["status"] != 429:
            break
        time.sleep(1)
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

    def member(hosts: list[str], number: int, folder: str) -> str:
        host = hosts[number]
        return (
            f"{listeners(host)}rules: rules.yaml\ncounters: {{ retry_window_seconds: 3600 }}\n"
            f"cluster:\n  name: test\n  node: n{number}\n  data: {folder}n{number}/data\n"
            f"  seeds: {[f'{seed}:{PEERS}' for seed in hosts]}\n"
            f"  peers: {{ listen: '{host}:{PEERS}' }}\n  gossip: {{ listen: '{host}:{GOSSIP}' }}\n"
            "  snapshot_every: 100\n"
        )

    shutil.copy(Path(__file__).with_name("rules.yaml"), out)
    for number, region in enumerate(REGIONS):
        (out / f"n{number}.yaml").write_text(f"{member(NODES, number, '')}  shards: 2\n")
        regional = member(list(REGIONS.values()), number, "regions/")
        (out / f"{region}.yaml").write_text(f"{regional}  shards: 4\n  replicas: 1\n  region: {region}\n")
    (out / "standalone.yaml").write_text(f"{listeners(STANDALONE)}rules: rules.yaml\n")
    (out / "durable.yaml").write_text(f"{listeners(STANDALONE)}rules: rules.yaml\ndata: data\n")
    (out / "edge.yaml").write_text(
        f"{listeners(SIDECAR)}upstreams: ['http://{NODES[0]}:{CLIENTS}']\n"
        "rules: { cache: rules.cache }\nwallet: { patience_ms: 5000 }\n"
    )
    for command in ["node", "edge"]:
        lines = output(binary, command, "--print-default-config").splitlines(keepends=True)
        fields = [line for line in lines if line.strip() and not line.lstrip().startswith("#")]
        (out / f"default-{command}.yaml").write_text("".join(fields))


def metric_names(host: str) -> list[str]:
    return sorted(re.findall(r"^# TYPE (.+)$", send(host, ADMIN, "/metrics")["body"], re.MULTILINE))


def pack(work: Path, archive: Path, *folders: str) -> None:
    output("tar", "-cSzf", archive, "--hole-detection=raw", "--numeric-owner", "-C", work, *folders)


@contextmanager
def cluster(binary: Path, work: Path, configs: dict[str, str]) -> Iterator[None]:
    """Run a node for each host and its configuration."""
    with ExitStack() as servers:
        for config in configs.values():
            servers.enter_context(running(binary, work, "node", config))
        for host in configs:
            wait_until_ready(host)
        yield


def expect(status: int, host: str, path: str, body: Json) -> None:
    response = send(host, CLIENTS, path, body)
    if response["status"] != status:
        sys.exit(f"{path} with {body} did not answer {status}: {response}")


def use_keys(hosts: list[str], between: Callable[[], None]) -> list[Json]:
    """Use keys unevenly through three hosts, partly before and partly after `between`.

    Returns how many more requests an exact limiter admits for each key.
    """
    uneven = [(4, 0, 0), (1, 4, 2), (0, 0, 22), (14, 9, 1), (3, 27, 0)]
    plans = [(rule, 30, 1, counts) for rule in ["bucket", "quota"] for counts in uneven]
    plans += [("small", 5, 1, (0, 2, 1)), ("large", 3000, 100, (17, 0, 4))]
    plans += [(rule, 10, 1, (3, 1, 2)) for rule in ["token", "window", "log"]]
    keys: list[Json] = []
    later: list[tuple[str, Json]] = []

    def key(rule: str, name: str, stage: str, left: int, **fields: object) -> Json:
        attributes = {rule: f"{name}-{stage}"}
        keys.append({"stage": stage, "attributes": attributes, "cost": 1, "left": left, **fields})
        return attributes

    for stage in STAGES:
        for rule, limit, cost, counts in plans:
            name = "used-" + "-".join(map(str, counts))
            body = check(key(rule, name, stage, limit // cost - sum(counts), cost=cost), cost=cost)
            *first, last = [host for host, count in zip(hosts, counts, strict=True) for _ in range(count)]
            for host in first:
                charge(host, body)
            later.append((last, body))
        for rule in ["bucket", "quota"]:
            charge(hosts[2], check(key(rule, "with-id", stage, 22), cost=8, request_id=f"{rule}-{stage}"))
        charge(hosts[1], check(key("regional", "used-0-7-0", stage, 3, only_node=1), cost=7))
        # Four tokens are left, so only the lockout can refuse.
        locked = check(key("lockout", "locked", stage, 0), cost=6)
        charge(hosts[0], locked)
        expect(429, hosts[2], "/v1/check", locked)
        expect(200, hosts[1], "/v1/report", check(key("debt", "owes-15", stage, 3, refund=18), cost=25))
    between()
    for host, body in later:
        charge(host, body)
    return keys


def fill_logs(host: str, checks: int) -> None:
    """Commit entries on every shard, so that each takes a snapshot."""
    for number in range(checks):
        charge(host, check({"token": f"filler-{number % (checks // 8)}"}))


def record_regions(binary: Path, work: Path, out: Path) -> Json:
    hosts = list(REGIONS.values())
    with cluster(binary, work, {host: f"{region}.yaml" for region, host in REGIONS.items()}):
        keys = use_keys(hosts, lambda: fill_logs(hosts[0], 800))
        # Lets transfers between regions finish, and nodes return their leases.
        time.sleep(15)
        audit = str(send(hosts[0], ADMIN, "/v1/audit")["body"])
        if not all(f"refill of region {region} leased" in audit for region in REGIONS):
            sys.exit("a region has no refill lease")
    if len({path.parent for path in work.glob("regions/n?/data/groups/[1-4]/*.snap")}) != 4:
        sys.exit("a regional shard has no snapshot")
    pack(work / "regions", out / "regions.tar.gz", "n0", "n1", "n2")
    return {"regions": keys}


def record_durable(binary: Path, work: Path, out: Path) -> Json:
    with cluster(binary, work, {STANDALONE: "durable.yaml"}):
        keys = use_keys([STANDALONE] * 3, lambda: None)
        time.sleep(15)
    pack(work, out / "durable.tar.gz", "data")
    return {"durable": keys}


def record_cluster(binary: Path, work: Path, out: Path) -> Json:
    """Charge counters before and after a snapshot, crash the leaders, save an archive, and kill all processes."""
    used = []

    def use(attributes: Json, cost: int) -> None:
        remaining = charge(NODES[0], check(attributes, cost=cost))["remaining"]
        used.append({"attributes": attributes, "remaining": remaining})

    configs = {host: f"n{number}.yaml" for number, host in enumerate(NODES)}
    with cluster(binary, work, configs):
        for algorithm in ALGORITHMS:
            use({algorithm: "in-snapshot"}, 3)
        use({"token": "vip"}, 20)
        use({"path": "/login/sso", "method": "POST", "ip": "203.0.113.7"}, 1)
        keys = use_keys(NODES, lambda: fill_logs(NODES[0], 400))
        time.sleep(15)
        for number in range(300):
            charge(NODES[0], check({"memory": f"filler-{number}"}))

    with cluster(binary, work, configs), running(binary, work, "edge", "edge.yaml"):
        wait_until_ready(SIDECAR)
        charge(SIDECAR, check({"reserve": "a"}))
        for algorithm in ALGORITHMS:
            use({algorithm: "in-log"}, 7)
        idempotent = check({"token": "idempotent"}, cost=4, request_id="order-1")
        used.append({"attributes": idempotent["attributes"], "remaining": charge(NODES[0], idempotent)["remaining"]})
        metrics = {"node": metric_names(NODES[0]), "edge": metric_names(SIDECAR)}
        for _ in range(LEASED_CHECKS):
            charge(SIDECAR, check({"leased": "a"}))
        unused = send(NODES[0], CLIENTS, "/v1/peek", check({"memory": "unused"}))["body"]["matched"][0]["remaining"]
        if unused != 95:
            sys.exit(f"an unused key has {unused} tokens, so there was not exactly one takeover")
        output(binary, "snapshot", "save", out / "archive", "--admin", f"http://{NODES[0]}:{ADMIN}")

    parts = json.loads(output(binary, "snapshot", "status", out / "archive", "--output", "json"))["parts"]
    if not any(part.get("leases") for part in parts):
        sys.exit("the archive holds no live lease")
    if len({path.parent for path in work.glob("n?/data/groups/[12]/*.snap")}) != 2 * len(NODES):
        sys.exit("a replica has no snapshot")
    pack(work, out / "data.tar.gz", "n0", "n1", "n2")
    shutil.copyfile(work / "rules.cache", out / "rules.cache")
    return {"cluster": keys, "used": used, "idempotent": idempotent, "leased": LEASED_CHECKS, "metrics": metrics}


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
        *[("/v1/check", check({"lockout": "a"}, cost=cost)) for cost in (6, 6, 1)],
        *[(f"/v1/{verb}", check({"debt": "a"}, cost=12)) for verb in ("report", "check", "refund")],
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
        recorded |= record_regions(binary, work, out) | record_durable(binary, work, out)
    write_json(out / "recorded.json", recorded | {"commands": list(commands(binary))})


if __name__ == "__main__":
    main()
