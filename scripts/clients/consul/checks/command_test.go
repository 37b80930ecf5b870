package checks

import (
	"encoding/base64"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"quartet/consulclients/harness"
	"quartet/testkit"
	. "quartet/testkit/expect"
)

// consulCommand runs the `consul` command against one member.
type consulCommand struct {
	t      *testing.T
	member *harness.Member
}

func startConsulCommand(t *testing.T) consulCommand { return consulCommand{t, startServer(t)} }

func (c consulCommand) commandLine(arguments []string) []string {
	return append([]string{"env", "CONSUL_HTTP_ADDR=" + c.member.HTTPAddress(), "consul"}, arguments...)
}

// run requires that the command succeeds, and returns its output.
func (c consulCommand) run(arguments ...string) string {
	c.t.Helper()
	return strings.TrimSpace(RunProgram(c.t, c.commandLine(arguments)...))
}

// fail requires that the command fails, and returns its output.
func (c consulCommand) fail(arguments ...string) string {
	c.t.Helper()
	process := c.start(arguments...)
	if Must(process.Wait())(c.t).Success() {
		c.t.Fatalf("consul %v succeeded", arguments)
	}
	return process.Output()
}

func (c consulCommand) start(arguments ...string) *testkit.Process {
	c.t.Helper()
	return startProgram(c.t, c.commandLine(arguments)...)
}

func awaitOutput(t *testing.T, process *testkit.Process, text string) {
	t.Helper()
	Check(t, process.Await(func() error {
		if !strings.Contains(process.Output(), text) {
			return fmt.Errorf("%q is missing from the output", text)
		}
		return nil
	}))
}

func TestCommandKV(t *testing.T) {
	consul := startConsulCommand(t)
	Contains(t, consul.run("kv", "put", "-flags=42", "app/color", "blue"), "Success")
	consul.run("kv", "put", "app/db/host", "db-1")
	Equal(t, "value", consul.run("kv", "get", "app/color"), "blue")
	detailed := strings.Join(strings.Fields(consul.run("kv", "get", "-detailed", "app/color")), " ")
	Contains(t, detailed, "Flags 42", "LockIndex 0", "Session -", "Value blue")
	Equal(t, "tree", consul.run("kv", "get", "-recurse", "app/"), "app/color:blue\napp/db/host:db-1")
	Equal(t, "keys", consul.run("kv", "get", "-keys", "app/"), "app/color\napp/db/")
	Contains(t, consul.fail("kv", "get", "absent"), "No key exists")

	index := fmt.Sprint("-modify-index=", get(t, consul.member.Client(""), "app/color").ModifyIndex)
	consul.run("kv", "put", "-cas", index, "app/color", "green")
	Contains(t, consul.fail("kv", "put", "-cas", index, "app/color", "red"), "CAS failed")
	Contains(t, consul.fail("kv", "delete", "-cas", index, "app/color"), "CAS failed")
	Equal(t, "value", consul.run("kv", "get", "app/color"), "green")
	consul.run("kv", "delete", "app/color")
	Equal(t, "tree", consul.run("kv", "get", "-recurse"), "app/db/host:db-1")
}

func TestCommandExportAndImport(t *testing.T) {
	consul := startConsulCommand(t)
	consul.run("kv", "put", "-flags=18446744073709551615", "-base64", "app/binary", "AP8KDQ==")
	consul.run("kv", "put", "app/empty")
	consul.run("kv", "put", "app/größe 100%?", "groß")
	consul.run("kv", "put", "other", "kept")
	exported := consul.run("kv", "export", "app/")
	Contains(t, exported, "18446744073709551615", "AP8KDQ==", "app/empty", "app/größe 100%?")

	consul.run("kv", "delete", "-recurse", "app/")
	Equal(t, "remaining keys", consul.run("kv", "get", "-keys"), "other")
	consul.run("kv", "import", "@"+writeFile(t, "export.json", exported))
	Equal(t, "second export", consul.run("kv", "export", "app/"), exported)
}

func TestCommandWatch(t *testing.T) {
	consul := startConsulCommand(t)
	client := consul.member.Client("")
	encoded := func(text string) string { return base64.StdEncoding.EncodeToString([]byte(text)) }
	put(t, client, "color", "blue")
	key := consul.start("watch", "-type=key", "-key=color", "cat")
	awaitOutput(t, key, encoded("blue"))
	put(t, client, "color", "green")
	awaitOutput(t, key, encoded("green"))

	service := consul.start("watch", "-type=service", "-service=web", "cat")
	awaitOutput(t, service, "[]")
	register(t, client, instance("web", "web-1", 80))
	awaitOutput(t, service, `"ID":"web-1"`)
}

