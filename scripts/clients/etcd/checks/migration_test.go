package checks

import (
	"fmt"
	"net/http"
	"path/filepath"
	"regexp"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	"quartet/etcdclients/harness"
	. "quartet/testkit/expect"
)

func TestMigrationKeepsKubernetesObjects(t *testing.T) {
	if *againstEtcd {
		t.Skip("only the coordinator has this command")
	}
	ctx := TestContext(t)
	source := newCluster(t, harness.Options{System: harness.Etcd, Size: 1})
	Check(t, source.Start())
	before := startKubernetes(t, source)
	before.create(ctx, t, harness.ConfigMaps, harness.Named("settings"))
	secret := before.create(ctx, t, harness.Secrets, harness.Named("password"))
	before.createWidget(ctx, t)
	before.checkEventLease(t)
	objects := map[string][]harness.Object{}
	for _, path := range []string{harness.ConfigMaps, harness.Secrets, widgets, events, "/api/v1/namespaces"} {
		objects[path] = before.get(ctx, t, path).Items
		Equal(t, path+" has objects", len(objects[path]) > 0, true)
	}
	before.Kill()
	oldEvent := Must(before.store.Get(ctx, eventKey))(t)

	destination := newCluster(t, harness.Options{Size: 1})
	member := destination.Members[0]
	// The lease of the killed API server can expire during the migration.
	RunProgram(t, string(harness.Coordinator), "migrate", "--endpoints", source.Members[0].ClientURL, "--allow-incomplete",
		"--data-dir", member.DataDir, "--name", member.Name, "--initial-cluster", destination.InitialCluster())
	source.Stop()
	Check(t, destination.Start())
	after := startKubernetes(t, destination)

	for path, want := range objects {
		Equal(t, path, after.get(ctx, t, path).Items, want)
	}
	lease := Must(after.store.TimeToLive(ctx, clientv3.LeaseID(oldEvent.Kvs[0].Lease), clientv3.WithAttachedKeys()))(t)
	Equal(t, "keys of the event's lease", lease.Keys, [][]byte{[]byte(eventKey)})

	// An object keeps its resource version, so a client can update what it read from etcd.
	secret.Metadata.Labels = map[string]string{"migrated": "true"}
	updated := Must(after.Do(ctx, http.MethodPut, harness.Secrets+"/password", secret))(t)
	Equal(t, "revision is above etcd's", updated.Metadata.ResourceVersion > oldEvent.Header.Revision, true)
	// The history is not migrated, so the API server must make a watcher list again.
	for _, err := range after.Watch(ctx, harness.Secrets, oldEvent.Header.Revision) {
		Equal(t, "status of a watch from etcd's revision", harness.StatusCode(err), http.StatusGone)
	}
}

func TestMigrationToClusterNeedsNoRelistAfterCompactionsAndLeaderKill(t *testing.T) {
	if *againstEtcd {
		t.Skip("only the coordinator has this command")
	}
	SkipIfShort(t)
	source := newCluster(t, harness.Options{System: harness.Etcd, Size: 1})
	Check(t, source.Start())
	before := startKubernetes(t, source)
	before.create(TestContext(t), t, harness.Secrets, harness.Named("password"))
	before.Kill()

	// As on etcd, an idle watch can resume after a compaction only if it gets progress notifications.
	cluster := newCluster(t, harness.Options{Size: 3, Flags: []string{"--watch-progress-notify-interval=5s"}})
	backup := filepath.Join(t.TempDir(), "etcd.backup")
	RunProgram(t, string(harness.Coordinator), "migrate", "--from", source.Members[0].ClientURL, "--output", backup,
		"--allow-incomplete")
	source.Stop()
	for _, member := range cluster.Members {
		RunProgram(t, string(harness.Coordinator), "restore", "--from", backup, "--data-dir", member.DataDir,
			"--name", member.Name, "--initial-cluster", cluster.InitialCluster())
	}
	Check(t, cluster.Start())
	server := startKubernetes(t, cluster, "--etcd-compaction-interval=10s")
	server.get(TestContext(t), t, harness.Secrets+"/password")
	workloads := []*workload{startWorkload(t, server, harness.ConfigMaps), startWorkload(t, server, harness.Secrets)}
	awaitProgress := func() {
		for _, workload := range workloads {
			Check(t, workload.awaitProgress())
		}
	}
	awaitProgress()
	server.awaitCompaction(t)
	lists := server.cacheInitializations(t)
	for range 3 {
		server.awaitCompaction(t)
	}
	Must(cluster.Leader())(t).Process().Kill()
	awaitProgress()
	server.awaitCompaction(t)
	awaitProgress()

	Equal(t, "lists by the watch caches", server.cacheInitializations(t), lists)
	for _, workload := range workloads {
		workload.stopWriters()
		workload.mutex.Lock()
		for _, log := range workload.watchers {
			Equal(t, "error of a watcher of "+workload.collection, log.lastError, nil)
		}
		workload.mutex.Unlock()
	}
}

// awaitCompaction waits until kube-apiserver has compacted the store once more.
func (k kubernetes) awaitCompaction(t *testing.T) {
	// The version of this key counts the compactions.
	count := func() (int64, error) {
		response, err := k.store.Get(TestContext(t), "compact_rev_key")
		if err != nil || len(response.Kvs) == 0 {
			return 0, err
		}
		return response.Kvs[0].Version, nil
	}
	before := Must(count())(t)
	Eventually(t, func() error {
		if now, err := count(); err != nil || now == before {
			return fmt.Errorf("no compaction yet: %v", err)
		}
		return nil
	})
}

// cacheInitializations returns how often the watch cache of each resource has listed the store.
func (k kubernetes) cacheInitializations(t *testing.T) []string {
	metrics := Must(k.Text(TestContext(t), "/metrics"))(t)
	series := regexp.MustCompile(`(?m)^apiserver_watch_cache_initializations_total.*$`).FindAllString(metrics, -1)
	Equal(t, "kube-apiserver reports its caches", len(series) > 0, true)
	return series
}
