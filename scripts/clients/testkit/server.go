package testkit

import "sync/atomic"

// Server is a cluster member that can be restarted and, behind a PeerProxy, partitioned.
type Server struct {
	logPath   string
	arguments []string
	process   atomic.Pointer[Process]
	isolated  atomic.Bool
}

// NewServer returns a server that is not started yet.
func NewServer(logPath string, arguments ...string) *Server {
	return &Server{logPath: logPath, arguments: arguments}
}

// Start starts or restarts the server. The flags also apply to later restarts.
func (s *Server) Start(flags ...string) error {
	s.arguments = append(s.arguments, flags...)
	process, err := Start(s.logPath, s.arguments...)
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
