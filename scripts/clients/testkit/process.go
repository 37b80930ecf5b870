// Package testkit starts, awaits and partitions the processes of the etcd and Consul client checks.
package testkit

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"os/exec"
	"strings"
	"sync/atomic"
	"syscall"
	"time"
)

// Timeout limits every wait. It only ends a run that hangs, and asserts nothing about speed.
const Timeout = 2 * time.Minute

// Process is a child process or a node of Quartet. It writes its output to a log file.
type Process struct {
	name    string
	handle  *os.Process
	logPath string
	// exited is closed after outcome and state have been set.
	exited  chan struct{}
	outcome string
	// state is nil for a node, which is not a child of this process.
	state *os.ProcessState
}

// Command prepares a program to run without the caller's QUARTET_*, ETCD* and CONSUL_* settings.
// The kernel kills the program if this process dies.
func Command(arguments ...string) *exec.Cmd {
	command := exec.Command(arguments[0], arguments[1:]...)
	command.Env = []string{"PATH=" + os.Getenv("PATH")}
	command.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	return command
}

// Start runs a program in the background and appends its output to logPath.
func Start(logPath string, arguments ...string) (*Process, error) {
	log, err := os.OpenFile(logPath, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return nil, err
	}
	defer log.Close()
	command := Command(arguments...)
	command.Stdout, command.Stderr = log, log
	if err := command.Start(); err != nil {
		return nil, err
	}
	process := &Process{name: command.Path, handle: command.Process, logPath: logPath, exited: make(chan struct{})}
	go func() {
		_ = command.Wait()
		process.state = command.ProcessState
		process.outcome = command.ProcessState.String()
		close(process.exited)
	}()
	return process, nil
}

// PID returns the process ID.
func (p *Process) PID() int { return p.handle.Pid }

// Signal sends a signal, such as SIGSTOP.
func (p *Process) Signal(signal os.Signal) error {
	// The ID of a process that has exited may belong to another process.
	if p.Exited() {
		return os.ErrProcessDone
	}
	return p.handle.Signal(signal)
}

// Kill sends SIGKILL and waits for the process to exit.
func (p *Process) Kill() {
	_ = p.Signal(syscall.SIGKILL)
	<-p.exited
}

// Terminate sends SIGTERM and waits for the process to exit.
func (p *Process) Terminate() (*os.ProcessState, error) {
	_ = p.Signal(syscall.SIGTERM)
	return p.Wait()
}

// Wait waits for the process to exit. The state is nil for a node.
func (p *Process) Wait() (*os.ProcessState, error) {
	select {
	case <-p.exited:
		return p.state, nil
	case <-time.After(Timeout):
		return nil, fmt.Errorf("%s did not exit\n%s", p.name, p.LogTail())
	}
}

// Exited reports whether the process has exited.
func (p *Process) Exited() bool {
	select {
	case <-p.exited:
		return true
	default:
		return false
	}
}

// Output returns everything that the process has printed.
func (p *Process) Output() string {
	output, _ := os.ReadFile(p.logPath)
	return string(output)
}

// LogTail returns the last lines of the output, for error messages.
func (p *Process) LogTail() string {
	lines := strings.Split(strings.TrimSpace(p.Output()), "\n")
	return fmt.Sprintf("end of %s:\n%s", p.logPath, strings.Join(lines[max(0, len(lines)-20):], "\n"))
}

// Await retries check until it succeeds, and fails early if the process exits.
func (p *Process) Await(check func() error) error {
	var exit error
	err := Eventually(func() error {
		exited := p.Exited()
		err := check()
		if err != nil && exited {
			exit = fmt.Errorf("%s: %v: %w", p.name, p.outcome, err)
			return nil
		}
		return err
	})
	if err = errors.Join(err, exit); err != nil {
		return fmt.Errorf("%w\n%s", err, p.LogTail())
	}
	return nil
}

// Eventually retries check until it succeeds, and returns its last error after Timeout.
func Eventually(check func() error) error {
	deadline := time.Now().Add(Timeout)
	for {
		err := check()
		if err == nil {
			return nil
		}
		if time.Now().After(deadline) {
			return fmt.Errorf("still failing after %v: %w", Timeout, err)
		}
		time.Sleep(50 * time.Millisecond)
	}
}

var (
	firstHost = 1<<16 + rand.Uint32N(250<<16)
	hostCount atomic.Uint32
)

// NewHost returns an unused address in 127.0.0.0/8.
//
// Members must know each other's URLs before they start and keep them across restarts, so they
// cannot bind port 0. Each server gets its own address instead, with ports below the ephemeral range.
func NewHost() string {
	host := firstHost + hostCount.Add(1)
	return net.IPv4(127, byte(host>>16), byte(host>>8), byte(host)).String()
}
