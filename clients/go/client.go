// Package leasehold is a client and net/http middleware for the Leasehold rate limiter.
package leasehold

import (
	"cmp"
	"context"
	cryptorand "crypto/rand"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// Each kind of warning is logged at most once in this time.
	warningInterval = 10 * time.Second
	// Spreads the retries of callers that wait for the same token.
	jitter = 20 * time.Millisecond
	// The pause between attempts to get a slot doubles within these bounds. Jitter shortens it by up to half.
	slotBackoffMin = 25 * time.Millisecond
	slotBackoffMax = 250 * time.Millisecond
	// The last attempt to get a slot precedes a context's deadline by this, and by twice the time of the one before.
	deadlineMargin = 100 * time.Millisecond
	// How often Close looks whether everything is settled.
	closePoll = 5 * time.Millisecond
)

// FailureMode decides a check that no address answers.
type FailureMode string

const (
	Allow FailureMode = "allow" // fail open
	Deny  FailureMode = "deny"  // fail closed
)

// Config configures a Client. The first three fields are required.
type Config struct {
	// Addresses are in order of preference.
	Addresses     []string
	Domain        string
	OnUnavailable FailureMode
	// Timeout is for one call, over all addresses. The default is one second.
	Timeout time.Duration
	APIKey  string
	TLS     *tls.Config
	// Logger defaults to slog.Default().
	Logger *slog.Logger
}

// Client is safe for concurrent use. Share one in a process.
type Client struct {
	config    Config
	endpoints []*endpoint
	backlog   backlog
	unsettled atomic.Int64 // the holds, calls and goroutines that Close waits for
	admitted  admittedIDs
	mu        sync.Mutex
	warnedAt  map[string]time.Time
}

// New validates the configuration. The client connects on first use.
func New(config Config) (*Client, error) {
	config.Timeout = cmp.Or(config.Timeout, time.Second)
	config.APIKey = strings.TrimSpace(config.APIKey)
	switch {
	case len(config.Addresses) == 0:
		return nil, errors.New("leasehold: Addresses: name at least one, such as http://127.0.0.1:7600")
	case config.Domain == "":
		return nil, errors.New("leasehold: Domain: name the domain of your rules")
	case config.OnUnavailable != Allow && config.OnUnavailable != Deny:
		return nil, errors.New("leasehold: OnUnavailable: choose Allow (fail open) or Deny (fail closed)")
	case config.Timeout < time.Millisecond:
		return nil, errors.New("leasehold: Timeout: use at least time.Millisecond")
	case strings.ContainsFunc(config.APIKey, func(r rune) bool { return r < ' ' || r > '~' }):
		return nil, errors.New("leasehold: APIKey: use the one line that `leasehold certs key` prints")
	}
	client := &Client{config: config, warnedAt: map[string]time.Time{}}
	client.backlog.client = client
	for _, address := range config.Addresses {
		e, err := newEndpoint(strings.TrimSpace(address), config)
		if err != nil {
			return nil, err
		}
		client.endpoints = append(client.endpoints, e)
	}
	return client, nil
}

// CallOption changes one call.
type CallOption func(*call)

// Cost sets the tokens of a check, reservation, report or refund, by default 1. For Settle, it is the true cost.
func Cost(tokens int) CallOption { return func(c *call) { c.Cost = &tokens } }

// RequestID makes retries of a check, reservation, report or refund idempotent.
func RequestID(id string) CallOption { return func(c *call) { c.RequestID = asText(id) } }

// Rule restricts a report, refund or reset to one rule.
func Rule(name string) CallOption { return func(c *call) { c.Rule = name } }

// MaxWait makes a check or reservation retry a denial for up to this long.
func MaxWait(d time.Duration) CallOption { return func(c *call) { c.maxWait = d } }

func (c call) with(options []CallOption) call {
	for _, option := range options {
		option(&c)
	}
	return c
}

func (c *Client) newCall(attributes Attributes, options []CallOption) call {
	return call{}.about(c.config.Domain, attributes).with(options)
}

// idempotent adds a request id, which keeps a failover from applying the call twice.
func (c call) idempotent() call {
	if c.RequestID == "" {
		c.RequestID, c.generatedID = cryptorand.Text(), true
	}
	return c
}

