package checks

import (
	"net"
	"net/http"
	"testing"

	"github.com/hashicorp/consul/api"

	"quartet/consulclients/harness"
	"quartet/testkit"
	. "quartet/testkit/expect"
)

// A rolling replacement, as of a Spring service: every host uses the default ID.
func TestGoHostsWithEqualIDsAreSeparate(t *testing.T) {
	t.Parallel()
	settings := []string{stableLeader}
	cluster := startCluster(t, harness.Options{Size: 3, Authenticated: true, Settings: settings})
	// Consul's clients use the agent of their host, so each connects from the address of its member.
	var hosts []*api.Client
	for _, member := range cluster.Members {
		dialer := &net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(member.Host)}}
		client := &http.Client{Timeout: testkit.Timeout, Transport: &http.Transport{DialContext: dialer.DialContext}}
		hosts = append(hosts, member.ClientWith(cluster.Tokens.Admin, client))
	}
	awaitHosts := func(members ...*harness.Member) {
		t.Helper()
		want := sortedNames(members, func(member *harness.Member) string { return member.Host })
		for _, host := range hosts {
			becomes(t, "passing hosts", want, func() (string, error) {
				entries, err := result(host.Health().Service("shop", "", true, nil))
				return sortedNames(entries, func(entry *api.ServiceEntry) string { return entry.Node.Address }), err
			})
		}
	}
	shop := instance("shop", "shop-8080", 8080)
	shop.Address = ""
	register(t, hosts[0], shop)
	for old := range 2 {
		register(t, hosts[old+1], shop)
		awaitHosts(cluster.Members[old : old+2]...)
		Check(t, hosts[old].Agent().ServiceDeregister(shop.ID))
		awaitHosts(cluster.Members[old+1])
	}
	register(t, hosts[0], shop)
	Check(t, hosts[2].Agent().EnableNodeMaintenance("upgrade"))
	awaitHosts(cluster.Members[0])
	Equal(t, "services of the empty host", len(Must(hosts[1].Agent().Services())(t)), 0)
}

func TestGoAutopilotHealth(t *testing.T) {
	t.Parallel()
	operator := startCluster(t, harness.Options{Size: 3, Settings: []string{stableLeader}}).Members[0].Client("").Operator()
	becomes(t, "healthy, failure tolerance and servers", []any{true, 1, 3}, func() ([]any, error) {
		health, err := operator.AutopilotServerHealth(nil)
		if err != nil {
			return nil, err
		}
		return []any{health.Healthy, health.FailureTolerance, len(health.Servers)}, nil
	})
}
