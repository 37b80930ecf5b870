package checks

import (
	"maps"
	"slices"
	"testing"

	"github.com/hashicorp/consul/api"

	. "quartet/testkit/expect"
)

func TestGoAgentServices(t *testing.T) {
	client := startClient(t)
	agent := client.Agent()
	web := instance("web", "web-1", 8001, "v1")
	web.Meta, web.Weights = map[string]string{"zone": "a"}, &api.AgentWeights{Passing: 5, Warning: 2}
	db := &api.AgentServiceRegistration{Name: "db", Checks: api.AgentServiceChecks{{TTL: longTTL}, {TTL: longTTL}}}
	register(t, client, web, db)

	services := Must(agent.Services())(t)
	Equal(t, "services", slices.Sorted(maps.Keys(services)), []string{"db", "web-1"})
	for _, got := range []*api.AgentService{services["web-1"], value(agent.Service("web-1", nil))(t)} {
		Equal(t, "instance", []any{got.Service, got.Address, got.Port, got.Tags, got.Meta, got.Weights},
			[]any{"web", web.Address, web.Port, web.Tags, web.Meta, *web.Weights})
	}
	checks := slices.Collect(maps.Values(Must(agent.Checks())(t)))
	Equal(t, "checks", sortedNames(checks, func(c *api.AgentCheck) string { return c.CheckID + "=" + c.Status }),
		"service:db:1=critical service:db:2=critical service:web-1=passing")
	Equal(t, "health of web", value(agent.AgentHealthServiceByName("web"))(t), api.HealthPassing)
	Equal(t, "health of db", value(agent.AgentHealthServiceByName("db"))(t), api.HealthCritical)

	register(t, client, instance("web", "web-1", 8002))
	replaced := value(client.Catalog().Service("web", "", nil))(t)
	Equal(t, "instances", len(replaced), 1)
	Equal(t, "port and tags", []int{replaced[0].ServicePort, len(replaced[0].ServiceTags)}, []int{8002, 0})

	Check(t, agent.ServiceDeregister("db"))
	Equal(t, "checks", slices.Collect(maps.Keys(Must(agent.Checks())(t))), []string{"service:web-1"})
	hasStatus(t, agent.ServiceRegister(&api.AgentServiceRegistration{Port: 80}), 400)
}

func TestGoHealthQueries(t *testing.T) {
	client := startClient(t)
	agent, health := client.Agent(), client.Health()
	register(t, client, instance("web", "a", 1, "v1", "eu"), instance("web", "b", 2, "v1"), instance("web", "c", 3, "v2"))
	Equal(t, "one tag", instanceIDs(value(health.Service("web", "v1", false, nil))(t)), "a b")
	Equal(t, "two tags", instanceIDs(value(health.ServiceMultipleTags("web", []string{"v1", "eu"}, false, nil))(t)), "a")
	Equal(t, "name in another case", passing(t, client, "WEB"), "a b c")
	Equal(t, "unknown service", passing(t, client, "absent"), "")

	_, before, err := health.Service("web", "", true, nil)
	Check(t, err)
	changed := inBackground(func() ([]*api.ServiceEntry, error) {
		return result(health.Service("web", "", true, &api.QueryOptions{WaitIndex: before.LastIndex}))
	})
	Check(t, agent.FailTTL("service:c", "disk full"))
	Equal(t, "result of the blocking query", instanceIDs(changed(t)), "a b")
	Check(t, agent.WarnTTL("service:b", "slow"))
	Equal(t, "passing", passing(t, client, "web"), "a")
	Equal(t, "all", instanceIDs(value(health.Service("web", "", false, nil))(t)), "a b c")
	Equal(t, "critical", checkIDs(value(health.State(api.HealthCritical, nil))(t)), "service:c")
	Equal(t, "output", sortedNames(value(health.Checks("web", nil))(t), func(c *api.HealthCheck) string {
		return c.ServiceID + "=" + c.Output
	}), "a= b=slow c=disk full")

	Check(t, agent.EnableServiceMaintenance("a", "upgrade"))
	Equal(t, "in maintenance", value(health.Service("web", "eu", false, nil))(t)[0].Checks.AggregatedStatus(), api.HealthMaint)
	Check(t, agent.DisableServiceMaintenance("a"))

	nodeCheck := &api.AgentCheckRegistration{Name: "memory", AgentServiceCheck: api.AgentServiceCheck{TTL: longTTL}}
	Check(t, agent.CheckRegister(nodeCheck))
	Equal(t, "checks", checkIDs(value(health.Service("web", "eu", false, nil))(t)[0].Checks), "memory serfHealth service:a")
	Equal(t, "passing on a critical node", passing(t, client, "web"), "")
	Check(t, agent.CheckDeregister("memory"))
	Equal(t, "passing", passing(t, client, "web"), "a")
}

