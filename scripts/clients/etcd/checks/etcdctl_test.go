package checks

import (
	"encoding/json"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"quartet/etcdclients/harness"
	"quartet/testkit"
	. "quartet/testkit/expect"
)

// etcdctl runs the program with a fixed set of global flags.
type etcdctl struct {
	t     *testing.T
	flags []string
	stdin string
}

func newEtcdctl(t *testing.T, endpoints ...string) etcdctl {
	timeout := testkit.Timeout.String()
	return etcdctl{t: t}.with("--endpoints="+strings.Join(endpoints, ","),
		"--dial-timeout="+timeout, "--command-timeout="+timeout, "--keepalive-timeout="+timeout)
}

func (e etcdctl) with(flags ...string) etcdctl {
	e.flags = slices.Concat(e.flags, flags)
	return e
}

func (e etcdctl) arguments(command string) []string {
	return slices.Concat([]string{"etcdctl"}, e.flags, strings.Fields(command))
}

// try returns the standard output. An error includes both outputs.
func (e etcdctl) try(command string) (string, error) {
	var stderr strings.Builder
	process := testkit.Command(e.arguments(command)...)
	process.Stdin, process.Stderr = strings.NewReader(e.stdin), &stderr
	stdout, err := process.Output()
	if err != nil {
		err = fmt.Errorf("etcdctl %s: %w\n%s%s", command, err, stdout, &stderr)
	}
	return string(stdout), err
}

func (e etcdctl) run(command string) string {
	e.t.Helper()
	return Must(e.try(command))(e.t)
}

// retry runs a command until it succeeds.
func (e etcdctl) retry(command string) (output string) {
	e.t.Helper()
	Eventually(e.t, func() (err error) {
		output, err = e.try(command)
		return err
	})
	return output
}

// expect compares the output word by word.
func (e etcdctl) expect(command, want string) {
	e.t.Helper()
	Equal(e.t, command, strings.Fields(e.run(command)), strings.Fields(want))
}

func (e etcdctl) expectError(command, message string) {
	e.t.Helper()
	Contains(e.t, fmt.Sprint(ErrorOf(e.try(command))), message)
}

// await runs a command until its output has the given number of words.
func (e etcdctl) await(command string, words int) {
	e.t.Helper()
	Eventually(e.t, func() error {
		if output := e.run(command); len(strings.Fields(output)) != words {
			return fmt.Errorf("etcdctl %s printed %q", command, output)
		}
		return nil
	})
}

func (e etcdctl) start(command string) *testkit.Process {
	e.t.Helper()
	process := Must(testkit.Start(filepath.Join(e.t.TempDir(), "etcdctl.log"), e.arguments(command)...))(e.t)
	KillAtEnd(e.t, process)
	return process
}

func awaitOutput(t *testing.T, process *testkit.Process, text string) {
	t.Helper()
	Check(t, process.Await(func() error {
		if !strings.Contains(process.Output(), text) {
			return fmt.Errorf("the output lacks %q", text)
		}
		return nil
	}))
}

func TestEtcdctlKeysTransactionsAndCompaction(t *testing.T) {
	ctl := newEtcdctl(t, startServer(t))
	for _, pair := range []string{"k/a 3", "k/b 1", "k/c 2"} {
		ctl.expect("put "+pair, "OK")
	}
	ctl.expect("put k/a 4 --prev-kv", "OK k/a 3")
	ctl.expect("get k/a", "k/a 4")
	ctl.expect("get k/a --rev=2 --consistency=s", "k/a 3")
	ctl.expect("get k/a k/c --print-value-only", "4 1")
	ctl.expect("get k/ --prefix --sort-by=VALUE --order=DESCEND --limit=2", "k/a 4 k/c 2")
	ctl.expect("get k/b --from-key --keys-only", "k/b k/c")
	Contains(t, ctl.run("get k/ --prefix --count-only --write-out=fields"), `"Count" : 3`, `"Revision" : 5`)

	ctl.stdin = "value(\"k/a\") = \"4\"\n\nput k/d 5\n\nget k/a\n\n"
	ctl.expect("txn", "SUCCESS OK")
	ctl.stdin = "mod(\"k/a\") = \"2\"\n\nput k/d 6\n\nget k/d\n\n"
	ctl.expect("txn", "FAILURE k/d 5")

	ctl.expect("del k/d --prev-kv", "1 k/d 5")
	ctl.expect("del k/ --prefix", "3")
	ctl.expect("compaction 5 --physical", "compacted revision 5")
	ctl.expectError("get k/a --rev=2", "required revision has been compacted")
}

