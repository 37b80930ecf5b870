// Command bench runs one workload of benchmark.py, and prints its result as a JSON object.
package main

import (
	"encoding/binary"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"log"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"
	"golang.org/x/sys/unix"
)

const (
	// A publisher stays at most `window` batches ahead of each subscriber, so that no server has to drop a message.
	batch  = 1024
	window = 32

	subscriptionsPerConnection = 1000
	warmUp                     = 300 * time.Millisecond
	timeout                    = 30 * time.Second
)

var (
	publisherURL  = flag.String("publisher", "", "the server of the publisher")
	subscriberURL = flag.String("subscriber", "", "the server of the subscribers")
	servers       = flag.String("servers", "", "the process IDs of all servers, separated by commas")
	size          = flag.Int("bytes", 128, "the size of a payload, at least 8")
	seconds       = flag.Float64("seconds", 1.5, "the duration of a measurement")
	subscribers   = flag.Int("subscribers", 1, "the subscribers, each with its own connection")
	subjects      = flag.Uint64("subjects", 1, "the number of subjects that the publisher uses in turn")
	subscriptions = flag.Int("subscriptions", 0, "the subscriptions to hold")

	// prefix is the first token of this run's subjects. The interest of an earlier run cannot match them.
	prefix = "run" + strconv.Itoa(os.Getpid())
)

type result map[string]float64

