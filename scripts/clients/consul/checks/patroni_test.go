package checks

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"quartet/consulclients/harness"
	"quartet/testkit"
	. "quartet/testkit/expect"
)

const patroniConfig = `
scope: orders
name: {name}
restapi: {listen: "{host}:28008", connect_address: "{host}:28008"}
consul: {host: "{consul}", register_service: true, service_check_interval: 1s}
bootstrap:
  dcs:
    ttl: 30
    loop_wait: 2
    retry_timeout: 10
    synchronous_mode: true
    postgresql: {use_pg_rewind: true, parameters: {wal_log_hints: "on"}}
  initdb: [{encoding: UTF8}, {locale: C}, {auth: trust}]
postgresql:
  listen: "{host}:25432"
  connect_address: "{host}:25432"
  data_dir: {directory}/data
  pgpass: {directory}/pgpass
  pg_hba: ["host all all 127.0.0.0/8 trust", "host replication all 127.0.0.0/8 trust"]
  parameters: {unix_socket_directories: "", dynamic_shared_memory_type: mmap}
  authentication:
    superuser: {username: postgres, password: unused}
    replication: {username: replicator, password: unused}
`

// A database is one PostgreSQL server and its Patroni.
type database struct {
	*testkit.Server
	host string
}

func startDatabase(t *testing.T, name string, member *harness.Member) *database {
	host, directory := testkit.NewHost(), t.TempDir()
	config := strings.NewReplacer("{name}", name, "{host}", host, "{consul}", member.HTTPAddress(), "{directory}", directory).
		Replace(patroniConfig)
	// PostgreSQL does not run as root, so it gets another user ID. The PID namespace lets one SIGKILL
	// stop Patroni and all of PostgreSQL's processes, as a power failure would.
	server := testkit.NewServer(filepath.Join(directory, "patroni.log"),
		"unshare", "--map-user=65534", "--map-group=65534", "--ipc", "--pid", "--fork", "--kill-child", "--mount-proc",
		filepath.Join(*toolsDirectory, "patroni", "bin", "patroni"), writeFile(t, "patroni.yml", config))
	Check(t, server.Start())
	t.Cleanup(func() {
		server.Process().Kill()
		LogOnFailure(t, server.Process())
	})
	return &database{server, host}
}

// hasRole returns no error if the database is `primary`, `replica` or a `synchronous` replica.
func (d *database) hasRole(role string) error {
	return testkit.Probe("http://" + d.host + ":28008/" + role)
}

func (d *database) awaitRole(t *testing.T, role string) {
	t.Helper()
	Check(t, d.Process().Await(func() error { return d.hasRole(role) }))
}

func (d *database) run(statement string) (string, error) {
	output, err := testkit.Command("psql", "--no-psqlrc", "--tuples-only", "--no-align",
		"--host="+d.host, "--port=25432", "--username=postgres", "--command="+statement).CombinedOutput()
	if err != nil {
		return "", fmt.Errorf("%s: %w: %s", statement, err, output)
	}
	return strings.TrimSpace(string(output)), nil
}

func (d *database) rows() (string, error) {
	return d.run("SELECT string_agg(n::text, ' ' ORDER BY n) FROM orders")
}

func TestPatroniFailsOver(t *testing.T) {
	cluster := startCluster(t, harness.Options{Size: 3})
	leader := Must(cluster.Leader())(t)
	// Patroni takes one address, so each database uses a member that is not going to be killed.
	followers := cluster.Others(leader)
	const primaryName = "primary.orders.service.consul."

	first := startDatabase(t, "pg1", followers[0])
	first.awaitRole(t, "primary")
	second := startDatabase(t, "pg2", followers[1])
	second.awaitRole(t, "synchronous")
	Must(first.run("CREATE TABLE orders (n int PRIMARY KEY); INSERT INTO orders VALUES (1)"))(t)
	awaitAddresses(t, followers[1], primaryName, first.host)
	awaitAddresses(t, followers[0], "replica.orders.service.consul.", second.host)

	// The lock must outlive its TTL of 30 seconds under a new leader.
	lock := get(t, followers[0].Client(""), "service/orders/leader")
	leader.Process().Kill()
	for end := time.Now().Add(35 * time.Second); time.Now().Before(end); time.Sleep(500 * time.Millisecond) {
		Check(t, first.hasRole("primary"))
	}
	Equal(t, "holder of the leader key", get(t, followers[0].Client(""), lock.Key).Session, lock.Session)
	Must(first.run("INSERT INTO orders VALUES (2)"))(t)
	Check(t, leader.Start())

	second.awaitRole(t, "synchronous")
	first.Process().Kill()
	second.awaitRole(t, "primary")
	Eventually(t, func() error { return ErrorOf(second.run("INSERT INTO orders VALUES (3)")) })
	Equal(t, "rows after the failover", Must(second.rows())(t), "1 2 3")
	awaitAddresses(t, followers[0], primaryName, second.host)

	Check(t, first.Start())
	first.awaitRole(t, "replica")
	becomes(t, "rows of the former primary", "1 2 3", first.rows)
}
