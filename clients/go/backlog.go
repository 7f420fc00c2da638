// Retries settlements in the background, one at a time, so that a recovering server gets no burst.

package leasehold

import (
	"context"
	"errors"
	"maps"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// Outlasts a failover. After it, the estimate stays charged and the slot expires.
	retryFor = 30 * time.Second
	// Bounds memory in an outage. Further settlements are dropped.
	pendingMax = 10_000
	backoffMin = 100 * time.Millisecond
	backoffMax = 2 * time.Second
)

type settlement struct {
	request call
	until   time.Time
}

type backlog struct {
	client  *Client
	mu      sync.Mutex
	pending []settlement
	stop    context.CancelFunc // nil while no worker runs
	failing atomic.Bool        // the worker's last attempt met an outage
}

func (b *backlog) add(reservation string, options ...CallOption) {
	request := call{Reservation: reservation}.with(options)
	request.Costs = maps.Clone(request.Costs)
	b.push(context.Background(), settlement{request, time.Now().Add(retryFor)})
}

// push does nothing once ctx has ended, so that a stopped worker puts nothing back.
func (b *backlog) push(ctx context.Context, s settlement) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if ctx.Err() != nil {
		return
	}
	if len(b.pending) >= pendingMax {
		b.client.warn("settlement dropped", "too many are pending")
		return
	}
	b.pending = append(b.pending, s)
	if b.stop == nil {
		ctx, b.stop = context.WithCancel(ctx)
		b.failing.Store(false)
		go b.drain(ctx)
	}
}

// isAdvancing reports whether settlements are pending, and the last attempt met no outage.
func (b *backlog) isAdvancing() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.stop != nil && !b.failing.Load()
}

func (b *backlog) clear() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.clearLocked()
}

func (b *backlog) clearLocked() {
	if b.stop != nil {
		b.stop()
	}
	b.pending, b.stop = nil, nil
}

func (b *backlog) drain(ctx context.Context) {
	var backoff time.Duration
	for sleep(ctx, (backoff+rand.N(backoff+1))/2) == nil {
		s, ok := b.next(ctx)
		if !ok {
			return
		}
		_, err := b.client.send(ctx, "settle", s.request)
		b.failing.Store(errors.Is(err, ErrUnavailable))
		if err == nil || ctx.Err() != nil {
			backoff = 0
			continue
		}
		b.client.warn("settling failed", err)
		if errors.Is(err, ErrUnavailable) {
			// To the back, because only its shard may be down.
			b.push(ctx, s)
			backoff = min(max(backoff*2, backoffMin), backoffMax)
		} else if s.request.Cost != nil || s.request.Costs != nil {
			// An invalid cost must not keep the slot.
			b.push(ctx, settlement{call{Reservation: s.request.Reservation}, s.until})
		}
	}
}

func (b *backlog) next(ctx context.Context) (s settlement, ok bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if ctx.Err() != nil {
		return s, false
	}
	for len(b.pending) > 0 {
		s, b.pending = b.pending[0], b.pending[1:]
		if time.Now().Before(s.until) {
			return s, true
		}
		b.client.warn("settlement dropped", "no server accepted it in time")
	}
	b.clearLocked()
	return s, false
}