func check(err error) {
	if err != nil {
		log.Panic(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

// connect returns a connection whose failure ends the program.
func connect(url string) *nats.Conn {
	onError := nats.ErrorHandler(func(_ *nats.Conn, _ *nats.Subscription, err error) { log.Panic(err) })
	onDisconnect := nats.DisconnectErrHandler(func(_ *nats.Conn, err error) { check(err) })
	return must(nats.Connect(url, nats.NoReconnect(), nats.Timeout(timeout), onError, onDisconnect))
}

// awaitInterest returns when the publisher's server knows the subscriptions that the subscriber has made.
func awaitInterest(publisher, subscriber *nats.Conn) {
	probe := nats.NewInbox()
	must(subscriber.Subscribe(probe, func(request *nats.Msg) { check(request.Respond(nil)) }))
	for deadline := time.Now().Add(timeout); time.Now().Before(deadline); time.Sleep(5 * time.Millisecond) {
		_, err := publisher.Request(probe, nil, time.Second)
		if !errors.Is(err, nats.ErrNoResponders) && !errors.Is(err, nats.ErrTimeout) {
			check(err)
			return
		}
	}
	log.Panic("the publisher's server did not learn of a subscription")
}

// serverCPU returns the CPU time of all servers, in user and kernel mode.
func serverCPU() (total time.Duration) {
	for process := range strings.SplitSeq(*servers, ",") {
		// The clock that clock_getcpuclockid(3) returns on Linux.
		clock := ^int32(must(strconv.Atoi(process)))<<3 | 2
		var used unix.Timespec
		check(unix.ClockGettime(clock, &used))
		total += time.Duration(used.Nano())
	}
	return total
}

// measure returns the rate and the cost of the operations that `completed` counts while `wait` runs.
func measure(completed *atomic.Uint64, wait func()) result {
	before := completed.Load()
	cpuBefore := serverCPU()
	started := time.Now()
	wait()
	operations := float64(completed.Load() - before)
	if operations == 0 {
		log.Panic("no operation has completed")
	}
	return result{
		"per_second": operations / time.Since(started).Seconds(),
		"cpu_ns":     float64(serverCPU()-cpuBefore) / operations,
	}
}

func duration() time.Duration { return time.Duration(*seconds * float64(time.Second)) }

// awaitEndOfInput tells benchmark.py that the workload runs, and waits until that closes standard input.
func awaitEndOfInput() {
	fmt.Println("ready")
	must(io.Copy(io.Discard, os.Stdin))
}

// publish counts the messages that all subscribers receive. A lost or reordered message ends the program.
func publish() result {
	publisher := connect(*publisherURL)
	var backlogs []chan struct{}
	for range *subscribers {
		backlog := make(chan struct{}, window)
		backlogs = append(backlogs, backlog)
		var expected uint64
		subscriber := connect(*subscriberURL)
		must(subscriber.Subscribe("load."+prefix+".*", func(message *nats.Msg) {
			if number := binary.BigEndian.Uint64(message.Data); number != expected {
				log.Panicf("received message %d instead of %d", number, expected)
			}
			if expected++; expected%batch == 0 {
				<-backlog
			}
		}))
		awaitInterest(publisher, subscriber)
	}
	var published atomic.Uint64
	go func() {
		payload := make([]byte, *size)
		subject := "load." + prefix + ".0"
		for number := uint64(0); ; number++ {
			if number%batch == 0 {
				for _, backlog := range backlogs {
					backlog <- struct{}{}
				}
				published.Store(number)
			}
			if *subjects > 1 {
				subject = "load." + prefix + "." + strconv.FormatUint(number%*subjects, 10)
			}
			binary.BigEndian.PutUint64(payload, number)
			check(publisher.Publish(subject, payload))
		}
	}()
	// After the warm-up, the window is full or the subscribers keep up, so both have the same rate.
	time.Sleep(warmUp)
	return measure(&published, func() { time.Sleep(duration()) })
}

// request returns the latencies of one request at a time.
func request() result {
	requester := connect(*publisherURL)
	responder := connect(*subscriberURL)
	must(responder.Subscribe(prefix, func(request *nats.Msg) { check(request.Respond(request.Data)) }))
	awaitInterest(requester, responder)
	payload := make([]byte, *size)
	var completed atomic.Uint64
	requestFor := func(duration time.Duration) (latencies []time.Duration) {
		for end := time.Now().Add(duration); time.Now().Before(end); completed.Add(1) {
			started := time.Now()
			must(requester.Request(prefix, payload, timeout))
			latencies = append(latencies, time.Since(started))
		}
		return latencies
	}
	requestFor(warmUp)
	var latencies []time.Duration
	measured := measure(&completed, func() { latencies = requestFor(duration()) })
	slices.Sort(latencies)
	measured["median_us"] = latencies[len(latencies)/2].Seconds() * 1e6
	measured["p99_us"] = latencies[len(latencies)*99/100].Seconds() * 1e6
	return measured
}

// hold keeps literal and wildcard subscriptions that lie beside the subjects of `publish`, but match none of them.
func hold() result {
	patterns := []string{"load.idle%d.state", "load.idle%d.*", "load.*.idle%d", "idle%d.>", "*.idle%d.>"}
	unexpected := make(chan *nats.Msg, 1)
	var connections []*nats.Conn
	var held []*nats.Subscription
	for number := range *subscriptions {
		if number%subscriptionsPerConnection == 0 {
			connections = append(connections, connect(*subscriberURL))
		}
		pattern := fmt.Sprintf(patterns[number%len(patterns)], number)
		held = append(held, must(connections[len(connections)-1].ChanSubscribe(pattern, unexpected)))
	}
	flush := func() {
		for _, connection := range connections {
			check(connection.FlushTimeout(timeout))
		}
	}
	flush()
	awaitEndOfInput()
	// A server would remove the subscriptions of a closed connection during the next measurement.
	for _, subscription := range held {
		check(subscription.Unsubscribe())
	}
	flush()
	return result{}
}

// flood publishes without flow control, and counts the messages that arrive. A server may drop the others.
func flood() result {
	var delivered atomic.Uint64
	ignoreErrors := nats.ErrorHandler(func(*nats.Conn, *nats.Subscription, error) {})
	subscriber := must(nats.Connect(*subscriberURL, nats.IgnoreDiscoveredServers(), nats.ReconnectWait(0), ignoreErrors))
	must(subscriber.Subscribe(prefix, func(*nats.Msg) { delivered.Add(1) }))
	publisher := connect(*publisherURL)
	awaitInterest(publisher, subscriber)
	go func() {
		payload := make([]byte, *size)
		for {
			check(publisher.Publish(prefix, payload))
		}
	}()
	return measure(&delivered, awaitEndOfInput)
}

func main() {
	flag.Parse()
	workloads := map[string]func() result{"publish": publish, "request": request, "hold": hold, "flood": flood}
	workload, ok := workloads[flag.Arg(0)]
	if !ok {
		log.Fatalf("unknown workload %q", flag.Arg(0))
	}
	check(json.NewEncoder(os.Stdout).Encode(workload()))
}
