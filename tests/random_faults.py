#!/usr/bin/env python3
"""Print a random chaos scenario: kills, lost writes and replaced members, while a node, disk or link is slow.

Usage: random_faults.py SEED
"""

import json
import random
import sys

FAULTS_S = 120
# Time to rebuild a node that lost data. Two such nodes at once can lose a commit.
REBUILD_S = 20
LOAD = """\
limit = [
  { name = "quota", amount = 10000, period_s = 86400, algorithm = "sliding_log", leased = false },
  { name = "hot", amount = 20, period_s = 1, leased = false },
  { name = "leased", amount = 60, period_s = 1, burst = 30 },
]
load = [
  { limits = ["quota"], keys = 20, endpoints = "nodes", ids = true, rate = 40 },
  { limits = ["hot"], endpoints = "nodes", rate = 40 },
  { limits = ["leased"], endpoints = "sidecars", rate = 90 },
]
expect = { failover_max_ms = 5000 }"""

# A fault's fields, its longest duration, and the pause after it, in seconds.
Fault = tuple[dict[str, object], int, int]
CRASHES: list[Fault] = [
    ({"kind": "kill"}, 15, 3),
    ({"kind": "kill", "target": "all-nodes"}, 2, 8),
    ({"kind": "replace"}, 15, REBUILD_S),
    ({"kind": "truncate-log"}, 2, REBUILD_S),
    ({"kind": "restore-volume"}, 8, REBUILD_S),
]
SLOWDOWNS: list[Fault] = [
    ({"kind": "throttle", "stopped_ms": [50, 80]}, 15, 2),
    ({"kind": "slow-disk", "sync_ms": [20, 150]}, 15, 2),
    ({"kind": "slow-link", "kbit_per_s": [2000, 20000]}, 15, 2),
]


def print_sequence(rng: random.Random, faults: list[Fault]) -> None:
    """Print the faults one after another, in shuffled rounds, until the time is used up."""
    at_s = rng.uniform(1, 4)
    while True:
        for fields, longest_s, pause_s in rng.sample(faults, len(faults)):
            for_s = rng.uniform(0.1, longest_s)
            if at_s + for_s >= FAULTS_S - 1:
                return
            common = {"target": rng.choice(["leader", "node"]), "at_s": round(at_s, 1), "for_s": round(for_s, 1)}
            print("\n[[fault]]")
            for name, value in (common | fields).items():
                print(f"{name} = {json.dumps(value)}")
            at_s += for_s + pause_s


def main() -> None:
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    rng = random.Random(sys.argv[1])
    # With more than three nodes, a long kill also moves replicas.
    print(f'topology = {{ nodes = {rng.randint(3, 5)}, sidecars = 1, cluster_config = "  replace_after_seconds: 10" }}')
    print(f"phases = {{ faults_s = {FAULTS_S}, recovery_s = 60 }}")
    print(LOAD)
    print_sequence(rng, CRASHES)
    print_sequence(rng, SLOWDOWNS)


if __name__ == "__main__":
    main()
