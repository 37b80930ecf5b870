package harness

import (
	"encoding/json"
	"slices"

	"quartet/testkit"
)

// coordinatorNode describes a member without the settings that depend on the other members.
func (c *Cluster) coordinatorNode(member *Member) testkit.Node {
	return testkit.Node{Service: "coordinator", Name: member.Name, Settings: map[string]any{
		"listen":      member.address(nativePort),
		"peer_listen": c.peerListener(member),
		"consul":      map[string][]string{"listen": {member.HTTPAddress()}, "dns_listen": {member.DNSAddress()}},
	}}
}

// peerListener returns the address on which a coordinator listens for its peers.
func (c *Cluster) peerListener(member *Member) string {
	if c.options.Partitionable {
		return member.address(proxiedPeerPort)
	}
	return member.address(peerPort)
}

func (c *Cluster) startCoordinators() error {
	settings, err := c.coordinatorSettings()
	if err != nil {
		return err
	}
	var servers []*testkit.Server
	for _, member := range c.Members {
		servers = append(servers, member.Server)
	}
	for _, member := range c.Members {
		if c.options.Partitionable {
			proxy, err := testkit.StartPeerProxy(member.address(peerPort), c.peerListener(member), member.Server, servers)
			if err != nil {
				return err
			}
			c.proxies = append(c.proxies, proxy)
		}
		var flags []string
		for _, setting := range settings {
			flags = append(flags, "--set="+setting)
		}
		if err := member.Start(flags...); err != nil {
			return err
		}
	}
	return nil
}

// coordinatorSettings returns the settings that all members have in common.
func (c *Cluster) coordinatorSettings() ([]string, error) {
	peers, datacenters := map[string]string{}, map[string][]string{}
	for _, member := range c.Members {
		peers[member.Name] = "http://" + member.address(peerPort)
	}
	for _, remote := range c.remotes {
		name := remote.options.Datacenter
		for _, member := range remote.Members {
			datacenters[name] = append(datacenters[name], "http://"+member.HTTPAddress())
		}
	}
	settings := []string{
		"cluster.initial_peers=" + toJSON(peers),
		// As for Consul in these tests.
		"consul.check_update_interval_seconds=0",
		"consul.datacenter=" + c.options.Datacenter,
		"consul.datacenters=" + toJSON(datacenters),
	}
	if c.options.Authenticated {
		path := c.path("tokens.toml")
		if err := c.createCoordinatorTokens(path); err != nil {
			return nil, err
		}
		settings = append(settings, "auth.tokens_file="+path)
	}
	return slices.Concat(settings, c.options.Settings), nil
}

// toJSON encodes maps and slices of plain values, which cannot fail.
func toJSON(value any) string {
	encoded, _ := json.Marshal(value)
	return string(encoded)
}
