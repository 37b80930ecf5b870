// Package checks runs real etcd clients against the coordinator. scripts/test-etcd builds and runs it.
//
// The first word of a test's name selects its part of that script. With -etcd, the same tests run
// against etcd, which shows that they expect etcd's behavior.
package checks

import (
	"flag"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	"quartet/etcdclients/harness"
	. "quartet/testkit/expect"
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
			LogOnFailure(t, member.Process())
		}
	})
	return cluster
}

func startCluster(t *testing.T, size int, flags ...string) *harness.Cluster {
	t.Helper()
	cluster := newCluster(t, harness.Options{Size: size, Flags: flags})
	Check(t, cluster.Start())
	return cluster
}

// startServer starts a single member and returns its client URL.
func startServer(t *testing.T, flags ...string) string {
	t.Helper()
	return startCluster(t, 1, flags...).Members[0].ClientURL
}

func connect(t *testing.T, endpoints ...string) *clientv3.Client {
	t.Helper()
	return connectWith(t, clientv3.Config{Endpoints: endpoints})
}

func connectWith(t *testing.T, config clientv3.Config) *clientv3.Client {
	t.Helper()
	client := Must(harness.Connect(config))(t)
	t.Cleanup(func() { client.Close() })
	return client
}
