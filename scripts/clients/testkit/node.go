package testkit

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"time"
)

// Node is an entry of `nodes` in a cluster description; see docs/reference/test-clusters.md.
type Node struct {
	Service  string         `json:"service"`
	Name     string         `json:"name,omitempty"`
	Settings map[string]any `json:"settings,omitempty"`
	Flags    []string       `json:"flags,omitempty"`
}

// startedNode is an entry of `processes` in the output of `quartet up`.
type startedNode struct {
	Name, URL, Log string
	PID            int
	ExitFile       string `json:"exit_file"`
}

// StartNode starts the service that is on PATH through `quartet up`, and returns the process and its URL. It does not
// wait until the node is ready. The node's data is in directory/NAME, and the node is killed if this process dies.
func StartNode(directory string, node Node) (*Process, string, error) {
	program, err := exec.LookPath("quartet-" + node.Service)
	if err != nil {
		return nil, "", err
	}
	entry := struct {
		Node
		Program string `json:"program"`
	}{node, program}
	description, err := json.Marshal(map[string]any{"nodes": []any{entry}})
	if err != nil {
		return nil, "", err
	}

	// scripts/lib.sh sets the variable, because the quartet on PATH may belong to an earlier release.
	launcher := cmp.Or(os.Getenv("TEST_LAUNCHER"), "quartet")
	command := Command(launcher, "up", "--file=-", "--detach", "--no-wait", "--output=json",
		"--data="+directory, "--owner="+strconv.Itoa(os.Getpid()))
	var messages strings.Builder
	command.Stdin, command.Stderr = bytes.NewReader(description), &messages
	output, err := command.Output()
	if err != nil {
		return nil, "", fmt.Errorf("quartet up: %w\n%s", err, messages.String())
	}
	var cluster struct{ Processes [1]startedNode }
	if err := json.Unmarshal(output, &cluster); err != nil {
		return nil, "", err
	}
	started := cluster.Processes[0]
	process, err := watchNode(started)
	return process, started.URL, err
}

// watchNode returns a Process that has exited once the node's exit file exists.
func watchNode(node startedNode) (*Process, error) {
	handle, err := os.FindProcess(node.PID)
	if err != nil {
		return nil, err
	}
	process := &Process{name: node.Name, handle: handle, logPath: node.Log, exited: make(chan struct{})}
	go func() {
		defer close(process.exited)
		for {
			if status, err := os.ReadFile(node.ExitFile); err == nil {
				process.outcome = "exit status " + strings.TrimSpace(string(status))
				return
			}
			time.Sleep(5 * time.Millisecond)
		}
	}()
	return process, nil
}
