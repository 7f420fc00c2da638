// Orders the addresses, and finds out without charging anything whether one that failed or was not ready can take
// calls again.

package leasehold

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"slices"
	"time"
)

const (
	// An address that failed, or whose server is not ready, is probed at most once in this time.
	probeInterval  = 5 * time.Second
	notReadyHeader = "leasehold-not-ready"
)

// health is what the client knows about an address. Client.mu guards it.
type health struct {
	// Zero if the address has answered since it failed.
	failedAt time.Time
	// The call that found the server not ready. Only a probe clears it, because other calls may need no node.
	notReadyFor []byte
	probeAt     time.Time
	stopProbe   context.CancelFunc // nil while no probe runs
}

func (h *health) isWorking() bool { return h.failedAt.IsZero() && h.notReadyFor == nil }

func (c *Client) preferred() []*endpoint {
	c.mu.Lock()
	defer c.mu.Unlock()
	notReady := func(e *endpoint) int { return min(len(e.notReadyFor), 1) }
	return slices.SortedStableFunc(slices.Values(c.endpoints), func(a, b *endpoint) int {
		return cmp.Or(a.failedAt.Compare(b.failedAt), notReady(a)-notReady(b))
	})
}

func (c *Client) markAnswered(e *endpoint) { c.mark(e, func() { e.failedAt = time.Time{} }) }

func (c *Client) markFailed(e *endpoint) { c.mark(e, func() { e.failedAt = time.Now() }) }

func (c *Client) markNotReady(e *endpoint, body []byte) { c.mark(e, func() { e.notReadyFor = body }) }

func (c *Client) mark(e *endpoint, change func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	wasWorking := e.isWorking()
	change()
	if wasWorking && !e.isWorking() {
		e.probeAt = time.Now().Add(probeInterval)
	}
}

func (c *Client) startProbes(operation string, body []byte) {
	// A single address gets every call anyway, and a reservation's id has no attributes to peek at.
	if len(c.endpoints) == 1 || operation == "settle" || operation == "renew" {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, e := range c.endpoints {
		if e.isWorking() || time.Now().Before(e.probeAt) || e.stopProbe != nil {
			continue
		}
		about := e.notReadyFor
		if about == nil {
			about = body
		}
		ctx, stop := context.WithCancel(context.Background())
		e.probeAt, e.stopProbe = time.Now().Add(probeInterval), stop
		c.finishBeforeClose(func() {
			defer c.mark(e, func() { e.stopProbe = nil })
			defer stop()
			c.probe(ctx, e, about)
		})
	}
}

func (c *Client) stopProbes() {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, e := range c.endpoints {
		if e.stopProbe != nil {
			e.stopProbe()
		}
	}
}

func (c *Client) probe(ctx context.Context, e *endpoint, body []byte) {
	// Not /readyz: a disconnected sidecar passes that, and a drained node fails it although it decides.
	var sent call
	if json.Unmarshal(body, &sent) != nil {
		return
	}
	peek, err := call{Domain: sent.Domain, Attributes: sent.Attributes, Limits: sent.Limits}.encode()
	if err != nil {
		return
	}
	r, err := e.post(ctx, "peek", peek, c.config.Timeout)
	// A rejection is an answer too.
	if err != nil && !errors.As(err, new(*RejectedError)) {
		return
	}
	c.mark(e, func() {
		e.failedAt, e.notReadyFor = time.Time{}, nil
		if err == nil && r.header.Get(notReadyHeader) != "" {
			e.notReadyFor = body
		}
	})
}
