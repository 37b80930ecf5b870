package harness

import (
	"os"

	"github.com/hashicorp/consul/api"
)

const (
	serfLANPort = 28301
	serfWANPort = 28302
)

func (c *Cluster) startConsulServers() error {
	if c.options.Authenticated {
		c.Tokens.Admin = consulAdminToken
	}
	for _, member := range c.Members {
		path := c.path(member.Name + ".json")
		if err := os.WriteFile(path, []byte(toJSON(c.consulConfig(member))), 0o600); err != nil {
			return err
		}
		if err := member.Start("agent", "-config-file="+path); err != nil {
			return err
		}
	}
	// A Consul server accepts sessions only after the leader has registered its node's serfHealth check.
	for _, member := range c.Members {
		sessions := member.Client(c.Tokens.Admin).Session()
		err := member.Process().Await(func() error {
			id, _, err := sessions.Create(&api.SessionEntry{}, nil)
			if err == nil {
				_, err = sessions.Destroy(id, nil)
			}
			return err
		})
		if err != nil {
			return err
		}
	}
	if c.options.Authenticated {
		return c.createConsulTokens()
	}
	return nil
}

func (c *Cluster) consulConfig(member *Member) map[string]any {
	type object = map[string]any
	lan, wan := []string{}, []string{}
	for _, peer := range c.Members {
		lan = append(lan, peer.address(serfLANPort))
	}
	for _, remote := range c.remotes {
		wan = append(wan, remote.Members[0].address(serfWANPort))
	}
	config := object{
		"server":           true,
		"bootstrap_expect": len(c.Members),
		"node_name":        member.Name,
		"datacenter":       c.options.Datacenter,
		"data_dir":         c.path(member.Name),
		"bind_addr":        member.Host,
		"client_addr":      member.Host,
		"ports": object{
			"http": httpPort, "dns": dnsPort, "server": peerPort, "serf_lan": serfLANPort, "serf_wan": serfWANPort,
		},
		"retry_join":           lan,
		"retry_interval":       "1s",
		"retry_join_wan":       wan,
		"retry_interval_wan":   "1s",
		"disable_update_check": true,
		// By default, new output of a check reaches the catalog after up to 5 minutes.
		"check_update_interval": "0s",
		// By default, a server that was down for some seconds is removed, and returns without a vote.
		"autopilot":   object{"cleanup_dead_servers": false},
		"performance": object{"raft_multiplier": 1},
	}
	if c.options.Authenticated {
		config["primary_datacenter"] = c.options.Datacenter
		config["acl"] = object{
			"enabled":        true,
			"default_policy": "deny",
			"tokens":         object{"master": consulAdminToken, "agent": consulAdminToken},
		}
	}
	return config
}
