package checks

import (
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/consul/api"

	"quartet/consulclients/harness"
	. "quartet/testkit/expect"
)

// startDatacenters starts dc1 and dc2 with one member each, and with an instance of `web` in each.
func startDatacenters(t *testing.T, localSettings, remoteSettings []string) (local, remote *harness.Member) {
	t.Parallel()
	first := newCluster(t, harness.Options{Datacenter: "dc1", Settings: localSettings})
	second := newCluster(t, harness.Options{Datacenter: "dc2", Settings: remoteSettings})
	harness.Federate(first, second)
	Check(t, first.Start())
	Check(t, second.Start())
	local, remote = first.Members[0], second.Members[0]
	far := instance("web", "far", 8002)
	far.Address = "127.0.0.2"
	register(t, local.Client(""), instance("web", "near", 8001))
	register(t, remote.Client(""), far)
	becomes(t, "datacenters", []string{"dc1", "dc2"}, local.Client("").Catalog().Datacenters)
	becomes(t, "datacenters", []string{"dc2", "dc1"}, remote.Client("").Catalog().Datacenters)
	return local, remote
}

func TestDatacentersForwardHTTP(t *testing.T) {
	local, remote := startDatacenters(t, nil, nil)
	client := local.Client("")
	entries, before, err := client.Health().Service("web", "", true, &api.QueryOptions{Datacenter: "dc2"})
	Check(t, err)
	Equal(t, "instances in dc2", instanceIDs(entries), "far")
	Equal(t, "datacenter of the node", entries[0].Node.Datacenter, "dc2")
	Equal(t, "instances in dc1",
		instanceIDs(value(client.Health().Service("web", "", true, &api.QueryOptions{Datacenter: "dc1"}))(t)), "near")

	const wait = 200 * time.Millisecond
	options := api.QueryOptions{Datacenter: "dc2", WaitIndex: before.LastIndex}
	timed, started := options, time.Now()
	timed.WaitTime = wait
	Check(t, failure(client.Health().Service("web", "", true, &timed)))
	// A slow machine can only make this longer.
	Equal(t, "the query blocked", time.Since(started) >= wait, true)
	changed := inBackground(func() ([]*api.ServiceEntry, error) {
		return result(client.Health().Service("web", "", true, &options))
	})
	setStatus(t, remote.Client(""), "far", api.HealthCritical)
	Equal(t, "result of the blocking query", instanceIDs(changed(t)), "")

	Must(client.KV().Put(&api.KVPair{Key: "color", Value: []byte("blue")}, &api.WriteOptions{Datacenter: "dc2"}))(t)
	Equal(t, "value in dc2", string(get(t, remote.Client(""), "color").Value), "blue")
	Equal(t, "keys in dc1", keys(t, client, ""), "")
	Equal(t, "absent key in dc2", value(client.KV().Get("absent", &api.QueryOptions{Datacenter: "dc2"}))(t), nil)

	hasStatus(t, failure(client.KV().Get("color", &api.QueryOptions{Datacenter: "dc3"})), 500, "No path to datacenter")
	remote.Process().Kill()
	hasStatus(t, failure(client.KV().Get("color", &api.QueryOptions{Datacenter: "dc2"})), 500)
	Equal(t, "instances in dc1 while dc2 is down", passing(t, client, "web"), "near")
}

func TestDatacentersForwardDNS(t *testing.T) {
	local, remote := startDatacenters(t, nil, nil)
	awaitAddresses(t, local, "web.service.consul.", "127.0.0.1")
	awaitAddresses(t, local, "web.service.dc2.consul.", "127.0.0.2")
	awaitAddresses(t, remote, "web.service.dc1.consul.", "127.0.0.1")
	awaitAddresses(t, local, Must(remote.Client("").Agent().NodeName())(t)+".node.dc2.consul.",
		value(remote.Client("").Health().Service("web", "", true, nil))(t)[0].Node.Address)
	becomes(t, "SRV records", "7f000002.addr.dc2.consul.:8002", func() (string, error) {
		_, records, err := resolver(local).LookupSRV(t.Context(), "", "", "web.service.dc2.consul.")
		return sortedNames(records, func(r *net.SRV) string { return fmt.Sprint(r.Target, ":", r.Port) }), err
	})
	awaitAddresses(t, local, "7f000002.addr.dc2.consul.", "127.0.0.2")
}

