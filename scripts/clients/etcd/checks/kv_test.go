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
	client, ctx := connect(t, endpoint), testContext(t)
	equal(t, "revision of an empty store", must(client.Get(ctx, "a"))(t).Header.Revision, 1)
	for _, key := range []string{"a", "b", "c\x00\xff"} {
		must(client.Put(ctx, key, "1"))(t)
	}
	equal(t, "previous value", pairs(must(client.Put(ctx, "a", "2", clientv3.WithPrevKV()))(t).PrevKv), "a=1")

	page := must(client.Get(ctx, "a", clientv3.WithFromKey(), clientv3.WithLimit(1), clientv3.WithRev(3)))(t)
	equal(t, "page at revision 3", pairs(page.Kvs...), "a=1")
	equal(t, "count, more, revision", fmt.Sprint(page.Count, page.More, page.Header.Revision), "2 true 5")

	nested := clientv3.OpTxn([]clientv3.Cmp{clientv3.Compare(clientv3.Version("b"), ">", 1)},
		nil, []clientv3.Op{clientv3.OpDelete("b", clientv3.WithPrevKV())})
	txn := must(client.Txn(ctx).
		If(clientv3.Compare(clientv3.Value("a"), "=", "2"), clientv3.Compare(clientv3.CreateRevision("a"), ">", 0).WithRange("d")).
		Then(clientv3.OpPut("d", "3"), nested, clientv3.OpGet("", clientv3.WithPrefix())).Commit())(t)
	equal(t, "succeeded, revision", fmt.Sprint(txn.Succeeded, txn.Header.Revision), "true 6")
	deleted := txn.Responses[1].GetResponseTxn().Responses[0].GetResponseDeleteRange()
	equal(t, "deleted by the nested transaction", pairs(deleted.PrevKvs...), "b=1")
	equal(t, "keys after the writes", pairs(txn.Responses[2].GetResponseRange().Kvs...), "a=2 c\x00\xff=1 d=3")
}

func checkNamespace(t *testing.T, endpoint string) {
	client, ctx := connect(t, endpoint), testContext(t)
	kv := namespace.NewKV(client, "tenant/")
	watch := namespace.NewWatcher(client, "tenant/").Watch(ctx, "", clientv3.WithPrefix(), clientv3.WithRev(1))
	must(client.Put(ctx, "tenant0", "outside"))(t)
	must(kv.Put(ctx, "a", "1"))(t)
	equal(t, "keys in the namespace", pairs(must(kv.Get(ctx, "\x00", clientv3.WithFromKey()))(t).Kvs...), "a=1")
	equal(t, "stored key", pairs(must(client.Get(ctx, "tenant/a"))(t).Kvs...), "tenant/a=1")
	equal(t, "event", pairs(receiveEvents(t, watch, 1)[0].Kv), "a=1")
}

// checkErrorValues relies on clientv3 to recognize each error by its whole text.
func checkErrorValues(t *testing.T, endpoint string) {
	client, ctx := connect(t, endpoint), testContext(t)
	must(client.Put(ctx, "a", "1"))(t)
	must(client.Put(ctx, "a", "2"))(t)
	must(client.Compact(ctx, 3))(t)
	var manyGets []clientv3.Op
	for range 129 {
		manyGets = append(manyGets, clientv3.OpGet("a"))
	}
	put, leases := clientv3.OpPut("a", "3"), pb.NewLeaseClient(client.ActiveConnection())
	must(leases.LeaseGrant(ctx, &pb.LeaseGrantRequest{ID: 7, TTL: longTTL}))(t)

	isError(t, errorOf(client.Put(ctx, "", "1")), rpctypes.ErrEmptyKey)
	isError(t, errorOf(client.Put(ctx, "b", "", clientv3.WithIgnoreValue())), rpctypes.ErrKeyNotFound)
	isError(t, errorOf(client.Put(ctx, "a", "1", clientv3.WithIgnoreValue())), rpctypes.ErrValueProvided)
	isError(t, errorOf(client.Put(ctx, "a", "1", clientv3.WithIgnoreLease(), clientv3.WithLease(7))), rpctypes.ErrLeaseProvided)
	isError(t, errorOf(client.Put(ctx, "a", "1", clientv3.WithLease(8))), rpctypes.ErrLeaseNotFound)
	isError(t, errorOf(client.Put(ctx, "a", strings.Repeat("x", mebibyte*7/4))), rpctypes.ErrRequestTooLarge)
	isError(t, errorOf(client.Get(ctx, "a", clientv3.WithRev(2))), rpctypes.ErrCompacted)
	isError(t, errorOf(client.Get(ctx, "a", clientv3.WithRev(99))), rpctypes.ErrFutureRev)
	isError(t, errorOf(client.Compact(ctx, 2)), rpctypes.ErrCompacted)
	isError(t, errorOf(client.Txn(ctx).Then(put, put).Commit()), rpctypes.ErrDuplicateKey)
	isError(t, errorOf(client.Txn(ctx).Then(manyGets...).Commit()), rpctypes.ErrTooManyOps)
	isError(t, errorOf(client.Revoke(ctx, 8)), rpctypes.ErrLeaseNotFound)
	isError(t, errorOf(client.KeepAliveOnce(ctx, 8)), rpctypes.ErrLeaseNotFound)
	isError(t, errorOf(client.Grant(ctx, clientv3.MaxLeaseTTL+1)), rpctypes.ErrLeaseTTLTooLarge)
	isError(t, errorOf(leases.LeaseGrant(ctx, &pb.LeaseGrantRequest{ID: 7, TTL: longTTL})), rpctypes.ErrGRPCLeaseExist)

	oversized := connectWith(t, clientv3.Config{Endpoints: []string{endpoint}, MaxCallSendMsgSize: 8 * mebibyte})
	err := errorOf(oversized.Put(ctx, "a", strings.Repeat("x", 3*mebibyte)))
	equal(t, fmt.Sprintf("code of %q", err), status.Code(err), codes.ResourceExhausted)
	equal(t, "revision after the rejected calls", must(client.Get(ctx, "a"))(t).Header.Revision, 3)
}

