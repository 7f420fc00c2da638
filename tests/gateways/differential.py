"""Sends the same random requests to envoyproxy/ratelimit (RATELIMIT_BIN, with Redis) and to two Leasehold replicas."""

import json
import os
import random
import socket
import time
from pathlib import Path
from typing import Any

from support import LEASEHOLD, Lab, fetch, has_limit, is_up, open_lab, per_user, wait

HEADERS = "LIMIT_RESPONSE_HEADERS_ENABLED LIMIT_REQUEST_HEADERS_ENABLED LIMIT_PER_UNIT_HEADERS_ENABLED"
CALENDAR = "USE_CALENDAR_MONTH_RATE_LIMIT USE_CALENDAR_YEAR_RATE_LIMIT WEEK_RATE_LIMIT_RESET_DAY=Monday"
MODES = [
    f"RESPONSE_DYNAMIC_METADATA {HEADERS}",
    "QUOTA_MODE RESPONSE_DYNAMIC_METADATA",
    f"SHADOW_MODE {CALENDAR}",
    "STOP_CACHE_KEY_INCREMENT_WHEN_OVERLIMIT",
]
DOMAINS, REQUESTS = 20, 1000
KEYS, UNITS = ["a", "backend_name"], ["week", "month", "year"]


def descriptors(rng: random.Random, depth: int) -> list[Any]:
    found = []
    for key, value in rng.sample([(key, value) for key in KEYS for value in ("", "x", "y1", "y*")], 5):
        name, other = rng.sample("pqrs", 2)
        limit: dict[str, Any] = (
            {"unlimited": True}
            if rng.random() < 0.15
            else {"unit": rng.choice(UNITS), "requests_per_unit": rng.randrange(20)}
        )
        limit |= {"name": name, "replaces": [{"name": other}] * (rng.random() < 0.2)}
        flags = {
            "shadow_mode": rng.random() < 0.1,
            "quota_mode": rng.random() < 0.3,
            "share_threshold": "*" in value and rng.random() < 0.5,
        }
        children = descriptors(rng, depth - 1) if depth else []
        found.append(
            {
                "key": key,
                "value": value,
                "rate_limit": limit,
                "metadata": {name: other},
                "descriptors": children,
                **flags,
            }
        )
    return found


def request(rng: random.Random) -> object:
    mode = rng.choice(["DEFAULT", "DEFAULT", "CHECK_AND_CONSUME", "CHECK", "CONSUME"])

    def descriptor() -> object:
        entries = [
            {"key": rng.choice(KEYS), "value": rng.choice(["x", "y1", "y2", "z"])} for _ in range(rng.choice([1, 1, 2]))
        ]
        optional = {
            "hitsAddend": rng.randrange(4),
            "isNegativeHits": mode != "CHECK",
            # No file has this unit, so the original has a separate counter for it too.
            "limit": {"requestsPerUnit": 4, "unit": "DAY"},
        }
        return {"entries": entries, **{name: value for name, value in optional.items() if rng.random() < 0.15}}

    return {
        "domain": f"d{rng.randrange(DOMAINS)}",
        "hitsAddend": rng.randrange(4),
        "quotaMode": mode,
        "descriptors": [descriptor() for _ in range(rng.randint(1, 3))],
    }


def without_moment(fields: dict[str, Any]) -> dict[str, Any]:
    """Gives the time to a reset as its date. An empty counter reports its whole unit here, so its date is left out."""
    if fields.get("key") == "RateLimit-Reset":
        return {"key": fields["key"]}
    if "durationUntilReset" in fields:
        is_empty = fields.get("limitRemaining", 0) == fields["currentLimit"].get("requestsPerUnit", 0)
        day = round((time.time() + float(fields["durationUntilReset"].removesuffix("s"))) / 86_400)
        return fields | {"durationUntilReset": None if is_empty else day}
    return fields


def answer(address: str, body: object) -> object:
    code, text = fetch(address, "/json", body)
    # Go's protobuf library varies the spaces in its text format.
    return code, json.loads(text.replace("  ", " "), object_hook=without_moment)


def compare(lab: Lab, rng: random.Random, mode: str) -> int:
    hosts = [f"127.0.{MODES.index(mode) + 1}.{n}" for n in (1, 2, 3)]
    common = {
        **{name: value or "true" for name, _, value in (setting.partition("=") for setting in mode.split())},
        "CACHE_KEY_PREFIX": hosts[0],
        "RUNTIME_ROOT": str(lab.folder),
        "RUNTIME_SUBDIRECTORY": "rules",
        "DEBUG_PORT": "0",
    }
    common |= {
        "USE_STATSD": "false",
        "REDIS_SOCKET_TYPE": "tcp",
        "REDIS_URL": "127.0.0.1:6379",
        "LEASEHOLD_UPSTREAM": "127.0.0.1:7600",
    }
    for host in hosts:
        command = [os.environ["RATELIMIT_BIN"]] if host == hosts[0] else [str(LEASEHOLD), "ratelimit"]
        lab.spawn(host, *command, HOST=host, GRPC_HOST=host, **common)
        wait(host, has_limit, f"{host}:8080", 1)
    different = 0
    for body in (request(rng) for _ in range(REQUESTS)):
        theirs, ours = (answer(f"{host}:8080", body) for host in (hosts[0], rng.choice(hosts[1:])))
        if theirs != ours:
            different += 1
            print(f"request {body}\n  theirs {theirs}\n  ours   {ours}")
    print(f"{mode}: {REQUESTS - different} of {REQUESTS} responses are equal")
    return different


def main() -> None:
    rng = random.Random(int(os.environ.get("SEED", "1")))
    with open_lab() as lab:
        Path("rules/config/more").mkdir(parents=True)
        for config in [per_user(1), *({"domain": f"d{n}", "descriptors": descriptors(rng, 1)} for n in range(DOMAINS))]:
            Path(f"rules/config/more/{config['domain']}.yaml").write_text(json.dumps(config))
        lab.spawn("redis", "redis-server", "--save", "")
        lab.spawn("node", LEASEHOLD, "dev")
        wait("Redis", socket.create_connection, ("127.0.0.1", 6379))
        wait("the node", is_up, "127.0.0.1:7600")
        different = sum(compare(lab, rng, mode) for mode in MODES)
    assert different == 0


if __name__ == "__main__":
    main()
