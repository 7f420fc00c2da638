"""How every client stays with a working address, and returns to a preferred one."""

import asyncio
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, closing

import pytest

from harness import CLIENTS, HERE, RULES, TIMEOUT_SECONDS, Driver, Relay, Subject, polling, reserved_address, server
from leasehold import AsyncClient

# A little more than the time between probes.
PAUSE_SECONDS = 5.1


@pytest.fixture(scope="module")
def own_drivers() -> Iterator[dict[str, Driver]]:
    with ExitStack() as stack:
        yield {target: stack.enter_context(closing(Driver(language))) for target, language in CLIENTS.items()}


@pytest.fixture
def clients(own_drivers: dict[str, Driver], node: str) -> list[Subject]:
    """All clients at once, so that they share each pause."""
    return [Subject(driver, target, node) for target, driver in own_drivers.items()]


def real_calls(relay: Relay) -> list[str]:
    return [call.attributes["user"] for call in relay.calls if call.path != "/v1/peek"]


def probes(relay: Relay) -> int:
    return len(relay.calls) - len(real_calls(relay))


def test_a_rare_caller_leaves_a_disconnected_sidecar_until_it_reconnects(clients: list[Subject], node: str) -> None:
    with reserved_address() as upstream, ExitStack() as stack:
        with server(rules=RULES, clients={"listen": upstream}):
            sidecar = stack.enter_context(server("edge", upstreams=[f"http://{upstream}"]))
        for client in clients:
            assert client.connect(addresses=[sidecar, node], timeout_ms=4000).call()["degraded"]
        time.sleep(PAUSE_SECONDS)
        # The call that starts a probe matches no rule, so the sidecar would not call its answer degraded.
        for client in clients:
            client.call(attributes={"other": "1"})
        time.sleep(0.5)
        assert [client.call(cost=2)["remaining"] for client in clients] == [[1]] * len(clients)
        with server(rules=RULES, clients={"listen": upstream}):
            for client in clients:
                for _ in polling("the sidecar answers, and no probe has charged it"):
                    decision = client.call("peek")
                    assert not decision["degraded"]
                    if decision["remaining"] == [3]:
                        break


@pytest.mark.parametrize("problem", ["overloaded", "not ready"])
def test_only_probes_reach_an_address_until_it_is_ready(
    clients: list[Subject], relay: Relay, node: str, problem: str
) -> None:
    relay.fault, relay.is_ready = ("overload", True) if problem == "overloaded" else ("", False)
    for client in clients:
        client.connect(addresses=[relay.address, node]).call("peek")
    relay.calls = []
    time.sleep(PAUSE_SECONDS)
    for client in clients:
        assert client.call("burst", calls=2) == [200] * 2
    for _ in polling("every client has probed"):
        if probes(relay) >= len(clients):
            break
    time.sleep(0.5)
    assert [client.call()["remaining"] for client in clients] == [[0]] * len(clients)
    assert (real_calls(relay), probes(relay)) == ([], len(clients))
    relay.fault, relay.is_ready = "", True
    for client in clients:
        for _ in polling("the client has returned"):
            client.call("peek")
            if client.user in real_calls(relay):
                break


def test_a_probe_that_hangs_delays_no_call(clients: list[Subject], relay: Relay, node: str) -> None:
    relay.is_ready = False
    for client in clients:
        client.connect(addresses=[relay.address, node], timeout_ms=20_000).call("peek")
    time.sleep(PAUSE_SECONDS)
    with relay.pause:
        started = time.monotonic()
        assert [client.call()["remaining"] for client in clients] == [[2]] * len(clients)
        for _ in polling("each probe has arrived"):
            if probes(relay) == len(clients) or time.monotonic() - started > 9:
                break
        # Python waits for its probe instead.
        for client in clients:
            if client.target in ("node", "go"):
                client.driver("close")
        assert time.monotonic() - started < 9


PYTHON = """import leasehold, sys, threading, time
client = leasehold.Client(sys.argv[1], domain="basic", on_unavailable="deny", timeout=float(sys.argv[2]))
for pause in (5.1, 0.5):
    client.peek({"user": "any"})
    time.sleep(pause)
if sys.argv[2] == "4":
    client.close()
    assert threading.active_count() == 1"""
NODE = """const { Client } = require("leasehold");
const client = new Client({ addresses: process.argv[1], domain: "basic", onUnavailable: "deny", timeoutMs: 3600_000 });
(async () => {
  for (const pauseMs of [5100, 500]) {
    await client.peek({ user: "any" });
    await new Promise((resume) => setTimeout(resume, pauseMs));
  }
})();"""


def test_a_probe_outlives_neither_its_process_nor_a_closed_client(relay: Relay, node: str) -> None:
    relay.is_ready, addresses = False, f"{relay.address},{node}"
    commands = [[sys.executable, "-c", PYTHON, addresses, timeout] for timeout in ("3600", "4")]
    with ExitStack() as stack:
        processes = []
        for command in [*commands, ["node", "-e", NODE, addresses]]:
            processes.append(stack.enter_context(subprocess.Popen(command, cwd=HERE)))
            stack.callback(processes[-1].kill)
        for _ in polling("each has its first answer"):
            if len(relay.answered) == len(processes):
                break
        with relay.pause:
            assert [process.wait(TIMEOUT_SECONDS) for process in processes] == [0] * len(processes)
            assert probes(relay) == len(processes)


def test_a_client_with_an_event_loop_per_call_returns_too(relay: Relay, node: str) -> None:
    client = AsyncClient([relay.address, node], domain="basic", on_unavailable="deny", timeout=TIMEOUT_SECONDS)
    relay.is_ready = False
    asyncio.run(client.peek({"user": "any"}))
    relay.is_ready, relay.delays["/v1/peek"] = True, 0.2
    for _ in polling("the client has returned"):
        asyncio.run(client.peek({"user": "any"}))
        if len(real_calls(relay)) > 1:
            break