func TestGoCatalogNodes(t *testing.T) {
	client := startClient(t)
	catalog := client.Catalog()
	for node, status := range map[string]string{"rack-a": api.HealthPassing, "rack-b": api.HealthCritical} {
		registration := &api.CatalogRegistration{
			Node: node, Address: "127.0.0.9", NodeMeta: map[string]string{"rack": node},
			Service: &api.AgentService{ID: "db", Service: "db", Port: 5432, Tags: []string{node}},
			Check:   &api.AgentCheck{CheckID: "alive", Name: "alive", ServiceID: "db", Status: status},
		}
		if !*againstConsul {
			Must(catalog.Register(registration, nil))(t)
			continue
		}
		// Consul 1.7 rejects the newer fields that the client sends with every check.
		Must(client.Raw().Write("/v1/catalog/register", struct {
			*api.CatalogRegistration
			Check any
		}{registration, map[string]string{"Name": "alive", "ServiceID": "db", "Status": status}}, nil, nil))(t)
	}
	nodesOf := func(options *api.QueryOptions) string {
		return sortedNames(value(catalog.Service("db", "", options))(t), func(s *api.CatalogService) string { return s.Node })
	}
	Equal(t, "nodes with the same service ID", nodesOf(nil), "rack-a rack-b")
	Equal(t, "nodes by metadata", nodesOf(&api.QueryOptions{NodeMeta: map[string]string{"rack": "rack-b"}}), "rack-b")
	Equal(t, "tags", slices.Sorted(slices.Values(value(catalog.Services(nil))(t)["db"])), []string{"rack-a", "rack-b"})
	Equal(t, "passing", passing(t, client, "db"), "db")
	Equal(t, "checks of a node", checkIDs(value(client.Health().Node("rack-a", nil))(t)), "alive")
	node := value(catalog.Node("rack-a", nil))(t)
	Equal(t, "node", []any{node.Node.Address, node.Node.Datacenter, node.Services["db"].Port}, []any{"127.0.0.9", "dc1", 5432})
	Equal(t, "services of the agent", len(Must(client.Agent().Services())(t)), 0)

	Must(catalog.Deregister(&api.CatalogDeregistration{Node: "rack-a"}, nil))(t)
	Equal(t, "removed node", value(catalog.Node("rack-a", nil))(t), nil)
	Must(catalog.Deregister(&api.CatalogDeregistration{Node: "rack-b", ServiceID: "db"}, nil))(t)
	Equal(t, "nodes of the service", nodesOf(nil), "")
	Equal(t, "services of the remaining node", len(value(catalog.Node("rack-b", nil))(t).Services), 0)
}

func TestGoFilters(t *testing.T) {
	client := startClient(t)
	a, b, c := instance("web", "a", 1, "v1"), instance("web", "b", 2, "v1", "canary"), instance("web", "c", 3)
	a.Meta, b.Meta, c.Meta = map[string]string{"zone": "eu"}, map[string]string{"zone": "us"}, map[string]string{"zone": "eu"}
	register(t, client, a, b, c)
	setStatus(t, client, "c", api.HealthWarning)
	query := func(filter string) ([]*api.ServiceEntry, error) {
		return result(client.Health().Service("web", "", false, &api.QueryOptions{Filter: filter}))
	}
	for filter, want := range map[string]string{
		`Service.Meta.zone == "eu"`:                                       "a c",
		`Service.Meta["zone"] != eu`:                                      "b",
		`Service.Port == 2`:                                               "b",
		`"v1" in Service.Tags and "canary" not in Service.Tags`:           "a",
		`Service.Tags contains "canary" or Service.Tags is empty`:         "b c",
		`not (Service.ID matches "^[ab]$" and Service.Tags is not empty)`: "c",
		`Checks.Status == "warning"`:                                      "c",
	} {
		Equal(t, filter, instanceIDs(Must(query(filter))(t)), want)
	}
	Equal(t, "catalog", len(value(client.Catalog().Service("web", "", &api.QueryOptions{Filter: "ServicePort != 1"}))(t)), 2)
	Equal(t, "agent", slices.Collect(maps.Keys(Must(client.Agent().ServicesWithFilter("Port == 3"))(t))), []string{"c"})
	for _, filter := range []string{`Service.Port ==`, `(Service.Port == 1`, `Service.Absent == 1`} {
		hasStatus(t, ErrorOf(query(filter)), callerError(400))
	}
}

// callerError returns the status for an invalid request. Consul 1.7 returns 500 where later versions return a 4xx.
func callerError(status int) int {
	if *againstConsul {
		return 500
	}
	return status
}
