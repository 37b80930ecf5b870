package checks

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/hashicorp/consul/api"

	"quartet/consulclients/harness"
	. "quartet/testkit/expect"
)

// A fault takes a member out of its cluster until it is healed.
type fault struct {
	name         string
	inject, heal func(*harness.Member) error
}

var (
	kill = fault{"kill",
		func(m *harness.Member) error { m.Process().Kill(); return nil },
		func(m *harness.Member) error { return m.Start() }}
	pause = fault{"pause",
		func(m *harness.Member) error { return m.Process().Signal(syscall.SIGSTOP) },
		func(m *harness.Member) error { return m.Process().Signal(syscall.SIGCONT) }}
	partition = fault{"partition",
		func(m *harness.Member) error { m.SetIsolated(true); return nil },
		func(m *harness.Member) error { m.SetIsolated(false); return nil }}
)

func faultSchedule() []fault {
	switch {
	case testing.Short():
		return []fault{kill}
	case *againstConsul:
		// Consul's gossip and Raft addresses cannot be routed through the peer proxies.
		return []fault{kill, pause, kill, pause}
	default:
		return slices.Repeat([]fault{kill, pause, partition}, 3)
	}
}

func TestLocksStayExclusiveUnderFaults(t *testing.T) {
	cluster := startCluster(t, harness.Options{Size: 3, Partitionable: !testing.Short()})
	workload := &lockWorkload{cluster: cluster}
	ctx, stop := context.WithCancel(t.Context())
	var contenders sync.WaitGroup
	for range 5 {
		contenders.Go(func() { workload.contend(ctx) })
	}
	workload.awaitProgress(t)
	for _, fault := range faultSchedule() {
		// A fault hits the contenders at a random step, and then a holder whose lock is taken away.
		if !testing.Short() {
			withFault(t, workload, fault, Must(cluster.Leader())(t), func() { workload.awaitProgress(t) })
		}
		deposeHolder(t, workload, fault)
	}
	stop()
	contenders.Wait()

	history := lockHistory{holds: workload.holds}
	Eventually(t, func() (err error) {
		history.counter, err = readCounter(cluster.Members[0].Client(""))
		return err
	})
	Check(t, history.verify())
	t.Logf("%d holds and %d acknowledged writes", len(history.holds), workload.increments.Load())
}

// withFault runs during while the member has the fault, and then waits until the cluster has recovered.
func withFault(t *testing.T, workload *lockWorkload, fault fault, member *harness.Member, during func()) {
	t.Logf("%s %s", fault.name, member.Name)
	Check(t, fault.inject(member))
	during()
	Check(t, fault.heal(member))
	Check(t, workload.cluster.AwaitReady())
	workload.awaitProgress(t)
}

// deposeHolder takes the lock through the leader, and ends the session through the other members while the
// leader has the fault. The holder keeps using the old leader, which must confirm nothing.
func deposeHolder(t *testing.T, workload *lockWorkload, fault fault) {
	var leader *harness.Member
	var holder *lockHolder
	Eventually(t, func() (err error) {
		leader = Must(workload.cluster.Leader())(t)
		holder, err = workload.lock(TestContext(t), leader)
		return err
	})
	// The history records any of these requests that succeeds, and the checker then rejects it.
	actAsHolder := func() {
		_, _ = holder.confirm()
		_ = holder.write(1)
	}
	var pending sync.WaitGroup
	withFault(t, workload, fault, leader, func() {
		survivors := workload.cluster.Others(leader)
		becomes(t, "holder after the failover", holder.hold.session, func() (string, error) {
			pair, _, err := impatientClient(survivors[0]).KV().Get(lockKey, &api.QueryOptions{RequireConsistent: true})
			return cmp.Or(pair, &api.KVPair{}).Session, err
		})
		workload.destroySession(holder.hold.session)
		workload.awaitProgress(t)
		// The second round is in flight when the member recovers.
		actAsHolder()
		pending.Go(actAsHolder)
		time.Sleep(100 * time.Millisecond)
	})
	pending.Wait()
	actAsHolder()
	holder.finish()
}

func TestLocksAbandonedSessionExpiresAfterFailover(t *testing.T) {
	SkipIfShort(t)
	cluster := startCluster(t, harness.Options{Size: 3})
	leader := Must(cluster.Leader())(t)
	client := cluster.Others(leader)[0].Client("")
	started := time.Now()
	abandoned := value(client.Session().CreateNoChecks(&api.SessionEntry{TTL: "10s", LockDelay: time.Second}, nil))(t)
	successor := value(client.Session().CreateNoChecks(nil, nil))(t)
	Equal(t, "free key", Must(acquire(client, lockKey, abandoned))(t), true)
	leader.Process().Kill()
	becomes(t, "the successor has the lock", true, func() (bool, error) { return acquire(client, lockKey, successor) })
	// A slow machine can only make this longer.
	Equal(t, "the session lasted for its TTL", time.Since(started) >= 10*time.Second, true)
	Equal(t, "lock index", get(t, client, lockKey).LockIndex, 2)
}
