// The broker does not support the suite's subscriptions (`subscriptions: true`).
import { runConformanceTests } from "@durable-streams/server-conformance-tests"

runConformanceTests({ baseUrl: process.env.STREAMS_URL, longPollTimeoutMs: 4000 })
