package checks

import (
	"math"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/consul/api"

	. "quartet/testkit/expect"
)

func TestGoKeys(t *testing.T) {
	client := startClient(t)
	kv := client.KV()
	Equal(t, "absent key", value(kv.Get("app/a", nil))(t), nil)
	Must(kv.Put(&api.KVPair{Key: "app/a", Value: []byte{0, 255}, Flags: math.MaxUint64}, nil))(t)
	first := get(t, client, "app/a")
	Equal(t, "key", *first, api.KVPair{
		Key: "app/a", Value: []byte{0, 255}, Flags: math.MaxUint64,
		CreateIndex: first.ModifyIndex, ModifyIndex: first.ModifyIndex,
	})

	swap := func(index uint64) bool {
		return value(kv.CAS(&api.KVPair{Key: "app/a", Value: []byte("new"), ModifyIndex: index}, nil))(t)
	}
	Equal(t, "create an existing key", swap(0), false)
	Equal(t, "swap at the current index", swap(first.ModifyIndex), true)
	Equal(t, "swap at an old index", swap(first.ModifyIndex), false)
	second := get(t, client, "app/a")
	Equal(t, "flags and creation", []uint64{second.Flags, second.CreateIndex}, []uint64{0, first.CreateIndex})
	Equal(t, "delete at an old index", value(kv.DeleteCAS(first, nil))(t), false)
	Equal(t, "delete at the current index", value(kv.DeleteCAS(second, nil))(t), true)

	for _, key := range []string{"app/b", "app/dir/c", "app/dir/d", "apple"} {
		put(t, client, key, key)
	}
	Equal(t, "folder", value(kv.Keys("app/", "/", nil))(t), []string{"app/b", "app/dir/"})
	for _, options := range []*api.QueryOptions{nil, {AllowStale: true}, {RequireConsistent: true}} {
		pairs := value(kv.List("app/dir", options))(t)
		Equal(t, "values", sortedNames(pairs, func(p *api.KVPair) string { return string(p.Value) }), "app/dir/c app/dir/d")
	}
	Must(kv.DeleteTree("app/", nil))(t)
	Equal(t, "remaining keys", keys(t, client, ""), "apple")

	put(t, client, "large", strings.Repeat("x", 512<<10))
	hasStatus(t, ErrorOf(kv.Put(&api.KVPair{Key: "large", Value: make([]byte, 512<<10+1)}, nil)), 413)
	Equal(t, "size", len(get(t, client, "large").Value), 512<<10)
}

func TestGoBlockingQueries(t *testing.T) {
	client := startClient(t)
	kv := client.KV()
	put(t, client, "app/old", "1")
	put(t, client, "app/new", "1")
	_, listed, err := kv.List("app/", nil)
	Check(t, err)

	put(t, client, "unrelated", "1")
	const wait = 200 * time.Millisecond
	started := time.Now()
	_, unchanged, err := kv.List("app/", &api.QueryOptions{WaitIndex: listed.LastIndex, WaitTime: wait})
	Check(t, err)
	// A slow machine can only make this longer.
	Equal(t, "the query blocked", time.Since(started) >= wait, true)
	Equal(t, "index after an unrelated write", unchanged.LastIndex, listed.LastIndex)

	remaining := inBackground(func() ([]string, error) {
		return result(kv.Keys("app/", "", &api.QueryOptions{WaitIndex: listed.LastIndex}))
	})
	Must(kv.Delete("app/old", nil))(t)
	Equal(t, "keys after deleting the older one", remaining(t), []string{"app/new"})

	_, absent, err := kv.Get("later", nil)
	Check(t, err)
	created := inBackground(func() (*api.KVPair, error) {
		return result(kv.Get("later", &api.QueryOptions{WaitIndex: absent.LastIndex}))
	})
	put(t, client, "later", "here")
	Equal(t, "created key", created(t), get(t, client, "later"))
}

// transact runs the operations as one transaction.
func transact(client *api.Client, operations ...*api.KVTxnOp) (bool, *api.TxnResponse, error) {
	var wrapped api.TxnOps
	for _, operation := range operations {
		wrapped = append(wrapped, &api.TxnOp{KV: operation})
	}
	committed, response, _, err := client.Txn().Txn(wrapped, &api.QueryOptions{RequireConsistent: true})
	return committed, response, err
}

func TestGoTransactions(t *testing.T) {
	client := startClient(t)
	committed, response, err := transact(client,
		&api.KVTxnOp{Verb: api.KVCheckNotExists, Key: "a"},
		&api.KVTxnOp{Verb: api.KVSet, Key: "a", Value: []byte("1")},
		&api.KVTxnOp{Verb: api.KVSet, Key: "a", Value: []byte("2"), Flags: 7},
		&api.KVTxnOp{Verb: api.KVCAS, Key: "b", Value: []byte("3")},
		&api.KVTxnOp{Verb: api.KVGet, Key: "a"},
	)
	Check(t, err)
	Equal(t, "committed with results", []any{committed, len(response.Results)}, []any{true, 4})
	a := get(t, client, "a")
	Equal(t, "value", string(a.Value), "2")
	Equal(t, "read of the transaction's own write", response.Results[3].KV, a)
	Equal(t, "index of both keys", get(t, client, "b").ModifyIndex, a.ModifyIndex)

	committed, response, err = transact(client,
		&api.KVTxnOp{Verb: api.KVDeleteTree, Key: "b"},
		&api.KVTxnOp{Verb: api.KVCheckIndex, Key: "a", Index: a.ModifyIndex + 1},
	)
	Check(t, err)
	Equal(t, "committed with errors", []any{committed, len(response.Errors)}, []any{false, 1})
	Equal(t, "failed operation", response.Errors[0].OpIndex, 1)
	Equal(t, "keys after the rollback", keys(t, client, ""), "a b")

	session := createSession(t, client, api.SessionEntry{})
	Equal(t, "committed", value(transact(client,
		&api.KVTxnOp{Verb: api.KVLock, Key: "a", Session: session},
		&api.KVTxnOp{Verb: api.KVCheckSession, Key: "a", Session: session},
		&api.KVTxnOp{Verb: api.KVDeleteCAS, Key: "b", Index: a.ModifyIndex},
	))(t), true)
	Equal(t, "holder", get(t, client, "a").Session, session)
	Equal(t, "keys", keys(t, client, ""), "a")
}
