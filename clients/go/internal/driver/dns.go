package main

import (
	"context"
	"encoding/binary"
	"io"
	"net"
	"net/netip"
	"sync/atomic"
)

var resolved atomic.Pointer[[]string]

func init() {
	resolved.Store(new([]string))
	net.DefaultResolver = &net.Resolver{PreferGo: true, Dial: func(context.Context, string, string) (net.Conn, error) {
		near, far := net.Pipe()
		go answerQuery(far)
		return near, nil
	}}
}

// answerQuery answers one DNS query, framed as on TCP, with an A record for each resolved address.
func answerQuery(conn net.Conn) {
	defer conn.Close()
	var length uint16
	if binary.Read(conn, binary.BigEndian, &length) != nil {
		return
	}
	query := make([]byte, length)
	if _, err := io.ReadFull(conn, query); err != nil {
		return
	}
	const headerBytes, typeA = 12, 1
	nameEnd := headerBytes
	for query[nameEnd] != 0 {
		nameEnd += 1 + int(query[nameEnd])
	}
	var ips []string
	if query[nameEnd+2] == typeA {
		ips = *resolved.Load()
	}
	reply := []byte{query[0], query[1], 0x81, 0x80, 0, 1, 0, byte(len(ips)), 0, 0, 0, 0}
	reply = append(reply, query[headerBytes:nameEnd+5]...)
	for _, ip := range ips {
		reply = append(reply, 0xc0, headerBytes, 0, typeA, 0, 1, 0, 0, 0, 0, 0, 4)
		reply = append(reply, netip.MustParseAddr(ip).AsSlice()...)
	}
	conn.Write(append(binary.BigEndian.AppendUint16(nil, uint16(len(reply))), reply...))
}
