// Reservations, and keeping one open while work runs.

package leasehold

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"time"
)

// A reservation outlives one failed renewal.
const renewalsPerTTL = 3

// ErrReservationLost is the context.Cause in Client.Hold after the reservation has expired. Another caller may have its slot.
var ErrReservationLost = errors.New("reservation lost")

// DeniedError means that Client.Hold did not run its function. Decision says why, and when to retry.
type DeniedError struct{ Decision Decision }

func (e *DeniedError) Error() string {
	return fmt.Sprintf("reservation denied (%d)", e.Decision.Status)
}

// Hold is a reservation whose slots are renewed while a function runs. It is settled when that ends.
type Hold struct {
	Decision     Decision
	settlement   []CallOption
	stopRenewing context.CancelFunc
}

// SettleWith sets the true Cost or Costs. Otherwise the estimate stands.
func (h *Hold) SettleWith(options ...CallOption) { h.settlement = options }

// Costs gives Settle the true cost for single rules.
func Costs(byRule map[string]int) CallOption { return func(c *call) { c.Costs = byRule } }

// Reserve is like Check, but the cost is an estimate, and concurrency rules give a slot. Settle Decision.Reservation.
// If ctx ends first, the reservation is cancelled, unless it has your RequestID: then it stays for your retry.
func (c *Client) Reserve(ctx context.Context, attributes Attributes, options ...CallOption) (Decision, error) {
	return c.decide(ctx, c.reserveOnce, c.newCall(attributes, options).idempotent())
}

// Settle charges the true Cost or Costs, and releases slots. It returns false if the reservation is not open.
func (c *Client) Settle(ctx context.Context, reservation string, options ...CallOption) (bool, error) {
	if reservation == "" {
		return false, nil
	}
	r, err := c.send(ctx, "settle", call{Reservation: reservation}.with(options))
	return err == nil && r.Settled, err
}

// Renew restarts the time until the reservation's slots expire. It returns false if one is lost.
func (c *Client) Renew(ctx context.Context, reservation string) (bool, error) {
	if reservation == "" {
		return false, nil
	}
	r, err := c.send(ctx, "renew", call{Reservation: reservation})
	return err == nil && r.Renewed, err
}

// Hold reserves, renews slots while work runs, and settles however it ends. It returns a *DeniedError if not allowed.
// The context of work is cancelled if the reservation is lost.
func (c *Client) Hold(ctx context.Context, attributes Attributes, work func(context.Context, *Hold) error, options ...CallOption) (err error) {
	// Close also waits for a reservation that has no hold yet.
	c.unsettled.Add(1)
	defer c.unsettled.Add(-1)
	decision, err := c.Reserve(ctx, attributes, options...)
	if err != nil {
		return err
	}
	if !decision.Allowed {
		return &DeniedError{decision}
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	hold := c.keep(decision, cancel)
	defer func() {
		if rejected := c.release(hold); rejected != nil {
			err = errors.Join(err, rejected)
		}
	}()
	return work(ctx, hold)
}

func (c *Client) reserveOnce(ctx context.Context, request call) (Decision, error) {
	if err := ctx.Err(); err != nil {
		return Decision{}, err
	}
	if request.hasCallerID() {
		r, err := c.send(ctx, "reserve", request)
		return c.conclude(ctx, request, r, err)
	}
	// Only the response has the id that releases a slot, so it is read even after ctx has ended.
	type result struct {
		reply *reply
		err   error
	}
	results := make(chan result)
	c.finishBeforeClose(func() {
		r, err := c.send(context.WithoutCancel(ctx), "reserve", request)
		select {
		case results <- result{r, err}:
		case <-ctx.Done():
			if err == nil {
				c.cancel(r.Reservation)
			}
		}
	})
	select {
	case r := <-results:
		return c.conclude(ctx, request, r.reply, r.err)
	case <-ctx.Done():
		return Decision{}, ctx.Err()
	}
}

// keep renews the decision's slots, if it has any, until release or forget. onLost may be nil.
func (c *Client) keep(decision Decision, onLost func(error)) *Hold {
	ctx, stop := context.WithCancel(context.Background())
	if decision.Reservation != "" && decision.ExpiresIn > 0 {
		go c.renewUntilDone(ctx, decision, onLost)
	}
	if decision.Reservation != "" {
		c.unsettled.Add(1)
	}
	return &Hold{Decision: decision, stopRenewing: stop}
}

// forget ends a hold without settling it.
func (c *Client) forget(h *Hold) {
	h.stopRenewing()
	if h.Decision.Reservation != "" {
		c.unsettled.Add(-1)
	}
}

func (c *Client) renewUntilDone(ctx context.Context, decision Decision, onLost func(error)) {
	isEnforced := slices.ContainsFunc(decision.Matched, func(m MatchedRule) bool { return m.Algorithm == "concurrency" && !m.Shadow })
	lose := func() {
		// What a failure mode allowed may never have had a slot.
		if ctx.Err() == nil && isEnforced && !decision.Degraded {
			c.warn("reservation lost", "its renewal was refused, or failed for the rule's reservation_ttl")
			if onLost != nil {
				onLost(ErrReservationLost)
			}
		}
	}
	ttl := decision.ExpiresIn
	expiresAt := time.Now().Add(ttl)
	expiry := time.AfterFunc(ttl, func() {
		if c.config.OnUnavailable == Deny {
			lose()
		}
	})
	defer expiry.Stop()
	for sleep(ctx, ttl/renewalsPerTTL) == nil {
		started := time.Now()
		// An address that hangs must leave time for the next before the reservation expires.
		timeout := min(c.config.Timeout, max(expiresAt.Sub(started), ttl/renewalsPerTTL))
		r, err := c.sendWithin(ctx, "renew", call{Reservation: decision.Reservation}, timeout)
		switch {
		case ctx.Err() != nil:
			return
		case err != nil:
			c.warn("renewal failed", err)
			if rejected := new(RejectedError); errors.As(err, &rejected) && rejected.Status == http.StatusBadRequest {
				lose()
			}
		case r.Renewed:
			expiresAt = started.Add(ttl)
			expiry.Reset(time.Until(expiresAt))
		default:
			lose()
		}
	}
}

// release returns an error only for an invalid cost, because the work is done.
func (c *Client) release(h *Hold) error {
	defer c.forget(h)
	h.stopRenewing()
	wasClosed, err := c.settleOrRetry(h.Decision.Reservation, h.settlement...)
	if settlement := (call{}).with(h.settlement); wasClosed && (settlement.Cost != nil || len(settlement.Costs) > 0) && !h.Decision.Degraded {
		c.warn("reservation not open", "the true cost is lost if the work outlasted reservation_ttl")
	}
	if err == nil {
		return nil
	}
	// An invalid cost must not keep the slot.
	if _, again := c.settleOrRetry(h.Decision.Reservation); again != nil {
		c.warn("settling failed", again)
		return nil
	}
	return err
}

// cancel returns a reservation whose caller has gone.
func (c *Client) cancel(reservation string) {
	if _, err := c.settleOrRetry(reservation, Cost(0)); err != nil {
		c.warn("settling failed", err)
	}
}

func (c *Client) settleOrRetry(reservation string, options ...CallOption) (wasClosed bool, err error) {
	settled, err := c.Settle(context.Background(), reservation, options...)
	if !errors.Is(err, ErrUnavailable) {
		return err == nil && !settled, err
	}
	c.warn("settling failed", err)
	c.backlog.add(reservation, options...)
	return false, nil
}