func checkLargeResponses(t *testing.T, endpoint string) {
	const count = 6
	client, ctx := connect(t, endpoint), testContext(t)
	value := strings.Repeat("v", mebibyte)
	for index := range count {
		must(client.Put(ctx, fmt.Sprint("large/", index), value))(t)
	}
	kvs := must(client.Get(ctx, "large/", clientv3.WithPrefix()))(t).Kvs
	equal(t, "number of keys", len(kvs), count)
	for _, kv := range kvs {
		equal(t, "value is intact", string(kv.Value) == value, true)
	}

	// All deletions have one revision. The limited client can receive them only as fragments.
	revision := must(client.Delete(ctx, "large/", clientv3.WithPrefix()))(t).Header.Revision
	limited := connectWith(t, clientv3.Config{Endpoints: []string{endpoint}, MaxCallRecvMsgSize: 3 * mebibyte})
	options := []clientv3.OpOption{clientv3.WithPrefix(), clientv3.WithPrevKV(), clientv3.WithRev(revision)}
	for _, watch := range []clientv3.WatchChan{
		client.Watch(ctx, "large/", options...),
		limited.Watch(ctx, "large/", append(options, clientv3.WithFragment())...),
	} {
		response := receive(t, watch)
		check(t, response.Err())
		equal(t, "events in one response", len(response.Events), count)
		for _, event := range response.Events {
			equal(t, "previous value is intact", string(event.PrevKv.Value) == value, true)
		}
	}
}

func checkHealthAndUnknownMethods(t *testing.T, endpoint string) {
	connection, ctx := connect(t, endpoint).ActiveConnection(), testContext(t)
	health := healthpb.NewHealthClient(connection)
	equal(t, "Check", must(health.Check(ctx, &healthpb.HealthCheckRequest{}))(t).Status, healthpb.HealthCheckResponse_SERVING)
	watch := must(health.Watch(ctx, &healthpb.HealthCheckRequest{}))(t)
	equal(t, "Watch", must(watch.Recv())(t).Status, healthpb.HealthCheckResponse_SERVING)
	err := errorOf(health.Check(ctx, &healthpb.HealthCheckRequest{Service: "other"}))
	equal(t, "code for an unknown service name", status.Code(err), codes.NotFound)
	for _, method := range []string{"/etcdserverpb.KV/Missing", "/other.Service/Call"} {
		err := connection.Invoke(ctx, method, &pb.RangeRequest{}, &pb.RangeResponse{})
		equal(t, "code of "+method, status.Code(err), codes.Unimplemented)
	}
}

// checkTokenRenewal invalidates a token by setting the same password again. clientv3 must recognize
// the error, authenticate and retry.
func checkTokenRenewal(t *testing.T, endpoint string) {
	ctx := testContext(t)
	config := clientv3.Config{Endpoints: []string{endpoint}, Username: "root", Password: "secret"}
	// A client with a password also works while authentication is off.
	enableAuthentication(ctx, t, connectWith(t, config))
	client := connectWith(t, config)
	must(client.Put(ctx, "a", "1"))(t)
	must(client.UserChangePassword(ctx, "root", "secret"))(t)
	must(client.Put(ctx, "a", "2"))(t)
	equal(t, "version", must(client.Get(ctx, "a"))(t).Kvs[0].Version, 2)

	isError(t, errorOf(connect(t, endpoint).Get(ctx, "a")), rpctypes.ErrUserEmpty)
	isError(t, errorOf(client.UserAdd(ctx, "root", "other")), rpctypes.ErrUserAlreadyExist)
	isError(t, errorOf(client.RoleGet(ctx, "missing")), rpctypes.ErrRoleNotFound)
	config.Password = "wrong"
	isError(t, errorOf(harness.Connect(config)), rpctypes.ErrAuthFailed)
}

func enableAuthentication(ctx context.Context, t *testing.T, client *clientv3.Client) {
	must(client.UserAdd(ctx, "root", "secret"))(t)
	must(client.RoleAdd(ctx, "root"))(t)
	must(client.UserGrantRole(ctx, "root", "root"))(t)
	must(client.AuthEnable(ctx))(t)
}
