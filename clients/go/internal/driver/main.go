// Runs the commands of the shared cases. clients/tests/harness.py describes the protocol and the application.
package main

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"os"
	"slices"
	"strconv"
	"sync"
	"time"

	leasehold "leasehold.example/leasehold.git/clients/go"
)

type command struct {
	Do, Target, Domain, Rule string
	Addresses, ALPN, IPs     []string
	Attributes               leasehold.Attributes
	Cost                     *int
	Calls                    int
	Reservation, Block       string
	Limits                   map[string]any
	Limit                    any
	Burst                    int
	Costs                    map[string]int
	Crash, Expired           bool
	Unprotected, Stacked     bool
	TLS                      *struct{ CA, Cert, Key string }

	OnUnavailable   leasehold.FailureMode `json:"on_unavailable"`
	TimeoutMs       time.Duration         `json:"timeout_ms"`
	APIKey          string                `json:"api_key"`
	RequestID       string                `json:"request_id"`
	RequestIDBytes  []byte                `json:"request_id_bytes"`
	MaxWaitMs       time.Duration         `json:"max_wait_ms"`
	DeadlineMs      time.Duration         `json:"deadline_ms"`
	TTLMs           time.Duration         `json:"ttl_ms"`
	TrueCost        *int                  `json:"true_cost"`
	CountIf         map[string][]int      `json:"count_if"`
	TrustedProxies  []string              `json:"trusted_proxies"`
	ForwardedHeader string                `json:"forwarded_header"`
	IPv6Prefix      int                   `json:"ipv6_prefix"`
}

type logBuffer struct {
	sync.Mutex
	text string
}

func (b *logBuffer) Write(line []byte) (int, error) {
	b.Lock()
	defer b.Unlock()
	b.text += string(line)
	return len(line), nil
}

var (
	client   *leasehold.Client
	warnings *logBuffer
)

func main() {
	input := json.NewDecoder(os.Stdin)
	for input.More() {
		var c command
		check(input.Decode(&c))
		fmt.Printf("%s\n", must(json.Marshal(answer(c))))
	}
}

func answer(c command) (reply map[string]any) {
	defer func() {
		if err := recover(); err != nil {
			reply = map[string]any{"error": fmt.Sprint(err)}
			cause := leasehold.ErrUnavailable
			if c.DeadlineMs > 0 {
				cause = context.DeadlineExceeded
			}
			if unconfirmed, ok := err.(*leasehold.UnconfirmedError); ok && errors.Is(unconfirmed, cause) {
				reply["request_id"] = unconfirmed.RequestID
			}
		}
	}()
	return map[string]any{"result": run(context.Background(), c)}
}

func run(ctx context.Context, c command) any {
	c.RequestID += string(c.RequestIDBytes)
	options := []leasehold.CallOption{
		leasehold.Rule(c.Rule), leasehold.RequestID(c.RequestID), leasehold.MaxWait(c.MaxWaitMs * time.Millisecond),
		leasehold.WithLimits(limits(c)),
	}
	if c.Cost != nil {
		options = append(options, leasehold.Cost(*c.Cost))
	}
	if c.Expired || c.DeadlineMs > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, c.DeadlineMs*time.Millisecond)
		defer cancel()
	}
	switch c.Do {
	case "connect":
		connect(c)
	case "resolve":
		resolved.Store(&c.IPs)
	case "close":
		client.Close()
	case "warnings":
		warnings.Lock()
		defer warnings.Unlock()
		return warnings.text
	case "serve":
		listener := must(net.Listen("tcp", "127.0.0.1:0"))
		go http.Serve(listener, application(c))
		return listener.Addr().(*net.TCPAddr).Port
	case "burst":
		statuses := make([]int, c.Calls)
		var running sync.WaitGroup
		running.Add(c.Calls)
		for index := range statuses {
			go func() {
				defer running.Done()
				statuses[index] = must(client.Check(ctx, c.Attributes)).Status
			}()
		}
		running.Wait()
		return statuses
	case "check":
		return describe(must(client.Check(ctx, c.Attributes, options...)))
	case "peek":
		return describe(must(client.Peek(ctx, c.Attributes, options...)))
	case "report":
		check(client.Report(ctx, c.Attributes, options...))
	case "refund":
		check(client.Refund(ctx, c.Attributes, options...))
	case "reset":
		check(client.Reset(ctx, c.Attributes, options...))
	default:
		return runQuotas(ctx, c, options)
	}
	return nil
}

func connect(c command) {
	if client != nil {
		client.Close()
	}
	warnings = &logBuffer{}
	config := leasehold.Config{
		Addresses:     c.Addresses,
		Domain:        c.Domain,
		OnUnavailable: c.OnUnavailable,
		Timeout:       c.TimeoutMs * time.Millisecond,
		APIKey:        c.APIKey,
		Logger:        slog.New(slog.NewTextHandler(warnings, nil)),
	}
	if c.TLS != nil {
		config.TLS = &tls.Config{RootCAs: x509.NewCertPool(), NextProtos: c.ALPN}
		config.TLS.RootCAs.AppendCertsFromPEM(must(os.ReadFile(c.TLS.CA)))
		if c.TLS.Cert != "" {
			config.TLS.Certificates = []tls.Certificate{must(tls.LoadX509KeyPair(c.TLS.Cert, c.TLS.Key))}
		}
	}
	client = must(leasehold.New(config))
}

