// Uses a cluster through Sarama, once for each given value of Config.Version.
//
// go.mod has a current Sarama. fixed-versions.mod has the last one that does not negotiate versions: it sends those
// that Config.Version implies, and fails if the broker does not serve one of them.
//
//	sarama BOOTSTRAP VERSION...
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"strings"
	"time"

	"github.com/IBM/sarama"
)

const records = 20

func must[T any](value T, err error) T {
	check(err)
	return value
}

func check(err error) {
	if err != nil {
		log.Panic(err)
	}
}

// counter ends its session when it has consumed all records of the only partition.
type counter struct{ stop context.CancelFunc }

func (counter) Setup(sarama.ConsumerGroupSession) error   { return nil }
func (counter) Cleanup(sarama.ConsumerGroupSession) error { return nil }

func (c counter) ConsumeClaim(session sarama.ConsumerGroupSession, claim sarama.ConsumerGroupClaim) error {
	for message := range claim.Messages() {
		if string(message.Value) != fmt.Sprint(message.Offset) {
			log.Panicf("offset %d has %q", message.Offset, message.Value)
		}
		session.MarkMessage(message, "")
		if message.Offset == records-1 {
			session.Commit()
			c.stop()
		}
	}
	return nil
}

func produce(brokers []string, config *sarama.Config, topic string) {
	producer := must(sarama.NewSyncProducer(brokers, config))
	for number := range records {
		_, _, err := producer.SendMessage(&sarama.ProducerMessage{Topic: topic, Value: sarama.StringEncoder(fmt.Sprint(number))})
		check(err)
	}
	check(producer.Close())
}

func consume(brokers []string, config *sarama.Config, name string) {
	group := must(sarama.NewConsumerGroup(brokers, name, config))
	ctx, stop := context.WithTimeout(context.Background(), time.Minute)
	defer stop()
	for ctx.Err() == nil {
		check(group.Consume(ctx, []string{name}, counter{stop}))
	}
	check(group.Close())
}

// inspect makes the calls of kafka-exporter and of Terraform's provider.
func inspect(admin sarama.ClusterAdmin, name string) {
	if _, isListed := must(admin.ListTopics())[name]; !isListed {
		log.Panic("the topic is not listed")
	}
	if _, isListed := must(admin.ListConsumerGroups())[name]; !isListed {
		log.Panic("the group is not listed")
	}
	must(admin.DescribeConsumerGroups([]string{name}))
	if offset := must(admin.ListConsumerGroupOffsets(name, nil)).GetBlock(name, 0).Offset; offset != records {
		log.Panicf("the group has committed %d", offset)
	}
	_, controller, err := admin.DescribeCluster()
	check(err)
	must(admin.DescribeLogDirs([]int32{controller}))
}

func main() {
	brokers := strings.Split(os.Args[1], ",")
	for _, version := range os.Args[2:] {
		log.SetPrefix(version + ": ")
		config := sarama.NewConfig()
		config.Version = must(sarama.ParseKafkaVersion(version))
		config.Metadata.Retry.Max = 100
		config.Net.MaxOpenRequests = 1
		config.Producer.Compression = sarama.CompressionLZ4
		config.Producer.Idempotent = true
		config.Producer.RequiredAcks = sarama.WaitForAll
		config.Producer.Retry.Max = 100
		config.Producer.Return.Successes = true
		config.Consumer.Offsets.Initial = sarama.OffsetOldest

		name := fmt.Sprintf("sarama-%d-%s", os.Getpid(), version)
		admin := must(sarama.NewClusterAdmin(brokers, config))
		check(admin.CreateTopic(name, &sarama.TopicDetail{NumPartitions: 1, ReplicationFactor: 3}, false))
		produce(brokers, config, name)
		consume(brokers, config, name)
		inspect(admin, name)
		check(admin.DeleteTopic(name))
		check(admin.Close())
	}
}
