package checks

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"regexp"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	"quartet/etcdclients/harness"
	. "quartet/testkit/expect"
)

// uncachedSecrets makes kube-apiserver serve lists and watches of secrets from the store, and those
// of config maps from its watch cache. The checks use both collections.
const uncachedSecrets = "--watch-cache-sizes=secrets#0"

var collections = []string{harness.ConfigMaps, harness.Secrets}

const (
	definitions = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions"
	widgets     = "/apis/example.com/v1/namespaces/default/widgets"
	events      = "/api/v1/namespaces/default/events"
	// eventKey is the key of the event that checkEventLease creates.
	eventKey = "/registry/events/default/started"
)

// kubernetes is a running API server, and a client of its store.
type kubernetes struct {
	*harness.APIServer
	store *clientv3.Client
}

func startKubernetes(t *testing.T, cluster *harness.Cluster, flags ...string) kubernetes {
	t.Helper()
	server := Must(harness.StartAPIServer(t.TempDir(), cluster.Endpoints(), append(flags, uncachedSecrets)...))(t)
	KillAtEnd(t, server.Process)
	return kubernetes{server, connect(t, cluster.Endpoints()...)}
}

func TestKubernetesServesItsAPI(t *testing.T) {
	// The short form runs the same checks in TestKubernetesStartsAsKubeadmDeploysIt, where it can.
	if hasPrivateNetwork() {
		SkipIfShort(t)
	}
	startKubernetes(t, startCluster(t, 3, stableLeader)).runChecks(t)
}

func (k kubernetes) runChecks(t *testing.T) {
	t.Run("paged lists", k.checkPagedLists)
	t.Run("conflicts and watches", k.checkConflictsAndWatches)
	t.Run("custom resources", k.checkCustomResources)
	t.Run("consistent list from the cache", k.checkConsistentList)
	t.Run("events have leases", k.checkEventLease)
	t.Run("compaction expires a list", k.checkCompaction)
}

func (k kubernetes) create(ctx context.Context, t *testing.T, collection string, object any) harness.Object {
	t.Helper()
	return Must(k.Do(ctx, http.MethodPost, collection, object))(t)
}

// get retries, because kube-apiserver rejects reads while a cache is starting or lagging.
func (k kubernetes) get(ctx context.Context, t *testing.T, path string) (object harness.Object) {
	t.Helper()
	Eventually(t, func() (err error) {
		object, err = k.Do(ctx, http.MethodGet, path, nil)
		return err
	})
	return object
}

func (k kubernetes) checkPagedLists(t *testing.T) {
	ctx := TestContext(t)
	for _, collection := range collections {
		for index := range 25 {
			k.create(ctx, t, collection, harness.Named(fmt.Sprintf("page-%02d", index)))
		}
		want := k.get(ctx, t, collection).Items
		var got []harness.Object
		for token := ""; ; {
			page := k.get(ctx, t, collection+"?limit=10&continue="+url.QueryEscape(token))
			got = append(got, page.Items...)
			Equal(t, "remaining items", page.Metadata.RemainingItemCount, len(want)-len(got))
			if token = page.Metadata.Continue; token == "" {
				break
			}
			// Later pages are read at the revision of the first one, so they do not contain this object.
			k.create(ctx, t, collection, harness.Named(fmt.Sprint("page-later-", len(got))))
		}
		Equal(t, "number of items", len(got), 25)
		Equal(t, "items", got, want)
	}
}

func (k kubernetes) checkConflictsAndWatches(t *testing.T) {
	ctx := TestContext(t)
	for _, collection := range collections {
		start, path := k.get(ctx, t, collection).Metadata.ResourceVersion, collection+"/contended"
		created := k.create(ctx, t, collection, harness.Named("contended"))
		err := ErrorOf(k.Do(ctx, http.MethodPost, collection, harness.Named("contended")))
		Equal(t, "status of a second create", harness.StatusCode(err), http.StatusConflict)
		created.Metadata.Labels = map[string]string{"step": "update"}
		updated := Must(k.Do(ctx, http.MethodPut, path, created))(t)
		created.Metadata.Labels = map[string]string{"step": "stale"}
		err = ErrorOf(k.Do(ctx, http.MethodPut, path, created))
		Equal(t, "status of a stale update", harness.StatusCode(err), http.StatusConflict)
		Must(k.Do(ctx, http.MethodDelete, path, nil))(t)

		var types []string
		for event, err := range k.Watch(ctx, collection, start) {
			Check(t, err)
			if types = append(types, event.Type); event.Type == "DELETED" {
				Equal(t, "labels of the deleted object", event.Object.Metadata.Labels, updated.Metadata.Labels)
				break
			}
		}
		Equal(t, "events", types, []string{"ADDED", "MODIFIED", "DELETED"})
	}
}

