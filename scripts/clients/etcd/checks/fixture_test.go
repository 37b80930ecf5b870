// Package checks runs real etcd clients against the coordinator. scripts/test-etcd builds and runs it.
//
// The first word of a test's name selects its part of that script. With -etcd, the same tests run
// against etcd, which shows that they expect etcd's behavior.
package checks

import (
	"context"
	"errors"
	"flag"
	"path/filepath"
	"reflect"
	"strings"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	"quartet/etcdclients/harness"
)

var againstEtcd = flag.Bool("etcd", false, "test etcd instead of the coordinator")

// longTTL is the TTL in seconds of leases that must not expire during a test.
const longTTL = 3600

// stableLeader keeps a slow machine from causing elections in tests that inject no faults.
const stableLeader = "--election-timeout=5000"

func system() harness.System {
	if *againstEtcd {
		return harness.Etcd
	}
	return harness.Coordinator
}

// newCluster returns a cluster that is not started yet, and that stops at the end of the test.
func newCluster(t *testing.T, options harness.Options) *harness.Cluster {
	if options.System == "" {
		options.System = system()
	}
	options.Directory = t.TempDir()
	cluster := harness.NewCluster(options)
	t.Cleanup(func() {
		cluster.Stop()
		for _, member := range cluster.Members {
			logOnFailure(t, member.Process())
		}
	})
	return cluster
}

func startCluster(t *testing.T, size int, flags ...string) *harness.Cluster {
	t.Helper()
	cluster := newCluster(t, harness.Options{Size: size, Flags: flags})
	check(t, cluster.Start())
	return cluster
}

// startServer starts a single member and returns its client URL.
func startServer(t *testing.T, flags ...string) string {
	t.Helper()
	return startCluster(t, 1, flags...).Members[0].ClientURL
}

func killAtEnd(t *testing.T, process *harness.Process) {
	t.Cleanup(func() {
		process.Kill()
		logOnFailure(t, process)
	})
}

func logOnFailure(t *testing.T, process *harness.Process) {
	if t.Failed() && process != nil {
		t.Log(process.LogTail())
	}
}

func connect(t *testing.T, endpoints ...string) *clientv3.Client {
	t.Helper()
	return connectWith(t, clientv3.Config{Endpoints: endpoints})
}

func connectWith(t *testing.T, config clientv3.Config) *clientv3.Client {
	t.Helper()
	client := must(harness.Connect(config))(t)
	t.Cleanup(func() { client.Close() })
	return client
}

// testContext ends with the test, or earlier if the test hangs.
func testContext(t *testing.T) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), 2*harness.Timeout)
	t.Cleanup(cancel)
	return ctx
}

func skipIfShort(t *testing.T) {
	if testing.Short() {
		t.Skip("not part of the short form")
	}
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// must unwraps a result: must(f())(t). Go passes multiple results only as the sole argument.
func must[T any](value T, err error) func(*testing.T) T {
	return func(t *testing.T) T {
		t.Helper()
		check(t, err)
		return value
	}
}

func errorOf[T any](_ T, err error) error { return err }

func eventually(t *testing.T, condition func() error) {
	t.Helper()
	check(t, harness.Eventually(condition))
}

func equal[T any](t *testing.T, subject string, got, want T) {
	t.Helper()
	if !reflect.DeepEqual(got, want) {
		t.Fatalf("%s: got %v, want %v", subject, got, want)
	}
}

func isError(t *testing.T, got, want error) {
	t.Helper()
	if !errors.Is(got, want) {
		t.Fatalf("got error %v, want %v", got, want)
	}
}

func contains(t *testing.T, text string, parts ...string) {
	t.Helper()
	for _, part := range parts {
		if !strings.Contains(text, part) {
			t.Fatalf("%q is missing from:\n%s", part, text)
		}
	}
}

// receive returns the next item of a channel, which must not close first.
func receive[T any](t *testing.T, channel <-chan T) T {
	t.Helper()
	select {
	case item, isOpen := <-channel:
		if !isOpen {
			t.Fatal("the channel closed")
		}
		return item
	case <-testContext(t).Done():
		t.Fatal("timed out waiting on a channel")
		panic("unreachable")
	}
}

// runProgram runs a program to its end, which must be a success, and returns its output.
func runProgram(t *testing.T, arguments ...string) string {
	t.Helper()
	process := must(harness.Start(filepath.Join(t.TempDir(), "output.log"), arguments...))(t)
	defer process.Kill()
	if state := must(process.Wait())(t); !state.Success() {
		t.Fatalf("%s: %v\n%s", strings.Join(arguments, " "), state, process.Output())
	}
	return process.Output()
}
