// Pooled connections to one address.

package leasehold

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptrace"
	"net/url"
	"strconv"
	"sync/atomic"
	"time"
)

const (
	// Further calls queue for as long as the address keeps answering. Otherwise a burst would exhaust the server's
	// connections and look like an outage.
	connectionsMax = 128
	// Room for the 10,000 overrides of a domain. A longer response fails the attempt.
	responseBytesMax = 32 << 20
)

type endpoint struct {
	address, origin, apiKey string
	transport               *http.Transport
	permits                 chan struct{}
	answeredAt              atomic.Pointer[time.Time]
	health
}

func newEndpoint(address string, config Config) (*endpoint, error) {
	// A dial outlives the request that started it, so it needs timeouts of its own.
	dialer := &hostDialer{Dialer: net.Dialer{Timeout: config.Timeout}}
	e := &endpoint{address: address, apiKey: config.APIKey, transport: &http.Transport{
		DialContext:         dialer.dial,
		TLSClientConfig:     config.TLS.Clone(),
		TLSHandshakeTimeout: config.Timeout,
		MaxIdleConnsPerHost: connectionsMax,
		MaxConnsPerHost:     connectionsMax,
		DisableCompression:  true,
	}}
	if tls := e.transport.TLSClientConfig; tls != nil {
		// The caller's configuration may offer HTTP/2, which this transport does not speak.
		tls.NextProtos = []string{"http/1.1"}
	}
	e.permits = make(chan struct{}, connectionsMax)
	e.answeredAt.Store(&time.Time{})
	u, err := url.Parse(address)
	switch {
	case err == nil && u.Scheme == "unix" && u.Host == "" && u.Path != "":
		e.origin = "http://localhost"
		e.transport.DialContext = func(ctx context.Context, _, _ string) (net.Conn, error) {
			return dialer.DialContext(ctx, "unix", u.Path)
		}
	case err != nil || !isOrigin(u):
		return nil, fmt.Errorf("leasehold: Addresses: cannot use %q; write http://HOST:PORT, https://HOST:PORT or unix:/PATH", address)
	case u.Scheme == "http" && config.TLS != nil:
		return nil, fmt.Errorf("leasehold: TLS: %s is not encrypted; write https://", address)
	default:
		e.origin = u.Scheme + "://" + u.Host
	}
	return e, nil
}

func isOrigin(u *url.URL) bool {
	_, err := strconv.ParseUint("0"+u.Port(), 10, 16)
	return err == nil && (u.Scheme == "http" || u.Scheme == "https") && u.Host != "" && u.User == nil && len(u.Path) <= 1
}

func (e *endpoint) post(ctx context.Context, operation string, body []byte, timeout time.Duration) (*reply, error) {
	queuedAt := time.Now()
	select {
	case e.permits <- struct{}{}:
		defer func() { <-e.permits }()
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	if min(time.Since(queuedAt), time.Since(*e.answeredAt.Load())) >= timeout {
		return nil, context.DeadlineExceeded
	}
	attempt, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	// Connecting uses up part of the timeout. net/http calls GotConn before it writes the headers, also for a retry.
	started, remainingMs := time.Now(), []string{""}
	var reused atomic.Bool
	attempt = httptrace.WithClientTrace(attempt, &httptrace.ClientTrace{GotConn: func(info httptrace.GotConnInfo) {
		reused.Store(info.Reused)
		remainingMs[0] = strconv.FormatInt(max(1, (timeout-time.Since(started)).Milliseconds()), 10)
	}})
	request, err := http.NewRequestWithContext(attempt, http.MethodPost, e.origin+"/v1/"+operation, bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	request.Header = http.Header{
		"Content-Type":         {"application/json"},
		"X-Request-Timeout-Ms": remainingMs,
		// Not sent. It lets net/http retry when the server has closed an idle connection.
		"Idempotency-Key": nil,
	}
	if e.apiKey != "" {
		request.Header.Set("X-Leasehold-Key", e.apiKey)
	}
	response, err := e.transport.RoundTrip(request)
	if err != nil {
		// If the machine has died, each idle connection would cost another call its timeout.
		if reused.Load() && ctx.Err() == nil && e.answeredAt.Load().Before(started) {
			e.transport.CloseIdleConnections()
		}
		return nil, err
	}
	defer response.Body.Close()
	content, err := io.ReadAll(http.MaxBytesReader(nil, response.Body, responseBytesMax))
	if err != nil {
		return nil, err
	}
	now := time.Now()
	e.answeredAt.Store(&now)
	return decode(operation, response.StatusCode, response.Header, content)
}
