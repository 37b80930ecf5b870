package checks

import (
	"context"
	"net"
	"testing"

	"github.com/hashicorp/consul/api"

	"quartet/consulclients/harness"
	. "quartet/testkit/expect"
)

// instance describes an instance on 127.0.0.1 with a passing TTL check.
func instance(service, id string, port int, tags ...string) *api.AgentServiceRegistration {
	return &api.AgentServiceRegistration{
		Name: service, ID: id, Address: "127.0.0.1", Port: port, Tags: tags,
		Check: &api.AgentServiceCheck{TTL: longTTL, Status: api.HealthPassing},
	}
}

func register(t *testing.T, client *api.Client, instances ...*api.AgentServiceRegistration) {
	t.Helper()
	for _, registration := range instances {
		Check(t, client.Agent().ServiceRegister(registration))
	}
}

// setStatus updates the TTL check of an instance.
func setStatus(t *testing.T, client *api.Client, id, status string) {
	t.Helper()
	Check(t, client.Agent().UpdateTTL("service:"+id, "", status))
}

func instanceIDs(entries []*api.ServiceEntry) string {
	return sortedNames(entries, func(entry *api.ServiceEntry) string { return entry.Service.ID })
}

// passing returns the IDs of the passing instances of a service.
func passing(t *testing.T, client *api.Client, service string) string {
	t.Helper()
	return instanceIDs(value(client.Health().Service(service, "", true, nil))(t))
}

func checkIDs(checks api.HealthChecks) string {
	return sortedNames(checks, func(check *api.HealthCheck) string { return check.CheckID })
}

// resolver returns Go's DNS client, configured to query only the member.
func resolver(member *harness.Member) *net.Resolver {
	return &net.Resolver{PreferGo: true, Dial: func(ctx context.Context, network, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, network, member.DNSAddress())
	}}
}

// awaitAddresses waits until the name resolves to exactly these IPv4 addresses.
func awaitAddresses(t *testing.T, member *harness.Member, name, want string) {
	t.Helper()
	becomes(t, name, want, func() (string, error) {
		addresses, err := resolver(member).LookupIP(t.Context(), "ip4", name)
		return sortedNames(addresses, net.IP.String), err
	})
}
