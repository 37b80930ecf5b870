package checks

import (
	"context"
	"fmt"
	"net/http"
	"path"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"quartet/etcdclients/harness"
	"quartet/testkit"
	. "quartet/testkit/expect"
)

const (
	writersPerCollection  = 4
	watchersPerCollection = 3
	// writesPerPhase must be acknowledged in each collection before the test injects or heals a fault.
	writesPerPhase = 30
	// writeTimeout abandons a write that went to the isolated member. Its outcome is then unknown.
	writeTimeout = 2 * time.Second
)

func TestKubernetesLosesNothingWhenLeaderIsKilledOrPartitioned(t *testing.T) {
	cluster := newCluster(t, harness.Options{Size: 3, Partitionable: true})
	Check(t, cluster.Start())
	// The checker reads the whole history from the store, so nothing may be compacted.
	server := startKubernetes(t, cluster, "--etcd-compaction-interval=0")
	var workloads []*workload
	for _, collection := range collections {
		workloads = append(workloads, startWorkload(t, server, collection))
	}
	awaitProgress := func(phase string) {
		start := time.Now()
		for _, workload := range workloads {
			if err := workload.awaitProgress(); err != nil {
				t.Fatalf("%s: %v", phase, err)
			}
		}
		t.Logf("%s: writes and watches continued (%.1f s)", phase, time.Since(start).Seconds())
	}

	rounds := 3
	if testing.Short() {
		rounds = 1
	}
	awaitProgress("no fault")
	for range rounds {
		leader := Must(cluster.Leader())(t)
		leader.Process().Kill()
		awaitProgress("leader killed")
		Check(t, leader.Start())
		Check(t, cluster.AwaitHealthy())
		awaitProgress("member restarted")

		// kube-apiserver still reaches the isolated member, and must move its watches away from it.
		leader = Must(cluster.Leader())(t)
		leader.SetIsolated(true)
		// This waits until the other members have elected one of themselves.
		Must(cluster.Leader())(t)
		awaitProgress("leader partitioned")
		leader.SetIsolated(false)
		Check(t, cluster.AwaitHealthy())
		awaitProgress("partition healed")
	}
	for _, workload := range workloads {
		workload.stopWriters()
	}
	for _, workload := range workloads {
		workload.verify(t)
	}
}

// A workload writes and watches one collection through kube-apiserver.
type workload struct {
	server      kubernetes
	collection  string
	start       int64
	stopWriters func()

	// mutex guards the remaining fields and the contents of the watch logs.
	mutex        sync.Mutex
	acknowledged []change
	lastRevision int64
	watchers     []*watchLog
}

// A watchLog records what one watcher has received.
type watchLog struct {
	events    []change
	gaps      []gap
	revision  int64
	lastError error
}

func startWorkload(t *testing.T, server kubernetes, collection string) *workload {
	w := &workload{server: server, collection: collection}
	w.start = server.get(TestContext(t), t, collection).Metadata.ResourceVersion
	var writers, watchers sync.WaitGroup
	for range watchersPerCollection {
		log := &watchLog{revision: w.start}
		w.watchers = append(w.watchers, log)
		watchers.Go(func() { w.watch(t.Context(), log) })
	}
	writing, cancel := context.WithCancel(t.Context())
	for writer := range writersPerCollection {
		writers.Go(func() { w.write(writing, writer) })
	}
	w.stopWriters = func() {
		cancel()
		writers.Wait()
	}
	t.Cleanup(w.stopWriters)
	t.Cleanup(watchers.Wait)
	return w
}

// write creates and updates objects, and deletes half of them. It abandons an object after an error.
func (w *workload) write(ctx context.Context, writer int) {
	for index := 0; ctx.Err() == nil; index++ {
		time.Sleep(50 * time.Millisecond)
		name := fmt.Sprintf("object-%d-%d", writer, index)
		object, err := w.send(ctx, http.MethodPost, w.collection, harness.Named(name), change{kind: "ADDED", name: name})
		if err != nil {
			continue
		}
		object.Metadata.Labels = map[string]string{"updated": "true"}
		_, err = w.send(ctx, http.MethodPut, w.collection+"/"+name, object, change{kind: "MODIFIED", name: name})
		if err == nil && index%2 == 0 {
			_, _ = w.send(ctx, http.MethodDelete, w.collection+"/"+name, nil, change{kind: "DELETED", name: name})
		}
	}
}

// send records the change if the API server acknowledges it.
func (w *workload) send(ctx context.Context, method, path string, body any, write change) (harness.Object, error) {
	ctx, cancel := context.WithTimeout(ctx, writeTimeout)
	defer cancel()
	object, err := w.server.Do(ctx, method, path, body)
	if err == nil {
		w.mutex.Lock()
		defer w.mutex.Unlock()
		write.revision = object.Metadata.ResourceVersion
		w.acknowledged, w.lastRevision = append(w.acknowledged, write), max(w.lastRevision, write.revision)
	}
	return object, err
}

