package main

import (
	"cmp"
	"context"
	"crypto/rand"
	"fmt"
	"slices"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"quartet/etcdclients/harness"
	"quartet/testkit"
)

const (
	throughputKeys       = 10_240
	throughputValueBytes = 256
)

var (
	rateTarget    = &target{text: "at least 2.5", isMet: func(quartet, etcd float64) bool { return quartet >= 2.5*etcd }}
	latencyTarget = &target{text: "at most 0.5", isMet: func(quartet, etcd float64) bool { return quartet <= etcd/2 }}
)

// keySpace holds the keys of the throughput workloads. Each key belongs to one client at a time.
type keySpace struct {
	keys []string
	// revisions holds the modification revision of each key.
	revisions []int64
	value     string
}

// An operation sends one request for the key at an index, and checks the response.
type operation func(ctx context.Context, kv clientv3.KV, index int) error

func (s *keySpace) put(ctx context.Context, kv clientv3.KV, index int) error {
	response, err := kv.Put(ctx, s.keys[index], s.value)
	if err == nil {
		s.revisions[index] = response.Header.Revision
	}
	return err
}

// compareAndPut sends the transaction with which kube-apiserver updates an object.
func (s *keySpace) compareAndPut(ctx context.Context, kv clientv3.KV, index int) error {
	key := s.keys[index]
	response, err := kv.Txn(ctx).If(clientv3.Compare(clientv3.ModRevision(key), "=", s.revisions[index])).
		Then(clientv3.OpPut(key, s.value)).Else(clientv3.OpGet(key)).Commit()
	if err != nil {
		return err
	}
	if !response.Succeeded {
		return fmt.Errorf("%s is not at revision %d", key, s.revisions[index])
	}
	s.revisions[index] = response.Header.Revision
	return nil
}

func (s *keySpace) get(ctx context.Context, kv clientv3.KV, index int) error {
	response, err := kv.Get(ctx, s.keys[index])
	if err == nil && (len(response.Kvs) != 1 || response.Kvs[0].ModRevision != s.revisions[index]) {
		return fmt.Errorf("%s is not at revision %d", s.keys[index], s.revisions[index])
	}
	return err
}

// populate writes count keys with random values of the given size.
func populate(kv clientv3.KV, prefix string, count, valueBytes int) (*keySpace, error) {
	space := &keySpace{value: randomValue(valueBytes)}
	for len(space.keys) < count {
		var puts []clientv3.Op
		for range min(100, count-len(space.keys)) {
			key := fmt.Sprintf("%s%08d", prefix, len(space.keys))
			space.keys, puts = append(space.keys, key), append(puts, clientv3.OpPut(key, randomValue(valueBytes)))
		}
		ctx, cancel := context.WithTimeout(context.Background(), testkit.Timeout)
		response, err := kv.Txn(ctx).Then(puts...).Commit()
		cancel()
		if err != nil {
			return nil, fmt.Errorf("cannot write the keys: %w", err)
		}
		space.revisions = append(space.revisions, slices.Repeat([]int64{response.Header.Revision}, len(puts))...)
	}
	return space, nil
}

func randomValue(size int) string {
	value := make([]byte, size)
	rand.Read(value)
	return string(value)
}

func measureThroughput(cluster *harness.Cluster, _ string, record recorder) error {
	endpoints := cluster.Endpoints()
	if *leaderOnly {
		leader, err := cluster.Leader()
		if err != nil {
			return err
		}
		endpoints = []string{leader.ClientURL}
	}
	var pool []clientv3.KV
	for range *connections {
		client, err := harness.Connect(clientv3.Config{Endpoints: endpoints})
		if err != nil {
			return err
		}
		defer client.Close()
		pool = append(pool, client)
	}
	space, err := populate(pool[0], "/bench/", throughputKeys, throughputValueBytes)
	if err != nil {
		return err
	}
	for _, workload := range []struct {
		name, title string
		send        operation
	}{
		{"put", "Puts", space.put},
		{"txn", "Compare-and-put", space.compareAndPut},
		{"get", "Linearizable gets", space.get},
	} {
		if !isSelected(workload.name) {
			continue
		}
		for _, clients := range []int{64, 256} {
			load := load{fmt.Sprintf("%s, %d clients", workload.title, clients), pool, clients, workload.send}
			if err := load.measure(cluster, record); err != nil {
				return fmt.Errorf("%s: %w", load.title, err)
			}
		}
	}
	return nil
}

// load is a closed loop: each client sends its next request when it has the previous response.
type load struct {
	title   string
	pool    []clientv3.KV
	clients int
	send    operation
}

func (l load) measure(cluster *harness.Cluster, record recorder) error {
	if _, err := l.run(*duration / 4); err != nil {
		return err
	}
	before, err := readCPUUsage(cluster)
	if err != nil {
		return err
	}
	start := time.Now()
	latencies, err := l.run(*duration)
	if err != nil {
		return err
	}
	elapsed := time.Since(start)
	after, err := readCPUUsage(cluster)
	if err != nil {
		return err
	}
	slices.Sort(latencies)
	count := float64(len(latencies))
	record(metric{l.title, "rate", "%.0f/s", rateTarget}, count/elapsed.Seconds())
	record(metric{l.title, "p99", "%.1f ms", latencyTarget}, milliseconds(latencies[len(latencies)*99/100]))
	record(metric{l.title, "server CPU per operation", "%.1f µs", nil},
		float64((after.servers-before.servers).Microseconds())/count)
	record(metric{l.title, "load generator CPU per operation", "%.1f µs", nil},
		float64((after.generator-before.generator).Microseconds())/count)
	return nil
}

// run returns the latency of every request. Any failed request fails the run.
func (l load) run(length time.Duration) ([]time.Duration, error) {
	latencies, failures := make([][]time.Duration, l.clients), make([]error, l.clients)
	end := time.Now().Add(length)
	var group sync.WaitGroup
	for client := range l.clients {
		group.Go(func() {
			ctx, cancel := context.WithTimeout(context.Background(), length+testkit.Timeout)
			defer cancel()
			kv, own := l.pool[client%len(l.pool)], make([]time.Duration, 0, 4096)
			// The number of clients divides the number of keys, so no two clients share a key.
			for index, start := client, time.Now(); len(own) == 0 || start.Before(end); index += l.clients {
				if failures[client] = l.send(ctx, kv, index%throughputKeys); failures[client] != nil {
					return
				}
				now := time.Now()
				own, start = append(own, now.Sub(start)), now
			}
			latencies[client] = own
		})
	}
	group.Wait()
	return slices.Concat(latencies...), cmp.Or(failures...)
}