func describe(d leasehold.Decision) any {
	remaining := []uint64{}
	for _, m := range d.Matched {
		remaining = append(remaining, m.Remaining)
	}
	fields := map[string]any{"status": d.Status, "degraded": d.Degraded, "retry_ms": d.RetryAfter.Milliseconds(), "remaining": remaining}
	if d.Reservation != "" {
		fields["reservation"] = d.Reservation
	}
	if d.RequestID != "" {
		fields["request_id"] = d.RequestID
	}
	return fields
}

func middlewareOptions(c command, attribute string) leasehold.Options {
	countIf := map[string]func(int) bool{}
	for rule, statuses := range c.CountIf {
		countIf[rule] = func(status int) bool { return slices.Contains(statuses, status) }
	}
	return leasehold.Options{
		Attributes: func(r *http.Request) leasehold.Attributes {
			return leasehold.Attributes{attribute: r.Header.Get("x-user")}
		},
		Limits: func(r *http.Request) leasehold.Limits {
			if rate := r.Header.Get("x-limit"); rate != "" {
				return leasehold.Limits{"tokens": {Rate: rate}}
			}
			return nil
		},
		Cost:            func(r *http.Request) int { return must(strconv.Atoi(cmp.Or(r.Header.Get("x-cost"), "1"))) },
		Skip:            func(r *http.Request) bool { return r.Header.Get("x-skip") != "" },
		CountIf:         countIf,
		MaxWait:         c.MaxWaitMs * time.Millisecond,
		TrustedProxies:  c.TrustedProxies,
		ForwardedHeader: c.ForwardedHeader,
		IPv6Prefix:      c.IPv6Prefix,
	}
}

// work panics if x-status is not a number.
func work(header func(string) string) int {
	time.Sleep(must(time.ParseDuration("0" + header("x-sleep-ms") + "ms")))
	whileExists(context.Background(), header("x-block"), func() {})
	if header("x-stream") != "" {
		return http.StatusOK
	}
	return must(strconv.Atoi(cmp.Or(header("x-status"), "200")))
}

func whileExists(ctx context.Context, file string, step func()) {
	for file != "" && ctx.Err() == nil {
		if _, err := os.Stat(file); err != nil {
			return
		}
		step()
		time.Sleep(5 * time.Millisecond)
	}
}

func sendChunk(w http.ResponseWriter) {
	fmt.Fprint(w, ".")
	w.(http.Flusher).Flush()
}

func upgrade(w http.ResponseWriter, status string) {
	if status != "" {
		w.WriteHeader(must(strconv.Atoi(status)))
	}
	connection, _, err := w.(http.Hijacker).Hijack()
	if err != nil {
		w.WriteHeader(http.StatusNotImplemented)
		return
	}
	defer connection.Close()
	if status == "" {
		fmt.Fprint(connection, "HTTP/1.1 101 Switching Protocols\r\n\r\n")
	}
	_, _ = io.Copy(io.Discard, connection)
}

func application(c command) http.Handler {
	if c.Target != "net-http" {
		return grpcGateway(c)
	}
	handle := func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get("upgrade") != "" {
			upgrade(w, r.Header.Get("x-status"))
			return
		}
		if r.Header.Get("x-close-notify") != "" {
			closed := w.(http.CloseNotifier).CloseNotify()
			sendChunk(w)
			<-closed
		}
		if r.Header.Get("x-timeout-ms") != "" {
			<-r.Context().Done()
		}
		w.WriteHeader(work(r.Header.Get))
		whileExists(r.Context(), r.Header.Get("x-stream"), func() { sendChunk(w) })
		if r.Header.Get("x-status") == "crash" {
			panic("crash")
		}
		fmt.Fprint(w, "handled")
	}
	mux, api := http.NewServeMux(), http.NewServeMux()
	api.HandleFunc("POST /api/v1/login", handle)
	mux.Handle("/api/", api)
	for _, pattern := range []string{"GET /myOrgs/{org}/apiKeys", "GET /items", "POST /admin/login", "GET /users/{id}"} {
		mux.HandleFunc(pattern, handle)
	}
	mux.HandleFunc("GET /docs/{rest...}", handle)
	mux.HandleFunc("GET /legacy/", handle)
	if c.Unprotected {
		return mux
	}
	var protected http.Handler = mux
	if c.Stacked {
		protected = client.Handler(protected, middlewareOptions(c, "inner"))
	}
	protected = client.Handler(protected, middlewareOptions(c, "user"))
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		defer func() {
			if recover() != nil {
				w.WriteHeader(http.StatusInternalServerError)
			}
		}()
		if r.Header.Get("x-plain-writer") != "" {
			w = struct{ http.ResponseWriter }{w}
		}
		if ms := r.Header.Get("x-timeout-ms"); ms != "" {
			ctx, cancel := context.WithTimeout(r.Context(), must(time.ParseDuration(ms+"ms")))
			defer cancel()
			r = r.WithContext(ctx)
		}
		protected.ServeHTTP(w, r)
	})
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}
