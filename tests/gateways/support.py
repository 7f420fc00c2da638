"""What the gateway tests share: processes that end with the test, waiting, and HTTP calls."""

import contextlib
import http.client
import json
import os
import ssl
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

REPOSITORY = Path(__file__).resolve().parents[2]
LEASEHOLD = Path(os.environ["LEASEHOLD_BIN"]).resolve()
WAIT_SECONDS_MAX = 120


class Lab:
    """A temporary folder, and the processes that run in it."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.processes: list[subprocess.Popen[bytes]] = []

    def spawn(self, name: str, *command: str | Path, **variables: str) -> subprocess.Popen[bytes]:
        with (self.folder / f"{name}.log").open("ab") as log:
            env = os.environ | variables
            self.processes.append(subprocess.Popen(command, env=env, stdin=subprocess.PIPE, stdout=log, stderr=log))
        return self.processes[-1]

    def log(self, name: str) -> str:
        return (self.folder / f"{name}.log").read_text()


@contextlib.contextmanager
def open_lab() -> Iterator[Lab]:
    """Shows the end of every log if the test fails."""
    assert not run("ip", "address", "show", "up"), "start this with tests/gateways/run, which gives it its own network"
    run("ip", "link", "set", "lo", "up")
    with tempfile.TemporaryDirectory() as folder, contextlib.chdir(folder):
        lab = Lab(Path(folder))
        try:
            yield lab
        except BaseException:
            for log in sorted(lab.folder.glob("*.log")):
                print(f"--- {log.name}\n{log.read_text()[-2500:]}")
            raise
        finally:
            for process in lab.processes:
                process.kill()
                process.wait()


def run(*command: str | Path, stdin: str = "") -> str:
    done = subprocess.run(command, input=stdin, capture_output=True, text=True, timeout=600, check=False)
    assert done.returncode == 0, f"{command}: {done.stdout}{done.stderr}"
    return done.stdout


def wait(what: str, holds: Callable[..., object], *arguments: object) -> None:
    deadline = time.monotonic() + WAIT_SECONDS_MAX
    while time.monotonic() < deadline:
        with contextlib.suppress(OSError):
            if holds(*arguments):
                return
        time.sleep(0.2)
    raise TimeoutError(what)


def fetch(
    address: str, path: str, body: object = None, tls: ssl.SSLContext | None = None, user: str = ""
) -> tuple[int, str]:
    connection = http.client.HTTPSConnection(address, context=tls) if tls else http.client.HTTPConnection(address)
    connection.timeout = 30
    with contextlib.closing(connection):
        headers = {"content-type": "application/json", "x-request-timeout-ms": "9000", "x-user": user}
        connection.request("POST" if body else "GET", path, json.dumps(body) if body else None, headers)
        response = connection.getresponse()
        return response.status, response.read().decode()


def is_up(address: str, path: str = "/healthcheck", tls: ssl.SSLContext | None = None) -> bool:
    return fetch(address, path, tls=tls)[0] == 200


def per_user(requests: int, domain: str = "edge") -> dict[str, Any]:
    return {
        "domain": domain,
        "descriptors": [{"key": "user", "rate_limit": {"unit": "YEAR", "requests_per_unit": requests}}],
    }


def hit(address: str, user: str, domain: str = "edge", tls: ssl.SSLContext | None = None) -> Any:
    """The status of one descriptor, or None if the call fails."""
    code, text = fetch(
        address, "/json", {"domain": domain, "descriptors": [{"entries": [{"key": "user", "value": user}]}]}, tls
    )
    return json.loads(text)["statuses"][0] if code in (200, 429) else None


def has_limit(address: str, requests: int | None, domain: str = "edge", tls: ssl.SSLContext | None = None) -> bool:
    status = hit(address, "probe", domain, tls)
    return bool(status and status.get("currentLimit", {}).get("requestsPerUnit") == requests)
