package main

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"sync"
	"time"

	"quartet/etcdclients/harness"
	"quartet/testkit"
)

const (
	// writeInterval is the time between the starts of two writes, and so the resolution of the result.
	writeInterval = 20 * time.Millisecond
	// reconnectTime covers gRPC's backoff, after which kube-apiserver uses a restarted member again.
	reconnectTime = 2 * time.Second
)

var failoverTarget = &target{
	text: "under 500 ms", isAbsolute: true, isMet: func(quartet, _ float64) bool { return quartet < 500 },
}

func measureFailover(cluster *harness.Cluster, directory string, record recorder) error {
	server, err := harness.StartAPIServer(directory, cluster.Endpoints())
	if err != nil {
		return err
	}
	defer server.Kill()
	var outages []float64
	for kill := range *kills {
		time.Sleep(reconnectTime)
		if err := awaitWrite(server, fmt.Sprintf("before-%d", kill)); err != nil {
			return err
		}
		leader, err := cluster.Leader()
		if err != nil {
			return err
		}
		start := time.Now()
		leader.Process().Kill()
		if err := awaitWrite(server, fmt.Sprintf("after-%d", kill)); err != nil {
			return err
		}
		outages = append(outages, milliseconds(time.Since(start)))
		if err := leader.Start(); err != nil {
			return err
		}
		if err := cluster.AwaitHealthy(); err != nil {
			return err
		}
	}
	const title = "Leader killed"
	record(metric{title, "until kube-apiserver's next write", "%.0f ms", failoverTarget}, median(outages))
	record(metric{title, "slowest kill of a run", "%.0f ms", nil}, slices.Max(outages))
	return nil
}

// awaitWrite starts writes at a fixed interval until one succeeds. A single sequential writer would
// measure the timeout of a request that was forwarded to the dead leader.
func awaitWrite(server *harness.APIServer, prefix string) error {
	succeeded := errors.New("a write succeeded")
	limited, stop := context.WithTimeout(context.Background(), testkit.Timeout)
	defer stop()
	ctx, cancel := context.WithCancelCause(limited)
	defer cancel(nil)
	ticker := time.NewTicker(writeInterval)
	defer ticker.Stop()
	var writes sync.WaitGroup
	for attempt := 0; ctx.Err() == nil; attempt++ {
		writes.Go(func() {
			object := harness.Named(fmt.Sprintf("%s-%d", prefix, attempt))
			if _, err := server.Do(ctx, http.MethodPost, harness.ConfigMaps, object); err == nil {
				cancel(succeeded)
			}
		})
		select {
		case <-ticker.C:
		case <-ctx.Done():
		}
	}
	writes.Wait()
	if context.Cause(ctx) != succeeded {
		return fmt.Errorf("no write succeeded within %v\n%s", testkit.Timeout, server.LogTail())
	}
	return nil
}
