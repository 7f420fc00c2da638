// Middleware for net/http.

package leasehold

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"strconv"
	"strings"
)

// Handler checks each request before next, which is a ServeMux or any other handler. It panics on invalid options.
func (c *Client) Handler(next http.Handler, options Options) http.Handler {
	if next == nil {
		next = http.DefaultServeMux
	}
	if options.Mux == nil {
		options.Mux, _ = next.(*http.ServeMux)
	}
	gate := c.Gate(options)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		admission := gate.admit(r, c.reserveDespiteCancel)
		defer gate.Finish(admission)
		addHeaders(w.Header(), admission.Header)
		switch {
		case !admission.Allowed:
			w.Header().Set("Content-Type", "application/problem+json")
			w.Header().Set("Cache-Control", "no-store")
			w.WriteHeader(admission.Status)
			fmt.Fprintf(w, `{"title":%q,"status":%d}`, http.StatusText(admission.Status), admission.Status)
		case len(options.CountIf) == 0:
			next.ServeHTTP(w, r)
		default:
			respond := func(status int) { gate.Respond(withoutOwnTimeout(r.Context()), admission, status) }
			// The first status counts, so this one applies only after a panic.
			defer respond(http.StatusInternalServerError)
			next.ServeHTTP(&statusWriter{w, respond}, r)
			respond(http.StatusOK)
		}
	})
}

// reserveDespiteCancel lets ctx end only a wait, because net/http also cancels it when a caller half-closes its
// connection and still reads the response.
func (c *Client) reserveDespiteCancel(ctx context.Context, request call) (Decision, error) {
	r, err := c.send(context.WithoutCancel(ctx), "reserve", request)
	return c.conclude(ctx, request, r, err)
}

// withoutOwnTimeout keeps an expired deadline from passing for a disconnect. In net/http only the application sets one,
// while in gRPC the caller does.
func withoutOwnTimeout(ctx context.Context) context.Context {
	if errors.Is(ctx.Err(), context.DeadlineExceeded) {
		return context.WithoutCancel(ctx)
	}
	return ctx
}

// addHeaders keeps what another limiter has set: its list items, and its X-RateLimit-* if it has less remaining.
func addHeaders(response, own http.Header) {
	others, err := strconv.ParseUint(response.Get("X-Ratelimit-Remaining"), 10, 64)
	remaining, _ := strconv.ParseUint(own.Get("X-Ratelimit-Remaining"), 10, 64)
	isLooser := err == nil && others < remaining
	for name, values := range own {
		if name == "Ratelimit" || name == "Ratelimit-Policy" {
			response.Set(name, strings.Join(append(response[name], values...), ", "))
		} else if !isLooser || !strings.HasPrefix(name, "X-Ratelimit-") {
			response[name] = values
		}
	}
}

// statusWriter passes on the status as soon as it is known.
type statusWriter struct {
	http.ResponseWriter
	respond func(status int)
}

func (w *statusWriter) WriteHeader(status int) {
	if status >= http.StatusOK || status == http.StatusSwitchingProtocols {
		w.respond(status)
	}
	w.ResponseWriter.WriteHeader(status)
}

func (w *statusWriter) Write(data []byte) (int, error) {
	w.respond(http.StatusOK)
	return w.ResponseWriter.Write(data)
}

func (w *statusWriter) Flush() { _ = w.FlushError() }

func (w *statusWriter) FlushError() error {
	w.respond(http.StatusOK)
	return http.NewResponseController(w.ResponseWriter).Flush()
}

func (w *statusWriter) Hijack() (net.Conn, *bufio.ReadWriter, error) {
	connection, buffers, err := http.NewResponseController(w.ResponseWriter).Hijack()
	if err == nil {
		w.respond(http.StatusSwitchingProtocols)
	}
	return connection, buffers, err
}

// CloseNotify is deprecated in net/http, but Gin's Context.Stream panics without it.
func (w *statusWriter) CloseNotify() <-chan bool {
	if notifier, ok := w.ResponseWriter.(http.CloseNotifier); ok {
		return notifier.CloseNotify()
	}
	return nil
}

func (w *statusWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }
