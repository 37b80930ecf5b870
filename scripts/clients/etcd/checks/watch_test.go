package checks

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"quartet/testkit"
	. "quartet/testkit/expect"
)

const manyStreams = 2000

// receiveEvents reads responses until it has count events.
func receiveEvents(t *testing.T, watch clientv3.WatchChan, count int) (events []*clientv3.Event) {
	t.Helper()
	for len(events) < count {
		response := Receive(t, watch)
		Check(t, response.Err())
		events = append(events, response.Events...)
	}
	Equal(t, "number of events", len(events), count)
	return events
}

// openWatchStream creates a watch on a gRPC stream of its own. Unlike a clientv3.Watcher, the
// stream does not hide a failure by reconnecting.
func openWatchStream(ctx context.Context, client *clientv3.Client, key string) (pb.Watch_WatchClient, error) {
	stream, err := pb.NewWatchClient(client.ActiveConnection()).Watch(ctx)
	if err != nil {
		return nil, err
	}
	// If Send fails, Recv returns the reason.
	_ = stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{
		CreateRequest: &pb.WatchCreateRequest{Key: []byte(key)},
	}})
	response, err := stream.Recv()
	if err == nil && (!response.Created || response.Canceled) {
		err = fmt.Errorf("the watch was not created: %v", response)
	}
	return stream, err
}

func expectEvent(t *testing.T, stream pb.Watch_WatchClient, want string) {
	t.Helper()
	events := Must(stream.Recv())(t).Events
	Equal(t, "number of events", len(events), 1)
	Equal(t, "event", pairs(events[0].Kv), want)
}

func checkWatchesShareStream(t *testing.T, endpoint string) {
	const count = 200
	client, ctx := connect(t, endpoint), TestContext(t)
	deletions := client.Watch(ctx, "w/", clientv3.WithPrefix(), clientv3.WithFilterPut(), clientv3.WithPrevKV())
	var remaining []clientv3.WatchChan
	for index := range count {
		watchCtx, cancel := context.WithCancel(ctx)
		defer cancel()
		watch := client.Watch(watchCtx, fmt.Sprint("w/", index))
		if index%2 == 0 {
			remaining = append(remaining, watch)
		} else {
			cancel()
		}
	}
	for index := range count {
		Must(client.Put(ctx, fmt.Sprint("w/", index), "1"))(t)
	}
	for index, watch := range remaining {
		Equal(t, "event", pairs(receiveEvents(t, watch, 1)[0].Kv), fmt.Sprintf("w/%d=1", 2*index))
	}
	revision := Must(client.Delete(ctx, "w/0"))(t).Header.Revision
	event := receiveEvents(t, deletions, 1)[0]
	Equal(t, "type", event.Type, clientv3.EventTypeDelete)
	Equal(t, "revision", event.Kv.ModRevision, revision)
	Equal(t, "previous value", pairs(event.PrevKv), "w/0=1")
}

// checkProgressFollowsEvents requests progress during writes. A client resumes after the reported
// revision, so a report that overtakes an event would lose it.
func checkProgressFollowsEvents(t *testing.T, endpoint string) {
	const writes = 200
	client := connect(t, endpoint)
	ctx, cancel := context.WithCancel(TestContext(t))
	var background sync.WaitGroup
	defer background.Wait()
	defer cancel()
	watch := client.Watch(ctx, "watched")
	background.Go(func() {
		// etcd drops a request while a watch is catching up, so clients send it periodically.
		for client.RequestProgress(ctx) == nil {
			time.Sleep(5 * time.Millisecond)
		}
	})
	background.Go(func() {
		// Even revisions change the watched key. Only a progress report reveals the last revision.
		for index := range writes {
			// The test can end, and cancel the context, before the response to the last write arrives.
			if _, err := client.Put(ctx, []string{"watched", "other"}[index%2], "1"); err != nil && ctx.Err() == nil {
				t.Error(err)
				cancel()
			}
		}
	})
	nextEvent := int64(2)
	for reported := int64(0); reported < 1+writes; {
		response := Receive(t, watch)
		Check(t, response.Err())
		for _, event := range response.Events {
			Equal(t, "revision of the next event", event.Kv.ModRevision, nextEvent)
			nextEvent += 2
		}
		if response.IsProgressNotify() {
			if reported = response.Header.Revision; reported >= nextEvent {
				t.Fatalf("progress at revision %d overtook the event at revision %d", reported, nextEvent)
			}
		}
	}
}

func checkCompactedWatch(t *testing.T, endpoint string) {
	client, ctx := connect(t, endpoint), TestContext(t)
	for range 3 {
		Must(client.Put(ctx, "a", "1"))(t)
	}
	Must(client.Compact(ctx, 4))(t)
	response := Receive(t, client.Watch(ctx, "a", clientv3.WithRev(2)))
	IsError(t, response.Err(), rpctypes.ErrCompacted)
	Equal(t, "compact revision", response.CompactRevision, 4)
	Equal(t, "first remaining event", receiveEvents(t, client.Watch(ctx, "a", clientv3.WithRev(4)), 1)[0].Kv.Version, 3)
}

func checkHalfClosedWatch(t *testing.T, endpoint string) {
	client, ctx := connect(t, endpoint), TestContext(t)
	stream := Must(openWatchStream(ctx, client, "a"))(t)
	Check(t, stream.CloseSend())
	Must(client.Put(ctx, "a", "1"))(t)
	expectEvent(t, stream, "a=1")
}

