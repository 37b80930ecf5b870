package checks

import (
	"cmp"
	"context"
	"errors"
	"math/rand/v2"
	"net/http"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/consul/api"

	"quartet/consulclients/harness"
	"quartet/testkit"
	. "quartet/testkit/expect"
)

const (
	lockKey    = "leader"
	counterKey = "counter"
	// requestTimeout makes a client move on from a paused or partitioned member.
	requestTimeout = 5 * time.Second
)

// A lockWorkload records the history of clients that contend for one lock.
type lockWorkload struct {
	cluster *harness.Cluster
	clock   atomic.Int64
	// increments counts the acknowledged writes, to show progress.
	increments atomic.Int64
	mutex      sync.Mutex
	holds      []hold
}

func impatientClient(member *harness.Member) *api.Client {
	return member.ClientWith("", &http.Client{Timeout: requestTimeout})
}

// contend takes the lock through a random member, increments the counter and releases the lock, until ctx ends.
func (w *lockWorkload) contend(ctx context.Context) {
	for ctx.Err() == nil {
		member := w.cluster.Members[rand.IntN(len(w.cluster.Members))]
		if holder, err := w.lock(ctx, member); err == nil {
			_ = holder.increment()
			_ = holder.increment()
			// Destroying the session releases the lock if this request fails.
			_ = holder.lock.Unlock()
			holder.finish()
		}
		time.Sleep(rand.N(100 * time.Millisecond))
	}
}

// A lockHolder is a client that believes that it holds the lock.
type lockHolder struct {
	workload *lockWorkload
	client   *api.Client
	lock     *api.Lock
	hold     hold
}

// lock acquires the lock with a new session, and reads the fencing tokens.
func (w *lockWorkload) lock(ctx context.Context, member *harness.Member) (*lockHolder, error) {
	client := impatientClient(member)
	session, _, err := client.Session().CreateNoChecks(&api.SessionEntry{TTL: longTTL, LockDelay: noLockDelay}, nil)
	if err != nil {
		return nil, err
	}
	holder := &lockHolder{workload: w, client: client, hold: hold{session: session}}
	if err := holder.acquire(ctx); err != nil {
		// The request may have been applied although it failed.
		w.destroySession(session)
		return nil, err
	}
	return holder, nil
}

// destroySession retries on random members until one of them acknowledges.
func (w *lockWorkload) destroySession(session string) {
	// If this times out, the lock stays held and the test fails for lack of progress.
	_ = testkit.Eventually(func() error {
		member := w.cluster.Members[rand.IntN(len(w.cluster.Members))]
		if member.IsIsolated() {
			return errors.New("the member is isolated")
		}
		return ErrorOf(impatientClient(member).Session().Destroy(session, nil))
	})
}

func (h *lockHolder) acquire(ctx context.Context) (err error) {
	h.lock, err = h.client.LockOpts(&api.LockOptions{Key: lockKey, Session: h.hold.session, LockWaitTime: time.Second})
	if err != nil {
		return err
	}
	if lost, err := h.lock.Lock(ctx.Done()); lost == nil {
		return cmp.Or(err, ctx.Err())
	}
	h.hold.from = h.workload.clock.Add(1)
	pair, err := h.confirm()
	if err == nil {
		h.hold.lockIndex, h.hold.modifyIndex = pair.LockIndex, pair.ModifyIndex
	}
	return err
}

var errLockLost = errors.New("the session does not hold the lock")

// confirm checks with a consistent read that the session still holds the lock.
func (h *lockHolder) confirm() (*api.KVPair, error) {
	started := h.workload.clock.Add(1)
	pair, _, err := h.client.KV().Get(lockKey, &api.QueryOptions{RequireConsistent: true})
	if err != nil {
		return nil, err
	}
	if pair == nil || pair.Session != h.hold.session {
		return nil, errLockLost
	}
	h.hold.until = started
	return pair, nil
}

func readCounter(client *api.Client) (int, error) {
	pair, _, err := client.KV().Get(counterKey, &api.QueryOptions{RequireConsistent: true})
	if err != nil || pair == nil {
		return 0, err
	}
	return strconv.Atoi(string(pair.Value))
}

// increment reads and writes the counter without comparing its index, so only the lock prevents a lost update.
func (h *lockHolder) increment() error {
	counter, err := readCounter(h.client)
	if err != nil {
		return err
	}
	return h.write(counter + 1)
}

// write sets the counter if the session still holds the lock.
func (h *lockHolder) write(counter int) error {
	started := h.workload.clock.Add(1)
	committed, _, err := transact(h.client,
		&api.KVTxnOp{Verb: api.KVCheckSession, Key: lockKey, Session: h.hold.session},
		&api.KVTxnOp{Verb: api.KVSet, Key: counterKey, Value: []byte(strconv.Itoa(counter))})
	switch {
	case err != nil:
		h.hold.unknown++
		return err
	case !committed:
		return errLockLost
	}
	h.hold.until, h.hold.increments = started, append(h.hold.increments, counter)
	h.workload.increments.Add(1)
	return nil
}

// finish ends the session and adds the hold to the history.
func (h *lockHolder) finish() {
	h.workload.destroySession(h.hold.session)
	h.workload.mutex.Lock()
	defer h.workload.mutex.Unlock()
	h.workload.holds = append(h.workload.holds, h.hold)
}

// awaitProgress waits until the contenders have made more writes than one hold can.
func (w *lockWorkload) awaitProgress(t *testing.T) {
	t.Helper()
	target := w.increments.Load() + 6
	becomes(t, "the contenders make progress", true, func() (bool, error) { return w.increments.Load() >= target, nil })
}