func TestCommandLockRunsOneChildAtATime(t *testing.T) {
	consul := startConsulCommand(t)
	directory := t.TempDir()
	// mkdir fails if another child is between its mkdir and its rmdir.
	child := fmt.Sprintf("cd %s && mkdir held && sleep 0.3 && echo ran >>runs && rmdir held", directory)
	var contenders []*testkit.Process
	for range 3 {
		contenders = append(contenders, consul.start("lock", "-child-exit-code", "jobs/nightly", child))
	}
	for _, contender := range contenders {
		Equal(t, "exit status", Must(contender.Wait())(t).ExitCode(), 0)
	}
	Equal(t, "runs", string(Must(os.ReadFile(filepath.Join(directory, "runs")))(t)), "ran\nran\nran\n")
}

func TestCommandLockStopsChildWhenSessionEnds(t *testing.T) {
	consul := startConsulCommand(t)
	client := consul.member.Client("")
	holder := consul.start("lock", "-verbose", "jobs/nightly", "echo child started; exec sleep 600")
	awaitOutput(t, holder, "child started")
	Contains(t, consul.fail("lock", "-timeout=100ms", "jobs/nightly", "true"), "timeout during lock acquisition")
	Must(client.Session().Destroy(get(t, client, "jobs/nightly/.lock").Session, nil))(t)
	Must(holder.Wait())(t)
	Contains(t, holder.Output(), "Lock lost")
}

func TestCommandLockAsSemaphore(t *testing.T) {
	consul := startConsulCommand(t)
	for range 2 {
		holder := consul.start("lock", "-n=2", "jobs/pool", "echo child started; exec sleep 600")
		// SIGKILL would leave the child running.
		t.Cleanup(func() { holder.Terminate() })
		awaitOutput(t, holder, "child started")
	}
	Contains(t, consul.fail("lock", "-n=2", "-timeout=100ms", "jobs/pool", "true"), "timeout during lock acquisition")
}

func TestCommandServicesCatalogAndMaintenance(t *testing.T) {
	consul := startConsulCommand(t)
	client := consul.member.Client("")
	consul.run("services", "register", "-name=web", "-id=web-1", "-address=127.0.0.1", "-port=80", "-tag=v1")
	consul.run("services", "register", writeFile(t, "db.json",
		`{"service": {"name": "db", "port": 5432, "check": {"ttl": "1h", "status": "passing"}}}`))
	Equal(t, "services", consul.run("catalog", "services"), "consul\ndb\nweb")
	Contains(t, consul.run("catalog", "services", "-tags"), "v1")
	Equal(t, "datacenters", consul.run("catalog", "datacenters"), "dc1")
	node := Must(client.Agent().NodeName())(t)
	Contains(t, consul.run("catalog", "nodes"), node, "dc1")
	Contains(t, consul.run("catalog", "nodes", "-service=web"), node)
	Contains(t, consul.run("catalog", "services", "-node="+node), "db\nweb")

	consul.run("maint", "-enable", "-service=web-1", "-reason=new disk")
	Contains(t, consul.run("maint"), "web-1", "new disk")
	Equal(t, "web in maintenance", passing(t, client, "web"), "")
	Equal(t, "db", passing(t, client, "db"), "db")
	consul.run("maint", "-disable", "-service=web-1")
	Equal(t, "web after maintenance", passing(t, client, "web"), "web-1")

	consul.run("maint", "-enable", "-reason=new kernel")
	Contains(t, consul.run("maint"), "Node:", "new kernel")
	Equal(t, "db on a node in maintenance", passing(t, client, "db"), "")
	consul.run("maint", "-disable")
	Equal(t, "db after maintenance", passing(t, client, "db"), "db")

	consul.run("services", "deregister", "-id=web-1")
	Equal(t, "services", consul.run("catalog", "services"), "consul\ndb")
}

func TestCommandMembersAndRaftPeers(t *testing.T) {
	t.Parallel()
	cluster := startCluster(t, harness.Options{Size: 3, Settings: []string{stableLeader}})
	consul := consulCommand{t, cluster.Members[1]}
	// column returns the node names and one more column of a table, in sorted order.
	column := func(table string, index int) string {
		return sortedNames(strings.Split(table, "\n")[1:], func(row string) string {
			return strings.Fields(row)[0] + ":" + strings.Fields(row)[index]
		})
	}
	becomes(t, "members", "m1:alive m2:alive m3:alive", func() (string, error) {
		return column(consul.run("members"), 2), nil
	})
	Equal(t, "types", column(consul.run("members"), 3), "m1:server m2:server m3:server")
	Eventually(t, func() error {
		leader := Must(cluster.Leader())(t).Name
		want := strings.Replace("m1:follower m2:follower m3:follower", leader+":follower", leader+":leader", 1)
		if got := column(consul.run("operator", "raft", "list-peers", "-stale"), 3); got != want {
			return fmt.Errorf("peers: got %s, want %s", got, want)
		}
		return nil
	})
}