// watch resumes from the last event after every error, as an informer does.
func (w *workload) watch(ctx context.Context, log *watchLog) {
	for ; ctx.Err() == nil; time.Sleep(50 * time.Millisecond) {
		for event, err := range w.server.Watch(ctx, w.collection, log.revision) {
			w.mutex.Lock()
			if metadata := event.Object.Metadata; err == nil {
				log.events = append(log.events, change{event.Type, metadata.Name, metadata.ResourceVersion})
				log.revision = metadata.ResourceVersion
			} else {
				log.lastError = err
			}
			w.mutex.Unlock()
		}
		// The watch cache may restart after an error from the store, and then forgets its events.
		// Secrets are not cached, so their watchers have no such excuse.
		if harness.StatusCode(log.lastError) == http.StatusGone && w.collection != harness.Secrets {
			w.relist(ctx, log)
		}
	}
}

func (w *workload) relist(ctx context.Context, log *watchLog) {
	list, err := w.server.Do(ctx, http.MethodGet, w.collection+"?resourceVersion=0", nil)
	if revision := list.Metadata.ResourceVersion; err == nil && revision > log.revision {
		w.mutex.Lock()
		defer w.mutex.Unlock()
		log.gaps, log.revision = append(log.gaps, gap{log.revision, revision}), revision
	}
}

// awaitProgress waits for new acknowledged writes, and until every watcher has caught up with them.
func (w *workload) awaitProgress() error {
	w.mutex.Lock()
	want := len(w.acknowledged) + writesPerPhase
	w.mutex.Unlock()
	var revision int64
	if err := testkit.Eventually(func() error {
		w.mutex.Lock()
		defer w.mutex.Unlock()
		if revision = w.lastRevision; len(w.acknowledged) < want {
			return fmt.Errorf("%s has %d of %d acknowledged writes", w.collection, len(w.acknowledged), want)
		}
		return nil
	}); err != nil {
		return err
	}
	return w.awaitWatchers(revision)
}

func (w *workload) awaitWatchers(revision int64) error {
	return testkit.Eventually(func() error {
		w.mutex.Lock()
		defer w.mutex.Unlock()
		for _, log := range w.watchers {
			if log.revision < revision {
				return fmt.Errorf("a watcher of %s is at revision %d of %d; its last error: %v",
					w.collection, log.revision, revision, log.lastError)
			}
		}
		return nil
	})
}

// verify compares the acknowledged writes, the events and a final list with the store's history.
func (w *workload) verify(t *testing.T) {
	ctx := TestContext(t)
	// An abandoned write can still be applied, so the comparison ends at one more acknowledged write.
	var end int64
	attempt := 0
	Eventually(t, func() error {
		attempt++
		object, err := w.server.Do(ctx, http.MethodPost, w.collection, harness.Named(fmt.Sprint("last-", attempt)))
		end = object.Metadata.ResourceVersion
		return err
	})
	Check(t, w.awaitWatchers(end))
	stored := w.readHistory(ctx, t, end)
	listed := map[string]int64{}
	for _, item := range w.server.get(ctx, t, fmt.Sprintf("%s?resourceVersionMatch=Exact&resourceVersion=%d", w.collection, end)).Items {
		listed[item.Metadata.Name] = item.Metadata.ResourceVersion
	}
	Equal(t, "objects in "+w.collection, listed, stored.finalState())

	w.mutex.Lock()
	defer w.mutex.Unlock()
	Check(t, stored.verifyWrites(w.acknowledged))
	relists := 0
	for _, log := range w.watchers {
		events := slices.DeleteFunc(slices.Clone(log.events), func(event change) bool { return event.revision > end })
		Check(t, stored.verifyEvents(events, log.gaps))
		relists += len(log.gaps)
	}
	t.Logf("%s: %d acknowledged writes, %d events for each of %d watchers, %d relists",
		path.Base(w.collection), len(w.acknowledged), len(stored), len(w.watchers), relists)
}

// readHistory replays the collection's changes through revision end from the store.
func (w *workload) readHistory(ctx context.Context, t *testing.T, end int64) (stored history) {
	prefix := "/registry/" + path.Base(w.collection) + "/default/"
	watch := w.server.store.Watch(ctx, prefix, clientv3.WithPrefix(), clientv3.WithRev(w.start+1))
	for {
		response := Receive(t, watch)
		Check(t, response.Err())
		for _, event := range response.Events {
			kind := "MODIFIED"
			if event.IsCreate() {
				kind = "ADDED"
			} else if event.Type == clientv3.EventTypeDelete {
				kind = "DELETED"
			}
			stored = append(stored, change{kind, strings.TrimPrefix(string(event.Kv.Key), prefix), event.Kv.ModRevision})
			if event.Kv.ModRevision >= end {
				return stored
			}
		}
	}
}
