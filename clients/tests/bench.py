"""Measures the time that each middleware adds to a request, including the call to a sidecar on loopback.

One connection sends one request at a time. Rounds alternate between the application with and without middleware.
"""

import argparse
import time
from contextlib import closing
from http.client import HTTPConnection
from statistics import quantiles

from harness import FRAMEWORKS, RULES, Driver, Subject, server

ROUNDS = 10


def measure(port: int, requests: int, *, protected: bool) -> list[float]:
    times_ms = []
    with closing(HTTPConnection("127.0.0.1", port)) as connection:
        connection.connect()
        for _ in range(requests):
            started = time.perf_counter()
            connection.request("GET", "/users/7")
            response = connection.getresponse()
            response.read()
            times_ms.append((time.perf_counter() - started) * 1000)
            assert response.status == 200 and ("ratelimit" in response.headers) == protected, response.headers
    return times_ms


def compare(app: Subject, requests: int) -> list[float]:
    ports = {}
    for protected in (False, True):
        app.serve(unprotected=not protected)
        ports[protected] = app.port
        measure(app.port, requests // 2, protected=protected)  # warm-up
    times_ms: dict[bool, list[float]] = {False: [], True: []}
    for _ in range(ROUNDS):
        for protected, port in ports.items():
            times_ms[protected] += measure(port, requests // ROUNDS, protected=protected)
    bare, limited = (quantiles(times, n=100) for times in times_ms.values())
    return [bare[49], limited[49], limited[49] - bare[49], limited[98] - bare[98]]


def main() -> None:
    parser = argparse.ArgumentParser(prog="clients/run bench", description=__doc__)
    parser.add_argument("--requests", type=int, default=2000, help="for each side of each row (default: %(default)s)")
    requests = parser.parse_args().requests
    if requests < 100:
        parser.error("--requests: a p99 needs at least 100")
    print("| middleware | p50 without, ms | p50 with | added at p50 | added at p99 |\n|---|--:|--:|--:|--:|")
    with server(rules=RULES) as node, server("edge", upstreams=[node]) as sidecar:
        for target, language in FRAMEWORKS.items():
            with closing(Driver(language)) as driver:
                row = compare(Subject(driver, target, sidecar).connect("bench"), requests)
            print(f"| {target} |", *(f"{value:.2f} |" for value in row), flush=True)


if __name__ == "__main__":
    main()
