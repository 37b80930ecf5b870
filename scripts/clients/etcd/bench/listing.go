package main

import (
	"context"
	"fmt"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"quartet/etcdclients/harness"
	"quartet/testkit"
)

const (
	listPrefix     = "/registry/pods/default/"
	listValueBytes = 2048
	pageSize       = 500
	// settleTime lets snapshots and garbage collection finish after the keys are written.
	settleTime = 3 * time.Second
)

// The first pages have 10 times or more the remaining range of the last ones to count. The margin is for noise.
var flatTarget = &target{
	text: "Quartet at most 1.25", isAbsolute: true, isMet: func(quartet, _ float64) bool { return quartet <= 1.25 },
}

func measureListing(cluster *harness.Cluster, _ string, record recorder) error {
	client, err := harness.Connect(clientv3.Config{Endpoints: cluster.Endpoints()})
	if err != nil {
		return err
	}
	defer client.Close()
	space, err := populate(client, listPrefix, *listKeys, listValueBytes)
	if err != nil {
		return err
	}
	time.Sleep(settleTime)
	// A later write makes the listed revision a past one, as it is in a live cluster.
	ctx, cancel := context.WithTimeout(context.Background(), 3*testkit.Timeout)
	defer cancel()
	revision := space.revisions[len(space.revisions)-1]
	if _, err := client.Put(ctx, space.keys[0], space.value); err != nil {
		return err
	}
	// The first pass grows the HTTP/2 windows and the heaps, which would slow down only the first pages.
	if _, err := listPages(ctx, client, revision); err != nil {
		return err
	}
	start := time.Now()
	pages, err := listPages(ctx, client, revision)
	if err != nil {
		return err
	}
	title := fmt.Sprintf("List %d keys of 2 KiB", *listKeys)
	record(metric{title, "total time", "%.0f ms", belowEtcd}, milliseconds(time.Since(start)))
	tenth := max(1, len(pages)/10)
	first, last := median(pages[:tenth]), median(pages[len(pages)-tenth:])
	record(metric{title, "time per page, first 10% / last 10%", "%.2f", flatTarget}, first/last)
	record(metric{title, "time per page, first 10%", "%.1f ms", nil}, first)
	record(metric{title, "time per page, last 10%", "%.1f ms", nil}, last)
	return recordMemory(cluster, record)
}

// listPages reads all keys as kube-apiserver does, and returns the milliseconds per page.
func listPages(ctx context.Context, kv clientv3.KV, revision int64) ([]float64, error) {
	var pages []float64
	from, end := listPrefix, clientv3.GetPrefixRangeEnd(listPrefix)
	for remaining := *listKeys; remaining > 0; remaining -= pageSize {
		start := time.Now()
		page, err := kv.Get(ctx, from, clientv3.WithRange(end), clientv3.WithLimit(pageSize), clientv3.WithRev(revision))
		if err != nil {
			return nil, err
		}
		pages = append(pages, milliseconds(time.Since(start)))
		if page.Count != int64(remaining) || len(page.Kvs) != min(remaining, pageSize) {
			return nil, fmt.Errorf("page %d has %d keys and count %d, but %d keys remain",
				len(pages), len(page.Kvs), page.Count, remaining)
		}
		from = string(page.Kvs[len(page.Kvs)-1].Key) + "\x00"
	}
	return pages, nil
}

// recordMemory also reports anonymous memory, because etcd's resident set includes its mapped
// database file, which the kernel can evict.
func recordMemory(cluster *harness.Cluster, record recorder) error {
	title := fmt.Sprintf("Memory with %d keys", *listKeys)
	for _, measure := range []struct {
		field, name string
		target      *target
	}{
		{"VmRSS", "resident, largest member", belowEtcd},
		{"RssAnon", "anonymous, largest member", nil},
		{"VmHWM", "peak resident, largest member", nil},
	} {
		mib, err := largestMemory(cluster, measure.field)
		if err != nil {
			return err
		}
		record(metric{title, measure.name, "%.0f MiB", measure.target}, mib)
	}
	return nil
}
