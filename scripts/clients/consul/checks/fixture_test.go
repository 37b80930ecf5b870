// Package checks runs real Consul clients against the coordinator. scripts/test-consul builds and runs it.
//
// The first word of a test's name selects its part of that script. With -consul, the same tests run
// against Consul, which shows that they expect Consul's behavior.
package checks

import (
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/hashicorp/consul/api"

	"quartet/consulclients/harness"
	"quartet/testkit"
	. "quartet/testkit/expect"
)

var againstConsul = flag.Bool("consul", false, "test Consul instead of the coordinator")

// longTTL is the TTL of checks and sessions that must not expire during a test.
const longTTL = "1h"

// stableLeader keeps a slow machine from causing elections in tests that inject no faults.
const stableLeader = "cluster.election_ms=5000"

// newCluster returns a cluster that is not started yet, and that stops at the end of the test.
func newCluster(t *testing.T, options harness.Options) *harness.Cluster {
	options.System, options.Directory = harness.Coordinator, t.TempDir()
	if *againstConsul {
		options.System = harness.Consul
	}
	cluster := harness.NewCluster(options)
	t.Cleanup(func() {
		cluster.Stop()
		for _, member := range cluster.Members {
			LogOnFailure(t, member.Process())
		}
	})
	return cluster
}

func startCluster(t *testing.T, options harness.Options) *harness.Cluster {
	t.Helper()
	cluster := newCluster(t, options)
	Check(t, cluster.Start())
	return cluster
}

// startServer starts a single member, and lets the test run in parallel with others.
func startServer(t *testing.T) *harness.Member {
	t.Helper()
	t.Parallel()
	return startCluster(t, harness.Options{}).Members[0]
}

// startClient is startServer for a test that needs only the Go client.
func startClient(t *testing.T) *api.Client {
	t.Helper()
	return startServer(t).Client("")
}

func skipAgainstConsul(t *testing.T, reason string) {
	if *againstConsul {
		t.Skip(reason)
	}
}

// startProgram runs a program in the background until the end of the test.
func startProgram(t *testing.T, arguments ...string) *testkit.Process {
	t.Helper()
	process := Must(testkit.Start(filepath.Join(t.TempDir(), "output.log"), arguments...))(t)
	KillAtEnd(t, process)
	return process
}

// writeFile writes a file into a new directory and returns its path.
func writeFile(t *testing.T, name, content string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), name)
	Check(t, os.WriteFile(path, []byte(content), 0o600))
	return path
}

// result drops the metadata that the Go client returns between a value and its error.
func result[T, M any](value T, _ M, err error) (T, error) { return value, err }

// value unwraps such a result: value(f())(t).
func value[T, M any](value T, _ M, err error) func(*testing.T) T { return Must(value, err) }

// failure keeps only the error of such a result.
func failure[T, M any](_ T, _ M, err error) error { return err }

// hasStatus requires the error that the Go client returns for an HTTP status.
func hasStatus(t *testing.T, err error, status int, parts ...string) {
	t.Helper()
	if err == nil {
		t.Fatalf("got no error, want status %d", status)
	}
	Contains(t, err.Error(), append(parts, fmt.Sprintf("response code: %d", status))...)
}

// becomes waits until read returns want.
func becomes[T any](t *testing.T, subject string, want T, read func() (T, error)) {
	t.Helper()
	Eventually(t, func() error {
		got, err := read()
		if err == nil && !reflect.DeepEqual(got, want) {
			err = fmt.Errorf("%s: got %v, want %v", subject, got, want)
		}
		return err
	})
}

// inBackground runs a call that blocks. The returned function waits for its result.
func inBackground[T any](call func() (T, error)) func(*testing.T) T {
	var outcome T
	done := make(chan error, 1)
	go func() {
		var err error
		outcome, err = call()
		done <- err
	}()
	return func(t *testing.T) T {
		t.Helper()
		Check(t, Receive(t, done))
		return outcome
	}
}

// awaitClose waits until the Go client closes the channel that reports a lost lock.
func awaitClose(t *testing.T, lost <-chan struct{}) {
	t.Helper()
	select {
	case <-lost:
	case <-TestContext(t).Done():
		t.Fatal("the client did not notice that it lost the lock")
	}
}

// sortedNames returns the sorted names of the items, separated by spaces.
func sortedNames[T any](items []T, name func(T) string) string {
	var names []string
	for _, item := range items {
		names = append(names, name(item))
	}
	slices.Sort(names)
	return strings.Join(names, " ")
}

func put(t *testing.T, client *api.Client, key, text string) {
	t.Helper()
	Must(client.KV().Put(&api.KVPair{Key: key, Value: []byte(text)}, nil))(t)
}

// get returns a key that must exist.
func get(t *testing.T, client *api.Client, key string) *api.KVPair {
	t.Helper()
	pair := value(client.KV().Get(key, nil))(t)
	if pair == nil {
		t.Fatalf("key %q does not exist", key)
	}
	return pair
}

func keys(t *testing.T, client *api.Client, prefix string) string {
	t.Helper()
	return strings.Join(value(client.KV().Keys(prefix, "", nil))(t), " ")
}
