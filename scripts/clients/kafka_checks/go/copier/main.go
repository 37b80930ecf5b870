// Command copier does the work of copier.py with franz-go. Arguments: BOOTSTRAP TOKEN NAME.
package main

import (
	"context"
	"log"
	"os"
	"strings"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl/plain"
)

const recordsPerTransaction = 10

func main() {
	name := os.Args[3]
	session, err := kgo.NewGroupTransactSession(
		kgo.SeedBrokers(strings.Split(os.Args[1], ",")...),
		kgo.SASL(plain.Auth{User: "app", Pass: os.Args[2]}.AsMechanism()),
		kgo.TransactionalID(name),
		kgo.RecordPartitioner(kgo.ManualPartitioner()),
		kgo.ConsumerGroup(name),
		kgo.InstanceID(name),
		kgo.ConsumeTopics("app.input"),
		kgo.FetchIsolationLevel(kgo.ReadCommitted()),
	)
	check(err)
	ctx := context.Background()
	for {
		var copies []*kgo.Record
		for _, record := range session.PollRecords(ctx, recordsPerTransaction).Records() {
			for _, suffix := range []string{".a", ".b"} {
				copies = append(copies, &kgo.Record{Topic: name + suffix, Partition: record.Partition, Value: record.Value})
			}
		}
		if len(copies) == 0 {
			continue
		}
		check(session.Begin())
		produceError := session.ProduceSync(ctx, copies...).FirstErr()
		// After an abort, the session rewinds to the committed offsets.
		_, err = session.End(ctx, kgo.TransactionEndTry(produceError == nil))
		check(err)
	}
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
