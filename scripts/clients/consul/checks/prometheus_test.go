package checks

import (
	"fmt"
	"testing"

	"github.com/hashicorp/consul/api"

	"quartet/testkit"
	. "quartet/testkit/expect"
)

const prometheusConfig = `
global: {scrape_interval: 1s}
scrape_configs:
  - job_name: discovered
    consul_sd_configs:
      - {server: %q, tags: [metrics], refresh_interval: 1s}
    relabel_configs:
      - {source_labels: [__meta_consul_health], regex: passing, action: keep}
      - source_labels: [__meta_consul_dc, __meta_consul_service, __meta_consul_service_id, __meta_consul_service_metadata_zone]
        separator: /
        target_label: instance
`

func TestPrometheusDiscoversAndDropsTargets(t *testing.T) {
	member := startServer(t)
	client := member.Client("")
	port := startBackend(t, "requests_total 1\n")
	exporter := func(service, id string, tags ...string) *api.AgentServiceRegistration {
		registration := instance(service, id, port, tags...)
		registration.Meta = map[string]string{"zone": "eu"}
		return registration
	}
	register(t, client, exporter("web", "a", "metrics"), exporter("web", "b", "metrics"), exporter("web", "untagged"))

	address := testkit.NewHost() + ":29090"
	startProgram(t, "prometheus", "--web.listen-address="+address, "--storage.tsdb.path="+t.TempDir(),
		"--config.file="+writeFile(t, "prometheus.yml", fmt.Sprintf(prometheusConfig, member.HTTPAddress())))
	type target struct {
		Labels map[string]string
		Health string
	}
	scrapedTargets := func() (string, error) {
		targets, err := getJSON[struct {
			Data struct{ ActiveTargets []target }
		}]("http://" + address + "/api/v1/targets")
		return sortedNames(targets.Data.ActiveTargets, func(t target) string {
			return t.Labels["instance"] + "=" + t.Health
		}), err
	}
	becomes(t, "targets", "dc1/web/a/eu=up dc1/web/b/eu=up", scrapedTargets)

	// Prometheus applies changes every 5 seconds, so each step makes several.
	register(t, client, exporter("db", "c", "metrics"))
	setStatus(t, client, "b", api.HealthCritical)
	becomes(t, "targets", "dc1/db/c/eu=up dc1/web/a/eu=up", scrapedTargets)
	Check(t, client.Agent().ServiceDeregister("a"))
	Check(t, client.Agent().ServiceDeregister("c"))
	becomes(t, "targets", "", scrapedTargets)
}
