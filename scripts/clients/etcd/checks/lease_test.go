package checks

import (
	"errors"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

func checkKeepAlive(t *testing.T, endpoint string) {
	client, ctx := connect(t, endpoint), testContext(t)
	id := must(client.Grant(ctx, longTTL))(t).ID
	equal(t, "TTL from clientv3", receive(t, must(client.KeepAlive(ctx, id))(t)).TTL, longTTL)

	// Each response must arrive while the request stream is still open.
	stream := must(pb.NewLeaseClient(client.ActiveConnection()).LeaseKeepAlive(ctx))(t)
	renew := func(wantTTL int64) {
		t.Helper()
		check(t, stream.Send(&pb.LeaseKeepAliveRequest{ID: int64(id)}))
		response := must(stream.Recv())(t)
		equal(t, "ID and TTL", []int64{response.ID, response.TTL}, []int64{int64(id), wantTTL})
	}
	for range 20 {
		renew(longTTL)
	}
	must(client.Revoke(ctx, id))(t)
	renew(0)
	equal(t, "remaining TTL", must(client.TimeToLive(ctx, id))(t).TTL, -1)
}

func checkLeaseExpiry(t *testing.T, endpoint string) {
	client, ctx := connect(t, endpoint), testContext(t)
	// On a slow machine, the lease can expire before the keys are attached.
	eventually(t, func() error {
		lease := clientv3.WithLease(must(client.Grant(ctx, 2))(t).ID)
		return errorOf(client.Txn(ctx).Then(clientv3.OpPut("e/a", "1", lease), clientv3.OpPut("e/b", "1", lease)).Commit())
	})
	watch := client.Watch(ctx, "e/", clientv3.WithPrefix(), clientv3.WithRev(1), clientv3.WithFilterPut())
	for _, event := range receiveEvents(t, watch, 2) {
		equal(t, "revision of the deletion", event.Kv.ModRevision, 3)
	}
}

func checkSessionOutlivesTTL(t *testing.T, endpoint string) {
	const ttl = 3
	skipIfShort(t)
	client, ctx := connect(t, endpoint), testContext(t)
	var session *concurrency.Session
	// A stalled machine can miss a renewal. Without working renewals, no attempt succeeds.
	eventually(t, func() error {
		session = must(concurrency.NewSession(client, concurrency.WithTTL(ttl)))(t)
		time.Sleep(2 * ttl * time.Second)
		if must(client.TimeToLive(ctx, session.Lease()))(t).TTL < 0 {
			return errors.New("the session expired")
		}
		return nil
	})
	must(client.Revoke(ctx, session.Lease()))(t)
	select {
	case <-session.Done():
	case <-ctx.Done():
		t.Fatal("the session did not notice that its lease was revoked")
	}
}
