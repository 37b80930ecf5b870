package checks

import (
	"errors"
	"fmt"
	"net"
	"testing"

	"quartet/consulclients/harness"
	. "quartet/testkit/expect"
)

func TestDNSRecords(t *testing.T) {
	member := startServer(t)
	runPython(t, "dnspython", "dns_client.py", member.HTTPAddress(), member.DNSAddress())
}

func TestDNSWithAuthenticationResolvesOnlyListedServices(t *testing.T) {
	skipAgainstConsul(t, "consul.dns_services is a setting of the coordinator")
	t.Parallel()
	start := func(settings ...string) *harness.Member {
		cluster := startCluster(t, harness.Options{Authenticated: true, Settings: settings})
		register(t, cluster.Members[0].Client(cluster.Tokens.Admin), instance("web", "web", 80), instance("db", "db", 5432))
		return cluster.Members[0]
	}
	isHidden := func(member *harness.Member, name string) {
		t.Helper()
		Eventually(t, func() error {
			addresses, err := resolver(member).LookupIP(t.Context(), "ip4", name)
			Equal(t, "addresses of "+name, len(addresses), 0)
			if dnsError, ok := errors.AsType[*net.DNSError](err); !ok || dnsError.IsTimeout {
				return fmt.Errorf("no response for %s: %w", name, err)
			}
			return nil
		})
	}
	isHidden(start(), "web.service.consul.")
	listed := start("consul.dns_services=web")
	awaitAddresses(t, listed, "web.service.consul.", "127.0.0.1")
	isHidden(listed, "db.service.consul.")
}

func TestDNSListsServers(t *testing.T) {
	t.Parallel()
	members := startCluster(t, harness.Options{Size: 3, Settings: []string{stableLeader}}).Members
	hosts := sortedNames(members, func(member *harness.Member) string { return member.Host })
	awaitAddresses(t, members[0], "consul.service.consul.", hosts)
}
