// A customer's own limits, and usage.

package leasehold

import (
	"context"
	"strconv"
	"time"
)

// Limit is a Rate with an optional Burst or, if Rate is empty, a number of Slots.
type Limit struct {
	// Rate is written as in the rules, such as "10/s". An override can also be "unlimited" or "blocked".
	Rate  string
	Burst int
	Slots int
}

// Limits are by the name of a rule with caller_limit.
type Limits map[string]Limit

// Usage is what a customer has used of one rule.
type Usage struct {
	Rule string
	// Limit is for display, such as "10/s" or "3 in flight".
	Limit                 string
	Used, Remaining       uint64
	ResetAfter, LockedFor time.Duration
	// CrashCharge is the part of Used charged to every key as a precaution after an owner's crash.
	// Some may be real usage.
	CrashCharge uint64
}

// Override is one customer's stored limit.
type Override struct {
	Rule       string
	Attributes Attributes
	Limit      Limit
	// ExpiresAt is zero if it never expires.
	ExpiresAt time.Time
	// Active is false while its rule is missing or no longer fits it.
	Active bool
}

// WithLimits passes the customer's own limits to a check, peek, reservation, report, refund or Usage.
func WithLimits(limits Limits) CallOption {
	encoded := make(map[string]any, len(limits))
	for rule, limit := range limits {
		encoded[rule] = limit.rateOrSlots()
		if limit.Burst != 0 {
			encoded[rule] = map[string]any{"limit": limit.rateOrSlots(), "burst": limit.Burst}
		}
	}
	return func(c *call) { c.Limits = encoded }
}

// TTL makes an override expire.
func TTL(d time.Duration) CallOption {
	ms := d.Milliseconds()
	return func(c *call) { c.TTLMs = &ms }
}

// Usage lists every rule that counts by these attributes.
func (c *Client) Usage(ctx context.Context, attributes Attributes, options ...CallOption) ([]Usage, error) {
	r, err := c.send(ctx, "usage", c.newCall(attributes, options))
	if err != nil {
		return nil, err
	}
	usage := make([]Usage, len(r.Usage))
	for index, u := range r.Usage {
		usage[index] = Usage{u.Rule, u.Limit, u.Used, u.Remaining, u.ResetAfterMs.duration(), u.LockedForMs.duration(), u.CrashCharge}
	}
	return usage, nil
}

// SetOverride stores one customer's limit. It needs an admin listener.
func (c *Client) SetOverride(ctx context.Context, rule string, attributes Attributes, limit Limit, options ...CallOption) error {
	request := c.newCall(attributes, options)
	request.Rule, request.Limit, request.Burst = rule, limit.rateOrSlots(), limit.Burst
	_, err := c.send(ctx, "overrides/set", request)
	return err
}

// ListOverrides lists the domain's stored overrides. It needs an admin listener.
func (c *Client) ListOverrides(ctx context.Context) ([]Override, error) {
	r, err := c.send(ctx, "overrides/list", call{Domain: c.config.Domain})
	if err != nil {
		return nil, err
	}
	overrides := make([]Override, len(r.Overrides))
	for index, o := range r.Overrides {
		overrides[index] = Override{Rule: o.Rule, Attributes: o.Attributes, Limit: o.limit(), Active: o.Active}
		if o.ExpiresAtMs != 0 {
			overrides[index].ExpiresAt = time.UnixMilli(o.ExpiresAtMs)
		}
	}
	return overrides, nil
}

// RemoveOverride returns a *RejectedError with status 404 if there is none. It needs an admin listener.
func (c *Client) RemoveOverride(ctx context.Context, rule string, attributes Attributes) error {
	_, err := c.send(ctx, "overrides/remove", call{Rule: rule}.about(c.config.Domain, attributes))
	return err
}

func (l Limit) rateOrSlots() any {
	if l.Rate == "" {
		return l.Slots
	}
	return l.Rate
}

type usageEntry struct {
	Rule, Limit     string
	Used, Remaining uint64
	ResetAfterMs    milliseconds `json:"reset_after_ms"`
	LockedForMs     milliseconds `json:"locked_for_ms"`
	CrashCharge     uint64       `json:"crash_charge"`
}

type overrideEntry struct {
	Rule, Limit string
	Burst       int
	Attributes  Attributes
	Active      bool
	ExpiresAtMs int64 `json:"expires_at_ms"`
}

func (e overrideEntry) limit() Limit {
	if slots, err := strconv.Atoi(e.Limit); err == nil {
		return Limit{Slots: slots}
	}
	return Limit{Rate: e.Limit, Burst: e.Burst}
}
