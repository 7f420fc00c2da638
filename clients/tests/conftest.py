"""A case that takes `client` runs against every client, and one that takes `app` against every framework."""

import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any

import pytest

from harness import BINARY, CLIENTS, DRIVERS, FRAMEWORKS, RULES, Driver, Relay, Subject, reserved_address, server


@pytest.fixture(scope="session")
def drivers() -> Iterator[dict[str, Driver]]:
    with ExitStack() as stack:
        yield {language: stack.enter_context(closing(Driver(language))) for language in DRIVERS}


@pytest.fixture(params=CLIENTS)
def client(request: pytest.FixtureRequest, drivers: dict[str, Driver], node: str) -> Subject:
    return Subject(drivers[CLIENTS[request.param]], request.param, node)


@pytest.fixture(params=FRAMEWORKS)
def app(request: pytest.FixtureRequest, drivers: dict[str, Driver], node: str) -> Subject:
    return Subject(drivers[FRAMEWORKS[request.param]], request.param, node)


@pytest.fixture(scope="session")
def admin() -> Iterator[str]:
    """The admin listener of `node`."""
    with reserved_address() as address:
        yield f"http://{address}"


@pytest.fixture(scope="session")
def node(admin: str) -> Iterator[str]:
    with server(rules=RULES, admin=admin.removeprefix("http://")) as address:
        yield address


@pytest.fixture(scope="session")
def down() -> Iterator[str]:
    with reserved_address() as address:
        yield f"http://{address}"


@pytest.fixture(scope="session")
def cut_off_sidecar(down: str) -> Iterator[str]:
    with server("edge", upstreams=[down], rules={"files": [RULES]}) as address:
        yield address


@pytest.fixture(scope="session")
def x_rate_limit_node() -> Iterator[str]:
    with server(rules=RULES, http={"x_rate_limit": "delta_seconds"}) as address:
        yield address


@pytest.fixture
def relay(node: str) -> Iterator[Relay]:
    with Relay(node) as running:
        yield running
        running.shutdown()


@pytest.fixture(scope="session")
def secure(tmp_path_factory: pytest.TempPathFactory) -> Iterator[dict[str, Any]]:
    """Client options for a node that requires TLS and credentials."""
    folder = tmp_path_factory.mktemp("secure")

    def certs(arguments: str) -> str:
        return subprocess.check_output([BINARY, "certs", *arguments.split()], cwd=folder, text=True)

    certs("init --cluster test")
    certs("issue node one --address 127.0.0.1 --address leasehold.test")
    certs("issue edge app --domain basic")
    key = certs("key app --domain basic --domain statuses --file keys")
    names = {"ca": "ca.pem", "certificate": "node-one.pem", "key": "node-one.key"}
    tls = {field: f"{folder}/certs/{name}" for field, name in names.items()}
    with server(rules=RULES, tls=tls, access={"api_keys": f"{folder}/keys"}) as address:
        yield {"addresses": [address], "tls": {"ca": tls["ca"]}, "api_key": key}


@pytest.fixture
def block(tmp_path: Path) -> Iterator[str]:
    """A file that keeps a driver's work running until it is removed."""
    file = tmp_path / "block"
    file.touch()
    yield str(file)
    file.unlink(missing_ok=True)
