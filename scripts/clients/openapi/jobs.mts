// Does each service's main jobs with openapi-fetch and the types of openapi-typescript. Run by scripts/test-openapi.

import assert from "node:assert/strict";
import createClient from "openapi-fetch";
import type { paths as Broker } from "./broker.js";
import type { paths as Coordinator } from "./coordinator.js";
import type { paths as Gateway } from "./gateway.js";
import type { paths as Replica } from "./replica.js";

const headers = { authorization: `Bearer ${process.env.QUARTET_TOKEN}` };
const broker = createClient<Broker>({ baseUrl: process.env.BROKER_URL, headers });
const coordinator = createClient<Coordinator>({ baseUrl: process.env.COORDINATOR_URL, headers });
const gateway = createClient<Gateway>({ baseUrl: process.env.GATEWAY_URL, headers });
const replica = createClient<Replica>({ baseUrl: process.env.REPLICA_URL, headers });

/** Returns the body of a successful response. */
async function call<T>(request: Promise<{ data?: T; error?: unknown }>): Promise<NonNullable<T>> {
  const { data, error } = await request;
  assert.ok(data, JSON.stringify(error));
  return data;
}

/** Options that send bytes unchanged. openapi-typescript types them as a string, and the default serializer is JSON. */
const raw = (bytes: Buffer) => ({
  body: bytes.toString("latin1"),
  bodySerializer: () => bytes,
  headers: { "content-type": "application/octet-stream" },
});

const binary = Buffer.from([0xff, 0, 0x80]);
const document = { n: 1 };
const messages = [
  { options: raw(binary), field: "data_base64", expected: "/wCA" },
  { options: { body: document }, field: "data", expected: document },
] as const;
const wait = { wait_seconds: 20 };

{
  const params = { path: { queue: "ts" } };
  await call(broker.PUT("/v1/queues/{queue}", { params, body: {} }));
  for (const { options, field, expected } of messages) {
    await call(broker.POST("/v1/queues/{queue}/messages", { params, ...options }));
    const [message] = (await call(broker.POST("/v1/queues/{queue}/receive", { params, body: wait }))).messages;
    assert.deepEqual(message[field], expected);
    const body = { ack_ids: [message.ack_id] };
    assert.equal((await call(broker.POST("/v1/queues/{queue}/ack", { params, body }))).ok, 1);
  }
}

{
  const params = { path: { topic: "ts", name: "s" } };
  const subscription = "/v1/topics/{topic}/subscriptions/{name}";
  await call(broker.PUT("/v1/topics/{topic}", { params, body: { partitions: 1 } }));
  await call(broker.PUT(subscription, { params, body: {} }));
  for (const { options, field, expected } of messages) {
    await call(broker.POST("/v1/topics/{topic}/messages", { params, ...options }));
    const [message] = (await call(broker.POST(`${subscription}/pull`, { params, body: wait }))).messages;
    assert.deepEqual(message[field], expected);
    const body = { ack_ids: [message.ack_id] };
    assert.equal((await call(broker.POST(`${subscription}/ack`, { params, body }))).ok, 1);
  }
}

for (const [key, value] of [["ts/a b/bin", binary], ["ts/json", Buffer.from(JSON.stringify(document))]] as const) {
  const write = { params: { path: { key }, query: { ttl_seconds: 600 } }, ...raw(value) };
  const read = { params: { path: { key } }, parseAs: "arrayBuffer" } as const;
  await call(coordinator.PUT("/v1/kv/{key}", write));
  assert.deepEqual(Buffer.from(await call(coordinator.GET("/v1/kv/{key}", read))), value);
  await call(replica.PUT("/v1/kv/{key}", write));
  assert.deepEqual(Buffer.from(await call(replica.GET("/v1/kv/{key}", read))), value);
}

{
  const page = (cursor?: string | null) => ({ params: { query: { prefix: "ts/", limit: 1, cursor: cursor ?? undefined } } });
  const key = { params: { path: { key: "ts/json" } } };
  let { cursor } = await call(coordinator.GET("/v1/kv", page()));
  assert.equal((await call(coordinator.GET("/v1/kv", page(cursor)))).kvs[0].key, "ts/json");
  await call(coordinator.DELETE("/v1/kv/{key}", key));
  assert.equal((await coordinator.GET("/v1/kv/{key}", key)).error?.code, "key-not-found");
  ({ cursor } = await call(replica.GET("/v1/kv", page())));
  assert.equal((await call(replica.GET("/v1/kv", page(cursor)))).items[0].key, "ts/json");
  await call(replica.DELETE("/v1/kv/{key}", key));
  assert.equal((await replica.GET("/v1/kv/{key}", key)).error?.code, "key-not-found");
}

{
  const lease = (await call(coordinator.POST("/v1/leases", { body: { ttl_seconds: 600 } }))).id;
  const path = { id: lease, name: "ts-lock", service: "ts", instance: "1" };
  const params = { path };
  assert.equal((await call(coordinator.PUT("/v1/leases/{id}/keepalive", { params }))).ttl_seconds, 600);
  assert.ok((await call(coordinator.POST("/v1/locks/{name}", { params, body: { lease } }))).fencing_token > 0);
  await call(coordinator.DELETE("/v1/locks/{name}", { params: { path, query: { lease } } }));
  const instance = "/v1/services/{service}/{instance}";
  await call(coordinator.PUT(instance, { params, body: { address: "127.0.0.1", port: 9 } }));
  await call(coordinator.PUT(instance, { params, body: { ...(await call(coordinator.GET(instance, { params }))), port: 10 } }));
  assert.equal((await call(coordinator.GET("/v1/services/{service}", { params }))).instances[0].port, 10);
}

{
  const params = { path: { name: "ts" } };
  await call(gateway.PUT("/v1/routes/{name}", { params, body: { match: { path_prefix: "/ts" }, service: "broker" } }));
  assert.equal((await call(gateway.GET("/v1/routes/{name}", { params }))).service, "broker");
  await call(gateway.PUT("/v1/methods/{name}", { params, body: { service: "broker", path: "/v1/queues/{q}", http_method: "GET" } }));
  const reply = await call(gateway.POST("/v1/rpc", { body: { method: "ts", data: { q: "ts" } } }));
  assert.ok("data" in reply);
  assert.equal((reply.data as { name: string }).name, "ts");
}