// Check charges a request, and always waits for a shaper's turn. A denial or an outage is a Decision.
// An error is a *RejectedError or the context's.
func (c *Client) Check(ctx context.Context, attributes Attributes, options ...CallOption) (Decision, error) {
	return c.decide(ctx, c.checkOnce, c.newCall(attributes, options))
}

// decide repeats a denied check or reservation for up to its MaxWait.
func (c *Client) decide(ctx context.Context, once func(context.Context, call) (Decision, error), request call) (Decision, error) {
	id := request.RequestID
	waitUntil := time.Now().Add(request.maxWait)
	deadline, hasDeadline := ctx.Deadline()
	if hasDeadline && deadline.Before(waitUntil) {
		waitUntil = deadline
	}
	attempt, backoff := 0, slotBackoffMin
	var unresolved Decision
	for {
		request.RequestID = attemptID(id, attempt)
		started := time.Now()
		decision, err := once(ctx, request)
		if err != nil {
			return Decision{}, err
		}
		if decision.Degraded && decision.Reservation == "" {
			decision.Reservation, decision.ExpiresIn = unresolved.Reservation, unresolved.ExpiresIn
		}
		idIsSpent := needsNewID(decision)
		if !request.hasCallerID() && !decision.Allowed && decision.Reservation != "" {
			// What a failure mode refused may still have been charged.
			c.backlog.add(decision.Reservation, Cost(0))
			decision.Reservation, decision.ExpiresIn, idIsSpent = "", 0, true
		}
		remaining := time.Until(waitUntil)
		polls := lacksOnlySlots(decision)
		if polls && hasDeadline {
			// An attempt that the deadline cuts off would turn the denial into an error.
			remaining = min(remaining, time.Until(deadline)-deadlineMargin-2*time.Since(started))
		}
		var pause time.Duration
		switch {
		case polls && remaining > 0:
			pause = time.Duration(float64(backoff) * (1 - jitterOf(request.RequestID)/2))
			backoff = min(2*backoff, slotBackoffMax)
		case decision.RetryAfter > 0 && decision.RetryAfter <= remaining:
			pause = decision.RetryAfter + rand.N(jitter)
		default:
			if request.hasCallerID() {
				decision.RequestID = request.RequestID
				c.admitted.record(id, decision)
			}
			return decision, nil
		}
		if err := sleep(ctx, min(pause, remaining)); err != nil {
			return Decision{}, err
		}
		unresolved = decision
		if idIsSpent {
			attempt, unresolved = attempt+1, Decision{}
		}
	}
}

// Peek tests whether one more request would pass. It charges nothing.
func (c *Client) Peek(ctx context.Context, attributes Attributes, options ...CallOption) (Decision, error) {
	return c.Check(ctx, attributes, append(slices.Clip(options), Cost(0))...)
}

// Report records usage, even beyond the limit. Pass a context that the end user cannot cancel.
func (c *Client) Report(ctx context.Context, attributes Attributes, options ...CallOption) error {
	return c.record(ctx, "report", attributes, options)
}

// Refund returns tokens.
func (c *Client) Refund(ctx context.Context, attributes Attributes, options ...CallOption) error {
	return c.record(ctx, "refund", attributes, options)
}

// Reset resets the matching counters.
func (c *Client) Reset(ctx context.Context, attributes Attributes, options ...CallOption) error {
	_, err := c.send(ctx, "reset", c.newCall(attributes, options))
	return err
}

// Close waits up to Config.Timeout for holds to be settled, then stops retrying and closes the idle connections.
func (c *Client) Close() {
	// Open holds count too, because http.Server.Close does not wait for its handlers.
	for started := time.Now(); c.unsettled.Load() > 0 || c.backlog.isAdvancing(); time.Sleep(closePoll) {
		c.stopProbes()
		if time.Since(started) >= c.config.Timeout {
			break
		}
	}
	c.backlog.clear()
	for _, e := range c.endpoints {
		e.transport.CloseIdleConnections()
	}
}

// finishBeforeClose runs work in a goroutine that Close waits for.
func (c *Client) finishBeforeClose(work func()) {
	c.unsettled.Add(1)
	go func() {
		defer c.unsettled.Add(-1)
		work()
	}()
}

func (c *Client) checkOnce(ctx context.Context, request call) (Decision, error) {
	r, err := c.send(ctx, "check", request)
	return c.conclude(ctx, request, r, err)
}

