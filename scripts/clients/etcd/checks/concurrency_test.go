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
)

func newSession(t *testing.T, endpoint string) *concurrency.Session {
	return must(concurrency.NewSession(connect(t, endpoint), concurrency.WithTTL(longTTL)))(t)
}

// awaitContenders waits until a lock or an election has the given number of holders and waiters.
func awaitContenders(ctx context.Context, t *testing.T, kv clientv3.KV, name string, want int64) {
	t.Helper()
	eventually(t, func() error {
		if count := must(kv.Get(ctx, name+"/", clientv3.WithPrefix()))(t).Count; count != want {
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
	client, ctx := connect(t, endpoint), testContext(t)
	must(client.Put(ctx, "counter", ""))(t)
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
	equal(t, "counter", len(must(client.Get(ctx, "counter"))(t).Kvs[0].Value), 50)

	holder := newSession(t, endpoint)
	check(t, concurrency.NewMutex(holder, "lock").Lock(ctx))
	waiter := concurrency.NewMutex(newSession(t, endpoint), "lock")
	isError(t, waiter.TryLock(ctx), concurrency.ErrLocked)
	acquired := inBackground(func() error { return waiter.Lock(ctx) })
	awaitContenders(ctx, t, client, "lock", 2)
	check(t, holder.Close())
	check(t, receive(t, acquired))
}

func checkElection(t *testing.T, endpoint string) {
	client, ctx := connect(t, endpoint), testContext(t)
	first := concurrency.NewElection(newSession(t, endpoint), "election")
	second := concurrency.NewElection(newSession(t, endpoint), "election")
	isError(t, errorOf(first.Leader(ctx)), concurrency.ErrElectionNoLeader)
	check(t, first.Campaign(ctx, "first"))
	observed := second.Observe(ctx)
	equal(t, "leader", string(receive(t, observed).Kvs[0].Value), "first")
	elected := inBackground(func() error { return second.Campaign(ctx, "second") })
	awaitContenders(ctx, t, client, "election", 2)
	check(t, first.Proclaim(ctx, "updated"))
	equal(t, "leader", string(receive(t, observed).Kvs[0].Value), "updated")
	equal(t, "candidates elected before the resignation", len(elected), 0)
	check(t, first.Resign(ctx))
	check(t, receive(t, elected))
	equal(t, "leader", string(receive(t, observed).Kvs[0].Value), "second")
}

func checkSTM(t *testing.T, endpoint string) {
	client, ctx := connect(t, endpoint), testContext(t)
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
			return errorOf(concurrency.NewSTM(client, func(stm concurrency.STM) error {
				add(stm, "account/a", -1)
				add(stm, "account/b", 1)
				return nil
			}, concurrency.WithIsolation(isolation), concurrency.WithAbortContext(ctx)))
		})
	}
	repeatConcurrently(t, 20, steps)
	balances := must(client.Get(ctx, "account/", clientv3.WithPrefix()))(t).Kvs
	equal(t, "balances", pairs(balances...), "account/a=-60 account/b=60")
}

// checkLockService has the Lock service and clientv3's Mutex compete for one lock.
func checkLockService(t *testing.T, endpoint string) {
	client, ctx := connect(t, endpoint), testContext(t)
	service := v3lockpb.NewLockClient(client.ActiveConnection())
	request := &v3lockpb.LockRequest{Name: []byte("lock"), Lease: int64(must(client.Grant(ctx, longTTL))(t).ID)}
	key := must(service.Lock(ctx, request))(t).Key
	mutex := concurrency.NewMutex(newSession(t, endpoint), "lock")
	isError(t, mutex.TryLock(ctx), concurrency.ErrLocked)
	must(service.Unlock(ctx, &v3lockpb.UnlockRequest{Key: key}))(t)
	check(t, mutex.TryLock(ctx))

	acquired := inBackground(func() error { return errorOf(service.Lock(ctx, request)) })
	awaitContenders(ctx, t, client, "lock", 2)
	equal(t, "calls that returned while the lock was held", len(acquired), 0)
	check(t, mutex.Unlock(ctx))
	check(t, receive(t, acquired))
}

func checkElectionService(t *testing.T, endpoint string) {
	client, ctx := connect(t, endpoint), testContext(t)
	service, name := v3electionpb.NewElectionClient(client.ActiveConnection()), []byte("election")
	lease := int64(must(client.Grant(ctx, longTTL))(t).ID)
	leader := must(service.Campaign(ctx, &v3electionpb.CampaignRequest{Name: name, Lease: lease, Value: []byte("first")}))(t).Leader
	observer := must(service.Observe(ctx, &v3electionpb.LeaderRequest{Name: name}))(t)
	equal(t, "observed", string(must(observer.Recv())(t).Kv.Value), "first")
	must(service.Proclaim(ctx, &v3electionpb.ProclaimRequest{Leader: leader, Value: []byte("updated")}))(t)
	equal(t, "observed", string(must(observer.Recv())(t).Kv.Value), "updated")
	equal(t, "leader key", must(service.Leader(ctx, &v3electionpb.LeaderRequest{Name: name}))(t).Kv.Key, leader.Key)
	must(service.Resign(ctx, &v3electionpb.ResignRequest{Leader: leader}))(t)
	contains(t, fmt.Sprint(errorOf(service.Leader(ctx, &v3electionpb.LeaderRequest{Name: name}))), "election: no leader")
}
