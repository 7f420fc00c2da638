// Requests, decisions and errors of the HTTP API.

package leasehold

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"
	"time"
)

// The server's bound. It may close the connection on a larger body, which would look like an outage.
const bodyBytesMax = 64 << 10

var forwardedHeaders = []string{"Ratelimit", "X-Ratelimit-", "Retry-After", "X-Leasehold-Degraded"}

// Attributes are what rules match and count by. An attribute with an empty value is absent.
type Attributes map[string]string

// Decision is the answer to a check.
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
}

// MatchedRule is one rule's part in a decision.
type MatchedRule struct {
	Rule    string
	Allowed bool
	// Source is empty if no counter decided. The fields below are then zero.
	Source    string
	Remaining uint64
	// ResetAfter is the time until the counter equals a fresh one.
	ResetAfter time.Duration
}

// ErrUnavailable means that no address answered a report, refund or reset. It may still have been applied.
var ErrUnavailable = errors.New("leasehold is unavailable")

// RejectedError means that a call is malformed or not authorised. Retrying does not help, and it never fails open.
type RejectedError struct {
	Status int
	Detail string
}

func (e *RejectedError) Error() string {
	return fmt.Sprintf("call rejected (%d): %s", e.Status, e.Detail)
}

type call struct {
	Domain     string         `json:"domain"`
	Attributes map[string]any `json:"attributes"`
	Cost       *int           `json:"cost,omitempty"`
	Rule       string         `json:"rule,omitempty"`
	RequestID  string         `json:"request_id,omitempty"`
	maxWait    time.Duration
}

func (c call) encode(attributes Attributes) ([]byte, error) {
	c.Attributes = make(map[string]any, len(attributes))
	for name, value := range attributes {
		if value != "" {
			c.Attributes[name] = value
		}
	}
	// Older servers reject null, so it is sent only if there is nothing else.
	if len(c.Attributes) == 0 {
		for name := range attributes {
			c.Attributes[name] = nil
		}
	}
	body, err := json.Marshal(c)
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
		Rule, Source string
		Allowed      bool
		Remaining    uint64
		ResetAfterMs milliseconds `json:"reset_after_ms"`
	}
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
	case err == nil && (r.Verdict != "" || operation != "check" && status == http.StatusOK):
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
		Allowed:    r.Verdict == "allowed",
		Status:     r.status,
		Degraded:   r.Degraded,
		RetryAfter: r.RetryAfterMs.duration(),
		Header:     r.header,
	}
	for _, m := range r.Matched {
		d.Matched = append(d.Matched, MatchedRule{m.Rule, m.Allowed, m.Source, m.Remaining, m.ResetAfterMs.duration()})
	}
	return d
}

func fallback(mode FailureMode) Decision {
	header := http.Header{"X-Leasehold-Degraded": {"true"}}
	if mode == Allow {
		return Decision{Allowed: true, Status: http.StatusOK, Degraded: true, Header: header}
	}
	header.Set("Retry-After", "1")
	return Decision{Status: http.StatusServiceUnavailable, Degraded: true, RetryAfter: time.Second, Header: header}
}
