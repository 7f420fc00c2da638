// Requests, decisions and errors of the HTTP API.

package leasehold

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"
	"time"
	"unicode/utf8"
)

// The server's bound. It may close the connection on a larger body, which would look like an outage.
const bodyBytesMax = 64 << 10

var forwardedHeaders = []string{"Ratelimit", "X-Ratelimit-", "Retry-After", "X-Leasehold-Degraded"}

// Attributes are what rules match and count by. An attribute with an empty value is absent.
type Attributes map[string]string

// Decision is the answer to a check or a reservation.
type Decision struct {
	Allowed bool
	// Status is 200, 429 (over the limit) or 503 (undecided).
	Status int
	// Degraded means that a failure mode decided, here or on the server.
	Degraded bool
	// RetryAfter is zero if the request is allowed, or can never be.
	RetryAfter time.Duration
	Matched    []MatchedRule
	// Header is for the response to the end user.
	Header http.Header
	// Reservation is the id to settle. It is empty if nothing was reserved. A refusal under your own RequestID can
	// have one too.
	Reservation string
	// ExpiresIn is how long the reservation lasts unless it is renewed.
	ExpiresIn time.Duration
	// RequestID is your RequestID, or the one derived from it after waiting. Another client needs it for a Refund.
	RequestID string
}

// MatchedRule is one rule's part in a decision.
type MatchedRule struct {
	Rule      string
	Algorithm string
	Allowed   bool
	Shadow    bool
	// Source is empty if no counter decided. The fields below are then zero.
	Source    string
	Remaining uint64
	// ResetAfter is the time until the counter equals a fresh one.
	ResetAfter time.Duration
}

// ErrUnavailable means that no address answered, or that the owner did not confirm a report or refund. The call may
// still have been applied.
var ErrUnavailable = errors.New("leasehold is unavailable")

// UnconfirmedError has the id under which to retry a Report or Refund. It wraps ErrUnavailable, or the error of a
// context that ended during the call.
type UnconfirmedError struct {
	RequestID string
	cause     error
}

func (e *UnconfirmedError) Error() string {
	return fmt.Sprintf("%v; it is safe to retry under the request id %s", e.cause, e.RequestID)
}

func (e *UnconfirmedError) Unwrap() error { return e.cause }

// RejectedError means that a call is malformed or not authorised. Retrying does not help, and it never fails open.
type RejectedError struct {
	Status int
	Detail string
}

func (e *RejectedError) Error() string {
	return fmt.Sprintf("call rejected (%d): %s", e.Status, e.Detail)
}

type call struct {
	Domain      string         `json:"domain,omitempty"`
	Attributes  map[string]any `json:"attributes,omitzero"`
	Cost        *int           `json:"cost,omitempty"`
	Rule        string         `json:"rule,omitempty"`
	RequestID   string         `json:"request_id,omitempty"`
	Limits      map[string]any `json:"limits,omitempty"`
	SlotsOnly   bool           `json:"slots_only,omitempty"`
	Reservation string         `json:"reservation,omitempty"`
	Costs       map[string]int `json:"costs,omitempty"`
	Limit       any            `json:"limit,omitempty"`
	Burst       int            `json:"burst,omitempty"`
	TTLMs       *int64         `json:"ttl_ms,omitempty"`
	generatedID bool
	maxWait     time.Duration
}

func (c call) about(domain string, attributes Attributes) call {
	c.Domain = domain
	c.Attributes = make(map[string]any, len(attributes))
	for name, value := range attributes {
		if value != "" {
			c.Attributes[name] = asText(value)
		}
	}
	// Older servers reject null, so it is sent only if there is nothing else.
	if len(c.Attributes) == 0 {
		for name := range attributes {
			c.Attributes[name] = nil
		}
	}
	return c
}

// asText reads bytes as UTF-8, or else as Latin-1. JSON would give all invalid bytes one spelling.
func asText(value string) string {
	if utf8.ValidString(value) {
		return value
	}
	var text strings.Builder
	for _, character := range []byte(value) {
		text.WriteRune(rune(character))
	}
	return text.String()
}

