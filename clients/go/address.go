// The end user's address behind trusted proxies, spelled as the server's /v1/authorize spells it.

package leasehold

import (
	"cmp"
	"errors"
	"fmt"
	"iter"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"strings"
)

// Each address of a NAT64 translator stands for an IPv4 client.
var nat64 = netip.MustParsePrefix("64:ff9b::/32")

type addressResolver struct {
	networks   []netip.Prefix
	trustsUnix bool
	header     string
	ipv6Prefix int
}

func newAddressResolver(options Options) (*addressResolver, error) {
	a := &addressResolver{
		header:     http.CanonicalHeaderKey(cmp.Or(options.ForwardedHeader, "X-Forwarded-For")),
		ipv6Prefix: cmp.Or(options.IPv6Prefix, 64),
	}
	if a.ipv6Prefix < 1 || a.ipv6Prefix > 128 {
		return nil, errors.New("leasehold: IPv6Prefix: use 1 to 128")
	}
	for _, entry := range options.TrustedProxies {
		if entry = strings.TrimSpace(entry); entry == "unix" {
			a.trustsUnix = true
		} else if address, err := netip.ParseAddr(entry); err == nil {
			a.networks = append(a.networks, unmap(netip.PrefixFrom(address, address.BitLen())))
		} else if network, err := netip.ParsePrefix(entry); err == nil {
			a.networks = append(a.networks, unmap(network))
		} else if entry != "" {
			return nil, fmt.Errorf("leasehold: TrustedProxies: cannot use %q; write a network such as 10.0.0.0/8, or unix", entry)
		}
	}
	return a, nil
}

func unmap(network netip.Prefix) netip.Prefix {
	if address := network.Masked().Addr(); address.Is4In6() {
		return netip.PrefixFrom(address.Unmap(), network.Bits()-96)
	}
	return network
}

// resolve walks the header from the right, up to the first entry that is not a trusted proxy.
func (a *addressResolver) resolve(r *http.Request) string {
	client := parseAddress(r.RemoteAddr)
	for entry := range splitFromRight(strings.Join(r.Header[a.header], ","), ',') {
		if entry == "" {
			continue
		}
		if a.header == "Forwarded" {
			entry = forwardedFor(entry)
		}
		hop := parseAddress(entry)
		if !a.trusts(client) || !hop.IsValid() {
			break
		}
		client = hop
	}
	switch {
	case !client.IsValid():
		return "unknown"
	case client.Is6() && a.ipv6Prefix < 128 && !nat64.Contains(client):
		return netip.PrefixFrom(client, a.ipv6Prefix).Masked().String()
	default:
		return client.String()
	}
}

func (a *addressResolver) trusts(address netip.Addr) bool {
	if !address.IsValid() {
		return a.trustsUnix
	}
	return slices.ContainsFunc(a.networks, func(network netip.Prefix) bool { return network.Contains(address) })
}

// parseAddress returns the zero Addr for text that is no address.
func parseAddress(text string) netip.Addr {
	if host, _, err := net.SplitHostPort(text); err == nil {
		text = host
	}
	address, _ := netip.ParseAddr(strings.Trim(text, "[]"))
	return address.WithZone("").Unmap()
}

func forwardedFor(element string) string {
	for pair := range splitFromRight(element, ';') {
		if name, value, _ := strings.Cut(pair, "="); strings.EqualFold(name, "for") {
			return strings.Trim(value, `"`)
		}
	}
	return ""
}

// From the right, a quote that the end user left open cannot hide what a proxy appended.
func splitFromRight(text string, separator byte) iter.Seq[string] {
	return func(yield func(string) bool) {
		end, quoted := len(text), false
		for index := end - 1; index >= 0; index-- {
			if text[index] == '"' && !(quoted && strings.HasSuffix(text[:index], `\`)) {
				quoted = !quoted
			} else if text[index] == separator && !quoted {
				if !yield(strings.TrimSpace(text[index+1 : end])) {
					return
				}
				end = index
			}
		}
		yield(strings.TrimSpace(text[:end]))
	}
}