func TestDatacentersGatewayFailsOver(t *testing.T) {
	skipAgainstConsul(t, onlyCoordinator)
	local, remote := startDatacenters(t, nil, nil)
	register(t, local.Client(""), instance("shop", "near", startBackend(t, "near")))
	register(t, remote.Client(""), instance("shop", "far", startBackend(t, "far")))
	datacenters := fmt.Sprintf(`failover.datacenters={"dc2": {"endpoints": [%q]}}`, remote.NativeURL())
	url := startGateway(t, local, "shop", datacenters, `failover.services={"shop": ["dc2"]}`)
	awaitBackends(t, url, "near")
	setStatus(t, local.Client(""), "near", api.HealthCritical)
	awaitBackends(t, url, "far")
	setStatus(t, local.Client(""), "near", api.HealthPassing)
	awaitBackends(t, url, "near")
}

type span struct{ TraceID, SpanID, ParentSpanID string }

// A collector receives spans in OTLP's JSON encoding.
type collector struct {
	// settings make a coordinator export to this collector.
	settings []string
	mutex    sync.Mutex
	spans    []span
}

func startCollector(t *testing.T) *collector {
	c := &collector{}
	server := httptest.NewServer(http.HandlerFunc(func(writer http.ResponseWriter, request *http.Request) {
		var export struct {
			ResourceSpans []struct{ ScopeSpans []struct{ Spans []span } }
		}
		if err := json.NewDecoder(request.Body).Decode(&export); err != nil {
			http.Error(writer, err.Error(), http.StatusBadRequest)
			return
		}
		c.mutex.Lock()
		defer c.mutex.Unlock()
		for _, resource := range export.ResourceSpans {
			for _, scope := range resource.ScopeSpans {
				c.spans = append(c.spans, scope.Spans...)
			}
		}
		io.WriteString(writer, "{}")
	}))
	t.Cleanup(server.Close)
	c.settings = []string{"telemetry.otlp_endpoint=" + server.URL, "telemetry.otlp_protocol=http/json"}
	return c
}

func (c *collector) received() []span {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	return slices.Clone(c.spans)
}

// awaitSharedTrace returns the ID of a trace in which a span of remote is the child of a span of local.
func awaitSharedTrace(t *testing.T, local, remote *collector) (traceID string) {
	t.Helper()
	Eventually(t, func() error {
		parents, children := local.received(), remote.received()
		for _, child := range children {
			isParent := func(s span) bool { return s.TraceID == child.TraceID && s.SpanID == child.ParentSpanID }
			if slices.ContainsFunc(parents, isParent) {
				traceID = child.TraceID
				return nil
			}
		}
		return fmt.Errorf("none of %d spans of dc2 has its parent among the %d spans of dc1", len(children), len(parents))
	})
	return traceID
}

func TestDatacentersShareTraceOfHTTPLookup(t *testing.T) {
	skipAgainstConsul(t, "Consul exports no traces")
	first, second := startCollector(t), startCollector(t)
	local, _ := startDatacenters(t, first.settings, second.settings)
	const traceID = "0123456789abcdef0123456789abcdef"
	Contains(t, succeed(t, "GET", "http://"+local.HTTPAddress()+"/v1/health/service/web?dc=dc2", "",
		"traceparent", "00-"+traceID+"-0123456789abcdef-01"), `"far"`)
	Equal(t, "trace", awaitSharedTrace(t, first, second), traceID)
}

func TestDatacentersShareTraceOfDNSLookup(t *testing.T) {
	skipAgainstConsul(t, "Consul exports no traces")
	first, second := startCollector(t), startCollector(t)
	local, _ := startDatacenters(t, first.settings, second.settings)
	// This is the only request that crosses the datacenters.
	awaitAddresses(t, local, "web.service.dc2.consul.", "127.0.0.2")
	awaitSharedTrace(t, first, second)
}