// createWidget defines a custom resource and creates one object of it.
func (k kubernetes) createWidget(ctx context.Context, t *testing.T) {
	type fields = map[string]any
	definition := harness.Named("widgets.example.com")
	definition.Spec = fields{
		"group": "example.com", "scope": "Namespaced", "names": fields{"plural": "widgets", "kind": "Widget"},
		"versions": []fields{{
			"name": "v1", "served": true, "storage": true,
			"schema": fields{"openAPIV3Schema": fields{"type": "object", "x-kubernetes-preserve-unknown-fields": true}},
		}},
	}
	k.create(ctx, t, definitions, definition)
	// The collection exists once a controller has seen the definition in a watch.
	k.get(ctx, t, widgets)
	k.create(ctx, t, widgets, harness.Object{
		APIVersion: "example.com/v1", Kind: "Widget", Metadata: harness.Metadata{Name: "first"}, Spec: fields{"color": "blue"},
	})
}

func (k kubernetes) checkCustomResources(t *testing.T) {
	ctx := TestContext(t)
	k.createWidget(ctx, t)
	items := k.get(ctx, t, widgets).Items
	Equal(t, "number of widgets", len(items), 1)
	Equal(t, "spec", fmt.Sprint(items[0].Spec), "map[color:blue]")
	Must(k.Do(ctx, http.MethodDelete, definitions+"/widgets.example.com", nil))(t)
	Eventually(t, func() error {
		if Must(k.store.Get(ctx, "/registry/example.com/", clientv3.WithPrefix()))(t).Count > 0 {
			return errors.New("the widget outlives its definition")
		}
		return nil
	})
}

var cachedReads = regexp.MustCompile(
	`(?m)^apiserver_watch_cache_consistent_read_total\{fallback="false".*resource="configmaps",success="true"\} \d+$`)

// checkConsistentList needs progress requests: no event tells the cache of config maps that it is
// current after another resource has changed.
func (k kubernetes) checkConsistentList(t *testing.T) {
	ctx := TestContext(t)
	counter := func() string { return cachedReads.FindString(Must(k.Text(ctx, "/metrics"))(t)) }
	before, attempt := counter(), 0
	// kube-apiserver falls back to the store if its cache needs more than 3 seconds.
	Eventually(t, func() error {
		attempt++
		written := k.create(ctx, t, harness.Secrets, harness.Named(fmt.Sprint("unrelated-", attempt))).Metadata.ResourceVersion
		if listed := k.get(ctx, t, harness.ConfigMaps).Metadata.ResourceVersion; listed < written {
			t.Fatalf("a list at revision %d followed a write at revision %d", listed, written)
		}
		if counter() == before {
			return errors.New("the list was not served from the cache")
		}
		return nil
	})
}

func (k kubernetes) checkEventLease(t *testing.T) {
	ctx := TestContext(t)
	k.create(ctx, t, events, map[string]any{
		"metadata": harness.Metadata{Name: "started"}, "involvedObject": map[string]string{"namespace": "default"},
	})
	lease := Must(k.store.Get(ctx, eventKey))(t).Kvs[0].Lease
	// kube-apiserver keeps events for an hour, and adds a minute so that they can share a lease.
	Equal(t, "granted TTL", Must(k.store.TimeToLive(ctx, clientv3.LeaseID(lease)))(t).GrantedTTL, 3660)
}

func (k kubernetes) checkCompaction(t *testing.T) {
	ctx := TestContext(t)
	k.create(ctx, t, harness.Secrets, harness.Named("compacted-1"))
	k.create(ctx, t, harness.Secrets, harness.Named("compacted-2"))
	token := k.get(ctx, t, harness.Secrets+"?limit=1").Metadata.Continue
	Must(k.store.Compact(ctx, k.create(ctx, t, harness.Secrets, harness.Named("compacted-3")).Metadata.ResourceVersion))(t)
	err := ErrorOf(k.Do(ctx, http.MethodGet, harness.Secrets+"?limit=1&continue="+url.QueryEscape(token), nil))
	Equal(t, "status of the next page", harness.StatusCode(err), http.StatusGone)
}
