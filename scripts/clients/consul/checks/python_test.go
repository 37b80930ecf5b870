package checks

import (
	"errors"
	"flag"
	"fmt"
	"net"
	"path/filepath"
	"testing"

	"quartet/consulclients/harness"
	. "quartet/testkit/expect"
)

var (
	toolsDirectory = flag.String("tools", "", "directory with one Python environment for each client")
	scriptsPath    = flag.String("python-scripts", "", "directory of the Python checks")
)

// runPython runs a script in the Python environment of a client.
func runPython(t *testing.T, environment, script string, arguments ...string) {
	t.Helper()
	python := filepath.Join(*toolsDirectory, environment, "bin", "python3")
	command := append([]string{python, "-B", filepath.Join(*scriptsPath, script)}, arguments...)
	Contains(t, RunProgram(t, command...), "all checks passed")
}

func TestPythonPyConsul(t *testing.T) {
	runPython(t, "py-consul", "http_client.py", startServer(t).HTTPAddress())
}

func TestPythonConsul2(t *testing.T) {
	runPython(t, "python-consul2", "http_client.py", startServer(t).HTTPAddress())
}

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
