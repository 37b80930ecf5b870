// Command client uses amqp091-go with its default settings; see BasicsCheck and RoundChecks in fixture.py.
package main

import (
	"fmt"
	"log"
	"os"
	"reflect"
	"strconv"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
)

// The names of the client's boolean parameters.
const (
	durable, transient    = true, false
	autoDelete, keep      = true, false
	exclusive, shared     = true, false
	autoAck, manualAck    = true, false
	mandatory, optional   = true, false
	noLocal, immediate    = false, false
	noWait, internal      = false, false
	multiple, singleAck   = true, false
	directReplyTo         = "amq.rabbitmq.reply-to"
	nackRetryInterval     = 50 * time.Millisecond
	deliveryBufferEntries = 1 << 16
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

func equal(actual, expected any) {
	if !reflect.DeepEqual(actual, expected) {
		log.Panicf("got %#v, expected %#v", actual, expected)
	}
}

func checkTypedHeaders(channel *amqp.Channel) {
	check(channel.ExchangeDeclare("reports", "headers", durable, keep, internal, noWait, nil))
	queue := must(channel.QueueDeclare("", transient, autoDelete, exclusive, noWait, nil)).Name
	check(channel.QueueBind(queue, "", "reports", noWait, amqp.Table{"x-match": "all", "format": "pdf"}))
	headers := amqp.Table{
		"format": "pdf", "int8": int8(-1), "int16": int16(-2), "int32": int32(-3), "int64": int64(-4),
		"float32": float32(0.5), "float64": 0.25, "decimal": amqp.Decimal{Scale: 2, Value: 314},
		"time": time.Unix(1_700_000_000, 0), "bytes": []byte{0, 255}, "nil": nil,
		"table": amqp.Table{"list": []any{true, "text"}},
	}
	returns := channel.NotifyReturn(make(chan amqp.Return, 1))
	check(channel.Confirm(noWait))
	for _, table := range []amqp.Table{{"format": "zip"}, headers} {
		message := amqp.Publishing{Headers: table}
		equal(must(channel.PublishWithDeferredConfirm("reports", "", mandatory, immediate, message)).Wait(), true)
	}
	equal((<-returns).Headers["format"], "zip")
	delivery := <-must(channel.Consume(queue, "", manualAck, exclusive, noLocal, noWait, nil))
	equal(delivery.Headers, headers)
	equal(len(delivery.Body), 0)
	check(delivery.Ack(multiple))
}

func checkDirectReplyTo(client, server *amqp.Channel) {
	must(server.QueueDeclare("echo", durable, keep, shared, noWait, nil))
	requests := must(server.Consume("echo", "", autoAck, shared, noLocal, noWait, nil))
	replies := must(client.Consume(directReplyTo, "", autoAck, shared, noLocal, noWait, nil))
	for number := range 20 {
		id := strconv.Itoa(number)
		check(client.Publish("", "echo", optional, immediate, amqp.Publishing{ReplyTo: directReplyTo, CorrelationId: id}))
		request := <-requests
		reply := amqp.Publishing{CorrelationId: request.CorrelationId}
		check(server.Publish("", request.ReplyTo, optional, immediate, reply))
		equal((<-replies).CorrelationId, id)
	}
}

func checkLengthLimit(channel *amqp.Channel) {
	arguments := amqp.Table{amqp.QueueMaxLenArg: 2, amqp.QueueOverflowArg: amqp.QueueOverflowRejectPublish}
	must(channel.QueueDeclare("bounded", durable, keep, shared, noWait, arguments))
	check(channel.Confirm(noWait))
	for _, isStored := range []bool{true, true, false} {
		confirmation := must(channel.PublishWithDeferredConfirm("", "bounded", optional, immediate, amqp.Publishing{}))
		equal(confirmation.Wait(), isStored)
	}
	equal(must(channel.QueuePurge("bounded", noWait)), 2)
}

func basics(connection *amqp.Connection) {
	checkTypedHeaders(must(connection.Channel()))
	checkDirectReplyTo(must(connection.Channel()), must(connection.Channel()))
	checkLengthLimit(must(connection.Channel()))
	check(connection.Close())
	fmt.Println("done")
}

// publishAll returns when the server has confirmed every body.
func publishAll(channel *amqp.Channel, queue string, bodies map[string]bool) {
	pending := map[string]*amqp.DeferredConfirmation{}
	publish := func(body string) *amqp.DeferredConfirmation {
		message := amqp.Publishing{Body: []byte(body)}
		return must(channel.PublishWithDeferredConfirm("", queue, optional, immediate, message))
	}
	for body := range bodies {
		pending[body] = publish(body)
	}
	for body, confirmation := range pending {
		for !confirmation.Wait() {
			time.Sleep(nackRetryInterval)
			confirmation = publish(body)
		}
	}
}

func rounds(connection *amqp.Connection, queue string, size int) {
	deliveries := must(must(connection.Channel()).Consume(queue, "", manualAck, shared, noLocal, noWait, nil))
	received := make(chan string, deliveryBufferEntries)
	go func() {
		for delivery := range deliveries {
			received <- string(delivery.Body)
			check(delivery.Ack(singleAck))
		}
		log.Panic("the server has ended the consumer")
	}()
	publisher := must(connection.Channel())
	check(publisher.Confirm(noWait))
	for first := 0; ; first += size {
		missing := map[string]bool{}
		for index := range size {
			missing[strconv.Itoa(first+index)] = true
		}
		publishAll(publisher, queue, missing)
		for len(missing) > 0 {
			delete(missing, <-received)
		}
		fmt.Println("round")
	}
}

func main() {
	connection := must(amqp.Dial(os.Args[2]))
	if os.Args[1] == "basics" {
		basics(connection)
	} else {
		rounds(connection, os.Args[3], must(strconv.Atoi(os.Args[4])))
	}
}
