#!/usr/bin/env python3
"""Print a random rule file that mixes all algorithms and options. `leasehold chaos --rules` must pass on any of them.

Usage: random_rules.py SEED
"""

import json
import random
import sys

RULES = 20
ALGORITHMS = ["token_bucket", "leaky_bucket", "shaper", "fixed_window", "sliding_log", "sliding_counter"]
PERIODS = ["250ms", "second", "3s", "10s", "minute", "hour", "day", "month"]


def rule(rng: random.Random, number: int) -> dict[str, object]:
    algorithm = rng.choice(ALGORITHMS)
    amount = rng.choice([1, 3, 20, 100, 6000, 10_000 if algorithm == "sliding_log" else 5_000_000])
    fields: dict[str, object] = {
        "name": f"r{number}",
        # Some requests match two rules.
        "per": [f"key{number - (rng.random() < 0.2)}"],
        "limit": f"{amount}/{rng.choice(PERIODS)}",
        "algorithm": algorithm,
        "on_unavailable": rng.choice(["allow", "deny", "best_effort"]),
        "shadow": rng.random() < 0.1,
        "scope": rng.choice(["global", "global", "region"]),
    }
    if algorithm == "shaper":
        return fields | {"queue": rng.choice([1, amount])}
    if algorithm.endswith("bucket"):
        fields["burst"] = rng.choice([amount // 10 + 1, amount, 3 * amount])
    options: list[dict[str, object]] = [{}, {"lease": "never"}, {"post_paid": True}, {"block_for": "2s"}]
    if amount >= 100:
        overshoot: dict[str, object] = {"max_overshoot": rng.choice([0.1, 0.5]), "edges": 5}
        reserve: dict[str, object] = {"on_unavailable": "local", "local_share": 0.5, "edges": 5}
        options += [overshoot, reserve, overshoot | reserve, {"post_paid": True}]
    return fields | rng.choice(options)


def main() -> None:
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    rng = random.Random(sys.argv[1])
    print("domain: random\nlimits:")
    for number in range(1, RULES + 1):
        print(f"  - {json.dumps(rule(rng, number))}")


if __name__ == "__main__":
    main()
