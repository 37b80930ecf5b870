package checks

import (
	"context"
	"fmt"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/namespace"
	"google.golang.org/grpc/codes"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/status"

	"quartet/etcdclients/harness"
	. "quartet/testkit/expect"
)

const mebibyte = 1 << 20

// pairs formats keys and values as "a=1 b=2".
func pairs(kvs ...*mvccpb.KeyValue) string {
	var formatted []string
	for _, kv := range kvs {
		formatted = append(formatted, fmt.Sprintf("%s=%s", kv.Key, kv.Value))
	}
	return strings.Join(formatted, " ")
}

func checkKeysAndTransactions(t *testing.T, endpoint string) {
	client, ctx := connect(t, endpoint), TestContext(t)
	Equal(t, "revision of an empty store", Must(client.Get(ctx, "a"))(t).Header.Revision, 1)
	for _, key := range []string{"a", "b", "c\x00\xff"} {
		Must(client.Put(ctx, key, "1"))(t)
	}
	Equal(t, "previous value", pairs(Must(client.Put(ctx, "a", "2", clientv3.WithPrevKV()))(t).PrevKv), "a=1")

	page := Must(client.Get(ctx, "a", clientv3.WithFromKey(), clientv3.WithLimit(1), clientv3.WithRev(3)))(t)
	Equal(t, "page at revision 3", pairs(page.Kvs...), "a=1")
	Equal(t, "count, more, revision", fmt.Sprint(page.Count, page.More, page.Header.Revision), "2 true 5")

	nested := clientv3.OpTxn([]clientv3.Cmp{clientv3.Compare(clientv3.Version("b"), ">", 1)},
		nil, []clientv3.Op{clientv3.OpDelete("b", clientv3.WithPrevKV())})
	txn := Must(client.Txn(ctx).
		If(clientv3.Compare(clientv3.Value("a"), "=", "2"), clientv3.Compare(clientv3.CreateRevision("a"), ">", 0).WithRange("d")).
		Then(clientv3.OpPut("d", "3"), nested, clientv3.OpGet("", clientv3.WithPrefix())).Commit())(t)
	Equal(t, "succeeded, revision", fmt.Sprint(txn.Succeeded, txn.Header.Revision), "true 6")
	deleted := txn.Responses[1].GetResponseTxn().Responses[0].GetResponseDeleteRange()
	Equal(t, "deleted by the nested transaction", pairs(deleted.PrevKvs...), "b=1")
	Equal(t, "keys after the writes", pairs(txn.Responses[2].GetResponseRange().Kvs...), "a=2 c\x00\xff=1 d=3")
}

func checkNamespace(t *testing.T, endpoint string) {
	client, ctx := connect(t, endpoint), TestContext(t)
	kv := namespace.NewKV(client, "tenant/")
	watch := namespace.NewWatcher(client, "tenant/").Watch(ctx, "", clientv3.WithPrefix(), clientv3.WithRev(1))
	Must(client.Put(ctx, "tenant0", "outside"))(t)
	Must(kv.Put(ctx, "a", "1"))(t)
	Equal(t, "keys in the namespace", pairs(Must(kv.Get(ctx, "\x00", clientv3.WithFromKey()))(t).Kvs...), "a=1")
	Equal(t, "stored key", pairs(Must(client.Get(ctx, "tenant/a"))(t).Kvs...), "tenant/a=1")
	Equal(t, "event", pairs(receiveEvents(t, watch, 1)[0].Kv), "a=1")
}

// checkErrorValues relies on clientv3 to recognize each error by its whole text.
func checkErrorValues(t *testing.T, endpoint string) {
	client, ctx := connect(t, endpoint), TestContext(t)
	Must(client.Put(ctx, "a", "1"))(t)
	Must(client.Put(ctx, "a", "2"))(t)
	Must(client.Compact(ctx, 3))(t)
	var manyGets []clientv3.Op
	for range 129 {
		manyGets = append(manyGets, clientv3.OpGet("a"))
	}
	put, leases := clientv3.OpPut("a", "3"), pb.NewLeaseClient(client.ActiveConnection())
	Must(leases.LeaseGrant(ctx, &pb.LeaseGrantRequest{ID: 7, TTL: longTTL}))(t)

	IsError(t, ErrorOf(client.Put(ctx, "", "1")), rpctypes.ErrEmptyKey)
	IsError(t, ErrorOf(client.Put(ctx, "b", "", clientv3.WithIgnoreValue())), rpctypes.ErrKeyNotFound)
	IsError(t, ErrorOf(client.Put(ctx, "a", "1", clientv3.WithIgnoreValue())), rpctypes.ErrValueProvided)
	IsError(t, ErrorOf(client.Put(ctx, "a", "1", clientv3.WithIgnoreLease(), clientv3.WithLease(7))), rpctypes.ErrLeaseProvided)
	IsError(t, ErrorOf(client.Put(ctx, "a", "1", clientv3.WithLease(8))), rpctypes.ErrLeaseNotFound)
	IsError(t, ErrorOf(client.Put(ctx, "a", strings.Repeat("x", mebibyte*7/4))), rpctypes.ErrRequestTooLarge)
	IsError(t, ErrorOf(client.Get(ctx, "a", clientv3.WithRev(2))), rpctypes.ErrCompacted)
	IsError(t, ErrorOf(client.Get(ctx, "a", clientv3.WithRev(99))), rpctypes.ErrFutureRev)
	IsError(t, ErrorOf(client.Compact(ctx, 2)), rpctypes.ErrCompacted)
	IsError(t, ErrorOf(client.Txn(ctx).Then(put, put).Commit()), rpctypes.ErrDuplicateKey)
	IsError(t, ErrorOf(client.Txn(ctx).Then(manyGets...).Commit()), rpctypes.ErrTooManyOps)
	IsError(t, ErrorOf(client.Revoke(ctx, 8)), rpctypes.ErrLeaseNotFound)
	IsError(t, ErrorOf(client.KeepAliveOnce(ctx, 8)), rpctypes.ErrLeaseNotFound)
	IsError(t, ErrorOf(client.Grant(ctx, clientv3.MaxLeaseTTL+1)), rpctypes.ErrLeaseTTLTooLarge)
	IsError(t, ErrorOf(leases.LeaseGrant(ctx, &pb.LeaseGrantRequest{ID: 7, TTL: longTTL})), rpctypes.ErrGRPCLeaseExist)

	oversized := connectWith(t, clientv3.Config{Endpoints: []string{endpoint}, MaxCallSendMsgSize: 8 * mebibyte})
	err := ErrorOf(oversized.Put(ctx, "a", strings.Repeat("x", 3*mebibyte)))
	Equal(t, fmt.Sprintf("code of %q", err), status.Code(err), codes.ResourceExhausted)
	Equal(t, "revision after the rejected calls", Must(client.Get(ctx, "a"))(t).Header.Revision, 3)
}

