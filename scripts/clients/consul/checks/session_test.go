package checks

import (
	"fmt"
	"testing"
	"time"

	"github.com/hashicorp/consul/api"

	. "quartet/testkit/expect"
)

// noLockDelay is the shortest lock delay that the Go client can send; it omits 0.
const noLockDelay = time.Millisecond

func createSession(t *testing.T, client *api.Client, entry api.SessionEntry) string {
	t.Helper()
	return value(client.Session().Create(&entry, nil))(t)
}

func acquire(client *api.Client, key, session string) (bool, error) {
	return result(client.KV().Acquire(&api.KVPair{Key: key, Value: []byte("held"), Session: session}, nil))
}

func awaitHolder(t *testing.T, client *api.Client, key, session string) {
	t.Helper()
	becomes(t, "holder of "+key, session, func() (string, error) { return get(t, client, key).Session, nil })
}

func TestGoSessions(t *testing.T) {
	client := startClient(t)
	sessions := client.Session()
	id := createSession(t, client, api.SessionEntry{Name: "worker", TTL: longTTL})
	info := value(sessions.Info(id, nil))(t)
	node := Must(client.Agent().NodeName())(t)
	Equal(t, "session", []any{info.ID, info.Name, info.Node, info.TTL, info.Behavior, info.LockDelay},
		[]any{id, "worker", node, longTTL, "release", 15 * time.Second})
	Equal(t, "renewed", value(sessions.Renew(id, nil))(t), info)
	Equal(t, "all sessions", value(sessions.List(nil))(t), []*api.SessionEntry{info})
	Equal(t, "sessions of the node", value(sessions.Node(node, nil))(t), []*api.SessionEntry{info})

	Must(sessions.Destroy(id, nil))(t)
	Equal(t, "destroyed", value(sessions.Info(id, nil))(t), nil)
	Equal(t, "renewed after its end", value(sessions.Renew(id, nil))(t), nil)
	hasStatus(t, ErrorOf(acquire(client, "lock", id)), 500, "invalid session")
	hasStatus(t, failure(sessions.Create(&api.SessionEntry{TTL: "1s"}, nil)), 500, "Invalid Session TTL")
}

func TestGoSessionEndReleasesOrDeletesKeys(t *testing.T) {
	client := startClient(t)
	first := createSession(t, client, api.SessionEntry{LockDelay: time.Minute})
	second := createSession(t, client, api.SessionEntry{Behavior: api.SessionBehaviorDelete})
	Equal(t, "free key", Must(acquire(client, "lock", first))(t), true)
	Equal(t, "own key", Must(acquire(client, "lock", first))(t), true)
	Equal(t, "held key", Must(acquire(client, "lock", second))(t), false)
	Equal(t, "release by another session",
		value(client.KV().Release(&api.KVPair{Key: "lock", Session: second}, nil))(t), false)
	held := get(t, client, "lock")

	Must(client.Session().Destroy(first, nil))(t)
	released := get(t, client, "lock")
	Equal(t, "released key", []any{released.Session, string(released.Value), released.LockIndex},
		[]any{"", "held", uint64(1)})
	Equal(t, "the index rose", released.ModifyIndex > held.ModifyIndex, true)
	Equal(t, "key in its lock delay", Must(acquire(client, "lock", second))(t), false)

	Equal(t, "free key", Must(acquire(client, "ephemeral", second))(t), true)
	Must(client.Session().Destroy(second, nil))(t)
	Equal(t, "keys", keys(t, client, ""), "lock")
}

func TestGoCriticalCheckEndsSession(t *testing.T) {
	client := startClient(t)
	register(t, client, instance("web", "web-1", 80))
	session := createSession(t, client, api.SessionEntry{Checks: []string{"serfHealth", "service:web-1"}})
	Equal(t, "free key", Must(acquire(client, "lock", session))(t), true)
	setStatus(t, client, "web-1", api.HealthWarning)
	Equal(t, "holder after a warning", get(t, client, "lock").Session, session)
	setStatus(t, client, "web-1", api.HealthCritical)
	awaitHolder(t, client, "lock", "")
	Equal(t, "session", value(client.Session().Info(session, nil))(t), nil)
}

func TestGoSessionExpiresUnlessRenewed(t *testing.T) {
	SkipIfShort(t)
	client := startClient(t)
	renewed := createSession(t, client, api.SessionEntry{TTL: "10s"})
	go client.Session().RenewPeriodic("2s", renewed, nil, t.Context().Done())
	started := time.Now()
	Equal(t, "free key", Must(acquire(client, "renewed", renewed))(t), true)
	Equal(t, "free key", Must(acquire(client, "abandoned", createSession(t, client, api.SessionEntry{TTL: "11s"})))(t), true)
	awaitHolder(t, client, "abandoned", "")
	// A slow machine can only make this longer.
	Equal(t, "the session lasted for its TTL", time.Since(started) >= 11*time.Second, true)
	Equal(t, "holder", get(t, client, "renewed").Session, renewed)
}

func TestGoLock(t *testing.T) {
	client := startClient(t)
	newLock := func(tryOnce bool) *api.Lock {
		return Must(client.LockOpts(&api.LockOptions{
			Key: "leader", SessionTTL: longTTL, LockDelay: noLockDelay,
			LockTryOnce: tryOnce, LockWaitTime: 200 * time.Millisecond,
		}))(t)
	}
	first, second := newLock(false), newLock(false)
	Must(first.Lock(nil))(t)
	Equal(t, "attempt on a held lock", Must(newLock(true).Lock(nil))(t), nil)
	IsError(t, second.Destroy(), api.ErrLockInUse)

	acquired := inBackground(func() (<-chan struct{}, error) { return second.Lock(nil) })
	Check(t, first.Unlock())
	lost := acquired(t)
	pair := get(t, client, "leader")
	Equal(t, "lock index", pair.LockIndex, 2)

	Must(client.Session().Destroy(pair.Session, nil))(t)
	awaitClose(t, lost)
	Check(t, first.Destroy())
	Equal(t, "keys", keys(t, client, ""), "")
}

func TestGoSemaphore(t *testing.T) {
	client := startClient(t)
	newSemaphore := func(limit int, tryOnce bool) *api.Semaphore {
		return Must(client.SemaphoreOpts(&api.SemaphoreOptions{
			Prefix: "pool", Limit: limit, SessionTTL: longTTL,
			SemaphoreTryOnce: tryOnce, SemaphoreWaitTime: 200 * time.Millisecond,
		}))(t)
	}
	first, second := newSemaphore(2, false), newSemaphore(2, false)
	lost := Must(first.Acquire(nil))(t)
	firstSession := value(client.Session().List(nil))(t)[0].ID
	Must(second.Acquire(nil))(t)
	Equal(t, "attempt on a full semaphore", Must(newSemaphore(2, true).Acquire(nil))(t), nil)
	Contains(t, fmt.Sprint(ErrorOf(newSemaphore(3, false).Acquire(nil))), "limit conflict")

	acquired := inBackground(func() (<-chan struct{}, error) { return newSemaphore(2, false).Acquire(nil) })
	Check(t, second.Release())
	acquired(t)

	acquired = inBackground(func() (<-chan struct{}, error) { return newSemaphore(2, false).Acquire(nil) })
	Must(client.Session().Destroy(firstSession, nil))(t)
	awaitClose(t, lost)
	acquired(t)
}
