package checks

import (
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/consul/api"
	"google.golang.org/grpc"
	"google.golang.org/grpc/health"
	"google.golang.org/grpc/health/grpc_health_v1"

	"quartet/testkit"
	. "quartet/testkit/expect"
)

// registerProbed registers the service `id` with a check that the server runs. Checks start as critical.
func registerProbed(t *testing.T, client *api.Client, id string, check api.AgentServiceCheck) {
	t.Helper()
	check.Interval, check.Timeout = "1s", "30s"
	register(t, client, &api.AgentServiceRegistration{Name: id, Address: "127.0.0.1", Port: 80, Check: &check})
}

// awaitCheck waits until the check of a service has the status, and an output that contains the text in any case.
func awaitCheck(t *testing.T, client *api.Client, service, status, text string) {
	t.Helper()
	Eventually(t, func() error {
		checks, _, err := client.Health().Checks(service, nil)
		if err != nil {
			return err
		}
		Equal(t, "checks of "+service, len(checks), 1)
		if got := checks[0]; got.Status != status || !strings.Contains(strings.ToLower(got.Output), strings.ToLower(text)) {
			return fmt.Errorf("check of %s: got %s with %q, want %s with %q", service, got.Status, got.Output, status, text)
		}
		return nil
	})
}

func TestGoHTTPCheck(t *testing.T) {
	client := startClient(t)
	var status atomic.Int32
	status.Store(http.StatusOK)
	server := httptest.NewServer(http.HandlerFunc(func(writer http.ResponseWriter, request *http.Request) {
		body, _ := io.ReadAll(request.Body)
		writer.WriteHeader(int(status.Load()))
		fmt.Fprintf(writer, "received %s %s %s %s", request.Method, request.URL, request.Header.Get("X-Probe"), body)
	}))
	defer server.Close()
	registerProbed(t, client, "web", api.AgentServiceCheck{
		HTTP: server.URL + "/health?deep=1", Method: "POST", Header: map[string][]string{"X-Probe": {"yes"}}, Body: "ping",
	})
	awaitCheck(t, client, "web", api.HealthPassing, "received POST /health?deep=1 yes ping")
	status.Store(http.StatusTooManyRequests)
	awaitCheck(t, client, "web", api.HealthWarning, "429")
	status.Store(http.StatusServiceUnavailable)
	awaitCheck(t, client, "web", api.HealthCritical, "503")
	server.Close()
	awaitCheck(t, client, "web", api.HealthCritical, "refused")
}

func TestGoHTTPSCheck(t *testing.T) {
	client := startClient(t)
	server := httptest.NewUnstartedServer(http.HandlerFunc(func(writer http.ResponseWriter, _ *http.Request) {
		io.WriteString(writer, "all is well")
	}))
	server.Config.ErrorLog = log.New(io.Discard, "", 0)
	server.StartTLS()
	defer server.Close()
	registerProbed(t, client, "verified", api.AgentServiceCheck{HTTP: server.URL})
	registerProbed(t, client, "unverified", api.AgentServiceCheck{HTTP: server.URL, TLSSkipVerify: true})
	awaitCheck(t, client, "verified", api.HealthCritical, "certificate")
	awaitCheck(t, client, "unverified", api.HealthPassing, "all is well")
}

func TestGoTCPCheck(t *testing.T) {
	client := startClient(t)
	// The address is this test's own, so no other test can take the port after the listener closes.
	listener := Must(net.Listen("tcp", testkit.NewHost()+":0"))(t)
	go http.Serve(listener, http.NotFoundHandler())
	defer listener.Close()
	registerProbed(t, client, "db", api.AgentServiceCheck{TCP: listener.Addr().String()})
	awaitCheck(t, client, "db", api.HealthPassing, listener.Addr().String())
	listener.Close()
	awaitCheck(t, client, "db", api.HealthCritical, "refused")
}

func TestGoGRPCCheck(t *testing.T) {
	client := startClient(t)
	listener := Must(net.Listen("tcp", testkit.NewHost()+":0"))(t)
	server, statuses := grpc.NewServer(), health.NewServer()
	grpc_health_v1.RegisterHealthServer(server, statuses)
	statuses.SetServingStatus("orders", grpc_health_v1.HealthCheckResponse_SERVING)
	go server.Serve(listener)
	defer server.Stop()
	address := listener.Addr().String()
	registerProbed(t, client, "server", api.AgentServiceCheck{GRPC: address})
	registerProbed(t, client, "orders", api.AgentServiceCheck{GRPC: address + "/orders"})
	awaitCheck(t, client, "orders", api.HealthPassing, "grpc")
	statuses.SetServingStatus("orders", grpc_health_v1.HealthCheckResponse_NOT_SERVING)
	awaitCheck(t, client, "orders", api.HealthCritical, "grpc")
	awaitCheck(t, client, "server", api.HealthPassing, "grpc")
}

func TestGoExpiredTTLKeepsInstanceListed(t *testing.T) {
	client := startClient(t)
	web := instance("web", "web-1", 80)
	web.Check.TTL = "1s"
	register(t, client, web)
	awaitCheck(t, client, "web", api.HealthCritical, "TTL expired")
	Equal(t, "instances", instanceIDs(value(client.Health().Service("web", "", false, nil))(t)), "web-1")
	becomes(t, "passing after a heartbeat", "web-1", func() (string, error) {
		setStatus(t, client, "web-1", api.HealthPassing)
		return passing(t, client, "web"), nil
	})
}

func TestGoCriticalInstanceIsDeregistered(t *testing.T) {
	SkipIfShort(t)
	client := startClient(t)
	critical, healthy := instance("web", "critical", 1), instance("web", "healthy", 2)
	critical.Check.DeregisterCriticalServiceAfter, healthy.Check.DeregisterCriticalServiceAfter = "1m", "1m"
	register(t, client, healthy, critical)
	started := time.Now()
	setStatus(t, client, "critical", api.HealthCritical)
	becomes(t, "instances", "healthy", func() (string, error) {
		return instanceIDs(value(client.Health().Service("web", "", false, nil))(t)), nil
	})
	// A slow machine can only make this longer.
	Equal(t, "the instance stayed for a minute", time.Since(started) >= time.Minute, true)
}

func TestGoInvalidCheckRequestsAreRejected(t *testing.T) {
	client := startClient(t)
	agent := client.Agent()
	script := instance("web", "web-1", 80)
	script.Check = &api.AgentServiceCheck{Args: []string{"true"}, Interval: "1s"}
	hasStatus(t, agent.ServiceRegister(script), callerError(400), "cript")
	Equal(t, "services", len(Must(agent.Services())(t)), 0)
	hasStatus(t, agent.PassTTL("absent", ""), callerError(404))
}
