// Does each service's main jobs with clients from oapi-codegen. Run by scripts/test-openapi.
package main

import (
	"context"
	"fmt"
	"net/http"
	"os"
	"reflect"
	"strings"

	"jobs/broker"
	"jobs/coordinator"
	"jobs/gateway"
	"jobs/replica"
)

const octets, binary = "application/octet-stream", "\xff\x00\x80"

var (
	ctx      = context.Background()
	document = map[string]any{"n": 1.0}
	values   = map[string]string{"go/a b/bin": binary, "go/json": `{"n":1}`}
)

func authorize(_ context.Context, request *http.Request) error {
	request.Header.Set("Authorization", "Bearer "+os.Getenv("QUARTET_TOKEN"))
	return nil
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

// ok returns a successful response.
func ok[T interface{ StatusCode() int }](response T, err error) T {
	if must(response, err).StatusCode() >= 300 {
		panic(string(reflect.ValueOf(response).Elem().FieldByName("Body").Bytes()))
	}
	return response
}

func equal[T any](actual, expected T) {
	if !reflect.DeepEqual(actual, expected) {
		panic(fmt.Sprintf("got %#v, expected %#v", actual, expected))
	}
}

func messaging() {
	c := must(broker.NewClientWithResponses(os.Getenv("BROKER_URL"), broker.WithRequestEditorFn(authorize)))
	wait := broker.PullRequest{WaitSeconds: new(20.0)}
	ack := func(message broker.Delivery) broker.AckRequest {
		return broker.AckRequest{AckIds: []string{message.AckId}}
	}
	receive := func() broker.Delivery {
		message := ok(c.QueuesReceiveWithResponse(ctx, "go", nil, wait)).JSON200.Messages[0]
		equal(ok(c.QueuesAckJobsWithResponse(ctx, "go", nil, ack(message))).JSON200.Ok, 1)
		return message
	}
	ok(c.QueuesPutWithResponse(ctx, "go", nil, broker.QueueSpec{}))
	ok(c.QueuesSendWithBodyWithResponse(ctx, "go", nil, octets, strings.NewReader(binary)))
	equal(*receive().DataBase64, "/wCA")
	ok(c.QueuesSendWithResponse(ctx, "go", nil, document))
	equal[any](receive().Data, document)

	pull := func() broker.Delivery {
		message := ok(c.SubscriptionsPullWithResponse(ctx, "go", "s", nil, wait)).JSON200.Messages[0]
		equal(ok(c.SubscriptionsAckMessagesWithResponse(ctx, "go", "s", nil, ack(message))).JSON200.Ok, 1)
		return message
	}
	ok(c.TopicsPutWithResponse(ctx, "go", nil, broker.TopicSpec{Partitions: new(int32(1))}))
	ok(c.SubscriptionsPutWithResponse(ctx, "go", "s", nil, broker.SubscriptionSpec{}))
	ok(c.TopicsPublishWithBodyWithResponse(ctx, "go", nil, octets, strings.NewReader(binary)))
	equal(*pull().DataBase64, "/wCA")
	ok(c.TopicsPublishWithResponse(ctx, "go", nil, document))
	equal[any](pull().Data, document)
}

func coordination() {
	c := must(coordinator.NewClientWithResponses(os.Getenv("COORDINATOR_URL"), coordinator.WithRequestEditorFn(authorize)))
	for key, value := range values {
		ttl := &coordinator.KvWriteParams{TtlSeconds: new(int64(600))}
		ok(c.KvWriteWithBodyWithResponse(ctx, key, ttl, octets, strings.NewReader(value)))
		equal(string(ok(c.KvReadWithResponse(ctx, key, nil)).Body), value)
	}
	page := &coordinator.KvListParams{Prefix: new("go/"), Limit: new(int64(1))}
	page.Cursor = ok(c.KvListWithResponse(ctx, page)).JSON200.Cursor
	equal(must(ok(c.KvListWithResponse(ctx, page)).JSON200.Kvs[0].Key.AsText0()), "go/json")
	ok(c.KvRemoveWithResponse(ctx, "go/json", nil))
	equal(*must(c.KvReadWithResponse(ctx, "go/json", nil)).ApplicationproblemJSON404.Code, "key-not-found")

	lease := ok(c.LeasesGrantWithResponse(ctx, nil, coordinator.LeaseGrantRequest{TtlSeconds: 600})).JSON201.Id
	equal(ok(c.LeasesKeepAliveWithResponse(ctx, lease, nil)).JSON200.TtlSeconds, 600)
	equal(ok(c.LocksAcquireWithResponse(ctx, "go-lock", nil, coordinator.LockRequest{Lease: &lease})).JSON200.Lease, lease)
	ok(c.LocksReleaseWithResponse(ctx, "go-lock", &coordinator.LocksReleaseParams{Lease: lease}))
	ok(c.ServicesRegisterWithResponse(ctx, "go", "1", nil, coordinator.RegisterRequest{Address: "127.0.0.1", Port: 9}))
	equal(ok(c.ServicesShowWithResponse(ctx, "go", nil)).JSON200.Instances[0].Port, 9)
}

func replication() {
	c := must(replica.NewClientWithResponses(os.Getenv("REPLICA_URL"), replica.WithRequestEditorFn(authorize)))
	for key, value := range values {
		ok(c.KvPutWithBodyWithResponse(ctx, key, nil, octets, strings.NewReader(value)))
		equal(string(ok(c.KvGetWithResponse(ctx, key, nil)).Body), value)
	}
	page := &replica.KvListParams{Prefix: new("go/"), Limit: new(1)}
	page.Cursor = ok(c.KvListWithResponse(ctx, page)).JSON200.Cursor
	equal(ok(c.KvListWithResponse(ctx, page)).JSON200.Items[0].Key, "go/json")
	ok(c.KvDeleteWithResponse(ctx, "go/json", nil))
	equal(*must(c.KvGetWithResponse(ctx, "go/json", nil)).ApplicationproblemJSON404.Code, "key-not-found")
}

func routing() {
	c := must(gateway.NewClientWithResponses(os.Getenv("GATEWAY_URL"), gateway.WithRequestEditorFn(authorize)))
	route := gateway.RouteSpec{Match: gateway.RouteMatch{PathPrefix: new("/go")}, Service: new("broker")}
	ok(c.RoutesPutWithResponse(ctx, "go", nil, route))
	equal(*ok(c.RoutesGetOneWithResponse(ctx, "go")).JSON200.Service, "broker")
	ok(c.RpcPutWithResponse(ctx, "go", nil, gateway.MethodSpec{Service: "broker", Path: "/v1/queues/{q}", HttpMethod: new(gateway.GET)}))
	reply := ok(c.RpcCallWithResponse(ctx, nil, gateway.RpcRequest{Method: "go", Data: map[string]string{"q": "go"}}))
	equal(reply.JSON200.Data.(map[string]any)["name"], "go")
}

func main() {
	messaging()
	coordination()
	replication()
	routing()
}