func TestEtcdctlWatchPrintsPastAndNewEvents(t *testing.T) {
	ctl := newEtcdctl(t, startServer(t))
	ctl.run("put w/a 1")
	watch := ctl.start("watch w/ --prefix --prev-kv --rev=2")
	awaitOutput(t, watch, "PUT\nw/a\n1\n")
	ctl.run("put w/a 2")
	ctl.run("del w/a")
	awaitOutput(t, watch, "PUT\nw/a\n1\nPUT\nw/a\n1\nw/a\n2\nDELETE\nw/a\n2\nw/a\n")
}

func TestEtcdctlLeaseLifecycle(t *testing.T) {
	ctl := newEtcdctl(t, startServer(t))
	id := strings.Fields(ctl.run("lease grant 3600"))[1]
	ctl.run("put leased 1 --lease=" + id)
	ctl.expect("lease list", "found 1 leases "+id)
	Contains(t, ctl.run("lease timetolive --keys "+id), "granted with TTL(3600s)", "attached keys([leased])")
	renewed := "lease " + id + " keepalived with TTL(3600)"
	ctl.expect("lease keep-alive --once "+id, renewed)
	awaitOutput(t, ctl.start("lease keep-alive "+id), renewed)
	ctl.expect("lease revoke "+id, "lease "+id+" revoked")
	ctl.expect("get leased", "")
	ctl.expect("lease timetolive "+id, "lease "+id+" already expired")
	ctl.expectError("lease revoke "+id, "requested lease not found")
}

func TestEtcdctlLockPassesToWaiter(t *testing.T) {
	ctl := newEtcdctl(t, startServer(t))
	holder := ctl.start("lock --ttl=3600 job")
	awaitOutput(t, holder, "job/")
	waiter := ctl.start("lock --ttl=3600 job echo acquired")
	ctl.await("get job/ --prefix --keys-only", 2)
	Equal(t, "waiter ran while the lock was held", strings.Contains(waiter.Output(), "acquired"), false)
	Must(holder.Terminate())(t)
	Equal(t, "exit status of the waiter", Must(waiter.Wait())(t).ExitCode(), 0)
	Contains(t, waiter.Output(), "acquired")
	ctl.expect("get job/ --prefix", "")
}

func TestEtcdctlElectionPassesToNextCandidate(t *testing.T) {
	ctl := newEtcdctl(t, startServer(t))
	first := ctl.start("elect scheduler first")
	awaitOutput(t, first, "\nfirst\n")
	observer := ctl.start("elect --listen scheduler")
	awaitOutput(t, observer, "\nfirst\n")
	second := ctl.start("elect scheduler second")
	ctl.await("get scheduler/ --prefix --keys-only", 2)
	Must(first.Terminate())(t)
	awaitOutput(t, second, "\nsecond\n")
	awaitOutput(t, observer, "\nsecond\n")
}

func TestEtcdctlUsersRolesAndAuthentication(t *testing.T) {
	ctl := newEtcdctl(t, startServer(t))
	for _, command := range []string{
		"user add root:secret", "role add root", "user grant-role root root",
		"user add alice:old", "role add app", "user grant-role alice app", "user add robot --no-password",
		"role grant-permission app readwrite app/ --prefix", "role grant-permission app read shared",
	} {
		ctl.run(command)
	}
	root, alice := ctl.with("--user=root:secret"), ctl.with("--user=alice:old")
	root.expect("user list", "alice robot root")
	ctl.expect("auth enable", "Authentication Enabled")
	Contains(t, root.run("auth status"), "Authentication Status: true")
	root.expect("role list", "app root")
	root.expect("user get alice", "User: alice Roles: app")
	Contains(t, root.run("role get app"), "[app/, app0) (prefix app/)", "shared")

	alice.expect("put app/a 1", "OK")
	awaitOutput(t, alice.start("watch app/a --rev=1"), "PUT\napp/a\n1\n")
	alice.expectError("put shared 1", "permission denied")
	ctl.expectError("get app/a", "user name is empty")
	ctl.with("--user=alice:wrong").expectError("get app/a", "authentication failed, invalid user ID or password")

	root.stdin = "new\n"
	root.run("user passwd alice --interactive=false")
	alice.expectError("get app/a", "authentication failed")
	alice = ctl.with("--user=alice:new")
	alice.expect("get app/a", "app/a 1")
	root.run("role revoke-permission app app/ --prefix")
	alice.expectError("get app/a", "permission denied")
	for _, command := range []string{"user revoke-role alice app", "role delete app", "user delete alice", "auth disable"} {
		root.run(command)
	}
	ctl.expect("get app/a", "app/a 1")
	ctl.expectError("user get alice", "user name not found")
}

func TestEtcdctlMaintenance(t *testing.T) {
	ctl := newEtcdctl(t, startServer(t))
	ctl.expect("alarm list", "")
	ctl.expect("alarm disarm", "")
	Contains(t, ctl.run("defrag"), "Finished defragmenting")
	ctl.expectError("downgrade validate 3.0", "etcdserver: ")
}

