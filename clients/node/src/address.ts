// The end user's address behind trusted proxies, spelled as the server's /v1/authorize spells it.

import { isIP } from "node:net";
import ipaddr from "ipaddr.js";

type Address = ipaddr.IPv4 | ipaddr.IPv6;

/** Each address of a NAT64 translator stands for an IPv4 client. */
const NAT64 = ipaddr.parseCIDR("64:ff9b::/32");

export class AddressResolver {
  readonly #networks: [Address, number][];
  readonly #trustsUnix: boolean;

  constructor(
    trustedProxies: string[],
    readonly header = "x-forwarded-for",
    private readonly ipv6Prefix = 64,
  ) {
    if (!Number.isInteger(ipv6Prefix) || ipv6Prefix < 1 || ipv6Prefix > 128)
      throw new TypeError("ipv6Prefix: use 1 to 128");
    this.#networks = trustedProxies.filter((entry) => entry && entry !== "unix").map(parseNetwork);
    this.#trustsUnix = trustedProxies.includes("unix");
  }

  /** Walks the header from the right, up to the first entry that is not a trusted proxy. */
  resolve(peer: string, forwarded: string): string {
    let client = parse(peer);
    for (const entry of splitFromRight(forwarded, ",")) {
      if (!entry) continue;
      const hop = this.#trusts(client) && parse(this.header === "forwarded" ? forwardedFor(entry) : entry);
      if (!hop) break;
      client = hop;
    }
    if (client?.kind() === "ipv6" && this.ipv6Prefix < 128 && !client.match(NAT64)) {
      return `${ipaddr.IPv6.networkAddressFromCIDR(`${client}/${this.ipv6Prefix}`)}/${this.ipv6Prefix}`;
    }
    return client?.toString() ?? "unknown";
  }

  #trusts(address?: Address): boolean {
    if (!address) return this.#trustsUnix;
    return this.#networks.some((network) => network[0].kind() === address.kind() && address.match(network));
  }
}

function parseNetwork(text: string): [Address, number] {
  const family = isIP(text.replace(/\/\d+$/, ""));
  const network = text.includes("/") ? text : `${text}/${family === 4 ? 32 : 128}`;
  if (family && ipaddr.isValidCIDR(network)) {
    const [address, bits] = ipaddr.parseCIDR(unambiguous(network));
    const isMapped = address instanceof ipaddr.IPv6 && address.isIPv4MappedAddress() && bits >= 96;
    return isMapped ? [address.toIPv4Address(), bits - 96] : [address, bits];
  }
  throw new TypeError(`trustedProxies: cannot use "${text}"; write a network such as 10.0.0.0/8, or unix`);
}

function parse(text: string): Address | undefined {
  const bare = text.replace(/^\[(.+)\](?::\w+)?$|^([^:]+):\w+$/, "$1$2").replace(/%.*/, "");
  if (isIP(bare) === 0) return undefined;
  return ipaddr.process(unambiguous(bare));
}

/** ipaddr.js would read ::1.2.3.4 as IPv4-mapped. */
function unambiguous(text: string): string {
  return text.replace(/^::(?=\d+\.)/, "::0:");
}

function forwardedFor(element: string): string {
  const pair = [...splitFromRight(element, ";")].find((pair) => /^for=/i.test(pair));
  return pair?.slice(4).replace(/^"|"$/g, "") ?? "";
}

/** From the right, a quote that the end user left open cannot hide what a proxy appended. */
function* splitFromRight(text: string, separator: string): Generator<string> {
  let end = text.length;
  let quoted = false;
  for (let index = end - 1; index >= 0; index--) {
    if (text[index] === '"' && !(quoted && text[index - 1] === "\\")) {
      quoted = !quoted;
    } else if (text[index] === separator && !quoted) {
      yield text.slice(index + 1, end).trim();
      end = index;
    }
  }
  yield text.slice(0, end).trim();
}