// conclude applies the failure mode, or waits for a shaper's turn.
func (c *Client) conclude(ctx context.Context, request call, r *reply, err error) (Decision, error) {
	if errors.Is(err, ErrUnavailable) {
		c.warn("unavailable, so checks "+string(c.config.OnUnavailable), err)
		return fallback(c.config.OnUnavailable), nil
	}
	if err != nil {
		return Decision{}, err
	}
	decision := r.decision()
	if decision.Allowed && r.WaitMs > 0 && (request.Cost == nil || *request.Cost > 0) {
		hold := c.keep(decision, nil)
		defer c.forget(hold)
		if err := sleep(ctx, r.WaitMs.duration()); err != nil {
			if !request.hasCallerID() {
				c.finishBeforeClose(func() { c.cancel(decision.Reservation) })
			}
			return Decision{}, err
		}
	}
	return decision, nil
}

func (c *Client) record(ctx context.Context, operation string, attributes Attributes, options []CallOption) error {
	request := c.newCall(attributes, options).idempotent()
	if operation == "refund" {
		request.RequestID = c.admitted.resolve(request.RequestID)
	}
	// Nothing is sent, so there is nothing to confirm.
	if err := ctx.Err(); err != nil {
		return err
	}
	r, err := c.send(ctx, operation, request)
	// The caller decides on a retry: this server keeps trying the owner, and another region may not know the id.
	if err == nil && slices.ContainsFunc(r.decision().Matched, func(m MatchedRule) bool { return m.Source == "fallback" && !m.Shadow }) {
		err = fmt.Errorf("%w: the owner has not recorded the %s", ErrUnavailable, operation)
	}
	if errors.Is(err, ErrUnavailable) || (err != nil && errors.Is(err, ctx.Err())) {
		return &UnconfirmedError{request.RequestID, err}
	}
	return err
}

// send gives the server Config.Timeout and not the context's deadline. A gRPC caller chooses that, and could force a
// rule to fail open with a short one.
func (c *Client) send(ctx context.Context, operation string, request call) (*reply, error) {
	return c.sendWithin(ctx, operation, request, c.config.Timeout)
}

func (c *Client) sendWithin(ctx context.Context, operation string, request call, remaining time.Duration) (*reply, error) {
	body, err := request.encode()
	if err != nil {
		return nil, err
	}
	// A context that has already ended says nothing about an address.
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	endpoints := c.preferred()
	c.startProbes(operation, body)
	var failures []string
	for index, e := range endpoints {
		started, timeout := time.Now(), remaining
		if index < len(c.endpoints)-1 {
			// An address that hangs must leave time for the next.
			timeout /= 2
		}
		r, err := e.post(ctx, operation, body, timeout)
		switch {
		case err == nil:
			c.markAnswered(e)
			if r.header.Get(notReadyHeader) != "" {
				c.markNotReady(e, body)
				c.warn("server not ready", e.address)
			}
			if len(failures) > 0 {
				c.warn("failed over", strings.Join(failures, "; "))
			}
			if r.UnknownDomain {
				c.warn("nothing is limited", fmt.Sprintf("the domain %s has no rules", c.config.Domain))
			}
			return r, nil
		case errors.As(err, new(*RejectedError)):
			c.markAnswered(e)
			return nil, err
		case ctx.Err() != nil:
			// Callers whose deadlines are all shorter than Timeout must still get away from an address that hangs.
			if errors.Is(ctx.Err(), context.DeadlineExceeded) {
				c.markFailed(e)
			}
			return nil, ctx.Err()
		}
		c.markFailed(e)
		remaining -= min(timeout, time.Since(started))
		failures = append(failures, fmt.Sprintf("%s: %v", e.address, err))
	}
	return nil, fmt.Errorf("%w: %s", ErrUnavailable, strings.Join(failures, "; "))
}

func (c *Client) warn(kind string, detail any) {
	c.mu.Lock()
	due := time.Since(c.warnedAt[kind]) >= warningInterval
	if due {
		c.warnedAt[kind] = time.Now()
	}
	c.mu.Unlock()
	if due {
		cmp.Or(c.config.Logger, slog.Default()).Warn("leasehold: "+kind, "detail", detail)
	}
}

func sleep(ctx context.Context, d time.Duration) error {
	select {
	case <-time.After(d):
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}
