package checks

import (
	"fmt"
	"net"
	"net/http"
	"testing"

	"github.com/hashicorp/consul/api"

	"quartet/consulclients/harness"
	"quartet/testkit"
	. "quartet/testkit/expect"
)

const onlyCoordinator = "Consul has no native API and no gateway"

// nativeInstances returns the instances of a service with their statuses, as /v1/services lists them.
func nativeInstances(t *testing.T, member *harness.Member, service string) string {
	t.Helper()
	type entry struct{ Instance, Status string }
	listed := Must(getJSON[struct{ Instances []entry }](member.NativeURL() + "/v1/services/" + service))(t)
	return sortedNames(listed.Instances, func(e entry) string { return e.Instance + "=" + e.Status })
}

// named returns the native name of an instance that the client has registered.
func named(t *testing.T, client *api.Client, id string) string {
	t.Helper()
	return id + "@" + Must(client.Agent().NodeName())(t)
}

// startGateway starts a gateway with a route to the service, and returns the URL of that route.
// Each further setting has the form KEY=VALUE.
func startGateway(t *testing.T, member *harness.Member, service string, settings ...string) string {
	routes := fmt.Sprintf("[routes.app]\nmatch = { path_prefix = \"/app\" }\nservice = %q\n", service)
	node := testkit.Node{Service: "gateway", Settings: map[string]any{
		"coordinator": map[string]any{"endpoints": []string{member.NativeURL()}},
		"routes_file": writeFile(t, "routes.toml", routes),
	}}
	for _, setting := range settings {
		node.Flags = append(node.Flags, "--set="+setting)
	}
	gateway, url, err := testkit.StartNode(t.TempDir(), node)
	Check(t, err)
	KillAtEnd(t, gateway)
	return url + "/app"
}

func TestRegistryConsulInstanceIsListedAndRouted(t *testing.T) {
	skipAgainstConsul(t, onlyCoordinator)
	member := startServer(t)
	client := member.Client("")
	blue, green := instance("shop", "blue", startBackend(t, "blue"), "v1"), instance("shop", "green", startBackend(t, "green"))
	blue.Meta = map[string]string{"color": "blue"}
	register(t, client, blue, green)
	Equal(t, "instances", nativeInstances(t, member, "shop"), named(t, client, "blue")+"=passing "+named(t, client, "green")+"=passing")
	Contains(t, succeed(t, "GET", member.NativeURL()+"/v1/services", ""), `"service":"shop"`)
	Contains(t, succeed(t, "GET", member.NativeURL()+"/v1/services/shop/"+named(t, client, "blue"), ""), `"tags":["v1"]`, `"color":"blue"`)
	url := startGateway(t, member, "shop")
	awaitBackends(t, url, "blue", "green")

	setStatus(t, client, "green", api.HealthCritical)
	Equal(t, "instances", nativeInstances(t, member, "shop"), named(t, client, "blue")+"=passing "+named(t, client, "green")+"=failing")
	awaitBackends(t, url, "blue")
	setStatus(t, client, "green", api.HealthWarning)
	Check(t, client.Agent().EnableServiceMaintenance("blue", ""))
	awaitBackends(t, url, "green")
	Check(t, client.Agent().DisableServiceMaintenance("blue"))
	Check(t, client.Agent().ServiceDeregister("green"))
	Equal(t, "instances", nativeInstances(t, member, "shop"), named(t, client, "blue")+"=passing")
	awaitBackends(t, url, "blue")
}

func TestRegistryCatalogNodeIsRouted(t *testing.T) {
	skipAgainstConsul(t, onlyCoordinator)
	member := startServer(t)
	for _, node := range []string{"rack-a", "rack-b"} {
		// The instances have the same ID, and take the address of their node.
		Must(member.Client("").Catalog().Register(&api.CatalogRegistration{
			Node: node, Address: "127.0.0.1", Service: &api.AgentService{Service: "shop", Port: startBackend(t, node)},
		}, nil))(t)
	}
	Equal(t, "instances", nativeInstances(t, member, "shop"), "shop@rack-a=passing shop@rack-b=passing")
	awaitBackends(t, startGateway(t, member, "shop"), "rack-a", "rack-b")
}

func TestRegistryNativeInstanceIsInCatalogAndDNS(t *testing.T) {
	skipAgainstConsul(t, onlyCoordinator)
	member := startServer(t)
	client := member.Client("")
	shop := member.NativeURL() + "/v1/services/shop/"
	watched := startPlan(t, member, map[string]any{"type": "service", "service": "shop", "passingonly": true}, instanceIDs)
	watched("")
	succeed(t, "PUT", shop+"blue",
		`{"address": "127.0.0.5", "port": 8001, "tags": ["v1"], "meta": {"zone": "a"}, "check": {"ttl_seconds": 3600}}`)
	watched("blue")
	Equal(t, "tags in the catalog", value(client.Catalog().Services(nil))(t)["shop"], []string{"v1"})
	entry := value(client.Health().Service("shop", "v1", true, nil))(t)[0]
	Equal(t, "instance", []any{entry.Node.Node, entry.Service.Address, entry.Service.Port, entry.Service.Meta},
		[]any{"quartet", "127.0.0.5", 8001, map[string]string{"zone": "a"}})
	awaitAddresses(t, member, "v1.shop.service.consul.", "127.0.0.5")

	host := testkit.NewHost()
	listener := Must(net.Listen("tcp", host+":28080"))(t)
	go http.Serve(listener, http.NotFoundHandler())
	defer listener.Close()
	succeed(t, "PUT", shop+"green",
		fmt.Sprintf(`{"address": %q, "port": 28080, "check": {"tcp": %q, "interval_seconds": 1}}`, host, listener.Addr()))
	watched("blue green")
	listener.Close()
	watched("blue")
	awaitAddresses(t, member, "shop.service.consul.", "127.0.0.5")
	succeed(t, "DELETE", shop+"blue", "")
	watched("")
}

func TestRegistrySurvivesDeletionOfAllConsulKeys(t *testing.T) {
	skipAgainstConsul(t, onlyCoordinator)
	member := startServer(t)
	client := member.Client("")
	register(t, client, instance("shop", "blue", 80))
	succeed(t, "PUT", member.NativeURL()+"/v1/kv/native", "kept")
	put(t, client, "color", "blue")
	Equal(t, "Consul's keys", keys(t, client, ""), "color")
	Must(client.KV().DeleteTree("", nil))(t)
	Equal(t, "Consul's keys", keys(t, client, ""), "")
	Equal(t, "native key", succeed(t, "GET", member.NativeURL()+"/v1/kv/native", ""), "kept")
	Equal(t, "instances", nativeInstances(t, member, "shop"), named(t, client, "blue")+"=passing")
}
