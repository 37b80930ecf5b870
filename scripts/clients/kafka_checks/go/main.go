// Command franz produces 1,000 records with franz-go, consumes them in a group, and commits.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"strings"

	"github.com/twmb/franz-go/pkg/kgo"
)

const records = 1000

func main() {
	client, err := kgo.NewClient(kgo.SeedBrokers(strings.Split(os.Args[1], ",")...),
		kgo.DefaultProduceTopic("numbers"), kgo.ConsumeTopics("numbers"), kgo.ConsumerGroup("franz"))
	check(err)
	defer client.Close()
	ctx := context.Background()
	var batch []*kgo.Record
	for number := range records {
		batch = append(batch, kgo.KeyStringRecord(fmt.Sprint(number), strings.Repeat("value", 20)))
	}
	check(client.ProduceSync(ctx, batch...).FirstErr())
	for keys := map[string]bool{}; len(keys) < records; {
		fetches := client.PollFetches(ctx)
		check(fetches.Err())
		fetches.EachRecord(func(record *kgo.Record) { keys[string(record.Key)] = true })
	}
	check(client.CommitUncommittedOffsets(ctx))
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
