package checks

import (
	"net/http"
	"testing"

	"github.com/hashicorp/consul/api"

	"quartet/testkit"
	. "quartet/testkit/expect"
)

func TestTraefikRoutesToHealthyInstances(t *testing.T) {
	member := startServer(t)
	client := member.Client("")
	address := testkit.NewHost() + ":28080"
	startProgram(t, "traefik", "--global.checkNewVersion=false", "--global.sendAnonymousUsage=false",
		"--entryPoints.web.address="+address,
		"--providers.providersThrottleDuration=100ms",
		"--providers.consulCatalog.endpoint.address="+member.HTTPAddress(),
		"--providers.consulCatalog.exposedByDefault=false",
		"--providers.consulCatalog.refreshInterval=200ms")
	tags := []string{"traefik.enable=true", "traefik.http.routers.shop.rule=PathPrefix(`/shop`)"}
	for _, id := range []string{"blue", "green"} {
		register(t, client, instance("shop", id, startBackend(t, id), tags...))
	}
	url := "http://" + address + "/shop"
	awaitBackends(t, url, "blue", "green")
	setStatus(t, client, "green", api.HealthCritical)
	awaitBackends(t, url, "blue")
	setStatus(t, client, "green", api.HealthPassing)
	Check(t, client.Agent().ServiceDeregister("blue"))
	awaitBackends(t, url, "green")
	Check(t, client.Agent().ServiceDeregister("green"))
	becomes(t, "status without instances", http.StatusNotFound, func() (int, error) {
		received, err := send("GET", url, "")
		return received.status, err
	})
}
