package testkit

import (
	"context"
	"encoding/binary"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"time"
)

// PeerProxy listens on a server's advertised peer address and forwards to the server. While either end
// of a connection is isolated, it delays all data and closes nothing, as TCP does during a partition.
type PeerProxy struct {
	target  *Server
	address string
	members []*Server
	ctx     context.Context
	close   context.CancelFunc
}

// StartPeerProxy forwards the connections of the members from advertised to address, on which target listens.
func StartPeerProxy(advertised, address string, target *Server, members []*Server) (*PeerProxy, error) {
	listener, err := net.Listen("tcp4", advertised)
	if err != nil {
		return nil, err
	}
	proxy := &PeerProxy{target: target, address: address, members: members}
	proxy.ctx, proxy.close = context.WithCancel(context.Background())
	context.AfterFunc(proxy.ctx, func() { listener.Close() })
	go func() {
		for {
			connection, err := listener.Accept()
			if err != nil {
				return
			}
			go proxy.serve(connection)
		}
	}()
	return proxy, nil
}

// Close stops accepting connections.
func (p *PeerProxy) Close() { p.close() }

func (p *PeerProxy) serve(inbound net.Conn) {
	defer inbound.Close()
	source := p.sourceOf(inbound)
	if source == nil {
		// Forwarding would bypass a partition. A member that is still running reconnects.
		return
	}
	outbound, err := net.Dial("tcp4", p.address)
	if err != nil {
		return
	}
	defer outbound.Close()
	done := make(chan struct{}, 2)
	forward := func(to, from net.Conn) {
		defer func() { done <- struct{}{} }()
		buffer := make([]byte, 32<<10)
		for {
			count, err := from.Read(buffer)
			for (source.isolated.Load() || p.target.isolated.Load()) && p.ctx.Err() == nil {
				time.Sleep(10 * time.Millisecond)
			}
			if _, writeErr := to.Write(buffer[:count]); err != nil || writeErr != nil {
				return
			}
		}
	}
	go forward(outbound, inbound)
	go forward(inbound, outbound)
	<-done
}

// sourceOf finds the member that opened a connection. All loopback connections have the same
// source address, so it looks for the process that owns the socket.
func (p *PeerProxy) sourceOf(connection net.Conn) *Server {
	socket := "socket:[" + socketInode(connection.RemoteAddr(), connection.LocalAddr()) + "]"
	for _, member := range p.members {
		process := member.Process()
		if process == nil {
			continue
		}
		descriptors, _ := filepath.Glob(fmt.Sprintf("/proc/%d/fd/*", process.PID()))
		for _, descriptor := range descriptors {
			if link, _ := os.Readlink(descriptor); link == socket {
				return member
			}
		}
	}
	return nil
}

// socketInode looks up a socket in /proc/net/tcp; see proc_net(5).
func socketInode(local, remote net.Addr) string {
	format := func(address net.Addr) string {
		tcp := address.(*net.TCPAddr)
		return fmt.Sprintf("%08X:%04X", binary.NativeEndian.Uint32(tcp.IP.To4()), tcp.Port)
	}
	table, _ := os.ReadFile("/proc/net/tcp")
	addresses := format(local) + " " + format(remote)
	for line := range strings.Lines(string(table)) {
		if strings.Contains(line, addresses) {
			return strings.Fields(line)[9]
		}
	}
	return ""
}
