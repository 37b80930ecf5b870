// Package harness starts the servers that the client checks and the benchmark run against:
// clusters of coordinators or of etcd, and kube-apiserver. It finds the programs on PATH.
package harness

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"strings"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"quartet/testkit"
)

// System is the name of a server program. Both programs take the same command line.
type System string

const (
	Coordinator System = "quartet-coordinator"
	Etcd        System = "etcd"
)

// Options describe a cluster.
type Options struct {
	System System
	// Directory receives the data directories and the logs.
	Directory string
	Size      int
	// Flags are added to the command line of every member.
	Flags []string
	// Partitionable routes peer traffic through proxies, which Member.SetIsolated requires.
	Partitionable bool
}

// Cluster is a set of server processes.
type Cluster struct {
	Members []*Member
	options Options
	proxies []*testkit.PeerProxy
}

// Member is one server of a cluster.
type Member struct {
	*testkit.Server
	Name, ClientURL, PeerURL, DataDir string

	listenPeer string
}

// NewCluster assigns addresses and directories to the members, but does not start them.
func NewCluster(options Options) *Cluster {
	cluster := &Cluster{options: options}
	for range options.Size {
		cluster.AddMember()
	}
	return cluster
}

// AddMember assigns addresses and a directory to one more member.
func (c *Cluster) AddMember() *Member {
	host, name := testkit.NewHost(), fmt.Sprintf("m%d", len(c.Members)+1)
	member := &Member{
		Name:       name,
		ClientURL:  "http://" + host + ":22379",
		PeerURL:    "http://" + host + ":22380",
		DataDir:    filepath.Join(c.options.Directory, name),
		listenPeer: host + ":22380",
	}
	if c.options.Partitionable {
		member.listenPeer = host + ":22381"
	}
	flags := append([]string{
		"--name=" + name,
		"--data-dir=" + member.DataDir,
		"--listen-client-urls=" + member.ClientURL,
		"--advertise-client-urls=" + member.ClientURL,
		"--listen-peer-urls=http://" + member.listenPeer,
		"--initial-advertise-peer-urls=" + member.PeerURL,
	}, c.options.Flags...)
	if c.options.System == Coordinator {
		// The launcher must know the addresses, and the checks cover etcd's flags for them.
		addresses := map[string]any{"listen": host + ":22379", "peer_listen": member.listenPeer}
		node := testkit.Node{Service: "coordinator", Name: name, Settings: addresses, Flags: flags}
		member.Server = testkit.NewNodeServer(c.options.Directory, node)
	} else {
		member.Server = testkit.NewServer(member.DataDir+".log", append([]string{string(Etcd)}, flags...)...)
	}
	c.Members = append(c.Members, member)
	return member
}

// InitialCluster returns the value of --initial-cluster.
func (c *Cluster) InitialCluster() string {
	var peers []string
	for _, member := range c.Members {
		peers = append(peers, member.Name+"="+member.PeerURL)
	}
	return strings.Join(peers, ",")
}

// Start starts all members and waits until they are healthy. Call Stop even if it fails.
func (c *Cluster) Start() error {
	var servers []*testkit.Server
	for _, member := range c.Members {
		servers = append(servers, member.Server)
	}
	for _, member := range c.Members {
		if c.options.Partitionable {
			advertised := strings.TrimPrefix(member.PeerURL, "http://")
			proxy, err := testkit.StartPeerProxy(advertised, member.listenPeer, member.Server, servers)
			if err != nil {
				return err
			}
			c.proxies = append(c.proxies, proxy)
		}
		if err := member.Start("--initial-cluster=" + c.InitialCluster()); err != nil {
			return err
		}
	}
	return c.AwaitHealthy()
}

// AwaitHealthy waits until every member serves linearizable reads.
func (c *Cluster) AwaitHealthy() error {
	for _, member := range c.Members {
		if err := member.AwaitHealthy(); err != nil {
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

// Endpoints returns the client URLs.
func (c *Cluster) Endpoints() []string {
	var urls []string
	for _, member := range c.Members {
		urls = append(urls, member.ClientURL)
	}
	return urls
}

// Leader waits until all running, connected members report the same one of them as the leader.
func (c *Cluster) Leader() (*Member, error) {
	var leader *Member
	err := testkit.Eventually(func() error {
		byID, reported := map[uint64]*Member{}, map[uint64]bool{}
		for _, member := range c.Members {
			if member.Process().Exited() || member.IsIsolated() {
				continue
			}
			status, err := member.Status()
			if err != nil {
				return err
			}
			byID[status.Header.MemberId], reported[status.Leader] = member, true
		}
		for id := range reported {
			leader = byID[id]
		}
		if len(reported) != 1 || leader == nil {
			return errors.New("the members do not agree on a leader")
		}
		return nil
	})
	return leader, err
}

// AwaitHealthy waits until the member serves linearizable reads.
func (m *Member) AwaitHealthy() error {
	return m.Process().Await(func() error { return testkit.Probe(m.ClientURL + "/health") })
}

// Status calls Maintenance.Status on the member.
func (m *Member) Status() (*clientv3.StatusResponse, error) {
	client, err := Connect(clientv3.Config{Endpoints: []string{m.ClientURL}})
	if err != nil {
		return nil, err
	}
	defer client.Close()
	ctx, cancel := context.WithTimeout(context.Background(), testkit.Timeout/4)
	defer cancel()
	return client.Status(ctx, m.ClientURL)
}

// Connect creates a client that does not log.
func Connect(config clientv3.Config) (*clientv3.Client, error) {
	config.Logger = zap.NewNop()
	return clientv3.New(config)
}
