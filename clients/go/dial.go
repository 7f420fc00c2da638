// Connecting to a host name with several IP addresses. net.Dialer gives each of one family at least 2 s, so one that
// drops packets would take a call's whole timeout.

package leasehold

import (
	"cmp"
	"context"
	"net"
	"slices"
	"sync/atomic"
	"time"
)

const (
	// The next IP address is dialed after this long, or sooner if the timeout is short. Earlier dials continue.
	staggerMax = 250 * time.Millisecond
	// An IP address that connected in place of the first is tried first for this long. Then DNS spreads the load again.
	preferFor = time.Minute
)

type preference struct {
	ip    string
	until time.Time
}

type hostDialer struct {
	net.Dialer
	preferred atomic.Pointer[preference]
}

func (d *hostDialer) dial(ctx context.Context, network, address string) (net.Conn, error) {
	host, port, err := net.SplitHostPort(address)
	if err != nil || host == "" {
		return d.DialContext(ctx, network, address)
	}
	ctx, cancel := context.WithTimeout(ctx, d.Timeout)
	defer cancel()
	ips, err := net.DefaultResolver.LookupHost(ctx, host)
	if err != nil {
		return nil, err
	}
	if p := d.preferred.Load(); p != nil && time.Now().Before(p.until) {
		if index := slices.Index(ips, p.ip); index > 0 {
			ips[0], ips[index] = ips[index], ips[0]
		}
	}
	conn, ip, err := d.race(ctx, network, ips, port)
	if err == nil && ip != ips[0] {
		d.preferred.Store(&preference{ip, time.Now().Add(preferFor)})
	}
	return conn, err
}

// race returns the first connection and its IP address. The other dials end with ctx.
func (d *hostDialer) race(ctx context.Context, network string, ips []string, port string) (net.Conn, string, error) {
	type result struct {
		conn net.Conn
		ip   string
		err  error
	}
	results := make(chan result)
	var failure error
	for started, failed := 0, 0; failed < len(ips); {
		var stagger <-chan time.Time
		if started < len(ips) {
			go func(ip string) {
				conn, err := d.DialContext(ctx, network, net.JoinHostPort(ip, port))
				select {
				case results <- result{conn, ip, err}:
				case <-ctx.Done():
					if err == nil {
						conn.Close()
					}
				}
			}(ips[started])
			started++
			// All start within a quarter of the timeout, because the address may have only half of it.
			stagger = time.After(min(staggerMax, d.Timeout/time.Duration(4*len(ips))))
		}
		select {
		case r := <-results:
			if r.err == nil {
				return r.conn, r.ip, nil
			}
			failure, failed = cmp.Or(failure, r.err), failed+1
		case <-stagger:
		case <-ctx.Done():
			return nil, "", ctx.Err()
		}
	}
	return nil, "", cmp.Or[error](failure, &net.AddrError{Err: "no IP address"})
}
