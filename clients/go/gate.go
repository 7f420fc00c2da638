// What all middleware shares: a request's attributes, and settling its reservation.

package leasehold

import (
	"context"
	"errors"
	"maps"
	"net/http"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"time"
)

// Options configure middleware. The zero value is valid.
type Options struct {
	// Attributes adds to the default attributes, or replaces some.
	Attributes func(*http.Request) Attributes
	Cost       func(*http.Request) int
	// Limits returns the customer's own limits.
	Limits func(*http.Request) Limits
	// Skip selects requests that pass without a check, even during an outage.
	Skip func(*http.Request) bool
	// CountIf has, by rule name or "*" for the other rules, the response statuses that count. The rest are free.
	CountIf map[string]func(status int) bool
	// MaxWait is how long a denied request is held and retried.
	MaxWait time.Duration
	// TrustedProxies are networks, addresses or "unix".
	TrustedProxies []string
	// ForwardedHeader defaults to X-Forwarded-For.
	ForwardedHeader string
	// IPv6Prefix defaults to 64.
	IPv6Prefix int
	// Mux supplies the route when other middleware is between Handler and the ServeMux.
	Mux *http.ServeMux
}

// Gate is the part of middleware that does not depend on a framework. Most programs use Client.Handler instead.
type Gate struct {
	client    *Client
	options   Options
	addresses *addressResolver
}

// Admission is a Gate's decision. If Leasehold rejected the check, Status is 400 or 500.
type Admission struct {
	Decision
	hold      *Hold // nil once it is settled
	responded bool
}

// Gate panics on invalid options, as ServeMux.Handle does on an invalid pattern.
func (c *Client) Gate(options Options) *Gate {
	addresses, err := newAddressResolver(options)
	if err != nil {
		panic(err)
	}
	return &Gate{c, options, addresses}
}

// Admit checks a request. Defer Finish, or its slots are renewed for ever.
func (g *Gate) Admit(r *http.Request) *Admission {
	return g.admit(r, g.client.reserveOnce)
}

func (g *Gate) admit(r *http.Request, once func(context.Context, call) (Decision, error)) *Admission {
	if g.options.Skip != nil && g.options.Skip(r) {
		return &Admission{Decision: Decision{Allowed: true, Status: http.StatusOK}}
	}
	attributes, cost := g.attributes(r), 1
	if g.options.Cost != nil {
		cost = g.options.Cost(r)
	}
	options := []CallOption{Cost(cost), MaxWait(g.options.MaxWait)}
	if g.options.Limits != nil {
		options = append(options, WithLimits(g.options.Limits(r)))
	}
	request := g.client.newCall(attributes, options)
	// Without a request id and a full reservation, a sidecar can answer from its leases.
	request.SlotsOnly = len(g.options.CountIf) == 0 || cost == 0
	// Close also waits for a reservation that has no hold yet.
	g.client.unsettled.Add(1)
	defer g.client.unsettled.Add(-1)
	decision, err := g.client.decide(r.Context(), once, request)
	var rejected *RejectedError
	if errors.As(err, &rejected) {
		g.client.warn("request refused", err)
		decision.Status = http.StatusInternalServerError
		if rejected.Status == http.StatusBadRequest || rejected.Status == http.StatusRequestEntityTooLarge {
			decision.Status = http.StatusBadRequest
		}
	} else if err != nil {
		decision.Status = http.StatusServiceUnavailable
	}
	admission := &Admission{Decision: decision}
	if decision.Allowed && decision.Reservation != "" {
		admission.hold = g.client.keep(decision, nil)
	}
	return admission
}

// Respond applies CountIf to the first status. A request without a slot is settled now, before the end user can send
// another. One whose context has ended stays charged, because an end user can cause any handler to fail by disconnecting.
func (g *Gate) Respond(ctx context.Context, a *Admission, status int) {
	if a.hold == nil || a.responded || ctx.Err() != nil {
		return
	}
	a.responded = true
	costs := map[string]int{}
	for _, m := range a.Matched {
		counts := g.options.CountIf[m.Rule]
		if counts == nil {
			counts = g.options.CountIf["*"]
		}
		if counts != nil && !counts(status) {
			costs[m.Rule] = 0
		}
	}
	a.hold.SettleWith(Costs(costs))
	if !slices.ContainsFunc(a.Matched, func(m MatchedRule) bool { return m.Algorithm == "concurrency" }) {
		g.Finish(a)
	}
}

// Finish settles the request and releases its slots. Only the first call has an effect.
func (g *Gate) Finish(a *Admission) {
	if a.hold == nil {
		return
	}
	if err := g.client.release(a.hold); err != nil {
		g.client.warn("settling failed", err)
	}
	a.hold = nil
}

var (
	// Without the port, even a malformed one. ServeMux also drops the brackets around a name.
	host      = regexp.MustCompile(`^(?:\[([^:\]]*)\]|(\[[^\]]*\]?|[^:]*))(?s:.*)`)
	wildcards = strings.NewReplacer("{$}", "", "...}", "}")
	// PathEscape escapes these, and the other languages' packages do not.
	delimiters = strings.NewReplacer("%21", "!", "%27", "'", "%28", "(", "%29", ")", "%2A", "*", "%2C", ",", "%3B", ";")
)

func (g *Gate) attributes(r *http.Request) Attributes {
	attributes := Attributes{
		"method":  strings.ToUpper(r.Method),
		"path":    canonicalPath(r.URL),
		"route":   route(g.options.Mux, r),
		"host":    strings.ToLower(strings.TrimSuffix(host.ReplaceAllString(asText(r.Host), "$1$2"), ".")),
		"ip":      g.addresses.resolve(r),
		"api_key": r.Header.Get("X-Api-Key"),
	}
	// ServeMux answers HEAD with the GET handler.
	if attributes["method"] == http.MethodHead {
		attributes["method"] = http.MethodGet
	}
	if g.options.Attributes != nil {
		maps.Copy(attributes, g.options.Attributes(r))
	}
	return attributes
}

// canonicalPath escapes each segment in one way, because ServeMux matches segments after decoding them.
func canonicalPath(u *url.URL) string {
	segments := strings.Split(u.EscapedPath(), "/")
	for index, segment := range segments {
		if decoded, err := url.PathUnescape(segment); err == nil {
			segments[index] = delimiters.Replace(url.PathEscape(decoded))
		}
	}
	// StripPrefix can leave a path without its first slash.
	return "/" + strings.TrimPrefix(strings.Join(segments, "/"), "/")
}

// route is the pattern that will serve the request, without its method and host.
func route(mux *http.ServeMux, r *http.Request) string {
	pattern := r.Pattern
	for mux != nil {
		var handler http.Handler
		handler, pattern = mux.Handler(r)
		mux, _ = handler.(*http.ServeMux)
	}
	if start := strings.IndexByte(pattern, '/'); start >= 0 {
		return wildcards.Replace(pattern[start:])
	}
	return ""
}
