// Package leaseholdgrpc has gRPC server interceptors for the Leasehold rate limiter.
//
// The functions in leasehold.Options see a call as a POST to /package.Service/Method, with the call's context and with
// its metadata as headers. CountIf receives the HTTP equivalent of the status code.
package leaseholdgrpc

import (
	"cmp"
	"context"
	"net/http"
	"net/url"
	"strings"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/durationpb"

	leasehold "leasehold.example/leasehold.git/clients/go"
)

// Unary checks each unary call. It panics on invalid options.
func Unary(client *leasehold.Client, options leasehold.Options) grpc.UnaryServerInterceptor {
	gate := client.Gate(options)
	return func(ctx context.Context, request any, info *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
		var response any
		err := intercept(ctx, gate, info.FullMethod, func() (err error) {
			response, err = handler(ctx, request)
			return err
		})
		return response, err
	}
}

// Stream checks each stream once, when it opens, and holds its slots until it ends. It panics on invalid options.
func Stream(client *leasehold.Client, options leasehold.Options) grpc.StreamServerInterceptor {
	gate := client.Gate(options)
	return func(server any, stream grpc.ServerStream, info *grpc.StreamServerInfo, handler grpc.StreamHandler) error {
		return intercept(stream.Context(), gate, info.FullMethod, func() error { return handler(server, stream) })
	}
}

func intercept(ctx context.Context, gate *leasehold.Gate, method string, handle func() error) error {
	admission := gate.Admit(asRequest(ctx, method))
	defer gate.Finish(admission)
	if err := ctx.Err(); err != nil {
		return status.FromContextError(err).Err()
	}
	limits := metadata.MD{}
	for name, values := range admission.Header {
		limits.Set(name, values...)
	}
	// Trailers, because a client's retry policy no longer applies once it has received headers.
	// This fails only if the call has ended.
	_ = grpc.SetTrailer(ctx, limits)
	if !admission.Allowed {
		return refusal(admission.Decision)
	}
	code := codes.Internal // if the handler panics
	defer func() { gate.Respond(ctx, admission, cmp.Or(httpStatuses[code], http.StatusInternalServerError)) }()
	err := handle()
	// As the server converts it.
	result, ok := status.FromError(err)
	if !ok {
		result = status.FromContextError(err)
	}
	code = result.Code()
	return err
}

func asRequest(ctx context.Context, method string) *http.Request {
	// Some versions of gRPC also route a method without its leading slash.
	path := "/" + strings.TrimPrefix(method, "/")
	r := &http.Request{Method: http.MethodPost, URL: &url.URL{Path: path}, Pattern: path, Header: http.Header{}}
	incoming, _ := metadata.FromIncomingContext(ctx)
	for name, values := range incoming {
		r.Header[http.CanonicalHeaderKey(name)] = values
	}
	r.Host = r.Header.Get(":authority")
	if caller, ok := peer.FromContext(ctx); ok && caller.Addr != nil {
		r.RemoteAddr = caller.Addr.String()
	}
	return r.WithContext(ctx)
}

func refusal(decision leasehold.Decision) error {
	refused := status.New(cmp.Or(refusalCodes[decision.Status], codes.Internal), http.StatusText(decision.Status))
	if decision.RetryAfter > 0 {
		if detailed, err := refused.WithDetails(&errdetails.RetryInfo{RetryDelay: durationpb.New(decision.RetryAfter)}); err == nil {
			refused = detailed
		}
	}
	return refused.Err()
}

var refusalCodes = map[int]codes.Code{
	http.StatusBadRequest:         codes.InvalidArgument,
	http.StatusTooManyRequests:    codes.ResourceExhausted,
	http.StatusServiceUnavailable: codes.Unavailable,
}

// The mapping of google.rpc.Code. The other codes are 500.
var httpStatuses = map[codes.Code]int{
	codes.OK:                 200,
	codes.InvalidArgument:    400,
	codes.FailedPrecondition: 400,
	codes.OutOfRange:         400,
	codes.Unauthenticated:    401,
	codes.PermissionDenied:   403,
	codes.NotFound:           404,
	codes.AlreadyExists:      409,
	codes.Aborted:            409,
	codes.ResourceExhausted:  429,
	codes.Canceled:           499,
	codes.Unimplemented:      501,
	codes.Unavailable:        503,
	codes.DeadlineExceeded:   504,
}