func checkLargeResponses(t *testing.T, endpoint string) {
	const count = 6
	client, ctx := connect(t, endpoint), TestContext(t)
	value := strings.Repeat("v", mebibyte)
	for index := range count {
		Must(client.Put(ctx, fmt.Sprint("large/", index), value))(t)
	}
	kvs := Must(client.Get(ctx, "large/", clientv3.WithPrefix()))(t).Kvs
	Equal(t, "number of keys", len(kvs), count)
	for _, kv := range kvs {
		Equal(t, "value is intact", string(kv.Value) == value, true)
	}

	// All deletions have one revision. The limited client can receive them only as fragments.
	revision := Must(client.Delete(ctx, "large/", clientv3.WithPrefix()))(t).Header.Revision
	limited := connectWith(t, clientv3.Config{Endpoints: []string{endpoint}, MaxCallRecvMsgSize: 3 * mebibyte})
	options := []clientv3.OpOption{clientv3.WithPrefix(), clientv3.WithPrevKV(), clientv3.WithRev(revision)}
	for _, watch := range []clientv3.WatchChan{
		client.Watch(ctx, "large/", options...),
		limited.Watch(ctx, "large/", append(options, clientv3.WithFragment())...),
	} {
		response := Receive(t, watch)
		Check(t, response.Err())
		Equal(t, "events in one response", len(response.Events), count)
		for _, event := range response.Events {
			Equal(t, "previous value is intact", string(event.PrevKv.Value) == value, true)
		}
	}
}

func checkHealthAndUnknownMethods(t *testing.T, endpoint string) {
	connection, ctx := connect(t, endpoint).ActiveConnection(), TestContext(t)
	health := healthpb.NewHealthClient(connection)
	Equal(t, "Check", Must(health.Check(ctx, &healthpb.HealthCheckRequest{}))(t).Status, healthpb.HealthCheckResponse_SERVING)
	watch := Must(health.Watch(ctx, &healthpb.HealthCheckRequest{}))(t)
	Equal(t, "Watch", Must(watch.Recv())(t).Status, healthpb.HealthCheckResponse_SERVING)
	err := ErrorOf(health.Check(ctx, &healthpb.HealthCheckRequest{Service: "other"}))
	Equal(t, "code for an unknown service name", status.Code(err), codes.NotFound)
	for _, method := range []string{"/etcdserverpb.KV/Missing", "/other.Service/Call"} {
		err := connection.Invoke(ctx, method, &pb.RangeRequest{}, &pb.RangeResponse{})
		Equal(t, "code of "+method, status.Code(err), codes.Unimplemented)
	}
}

// checkTokenRenewal invalidates a token by setting the same password again. clientv3 must recognize
// the error, authenticate and retry.
func checkTokenRenewal(t *testing.T, endpoint string) {
	ctx := TestContext(t)
	config := clientv3.Config{Endpoints: []string{endpoint}, Username: "root", Password: "secret"}
	// A client with a password also works while authentication is off.
	enableAuthentication(ctx, t, connectWith(t, config))
	client := connectWith(t, config)
	Must(client.Put(ctx, "a", "1"))(t)
	Must(client.UserChangePassword(ctx, "root", "secret"))(t)
	Must(client.Put(ctx, "a", "2"))(t)
	Equal(t, "version", Must(client.Get(ctx, "a"))(t).Kvs[0].Version, 2)

	IsError(t, ErrorOf(connect(t, endpoint).Get(ctx, "a")), rpctypes.ErrUserEmpty)
	IsError(t, ErrorOf(client.UserAdd(ctx, "root", "other")), rpctypes.ErrUserAlreadyExist)
	IsError(t, ErrorOf(client.RoleGet(ctx, "missing")), rpctypes.ErrRoleNotFound)
	config.Password = "wrong"
	IsError(t, ErrorOf(harness.Connect(config)), rpctypes.ErrAuthFailed)
}

func enableAuthentication(ctx context.Context, t *testing.T, client *clientv3.Client) {
	Must(client.UserAdd(ctx, "root", "secret"))(t)
	Must(client.RoleAdd(ctx, "root"))(t)
	Must(client.UserGrantRole(ctx, "root", "root"))(t)
	Must(client.AuthEnable(ctx))(t)
}
