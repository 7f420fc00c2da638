// Middleware for net/http.

package leasehold

import (
	"bufio"
	"fmt"
	"maps"
	"net"
	"net/http"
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
		admission := gate.Admit(r)
		maps.Copy(w.Header(), admission.Header)
		switch {
		case !admission.Allowed:
			w.Header().Set("Content-Type", "application/problem+json")
			w.Header().Set("Cache-Control", "no-store")
			w.WriteHeader(admission.Status)
			fmt.Fprintf(w, `{"title":%q,"status":%d}`, http.StatusText(admission.Status), admission.Status)
		case len(options.CountIf) == 0:
			next.ServeHTTP(w, r)
		default:
			settle := func(status int) { gate.Settle(r.Context(), admission, status) }
			// The first status counts, so this one applies only after a panic.
			defer settle(http.StatusInternalServerError)
			next.ServeHTTP(&settlingWriter{w, settle}, r)
			settle(http.StatusOK)
		}
	})
}

// settlingWriter settles a request as soon as its status is known.
type settlingWriter struct {
	http.ResponseWriter
	settle func(status int)
}

func (w *settlingWriter) WriteHeader(status int) {
	if status >= http.StatusOK {
		w.settle(status)
	}
	w.ResponseWriter.WriteHeader(status)
}

func (w *settlingWriter) Write(data []byte) (int, error) {
	w.settle(http.StatusOK)
	return w.ResponseWriter.Write(data)
}

func (w *settlingWriter) Flush() { _ = w.FlushError() }

func (w *settlingWriter) FlushError() error {
	w.settle(http.StatusOK)
	return http.NewResponseController(w.ResponseWriter).Flush()
}

func (w *settlingWriter) Hijack() (net.Conn, *bufio.ReadWriter, error) {
	w.settle(http.StatusSwitchingProtocols)
	return http.NewResponseController(w.ResponseWriter).Hijack()
}

func (w *settlingWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }
