// The commands for reservations, overrides and usage.

package main

import (
	"context"
	"strconv"
	"time"

	leasehold "leasehold.example/leasehold.git/clients/go"
)

func runQuotas(ctx context.Context, c command, options []leasehold.CallOption) any {
	rows := []map[string]any{}
	switch c.Do {
	case "reserve":
		if c.Block == "" {
			return describe(must(client.Reserve(ctx, c.Attributes, options...)))
		}
		ctx, cancel := context.WithCancel(ctx)
		go func() {
			whileExists(ctx, c.Block, func() {})
			cancel()
		}()
		_, _ = client.Reserve(ctx, c.Attributes, options...)
	case "settle":
		return must(client.Settle(ctx, c.Reservation, append(options, leasehold.Costs(c.Costs))...))
	case "renew":
		return must(client.Renew(ctx, c.Reservation))
	case "hold":
		return hold(ctx, c, options)
	case "usage":
		for _, u := range must(client.Usage(ctx, c.Attributes, options...)) {
			rows = append(rows, map[string]any{
				"rule": u.Rule, "limit": u.Limit, "used": u.Used, "remaining": u.Remaining,
				"reset_ms": u.ResetAfter.Milliseconds(), "locked_ms": u.LockedFor.Milliseconds(),
				"crash_charge": u.CrashCharge,
			})
		}
	case "set_override":
		if c.TTLMs != 0 {
			options = append(options, leasehold.TTL(c.TTLMs*time.Millisecond))
		}
		check(client.SetOverride(ctx, c.Rule, c.Attributes, limit(c.Limit, c.Burst), options...))
	case "list_overrides":
		for _, o := range must(client.ListOverrides(ctx)) {
			rows = append(rows, map[string]any{
				"rule": o.Rule, "attributes": o.Attributes, "limit": describeLimit(o.Limit), "burst": o.Limit.Burst,
				"active": o.Active, "expires_ms": max(o.ExpiresAt.UnixMilli(), 0),
			})
		}
	case "remove_override":
		check(client.RemoveOverride(ctx, c.Rule, c.Attributes))
	}
	return rows
}

func hold(ctx context.Context, c command, options []leasehold.CallOption) (lost bool) {
	check(client.Hold(ctx, c.Attributes, func(ctx context.Context, h *leasehold.Hold) error {
		whileExists(ctx, c.Block, func() {})
		lost = context.Cause(ctx) == leasehold.ErrReservationLost
		h.SettleWith(leasehold.Costs(c.Costs))
		if c.TrueCost != nil {
			h.SettleWith(leasehold.Cost(*c.TrueCost))
		}
		if c.Crash {
			panic("crash")
		}
		return nil
	}, options...))
	return lost
}

func limits(c command) leasehold.Limits {
	byRule := leasehold.Limits{}
	for rule, value := range c.Limits {
		byRule[rule] = limit(value, 0)
	}
	return byRule
}

func limit(value any, burst int) leasehold.Limit {
	if fields, ok := value.(map[string]any); ok {
		return limit(fields["limit"], int(fields["burst"].(float64)))
	}
	rate, _ := value.(string)
	slots, _ := value.(float64)
	return leasehold.Limit{Rate: rate, Burst: burst, Slots: int(slots)}
}

func describeLimit(l leasehold.Limit) string {
	if l.Rate == "" {
		return strconv.Itoa(l.Slots)
	}
	return l.Rate
}