func (c call) encode() ([]byte, error) {
	var buffer bytes.Buffer
	encoder := json.NewEncoder(&buffer)
	// Otherwise each & and < takes six bytes.
	encoder.SetEscapeHTML(false)
	err := encoder.Encode(c)
	body := buffer.Bytes()
	if len(body) > bodyBytesMax {
		detail := fmt.Sprintf("attributes: the call has %d bytes; send at most %d", len(body), bodyBytesMax)
		return nil, &RejectedError{http.StatusRequestEntityTooLarge, detail}
	}
	return body, err
}

type reply struct {
	Verdict       string
	Degraded      bool
	Detail        string
	RetryAfterMs  milliseconds `json:"retry_after_ms"`
	WaitMs        milliseconds `json:"wait_ms"`
	UnknownDomain bool         `json:"unknown_domain"`
	Matched       []struct {
		Rule, Algorithm, Source string
		Allowed, Shadow         bool
		Remaining               uint64
		ResetAfterMs            milliseconds `json:"reset_after_ms"`
	}
	Reservation      string
	ExpiresInMs      milliseconds `json:"expires_in_ms"`
	Settled, Renewed bool
	Usage            []usageEntry
	Overrides        []overrideEntry

	status int
	header http.Header
}

type milliseconds uint64

// duration saturates, because a debt can take longer to repay than a Duration holds.
func (ms milliseconds) duration() time.Duration {
	return time.Duration(min(ms, 1<<42)) * time.Millisecond
}

// decode returns an error other than RejectedError if another address may do better.
func decode(operation string, status int, header http.Header, body []byte) (*reply, error) {
	r := &reply{Detail: "not a Leasehold response; check the address", status: status, header: header}
	err := json.Unmarshal(body, r)
	switch {
	case err == nil && (r.Verdict != "" || operation != "check" && operation != "reserve" && status == http.StatusOK):
		return r, nil
	case status >= 500 || status == http.StatusRequestTimeout:
		return nil, fmt.Errorf("status %d: %s", status, r.Detail)
	default:
		return nil, &RejectedError{status, r.Detail}
	}
}

func (r *reply) decision() Decision {
	maps.DeleteFunc(r.header, func(name string, _ []string) bool {
		return !slices.ContainsFunc(forwardedHeaders, func(prefix string) bool { return strings.HasPrefix(name, prefix) })
	})
	d := Decision{
		Allowed:     r.Verdict == "allowed",
		Status:      r.status,
		Degraded:    r.Degraded,
		RetryAfter:  r.RetryAfterMs.duration(),
		Header:      r.header,
		Reservation: r.Reservation,
		ExpiresIn:   r.ExpiresInMs.duration(),
	}
	for _, m := range r.Matched {
		d.Matched = append(d.Matched, MatchedRule{m.Rule, m.Algorithm, m.Allowed, m.Shadow, m.Source, m.Remaining, m.ResetAfterMs.duration()})
	}
	return d
}

// lacksOnlySlots means that the retry time is a guess. It is false if degraded, because each such attempt may be charged.
func lacksOnlySlots(d Decision) bool {
	violated := func(m MatchedRule) bool { return !m.Allowed && !m.Shadow }
	violatedRate := func(m MatchedRule) bool { return violated(m) && m.Algorithm != "concurrency" }
	return d.RetryAfter > 0 && !d.Degraded && slices.ContainsFunc(d.Matched, violated) && !slices.ContainsFunc(d.Matched, violatedRate)
}

func fallback(mode FailureMode) Decision {
	header := http.Header{"X-Leasehold-Degraded": {"true"}}
	if mode == Allow {
		return Decision{Allowed: true, Status: http.StatusOK, Degraded: true, Header: header}
	}
	header.Set("Retry-After", "1")
	return Decision{Status: http.StatusServiceUnavailable, Degraded: true, RetryAfter: time.Second, Header: header}
}
