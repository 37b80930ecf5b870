package checks

import (
	"context"
	"fmt"
	"strconv"
	"sync"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3election/v3electionpb"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3lock/v3lockpb"

	. "quartet/testkit/expect"
)

func newSession(t *testing.T, endpoint string) *concurrency.Session {
	return Must(concurrency.NewSession(connect(t, endpoint), concurrency.WithTTL(longTTL)))(t)
}

// awaitContenders waits until a lock or an election has the given number of holders and waiters.
func awaitContenders(ctx context.Context, t *testing.T, kv clientv3.KV, name string, want int64) {
	t.Helper()
	Eventually(t, func() error {
		if count := Must(kv.Get(ctx, name+"/", clientv3.WithPrefix()))(t).Count; count != want {
			return fmt.Errorf("%s has %d contenders, want %d", name, count, want)
		}
		return nil
	})
}

// inBackground runs a blocking call, and delivers its result.
func inBackground(call func() error) <-chan error {
	result := make(chan error, 1)
	go func() { result <- call() }()
	return result
}

// repeatConcurrently runs each step the given number of times, on a goroutine per step.
func repeatConcurrently(t *testing.T, times int, steps []func() error) {
	var group sync.WaitGroup
	for _, step := range steps {
		group.Go(func() {
			for range times {
				if err := step(); err != nil {
					t.Error(err)
					return
				}
			}
		})
	}
	group.Wait()
}

func checkMutex(t *testing.T, endpoint string) {
	client, ctx := connect(t, endpoint), TestContext(t)
	Must(client.Put(ctx, "counter", ""))(t)
	var steps []func() error
	for range 5 {
		mutex := concurrency.NewMutex(newSession(t, endpoint), "lock")
		// Without mutual exclusion, this read-modify-write cycle loses updates.
		steps = append(steps, func() error {
			if err := mutex.Lock(ctx); err != nil {
				return err
			}
			counter, err := client.Get(ctx, "counter")
			if err != nil {
				return err
			}
			if _, err := client.Put(ctx, "counter", string(counter.Kvs[0].Value)+"x"); err != nil {
				return err
			}
			return mutex.Unlock(ctx)
		})
	}
	repeatConcurrently(t, 10, steps)
	Equal(t, "counter", len(Must(client.Get(ctx, "counter"))(t).Kvs[0].Value), 50)

	holder := newSession(t, endpoint)
	Check(t, concurrency.NewMutex(holder, "lock").Lock(ctx))
	waiter := concurrency.NewMutex(newSession(t, endpoint), "lock")
	IsError(t, waiter.TryLock(ctx), concurrency.ErrLocked)
	acquired := inBackground(func() error { return waiter.Lock(ctx) })
	awaitContenders(ctx, t, client, "lock", 2)
	Check(t, holder.Close())
	Check(t, Receive(t, acquired))
}

func checkElection(t *testing.T, endpoint string) {
	client, ctx := connect(t, endpoint), TestContext(t)
	first := concurrency.NewElection(newSession(t, endpoint), "election")
	second := concurrency.NewElection(newSession(t, endpoint), "election")
	IsError(t, ErrorOf(first.Leader(ctx)), concurrency.ErrElectionNoLeader)
	Check(t, first.Campaign(ctx, "first"))
	observed := second.Observe(ctx)
	Equal(t, "leader", string(Receive(t, observed).Kvs[0].Value), "first")
	elected := inBackground(func() error { return second.Campaign(ctx, "second") })
	awaitContenders(ctx, t, client, "election", 2)
	Check(t, first.Proclaim(ctx, "updated"))
	Equal(t, "leader", string(Receive(t, observed).Kvs[0].Value), "updated")
	Equal(t, "candidates elected before the resignation", len(elected), 0)
	Check(t, first.Resign(ctx))
	Check(t, Receive(t, elected))
	Equal(t, "leader", string(Receive(t, observed).Kvs[0].Value), "second")
}

func checkSTM(t *testing.T, endpoint string) {
	client, ctx := connect(t, endpoint), TestContext(t)
	add := func(stm concurrency.STM, key string, amount int) {
		// A missing key counts as 0.
		balance, _ := strconv.Atoi(stm.Get(key))
		stm.Put(key, strconv.Itoa(balance+amount))
	}
	var steps []func() error
	for _, isolation := range []concurrency.Isolation{
		concurrency.SerializableSnapshot, concurrency.Serializable, concurrency.RepeatableReads,
	} {
		steps = append(steps, func() error {
			return ErrorOf(concurrency.NewSTM(client, func(stm concurrency.STM) error {
				add(stm, "account/a", -1)
				add(stm, "account/b", 1)
				return nil
			}, concurrency.WithIsolation(isolation), concurrency.WithAbortContext(ctx)))
		})
	}
	repeatConcurrently(t, 20, steps)
	balances := Must(client.Get(ctx, "account/", clientv3.WithPrefix()))(t).Kvs
	Equal(t, "balances", pairs(balances...), "account/a=-60 account/b=60")
}

// checkLockService has the Lock service and clientv3's Mutex compete for one lock.
func checkLockService(t *testing.T, endpoint string) {
	client, ctx := connect(t, endpoint), TestContext(t)
	service := v3lockpb.NewLockClient(client.ActiveConnection())
	request := &v3lockpb.LockRequest{Name: []byte("lock"), Lease: int64(Must(client.Grant(ctx, longTTL))(t).ID)}
	key := Must(service.Lock(ctx, request))(t).Key
	mutex := concurrency.NewMutex(newSession(t, endpoint), "lock")
	IsError(t, mutex.TryLock(ctx), concurrency.ErrLocked)
	Must(service.Unlock(ctx, &v3lockpb.UnlockRequest{Key: key}))(t)
	Check(t, mutex.TryLock(ctx))

	acquired := inBackground(func() error { return ErrorOf(service.Lock(ctx, request)) })
	awaitContenders(ctx, t, client, "lock", 2)
	Equal(t, "calls that returned while the lock was held", len(acquired), 0)
	Check(t, mutex.Unlock(ctx))
	Check(t, Receive(t, acquired))
}

func checkElectionService(t *testing.T, endpoint string) {
	client, ctx := connect(t, endpoint), TestContext(t)
	service, name := v3electionpb.NewElectionClient(client.ActiveConnection()), []byte("election")
	lease := int64(Must(client.Grant(ctx, longTTL))(t).ID)
	leader := Must(service.Campaign(ctx, &v3electionpb.CampaignRequest{Name: name, Lease: lease, Value: []byte("first")}))(t).Leader
	observer := Must(service.Observe(ctx, &v3electionpb.LeaderRequest{Name: name}))(t)
	Equal(t, "observed", string(Must(observer.Recv())(t).Kv.Value), "first")
	Must(service.Proclaim(ctx, &v3electionpb.ProclaimRequest{Leader: leader, Value: []byte("updated")}))(t)
	Equal(t, "observed", string(Must(observer.Recv())(t).Kv.Value), "updated")
	Equal(t, "leader key", Must(service.Leader(ctx, &v3electionpb.LeaderRequest{Name: name}))(t).Kv.Key, leader.Key)
	Must(service.Resign(ctx, &v3electionpb.ResignRequest{Leader: leader}))(t)
	Contains(t, fmt.Sprint(ErrorOf(service.Leader(ctx, &v3electionpb.LeaderRequest{Name: name}))), "election: no leader")
}
