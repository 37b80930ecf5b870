// Command bench runs one workload of benchmark.py on quorum queues, and prints its result as a number.
package main

import (
	"flag"
	"fmt"
	"log"
	"strconv"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
)

const (
	// window limits the unconfirmed messages of a pipelining publisher, and is the prefetch limit of its consumer.
	window = 1000
	// maxBacklog keeps a publisher from outrunning its consumer.
	maxBacklog   = 4 * window
	channels     = 64
	fillChannels = 8
	commitSize   = 10
	warmUp       = 500 * time.Millisecond
)

var (
	url      = flag.String("url", "", "the server")
	queue    = flag.String("queue", "", "the queue, or the prefix of the queues to fill")
	size     = flag.Int("bytes", 1024, "the size of a body")
	seconds  = flag.Float64("seconds", 2, "the duration of a measurement of a rate")
	ackEvery = flag.Int("ack-every", 1, "the deliveries that one ack of the pipelined workload covers")
	clients  = flag.Int("clients", 1, "the connections of the commits workload")
	leader   = flag.Int("leader", 0, "the process that the failover workload kills")
	queues   = flag.Int("queues", 0, "the queues to fill")
	messages = flag.Int("messages", 0, "the messages in each of those queues")
)

func check(err error) {
	if err != nil {
		log.Panic(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func connect() *amqp.Connection { return must(amqp.Dial(*url)) }

func confirmingChannel(connection *amqp.Connection) *amqp.Channel {
	channel := must(connection.Channel())
	check(channel.Confirm(false))
	return channel
}

func declare(channel *amqp.Channel, name string) {
	must(channel.QueueDeclare(name, true, false, false, false, amqp.Table{amqp.QueueTypeArg: amqp.QueueTypeQuorum}))
}

func consume(channel *amqp.Channel, prefetch int) <-chan amqp.Delivery {
	check(channel.Qos(prefetch, 0, false))
	return must(channel.Consume(*queue, "", false, false, false, false, nil))
}

func publish(channel *amqp.Channel, name string, body []byte) *amqp.DeferredConfirmation {
	message := amqp.Publishing{DeliveryMode: amqp.Persistent, Body: body}
	return must(channel.PublishWithDeferredConfirm("", name, false, false, message))
}

func requireAck(confirmation *amqp.DeferredConfirmation) {
	if !confirmation.Wait() {
		log.Panic("the server did not confirm a message")
	}
}

// rate returns the increase of the counter per second, after the warm-up.
func rate(counter *atomic.Int64) float64 {
	time.Sleep(warmUp)
	before := counter.Load()
	started := time.Now()
	time.Sleep(time.Duration(*seconds * float64(time.Second)))
	return float64(counter.Load()-before) / time.Since(started).Seconds()
}

// pipelined returns the deliveries per second of one publisher and one consumer, each with its own connection.
func pipelined() float64 {
	var delivered atomic.Int64
	backlog := make(chan struct{}, maxBacklog)
	unconfirmed := make(chan *amqp.DeferredConfirmation, window)
	deliveries := consume(must(connect().Channel()), window)
	publisher := confirmingChannel(connect())
	go func() {
		for delivery := range deliveries {
			<-backlog
			if delivered.Add(1)%int64(*ackEvery) == 0 {
				check(delivery.Ack(*ackEvery > 1))
			}
		}
		log.Panic("the server has ended the consumer")
	}()
	go func() {
		for confirmation := range unconfirmed {
			requireAck(confirmation)
		}
	}()
	go func() {
		body := make([]byte, *size)
		for {
			backlog <- struct{}{}
			unconfirmed <- publish(publisher, *queue, body)
		}
	}()
	return rate(&delivered)
}

// sequential returns the deliveries per second of channels that each publish, await the confirm, receive and ack.
func sequential() float64 {
	var delivered atomic.Int64
	start := make(chan struct{})
	connection := connect()
	body := make([]byte, *size)
	for range channels {
		channel := confirmingChannel(connection)
		deliveries := consume(channel, 1)
		go func() {
			<-start
			for {
				requireAck(publish(channel, *queue, body))
				check((<-deliveries).Ack(false))
				delivered.Add(1)
			}
		}()
	}
	close(start)
	return rate(&delivered)
}

// commits returns the commits per second of connections that each publish commitSize messages per transaction.
func commits() float64 {
	var committed atomic.Int64
	body := make([]byte, *size)
	for range *clients {
		channel := must(connect().Channel())
		check(channel.Tx())
		go func() {
			for {
				for range commitSize {
					publish(channel, *queue, body)
				}
				check(channel.TxCommit())
				committed.Add(1)
			}
		}()
	}
	perSecond := rate(&committed)
	awaitStored(committed.Load() * commitSize)
	return perSecond
}

// awaitStored fails unless the queue reports at least count messages. RabbitMQ's count can lag.
func awaitStored(count int64) {
	channel := must(connect().Channel())
	for range 100 {
		if int64(must(channel.QueueDeclarePassive(*queue, true, false, false, false, nil)).Messages) >= count {
			return
		}
		time.Sleep(50 * time.Millisecond)
	}
	log.Panic("the queue lacks committed messages")
}

// failover returns the milliseconds from the kill of the leader until a later message is confirmed and delivered.
func failover() float64 {
	if *leader <= 1 {
		log.Fatal("-leader must be the process ID of a server")
	}
	connection := connect()
	publisher := confirmingChannel(connection)
	deliveries := consume(must(connection.Channel()), window)
	roundTrip := func(body string) {
		for !publish(publisher, *queue, []byte(body)).Wait() {
			time.Sleep(time.Millisecond)
		}
		for {
			delivery := <-deliveries
			check(delivery.Ack(false))
			if string(delivery.Body) == body {
				return
			}
		}
	}
	for number := range 100 {
		roundTrip(strconv.Itoa(number))
	}
	started := time.Now()
	check(syscall.Kill(*leader, syscall.SIGKILL))
	roundTrip("after the kill")
	return float64(time.Since(started).Microseconds()) / 1000
}

// fill declares and fills the queues, and returns the number of confirmed messages.
func fill() float64 {
	var confirmed atomic.Int64
	var workers sync.WaitGroup
	body := make([]byte, *size)
	for worker := range fillChannels {
		workers.Go(func() {
			channel := confirmingChannel(connect())
			for number := worker; number < *queues; number += fillChannels {
				name := fmt.Sprintf("%s-%d", *queue, number)
				declare(channel, name)
				confirmations := make([]*amqp.DeferredConfirmation, *messages)
				for index := range confirmations {
					confirmations[index] = publish(channel, name, body)
				}
				for _, confirmation := range confirmations {
					requireAck(confirmation)
					confirmed.Add(1)
				}
			}
		})
	}
	workers.Wait()
	return float64(confirmed.Load())
}

func main() {
	flag.Parse()
	switch flag.Arg(0) {
	case "declare":
		declare(must(connect().Channel()), *queue)
	case "delete":
		must(must(connect().Channel()).QueueDelete(*queue, false, false, false))
	case "pipelined":
		fmt.Println(pipelined())
	case "sequential":
		fmt.Println(sequential())
	case "commits":
		fmt.Println(commits())
	case "failover":
		fmt.Println(failover())
	case "fill":
		fmt.Println(fill())
	default:
		log.Fatalf("unknown workload %q", flag.Arg(0))
	}
}