func TestEtcdctlMakeMirrorCopiesKeysAndChanges(t *testing.T) {
	destination := startServer(t)
	source, mirror := newEtcdctl(t, startServer(t)), newEtcdctl(t, destination)
	source.run("put m/a 1")
	source.start("make-mirror --prefix=m/ " + destination)
	mirror.await("get m/ --prefix", 2)
	source.run("put m/b 2")
	mirror.await("get m/ --prefix", 4)
	mirror.expect("get m/ --prefix", "m/a 1 m/b 2")
}

func TestEtcdctlEndpointCommandsReachEveryMember(t *testing.T) {
	cluster := startCluster(t, 3, stableLeader)
	ctl := newEtcdctl(t, cluster.Members[0].ClientURL)
	ctl.retry("put key value")
	// A member publishes its client URL after it starts.
	Eventually(t, func() error {
		if list := ctl.retry("member list"); strings.Count(list, ":22379") != 3 {
			return fmt.Errorf("client URLs are missing from:\n%s", list)
		}
		return nil
	})
	Contains(t, ctl.retry("endpoint health --cluster"), cluster.Endpoints()...)
	Contains(t, ctl.retry("endpoint status --cluster --write-out=table"), cluster.Endpoints()...)

	var hashes []struct{ HashKV struct{ Hash uint32 } }
	Check(t, json.Unmarshal([]byte(ctl.retry("endpoint hashkv --cluster --rev=2 --write-out=json")), &hashes))
	Equal(t, "number of hashes", len(hashes), 3)
	Equal(t, "hashes", hashes, slices.Repeat(hashes[:1], 3))
	Equal(t, "hash is set", hashes[0].HashKV.Hash != 0, true)
}

func TestEtcdctlMoveLeaderElectsTarget(t *testing.T) {
	cluster := startCluster(t, 3, stableLeader)
	ctl := newEtcdctl(t, cluster.Endpoints()...)
	// An election can interfere with one attempt.
	Eventually(t, func() error {
		target := cluster.Members[0]
		if target == Must(cluster.Leader())(t) {
			target = cluster.Members[1]
		}
		output, err := ctl.try(fmt.Sprintf("move-leader %x", Must(target.Status())(t).Header.MemberId))
		if err != nil {
			return err
		}
		Contains(t, output, "Leadership transferred")
		if Must(cluster.Leader())(t) != target {
			return errors.New("the target is not the leader")
		}
		return nil
	})
}

func TestEtcdctlMemberAddPromoteUpdateRemove(t *testing.T) {
	cluster := startCluster(t, 1, stableLeader)
	ctl := newEtcdctl(t, cluster.Members[0].ClientURL)
	ctl.run("put key value")
	member := cluster.AddMember()
	added := ctl.retry("member add " + member.Name + " --learner --peer-urls=" + member.PeerURL)
	Contains(t, added, `ETCD_INITIAL_CLUSTER_STATE="existing"`, member.Name+"="+member.PeerURL)
	id := strings.Fields(added)[1]
	Check(t, member.Start("--initial-cluster="+cluster.InitialCluster(), "--initial-cluster-state=existing"))

	Contains(t, ctl.retry("member promote "+id), "promoted")
	Equal(t, "value on the new member", newEtcdctl(t, member.ClientURL).retry("get key"), "key\nvalue\n")
	Contains(t, ctl.retry("member update "+id+" --peer-urls="+member.PeerURL), "updated")
	Contains(t, ctl.retry("member list"), id+", started, "+member.Name+", "+member.PeerURL)
	Contains(t, ctl.retry("member remove "+id), "removed")
	Equal(t, "number of members", strings.Count(ctl.retry("member list"), "\n"), 1)
}

func TestEtcdctlSnapshotIsRestored(t *testing.T) {
	ctl := newEtcdctl(t, startServer(t))
	// The value spans several chunks of the stream.
	value := strings.Repeat("0123456789", 120_000)
	ctl.stdin = value
	ctl.run("put large")
	id := strings.Fields(ctl.run("lease grant 3600"))[1]
	ctl.run("put leased 1 --lease=" + id)
	snapshot := filepath.Join(t.TempDir(), "snapshot.db")
	Contains(t, ctl.run("snapshot save "+snapshot), "Snapshot saved")
	if *againstEtcd {
		t.Skip("only etcdutl restores etcd's snapshots")
	}

	cluster := newCluster(t, harness.Options{Size: 1})
	member := cluster.Members[0]
	RunProgram(t, string(harness.Coordinator), "restore", "--from", snapshot, "--data-dir", member.DataDir,
		"--name", member.Name, "--initial-cluster", cluster.InitialCluster())
	Check(t, cluster.Start())
	restored := newEtcdctl(t, member.ClientURL)
	Equal(t, "large value is intact", restored.run("get large --print-value-only") == value+"\n", true)
	Contains(t, restored.run("lease timetolive --keys "+id), "attached keys([leased])")
}
