// Command client is the nats.go program of the suite. fixture.py describes its commands.
package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"os"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/nats-io/nats.go/micro"
)

const (
	timeout       = 2 * time.Minute
	retryInterval = 50 * time.Millisecond
	requests      = 100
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

func expect[T comparable](what string, actual, expected T) {
	if actual != expected {
		log.Panicf("%s is %v instead of %v", what, actual, expected)
	}
}

func expectError(what string, err, expected error) {
	if !errors.Is(err, expected) {
		log.Panicf("%s returned %v instead of %v", what, err, expected)
	}
}

func connect(url string, options ...nats.Option) *nats.Conn {
	defaults := []nats.Option{nats.Timeout(timeout), nats.MaxReconnects(-1), nats.ReconnectWait(retryInterval)}
	return must(nats.Connect(url, append(defaults, options...)...))
}

// awaitInterest returns when the publisher's server knows the subscriptions that the subscriber has made.
func awaitInterest(publisher, subscriber *nats.Conn) {
	probe := fmt.Sprint("probe.", time.Now().UnixNano())
	must(subscriber.Subscribe(probe, func(request *nats.Msg) { check(request.Respond(nil)) }))
	for {
		if _, err := publisher.Request(probe, nil, time.Second); err == nil {
			return
		}
		time.Sleep(retryInterval)
	}
}

func headersAndWildcards(publisher, subscriber *nats.Conn) {
	subscription := must(subscriber.SubscribeSync("orders.*.>"))
	check(subscription.AutoUnsubscribe(1))
	awaitInterest(publisher, subscriber)
	check(publisher.Publish("orders.eu", []byte("too short")))
	headers := nats.Header{"Tag": {"a", "b"}, "lower-case": {"kept"}}
	check(publisher.PublishMsg(&nats.Msg{Subject: "orders.eu.created.7", Header: headers, Data: []byte("7")}))
	message := must(subscription.NextMsg(timeout))
	expect("the subject", message.Subject, "orders.eu.created.7")
	expect("the header block", fmt.Sprint(message.Header), fmt.Sprint(headers))
	expect("the validity of the finished subscription", subscription.IsValid(), false)
}

func addService(connection *nats.Conn) micro.Service {
	service := must(micro.AddService(connection, micro.Config{Name: "text", Version: "1.0.0"}))
	check(service.AddGroup("text").AddEndpoint("upper", micro.HandlerFunc(func(request micro.Request) {
		if len(request.Data()) == 0 {
			check(request.Error("400", "the text is empty", nil))
			return
		}
		check(request.Respond(bytes.ToUpper(request.Data())))
	})))
	return service
}

// services runs an instance on each of two servers, and calls, discovers and stops them.
func services(requester, first, second *nats.Conn) {
	instances := []micro.Service{addService(first), addService(second)}
	awaitInterest(requester, first)
	awaitInterest(requester, second)
	for range requests {
		expect("the reply", string(must(requester.Request("text.upper", []byte("abc"), timeout)).Data), "ABC")
	}
	failure := must(requester.Request("text.upper", nil, timeout))
	expect("the error code", failure.Header.Get(micro.ErrorCodeHeader), "400")

	for _, verb := range []micro.Verb{micro.PingVerb, micro.InfoVerb, micro.StatsVerb} {
		replies := must(requester.SubscribeSync(nats.NewInbox()))
		check(requester.PublishRequest(must(micro.ControlSubject(verb, "text", "")), replies.Subject, nil))
		responders := make(map[string]bool)
		for range instances {
			var identity micro.ServiceIdentity
			check(json.Unmarshal(must(replies.NextMsg(timeout)).Data, &identity))
			responders[identity.ID] = true
		}
		expect(fmt.Sprint("the number of responders to ", verb), len(responders), len(instances))
	}

	check(instances[0].Stop())
	awaitInterest(requester, first)
	expect("the last instance's reply", string(must(requester.Request("text.upper", []byte("x"), timeout)).Data), "X")
	check(instances[1].Stop())
	awaitInterest(requester, second)
	_, err := requester.Request("text.upper", nil, timeout)
	expectError("a request to a stopped service", err, nats.ErrNoResponders)
}

// drain relies on the rule that PONG follows the deliveries of the connection's earlier publishes.
func drain(url string) {
	closed := make(chan struct{})
	connection := connect(url, nats.ClosedHandler(func(*nats.Conn) { close(closed) }))
	var handled atomic.Int64
	must(connection.QueueSubscribe("jobs", "workers", func(*nats.Msg) { handled.Add(1) }))
	for range requests {
		check(connection.Publish("jobs", nil))
	}
	check(connection.Drain())
	<-closed
	expect("the number of drained jobs", handled.Load(), requests)
}

// jetStream expects the errors that follow from "no responders", instead of timeouts.
func jetStream(connection *nats.Conn) {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	streams := must(jetstream.New(connection))
	_, err := streams.AccountInfo(ctx)
	expectError("AccountInfo", err, jetstream.ErrJetStreamNotEnabled)
	_, err = streams.CreateStream(ctx, jetstream.StreamConfig{Name: "ORDERS"})
	expectError("CreateStream", err, nats.ErrNoResponders)
	_, err = streams.CreateConsumer(ctx, "ORDERS", jetstream.ConsumerConfig{Name: "billing", FilterSubject: "orders.>"})
	expectError("CreateConsumer", err, nats.ErrNoResponders)
	_, err = streams.KeyValue(ctx, "settings")
	expectError("KeyValue", err, nats.ErrNoResponders)
	_, err = streams.Publish(ctx, "unstored", nil)
	expectError("Publish", err, jetstream.ErrNoStreamResponse)
}

func basics(publisherURL, subscriberURL string) {
	publisher := connect(publisherURL)
	subscriber := connect(subscriberURL)
	headersAndWildcards(publisher, subscriber)
	services(publisher, connect(publisherURL), subscriber)
	drain(subscriberURL)
	jetStream(publisher)
	fmt.Println("done")
}

func rounds(publisherURL, subscriberURL, subject string, size int) {
	received, inOrder := 0, 0
	must(connect(subscriberURL).Subscribe(subject, func(message *nats.Msg) {
		if message.Reply != "" {
			// The publisher notices a lost reply.
			_ = message.Respond(fmt.Append(nil, received, inOrder))
			received, inOrder = 0, 0
			return
		}
		if string(message.Data) == strconv.Itoa(received) {
			inOrder++
		}
		received++
	}))
	publisher := connect(publisherURL)
	roundTimeout := 5*time.Second + time.Duration(size)*time.Millisecond
	round := func() string {
		if _, err := publisher.Request(subject, nil, roundTimeout); err != nil {
			return "failed"
		}
		for number := range size {
			if publisher.Publish(subject, []byte(strconv.Itoa(number))) != nil {
				return "failed"
			}
		}
		reply, err := publisher.Request(subject, nil, roundTimeout)
		if err != nil {
			return "failed"
		}
		if string(reply.Data) != fmt.Sprint(size, size) {
			return "wrong"
		}
		return "round"
	}
	for {
		fmt.Println(round())
		time.Sleep(retryInterval)
	}
}

func main() {
	switch os.Args[1] {
	case "basics":
		basics(os.Args[2], os.Args[3])
	case "rounds":
		rounds(os.Args[2], os.Args[3], os.Args[4], must(strconv.Atoi(os.Args[5])))
	default:
		log.Fatalf("unknown command %q", os.Args[1])
	}
}
