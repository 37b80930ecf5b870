package checks

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/hashicorp/consul/api"
	"github.com/hashicorp/consul/api/watch"
	"github.com/hashicorp/go-hclog"

	"quartet/consulclients/harness"
	. "quartet/testkit/expect"
)

// startPlan runs a watch plan, and returns a function that waits until describe returns want for an update.
func startPlan[T any](
	t *testing.T, member *harness.Member, parameters map[string]any, describe func(T) string,
) func(want string) {
	plan := Must(watch.Parse(parameters))(t)
	var latest atomic.Value
	plan.Handler = func(_ uint64, update any) {
		// The update of an absent key is an untyped nil.
		typed, _ := update.(T)
		latest.Store(describe(typed))
	}
	go plan.RunWithClientAndHclog(member.Client(""), hclog.NewNullLogger())
	t.Cleanup(plan.Stop)
	return func(want string) {
		t.Helper()
		becomes(t, fmt.Sprint("watch ", parameters), any(want), func() (any, error) { return latest.Load(), nil })
	}
}

func TestGoWatchPlansOfKeys(t *testing.T) {
	member := startServer(t)
	client := member.Client("")
	key := startPlan(t, member, map[string]any{"type": "key", "key": "app/a"}, func(pair *api.KVPair) string {
		if pair == nil {
			return "absent"
		}
		return string(pair.Value)
	})
	prefix := startPlan(t, member, map[string]any{"type": "keyprefix", "prefix": "app/"}, func(pairs api.KVPairs) string {
		return sortedNames(pairs, func(pair *api.KVPair) string { return pair.Key })
	})
	key("absent")
	prefix("")
	put(t, client, "app/a", "1")
	put(t, client, "app/b", "2")
	key("1")
	prefix("app/a app/b")
	Must(client.KV().Delete("app/a", nil))(t)
	key("absent")
	prefix("app/b")
	Must(client.KV().DeleteTree("app/", nil))(t)
	prefix("")
}

func TestGoWatchPlansOfCatalog(t *testing.T) {
	member := startServer(t)
	client := member.Client("")
	services := startPlan(t, member, map[string]any{"type": "services"}, func(tags map[string][]string) string {
		return strings.Join(slices.Sorted(maps.Keys(tags)), " ")
	})
	web := startPlan(t, member, map[string]any{"type": "service", "service": "web", "passingonly": true}, instanceIDs)
	critical := startPlan(t, member, map[string]any{"type": "checks", "state": "critical"},
		func(checks []*api.HealthCheck) string { return checkIDs(checks) })
	external := startPlan(t, member, map[string]any{"type": "nodes"}, func(nodes []*api.Node) string {
		return fmt.Sprint(slices.ContainsFunc(nodes, func(node *api.Node) bool { return node.Node == "external" }))
	})
	services("consul")
	web("")
	register(t, client, instance("web", "a", 1), instance("web", "b", 2))
	services("consul web")
	web("a b")
	setStatus(t, client, "a", api.HealthCritical)
	web("b")
	critical("service:a")
	Check(t, client.Agent().ServiceDeregister("a"))
	critical("")
	Check(t, client.Agent().ServiceDeregister("b"))
	web("")
	services("consul")

	external("false")
	Must(client.Catalog().Register(&api.CatalogRegistration{Node: "external", Address: "127.0.0.9"}, nil))(t)
	external("true")
	Must(client.Catalog().Deregister(&api.CatalogDeregistration{Node: "external"}, nil))(t)
	external("false")
}
