"""The end user's address behind trusted proxies, spelled as the server's /v1/authorize spells it."""

import re
from collections.abc import Iterator, Mapping, Sequence
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network, ip_address, ip_network
from typing import Any

Address = IPv4Address | IPv6Address
# Each address of a NAT64 translator stands for an IPv4 client.
_NAT64 = IPv6Network("64:ff9b::/32")


class AddressResolver:
    def __init__(self, trusted_proxies: Sequence[str], header: str, ipv6_prefix: int) -> None:
        if isinstance(trusted_proxies, str):
            trusted_proxies = trusted_proxies.split(",")
        entries = [entry.strip() for entry in trusted_proxies]
        try:
            self._networks = [_parse_network(entry) for entry in entries if entry not in ("", "unix")]
        except ValueError as error:
            raise ValueError(f"trusted_proxies: {error}; write a network such as 10.0.0.0/8, or unix") from None
        if ipv6_prefix not in range(1, 129):
            raise ValueError("ipv6_prefix: use 1 to 128")
        self._trusts_unix = "unix" in entries
        self._ipv6_prefix = ipv6_prefix
        self.header = header.lower()

    def resolve(self, peer: str, forwarded: str) -> str:
        """Walks the header from the right, up to the first entry that is not a trusted proxy."""
        client = _parse(peer)
        for entry in filter(None, _split_from_right(forwarded, ",")):
            if not self._trusts(client):
                break
            hop = _parse(_forwarded_for(entry) if self.header == "forwarded" else entry)
            if hop is None:
                break
            client = hop
        if isinstance(client, IPv6Address) and self._ipv6_prefix < 128 and client not in _NAT64:
            return str(IPv6Network((client, self._ipv6_prefix), strict=False))
        return str(client or "unknown")

    def _trusts(self, address: Address | None) -> bool:
        return self._trusts_unix if address is None else any(address in network for network in self._networks)


def has_lost_peer(scope: Mapping[str, Any]) -> bool:
    """In ASGI, a reset TCP connection has no client, and must not pass for a Unix socket."""
    server = scope.get("server")
    return bool(not scope.get("client") and server and _parse(server[0]))


def _parse_network(text: str) -> IPv4Network | IPv6Network:
    network = ip_network(text, strict=False)
    if isinstance(network, IPv6Network) and (mapped := network.network_address.ipv4_mapped):
        return IPv4Network((mapped, network.prefixlen - 96))
    return network


def _parse(text: str) -> Address | None:
    if with_port := re.fullmatch(r"\[(.+)\](?::\w+)?|([^:]+):\w+", text):
        text = with_port[1] or with_port[2]
    try:
        address = ip_address(text.partition("%")[0])
    except ValueError:
        return None
    return (address.ipv4_mapped or address) if isinstance(address, IPv6Address) else address


def _forwarded_for(element: str) -> str:
    return next((pair[4:].strip('"') for pair in _split_from_right(element, ";") if pair[:4].lower() == "for="), "")


def _split_from_right(text: str, separator: str) -> Iterator[str]:
    """From the right, a quote that the end user left open cannot hide what a proxy appended."""
    end, quoted = len(text), False
    for index in reversed(range(len(text))):
        if text[index] == '"' and not (quoted and text[index - 1 : index] == "\\"):
            quoted = not quoted
        elif text[index] == separator and not quoted:
            yield text[index + 1 : end].strip()
            end = index
    yield text[:end].strip()
