// Command member consumes in a group with franz-go. group_member.py describes its arguments and its output.
package main

import (
	"context"
	"fmt"
	"io"
	"log"
	"os"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl/plain"
)

func main() {
	name, servers, token, group, topic, protocol := os.Args[1], os.Args[2], os.Args[3], os.Args[4], os.Args[5], os.Args[6]
	report := func(event string) func(context.Context, *kgo.Client, map[string][]int32) {
		return func(ctx context.Context, client *kgo.Client, topics map[string][]int32) {
			if event == "revoked" {
				if err := client.CommitMarkedOffsets(ctx); err != nil {
					log.Print(err)
				}
			}
			for topic, partitions := range topics {
				for _, partition := range partitions {
					fmt.Printf("%s %s %s:%d\n", name, event, topic, partition)
				}
			}
		}
	}
	options := []kgo.Opt{
		kgo.SeedBrokers(strings.Split(servers, ",")...),
		kgo.SASL(plain.Auth{User: "token", Pass: token}.AsMechanism()),
		kgo.RequestTimeoutOverhead(5 * time.Second),
		kgo.HeartbeatInterval(500 * time.Millisecond),
		kgo.ConsumerGroup(group),
		kgo.ConsumeTopics(topic),
		kgo.AutoCommitMarks(),
		kgo.AutoCommitInterval(200 * time.Millisecond),
		kgo.BlockRebalanceOnPoll(),
		kgo.OnPartitionsAssigned(report("assigned")),
		kgo.OnPartitionsRevoked(report("revoked")),
		kgo.OnPartitionsLost(report("lost")),
	}
	if strings.HasPrefix(topic, "^") {
		options = append(options, kgo.ConsumeRegex())
	}
	if protocol == "consumer" {
		options = append(options, kgo.ServerSideBalancer())
	}
	client, err := kgo.NewClient(options...)
	if err != nil {
		log.Fatal(err)
	}
	defer client.CloseAllowingRebalance()

	ctx, stop := context.WithCancel(context.Background())
	go func() {
		io.Copy(io.Discard, os.Stdin)
		stop()
	}()
	for ctx.Err() == nil {
		fetches := client.PollFetches(ctx)
		if err := fetches.Err(); err != nil && ctx.Err() == nil {
			log.Print(err)
		}
		fetches.EachRecord(func(record *kgo.Record) {
			fmt.Printf("%s record %s\n", name, record.Value)
			client.MarkCommitRecords(record)
		})
		client.AllowRebalance()
	}
}
