// Command franz produces 1,000 records with franz-go, consumes them in a group, and commits.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"strings"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl/scram"
)

const records = 1000

func main() {
	client, err := kgo.NewClient(login(), kgo.SeedBrokers(strings.Split(os.Args[1], ",")...),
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

// login returns the SCRAM settings from the environment, if it has any.
func login() kgo.Opt {
	auth := scram.Auth{User: os.Getenv("SCRAM_USER"), Pass: os.Getenv("SCRAM_PASSWORD")}
	switch os.Getenv("SCRAM_MECHANISM") {
	case "SCRAM-SHA-256":
		return kgo.SASL(auth.AsSha256Mechanism())
	case "SCRAM-SHA-512":
		return kgo.SASL(auth.AsSha512Mechanism())
	}
	return kgo.SASL()
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
