package checks

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"testing"

	"quartet/consulclients/harness"
	"quartet/testkit"
	. "quartet/testkit/expect"
)

const (
	fleetSize = 100
	fleetPort = 28081
	// truncate makes a resolver fetch over TCP what does not fit into its buffer.
	truncate = "consul.dns_enable_truncate=true"
)

// startFleet starts a server with the service web, whose instances respond with their own addresses.
func startFleet(t *testing.T, settings ...string) *harness.Member {
	if len(settings) > 0 {
		skipAgainstConsul(t, "the test needs a setting of the coordinator")
	}
	t.Parallel()
	member := startCluster(t, harness.Options{Settings: settings}).Members[0]
	for index := range fleetSize {
		registration := instance("web", fmt.Sprint("web-", index), fleetPort)
		registration.Address = testkit.NewHost()
		listener := Must(net.Listen("tcp", fmt.Sprintf("%s:%d", registration.Address, fleetPort)))(t)
		t.Cleanup(func() { listener.Close() })
		go http.Serve(listener, http.HandlerFunc(func(writer http.ResponseWriter, _ *http.Request) {
			io.WriteString(writer, registration.Address)
		}))
		register(t, member.Client(""), registration)
	}
	return member
}

// awaitFleet waits until the requests through a proxy have reached this many instances.
func awaitFleet(t *testing.T, address string, want int) {
	t.Helper()
	reached := map[string]bool{}
	becomes(t, "instances behind the proxy", true, func() (bool, error) {
		for range fleetSize {
			received, err := send("GET", "http://"+address, "")
			if err != nil || received.status != http.StatusOK {
				return false, fmt.Errorf("status %d, error %v", received.status, err)
			}
			reached[received.body] = true
		}
		return len(reached) >= want, nil
	})
}

func TestResolversHAProxyUsesEveryInstance(t *testing.T) {
	member, address := startFleet(t), testkit.NewHost()+":28080"
	startProgram(t, "haproxy", "-db", "-f", writeFile(t, "haproxy.cfg", fmt.Sprintf(`
global
  maxconn 100
resolvers consul
  nameserver first %s
  accepted_payload_size 8192
listen web
  mode http
  bind %s
  balance roundrobin
  timeout connect 10s
  timeout client 10s
  timeout server 10s
  server-template web %d _web._tcp.service.consul resolvers consul resolve-prefer ipv4 init-addr none
`, member.DNSAddress(), address, fleetSize)))
	awaitFleet(t, address, fleetSize)
}

func startNginx(t *testing.T, member *harness.Member) string {
	address := testkit.NewHost() + ":28080"
	startProgram(t, "nginx", "-p", t.TempDir(), "-e", "stderr", "-c", writeFile(t, "nginx.conf", fmt.Sprintf(`
user root root; daemon off; master_process off; pid nginx.pid; error_log stderr;
events {}
http {
  access_log off;
  client_body_temp_path .; proxy_temp_path .; fastcgi_temp_path .; uwsgi_temp_path .; scgi_temp_path .;
  resolver %s valid=1h ipv6=off;
  server {
    listen %s;
    location / { set $web web.service.consul; proxy_pass http://$web:%d; }
  }
}`, member.DNSAddress(), address, fleetPort)))
	return address
}

func TestResolversNginxUsesThreeInstances(t *testing.T) {
	awaitFleet(t, startNginx(t, startFleet(t)), 3)
}

func TestResolversNginxUsesEveryInstanceWithTruncation(t *testing.T) {
	awaitFleet(t, startNginx(t, startFleet(t, truncate)), fleetSize)
}

func TestResolversUnboundReturnsEveryInstanceWithTruncation(t *testing.T) {
	member, host := startFleet(t, truncate, "consul.dns_domain=corp.internal"), testkit.NewHost()
	serverHost, serverPort, err := net.SplitHostPort(member.DNSAddress())
	Check(t, err)
	startProgram(t, "unbound", "-d", "-c", writeFile(t, "unbound.conf", fmt.Sprintf(`
server:
  interface: %s@28053
  username: ""
  chroot: ""
  pidfile: ""
  use-syslog: no
  module-config: iterator
  do-not-query-localhost: no
  local-zone: "." refuse
  local-zone: "corp.internal" transparent
stub-zone:
  name: corp.internal
  stub-addr: %s@%s
`, host, serverHost, serverPort)))
	unbound := &net.Resolver{PreferGo: true, Dial: func(ctx context.Context, network, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, network, host+":28053")
	}}
	becomes(t, "addresses from Unbound", fleetSize, func() (int, error) {
		addresses, err := unbound.LookupIP(t.Context(), "ip4", "web.service.corp.internal.")
		return len(addresses), err
	})
}
