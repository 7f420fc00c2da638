// An xDS server with Envoy Gateway's library and TLS settings. Each JSON list of RateLimitConfig on stdin is a snapshot.
package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"log"
	"net"
	"os"
	"strconv"

	discovery "github.com/envoyproxy/go-control-plane/envoy/service/discovery/v3"
	"github.com/envoyproxy/go-control-plane/pkg/cache/types"
	"github.com/envoyproxy/go-control-plane/pkg/cache/v3"
	"github.com/envoyproxy/go-control-plane/pkg/resource/v3"
	"github.com/envoyproxy/go-control-plane/pkg/server/v3"
	ratelimit "github.com/envoyproxy/go-control-plane/ratelimit/config/ratelimit/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/protobuf/encoding/protojson"
)

func main() {
	snapshots := cache.NewSnapshotCache(false, cache.IDHash{}, nil)
	go serve(snapshots)
	input := json.NewDecoder(os.Stdin)
	for version := 1; input.More(); version++ {
		var texts []json.RawMessage
		check(input.Decode(&texts))
		var configs []types.Resource
		for _, text := range texts {
			config := &ratelimit.RateLimitConfig{}
			check(protojson.Unmarshal(text, config))
			config.Name = config.Domain
			configs = append(configs, config)
		}
		resources := map[resource.Type][]types.Resource{resource.RateLimitConfigType: configs}
		check(snapshots.SetSnapshot(context.Background(), "envoy-ratelimit", must(cache.NewSnapshot(strconv.Itoa(version), resources))))
	}
}

func serve(snapshots cache.Cache) {
	clients := x509.NewCertPool()
	clients.AppendCertsFromPEM(must(os.ReadFile("ca.crt")))
	listener := grpc.NewServer(grpc.Creds(credentials.NewTLS(&tls.Config{
		Certificates: []tls.Certificate{must(tls.LoadX509KeyPair("xds.crt", "xds.key"))},
		ClientAuth:   tls.RequireAndVerifyClientCert,
		ClientCAs:    clients,
		MinVersion:   tls.VersionTLS13,
	})))
	callbacks := server.CallbackFuncs{StreamRequestFunc: func(_ int64, request *discovery.DiscoveryRequest) error {
		log.Printf("version=%s refused=%t", request.VersionInfo, request.ErrorDetail != nil)
		return nil
	}}
	discovery.RegisterAggregatedDiscoveryServiceServer(listener, server.NewServer(context.Background(), snapshots, callbacks))
	check(listener.Serve(must(net.Listen("tcp", "127.0.0.1:18001"))))
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}
