// Package harness starts clusters of coordinators or of Consul servers. It finds the programs on PATH.
package harness

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"net/http"
	"path/filepath"
	"slices"

	"github.com/hashicorp/consul/api"

	"quartet/testkit"
)

// System is the name of a server program.
type System string

const (
	Coordinator System = "quartet-coordinator"
	Consul      System = "consul"
)

// Every member has its own loopback address, and uses these ports on it.
const (
	httpPort   = 28500
	dnsPort    = 28600
	nativePort = 22379
	peerPort   = 22380
	// proxiedPeerPort replaces peerPort as the listening port of a member behind a peer proxy.
	proxiedPeerPort = 22381
)

// Options describe a cluster.
type Options struct {
	System System
	// Directory receives the data directories and the logs.
	Directory string
	// Size is the number of members. The default is 1.
	Size int
	// Datacenter is the name of the datacenter. The default is dc1.
	Datacenter string
	// Authenticated makes the cluster require one of Cluster.Tokens.
	Authenticated bool
	// Partitionable routes peer traffic through proxies, which Member.SetIsolated requires. Coordinators only.
	Partitionable bool
	// Settings are further KEY=VALUE settings. Coordinators only.
	Settings []string
}

// Cluster is the set of servers of one datacenter.
type Cluster struct {
	Members []*Member
	Tokens  Tokens
	options Options
	remotes []*Cluster
	proxies []*testkit.PeerProxy
}

// Member is one server of a cluster.
type Member struct {
	*testkit.Server
	Name, Host string
}

// NewCluster assigns addresses to the members, but does not start them.
func NewCluster(options Options) *Cluster {
	options.Datacenter = cmp.Or(options.Datacenter, "dc1")
	cluster := &Cluster{options: options}
	for index := range max(options.Size, 1) {
		member := &Member{Name: fmt.Sprintf("m%d", index+1), Host: testkit.NewHost()}
		if options.System == Coordinator {
			member.Server = testkit.NewNodeServer(options.Directory, cluster.coordinatorNode(member))
		} else {
			member.Server = testkit.NewServer(cluster.path(member.Name+".log"), string(Consul))
		}
		cluster.Members = append(cluster.Members, member)
	}
	return cluster
}

// Federate makes two clusters forward requests to each other. Call it before they start.
func Federate(first, second *Cluster) {
	first.remotes = append(first.remotes, second)
	second.remotes = append(second.remotes, first)
}

// Start starts all members and waits until they are ready. Call Stop even if it fails.
func (c *Cluster) Start() error {
	start := c.startCoordinators
	if c.options.System == Consul {
		start = c.startConsulServers
	}
	if err := start(); err != nil {
		return err
	}
	return c.AwaitReady()
}

// AwaitReady waits until every member serves consistent reads and lists all members as the service `consul`.
func (c *Cluster) AwaitReady() error {
	for _, member := range c.Members {
		catalog := member.Client(c.Tokens.Admin).Catalog()
		err := member.Process().Await(func() error {
			servers, _, err := catalog.Service("consul", "", &api.QueryOptions{RequireConsistent: true})
			if err == nil && len(servers) != len(c.Members) {
				err = fmt.Errorf("the catalog lists %d of %d servers", len(servers), len(c.Members))
			}
			return err
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// Stop kills all members.
func (c *Cluster) Stop() {
	for _, member := range c.Members {
		if process := member.Process(); process != nil {
			process.Kill()
		}
	}
	for _, proxy := range c.proxies {
		proxy.Close()
	}
}

// Leader waits until all members report the same leader. All of them must be running and connected.
func (c *Cluster) Leader() (*Member, error) {
	var leader *Member
	err := testkit.Eventually(func() error {
		reported := map[string]bool{}
		for _, member := range c.Members {
			address, err := member.Client(c.Tokens.Admin).Status().Leader()
			if err != nil {
				return err
			}
			host, _, _ := net.SplitHostPort(address)
			reported[host] = true
		}
		for _, leader = range c.Members {
			if len(reported) == 1 && reported[leader.Host] {
				return nil
			}
		}
		return errors.New("the members do not agree on a leader")
	})
	return leader, err
}

// Others returns all members but one.
func (c *Cluster) Others(member *Member) []*Member {
	return slices.DeleteFunc(slices.Clone(c.Members), func(other *Member) bool { return other == member })
}

func (c *Cluster) path(name string) string { return filepath.Join(c.options.Directory, name) }

func (m *Member) address(port int) string { return fmt.Sprintf("%s:%d", m.Host, port) }

// HTTPAddress returns the host and port of Consul's HTTP API.
func (m *Member) HTTPAddress() string { return m.address(httpPort) }

// DNSAddress returns the host and port of the DNS server.
func (m *Member) DNSAddress() string { return m.address(dnsPort) }

// NativeURL returns the URL of a coordinator's native API.
func (m *Member) NativeURL() string { return "http://" + m.address(nativePort) }

// Client returns a client of this member that sends the token, unless it is empty.
func (m *Member) Client(token string) *api.Client {
	return m.ClientWith(token, &http.Client{Timeout: testkit.Timeout})
}

// ClientWith is Client with the caller's HTTP client.
func (m *Member) ClientWith(token string, httpClient *http.Client) *api.Client {
	client, err := api.NewClient(&api.Config{Address: m.HTTPAddress(), Token: token, HttpClient: httpClient})
	if err != nil {
		// Only a CONSUL_* variable of the caller can make the configuration invalid.
		panic(err)
	}
	return client
}
