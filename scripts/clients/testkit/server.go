package testkit

import (
	"slices"
	"sync/atomic"
)

// Server is a cluster member that can be restarted and, behind a PeerProxy, partitioned.
type Server struct {
	start    func(flags []string) (*Process, error)
	flags    []string
	process  atomic.Pointer[Process]
	isolated atomic.Bool
}

// NewServer returns a server of another system than Quartet that is not started yet.
func NewServer(logPath string, arguments ...string) *Server {
	return &Server{start: func(flags []string) (*Process, error) {
		return Start(logPath, slices.Concat(arguments, flags)...)
	}}
}

// NewNodeServer returns a node of Quartet that is not started yet.
func NewNodeServer(directory string, node Node) *Server {
	return &Server{flags: slices.Clone(node.Flags), start: func(flags []string) (*Process, error) {
		node.Flags = flags
		process, _, err := StartNode(directory, node)
		return process, err
	}}
}

// Start starts or restarts the server. The flags also apply to later restarts.
func (s *Server) Start(flags ...string) error {
	s.flags = append(s.flags, flags...)
	process, err := s.start(s.flags)
	if err == nil {
		s.process.Store(process)
	}
	return err
}

// Process returns the server's latest process, or nil before the first start.
func (s *Server) Process() *Process { return s.process.Load() }

// SetIsolated stops or resumes all peer traffic from and to the server. Clients still reach it.
func (s *Server) SetIsolated(isolated bool) { s.isolated.Store(isolated) }

// IsIsolated reports whether the server's peer traffic is stopped.
func (s *Server) IsIsolated() bool { return s.isolated.Load() }
