// A gRPC server behind an HTTP gateway, so that the shared cases also reach the interceptors.

package main

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"strings"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	health "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"leasehold.example/leasehold.git/clients/go/leaseholdgrpc"
)

var statuses = map[codes.Code]int{
	codes.OK: 200, codes.Canceled: 499, codes.InvalidArgument: 400, codes.Unauthenticated: 401,
	codes.ResourceExhausted: 429, codes.Internal: 500, codes.Unavailable: 503, codes.DeadlineExceeded: 504,
}

type service struct {
	health.UnimplementedHealthServer
}

func (service) Check(ctx context.Context, _ *health.HealthCheckRequest) (*health.HealthCheckResponse, error) {
	header := func(name string) string { return strings.Join(metadata.ValueFromIncomingContext(ctx, name), ",") }
	if header("x-status") == "deadline" {
		return nil, fmt.Errorf("query: %w", context.DeadlineExceeded)
	}
	if header("x-status") != "crash" {
		wanted := work(header)
		for code, equivalent := range statuses {
			if equivalent == wanted {
				return &health.HealthCheckResponse{}, status.Error(code, "handled")
			}
		}
	}
	return nil, status.Error(codes.Internal, "crash")
}

func (s service) Watch(request *health.HealthCheckRequest, stream health.Health_WatchServer) error {
	for _, file := range metadata.ValueFromIncomingContext(stream.Context(), "x-stream") {
		whileExists(stream.Context(), file, func() { _ = stream.Send(&health.HealthCheckResponse{}) })
	}
	response, err := s.Check(stream.Context(), request)
	if err != nil {
		return err
	}
	return stream.Send(response)
}

func grpcGateway(c command) http.Handler {
	var interceptors []grpc.ServerOption
	limit := func(attribute string) {
		interceptors = append(interceptors,
			grpc.ChainUnaryInterceptor(leaseholdgrpc.Unary(client, middlewareOptions(c, attribute))),
			grpc.ChainStreamInterceptor(leaseholdgrpc.Stream(client, middlewareOptions(c, attribute))))
	}
	if !c.Unprotected {
		limit("user")
	}
	if c.Stacked {
		limit("inner")
	}
	server := grpc.NewServer(interceptors...)
	health.RegisterHealthServer(server, service{})
	listener := must(net.Listen("tcp", "127.0.0.1:0"))
	go server.Serve(listener)
	connection := must(grpc.NewClient("passthrough:///"+listener.Addr().String(),
		grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithNoProxy()))
	method := health.Health_Check_FullMethodName
	if c.Target == "grpc-stream" {
		method = health.Health_Watch_FullMethodName
	}
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		outgoing, trailer := metadata.MD{}, metadata.MD{}
		for name, values := range r.Header {
			outgoing.Set(name, values...)
		}
		ctx := metadata.NewOutgoingContext(r.Context(), outgoing)
		if c.Target == "grpc-stream" && r.Header.Get("x-stream") != "" {
			stream := must(health.NewHealthClient(connection).Watch(ctx, &health.HealthCheckRequest{}))
			for stream.RecvMsg(&health.HealthCheckResponse{}) == nil {
				sendChunk(w)
			}
			return
		}
		err := connection.Invoke(ctx, method, &health.HealthCheckRequest{}, &health.HealthCheckResponse{}, grpc.Trailer(&trailer))
		trailer.Delete("grpc-status-details-bin")
		for name, values := range trailer {
			w.Header()[http.CanonicalHeaderKey(name)] = values
		}
		for _, detail := range status.Convert(err).Details() {
			w.Header().Set("retry-info-seconds", fmt.Sprint(detail.(*errdetails.RetryInfo).RetryDelay.Seconds))
		}
		w.WriteHeader(statuses[status.Code(err)])
		if err == nil {
			fmt.Fprint(w, "handled")
		}
	})
}
