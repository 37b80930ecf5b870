package checks

import (
	"errors"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"

	. "quartet/testkit/expect"
)

func checkKeepAlive(t *testing.T, endpoint string) {
	client, ctx := connect(t, endpoint), TestContext(t)
	id := Must(client.Grant(ctx, longTTL))(t).ID
	Equal(t, "TTL from clientv3", Receive(t, Must(client.KeepAlive(ctx, id))(t)).TTL, longTTL)

	// Each response must arrive while the request stream is still open.
	stream := Must(pb.NewLeaseClient(client.ActiveConnection()).LeaseKeepAlive(ctx))(t)
	renew := func(wantTTL int64) {
		t.Helper()
		Check(t, stream.Send(&pb.LeaseKeepAliveRequest{ID: int64(id)}))
		response := Must(stream.Recv())(t)
		Equal(t, "ID and TTL", []int64{response.ID, response.TTL}, []int64{int64(id), wantTTL})
	}
	for range 20 {
		renew(longTTL)
	}
	Must(client.Revoke(ctx, id))(t)
	renew(0)
	Equal(t, "remaining TTL", Must(client.TimeToLive(ctx, id))(t).TTL, -1)
}

func checkLeaseExpiry(t *testing.T, endpoint string) {
	client, ctx := connect(t, endpoint), TestContext(t)
	// On a slow machine, the lease can expire before the keys are attached.
	Eventually(t, func() error {
		lease := clientv3.WithLease(Must(client.Grant(ctx, 2))(t).ID)
		return ErrorOf(client.Txn(ctx).Then(clientv3.OpPut("e/a", "1", lease), clientv3.OpPut("e/b", "1", lease)).Commit())
	})
	watch := client.Watch(ctx, "e/", clientv3.WithPrefix(), clientv3.WithRev(1), clientv3.WithFilterPut())
	for _, event := range receiveEvents(t, watch, 2) {
		Equal(t, "revision of the deletion", event.Kv.ModRevision, 3)
	}
}

func checkSessionOutlivesTTL(t *testing.T, endpoint string) {
	const ttl = 3
	SkipIfShort(t)
	client, ctx := connect(t, endpoint), TestContext(t)
	var session *concurrency.Session
	// A stalled machine can miss a renewal. Without working renewals, no attempt succeeds.
	Eventually(t, func() error {
		session = Must(concurrency.NewSession(client, concurrency.WithTTL(ttl)))(t)
		time.Sleep(2 * ttl * time.Second)
		if Must(client.TimeToLive(ctx, session.Lease()))(t).TTL < 0 {
			return errors.New("the session expired")
		}
		return nil
	})
	Must(client.Revoke(ctx, session.Lease()))(t)
	select {
	case <-session.Done():
	case <-ctx.Done():
		t.Fatal("the session did not notice that its lease was revoked")
	}
}