// openManyStreams opens watch streams concurrently on the client's one connection.
func openManyStreams(ctx context.Context, t *testing.T, client *clientv3.Client, key string) []pb.Watch_WatchClient {
	streams, failures := make([]pb.Watch_WatchClient, manyStreams), make([]error, manyStreams)
	var group sync.WaitGroup
	for index := range manyStreams {
		group.Go(func() {
			// The server may still count streams that the client has canceled.
			failures[index] = testkit.Eventually(func() (err error) {
				streams[index], err = openWatchStream(ctx, client, key)
				return err
			})
		})
	}
	group.Wait()
	Check(t, cmp.Or(failures...))
	return streams
}

// checkManyStreams would hang at a stream limit, where gRPC queues calls without an error.
func checkManyStreams(t *testing.T, endpoint string) {
	client, ctx := connect(t, endpoint), TestContext(t)
	streams := openManyStreams(ctx, t, client, "a")
	Must(client.Put(ctx, "a", "1"))(t)
	for _, stream := range streams {
		expectEvent(t, stream, "a=1")
	}
}

// checkMassCancellation requires that canceled calls release their share of the server's limits, and
// that the server does not mistake the resets for an attack and close the connection.
func checkMassCancellation(t *testing.T, endpoint string) {
	client, ctx := connect(t, endpoint), TestContext(t)
	bystander := Must(openWatchStream(ctx, client, "a"))(t)
	for range 3 {
		doomed, cancel := context.WithCancel(ctx)
		openManyStreams(doomed, t, client, "b")
		cancel()
	}
	// These calls are canceled before the server has accepted them.
	watches := pb.NewWatchClient(client.ActiveConnection())
	for range 10 {
		doomed, cancel := context.WithCancel(ctx)
		for range 200 {
			Must(watches.Watch(doomed))(t)
		}
		cancel()
	}
	Eventually(t, func() error { return ErrorOf(client.Put(ctx, "a", "1")) })
	expectEvent(t, bystander, "a=1")
}

func TestClientv3PeriodicProgressReportsRevision(t *testing.T) {
	client, ctx := connect(t, startServer(t, "--watch-progress-notify-interval=1s")), TestContext(t)
	revision := Must(client.Put(ctx, "other", "1"))(t).Header.Revision
	response := Receive(t, client.Watch(ctx, "idle", clientv3.WithProgressNotify()))
	Equal(t, "is a progress notification", response.IsProgressNotify(), true)
	Equal(t, "revision", response.Header.Revision, revision)
}

func TestClientv3RequireLeaderFailsWithoutQuorum(t *testing.T) {
	cluster := startCluster(t, 3)
	client, ctx := connect(t, cluster.Members[0].ClientURL), TestContext(t)
	requireLeader := clientv3.WithRequireLeader(ctx)
	var watch clientv3.WatchChan
	Eventually(t, func() error {
		watch = client.Watch(requireLeader, "a", clientv3.WithCreatedNotify())
		response := Receive(t, watch)
		return response.Err()
	})
	cluster.Members[1].Process().Kill()
	cluster.Members[2].Process().Kill()

	response := Receive(t, watch)
	IsError(t, response.Err(), rpctypes.ErrNoLeader)
	// An earlier election can also have ended the watch, so the member may not have noticed the kills yet.
	Eventually(t, func() error {
		if _, err := client.Put(requireLeader, "a", "1"); !errors.Is(err, rpctypes.ErrNoLeader) {
			return fmt.Errorf("got error %v, want %v", err, rpctypes.ErrNoLeader)
		}
		return nil
	})
	Must(client.Get(ctx, "a", clientv3.WithSerializable()))(t)
}

func TestClientv3WatchResumesAfterDrain(t *testing.T) {
	cluster := startCluster(t, 3, stableLeader)
	ctx := TestContext(t)
	drained, writer := cluster.Members[0], connect(t, cluster.Members[1].ClientURL)
	// The client learns of the other members only after its watch is on the one to be drained.
	client := connect(t, drained.ClientURL)
	watch := client.Watch(ctx, "a", clientv3.WithCreatedNotify())
	drainedID := Receive(t, watch).Header.MemberId
	client.SetEndpoints(cluster.Endpoints()...)
	stream := Must(openWatchStream(ctx, connect(t, drained.ClientURL), "idle"))(t)

	exited := make(chan error, 1)
	write := func() (revision int64) {
		Eventually(t, func() error {
			response, err := writer.Put(ctx, "a", "1")
			if err == nil {
				revision = response.Header.Revision
			}
			return err
		})
		return revision
	}
	write()
	first := Receive(t, watch)
	Equal(t, "member before the drain", first.Header.MemberId, drainedID)
	go func() { exited <- ErrorOf(drained.Process().Terminate()) }()
	for len(exited) == 0 {
		write()
		time.Sleep(10 * time.Millisecond)
	}
	Check(t, <-exited)
	last := write()

	err := ErrorOf(stream.Recv())
	Equal(t, fmt.Sprintf("code of %q", err), status.Code(err), codes.Unavailable)
	// Every revision changes the key, including those of writes whose outcome was unknown.
	for next := 2 + int64(len(first.Events)); next <= last; {
		response := Receive(t, watch)
		Check(t, response.Err())
		for _, event := range response.Events {
			Equal(t, "revision of the next event", event.Kv.ModRevision, next)
			next++
		}
	}
}
