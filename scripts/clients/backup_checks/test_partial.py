"""Restores a topic, a queue and key prefixes into single nodes."""

import gzip
import json
import os
import shlex
from pathlib import Path
from typing import Any

from clients.backup_checks.cluster import Cluster
from clients.backup_checks.partial import PartialScenario
from qa import servers


class KeyTest(PartialScenario):
    def check_conflict_rules(self) -> None:
        for name in ("a", "b", "c"):
            self.cluster.insist("PUT", f"/v1/kv/app/{name}", name.encode())
        self.send("PUT", "/v1/kv/app/%FF%00", b"\xff\x00", {"content-type": "image/png"})
        self.cluster.insist("PUT", "/v1/kv/app/ttl?ttl_seconds=3600", b"t")
        self.cluster.insist("PUT", "/v1/kv/apple", b"old")
        archived = self.keys("app/")
        self.mark()
        self.cluster.insist("DELETE", "/v1/kv/app/?prefix=true")
        for key, value in [("app/a", b"a"), ("app/b", b"wrong"), ("app/z", b"later"), ("apple", b"new")]:
            self.cluster.insist("PUT", f"/v1/kv/{key}", value)
        damaged = self.keys("app/")

        report = self.restore_into("--prefix=app/", error="pass --if-exists")
        self.assertEqual(report["conflicting_keys"], ["app/b"])
        report = self.restore_into("--prefix=app/", "--if-exists=replace", "--delete-extra", "--dry-run")
        self.assert_counts(report, archived=5, restored=4, unchanged=1, conflicts=1, deleted=1)
        self.restore_into("--prefix=none/", "--delete-extra", error="the archive has no key")
        self.restore_into("--topic=app", error="use --prefix")
        self.restore_into("--prefix=app/", "--token=wrong", error="rejected --token")
        self.assertEqual(self.keys("app/"), damaged)

        self.assert_counts(self.restore_into("--prefix=app/", "--if-exists=skip"), restored=3, extra=1)
        self.assertEqual(self.keys("app/"), archived | damaged)
        report = self.restore_into("--prefix=app/", "--if-exists=replace", "--delete-extra")
        self.assert_counts(report, restored=1, unchanged=4, deleted=1)
        self.assertEqual(self.keys("app/"), archived)
        self.assertEqual(self.cluster.insist("GET", "/v1/kv/apple").body, b"new")

        self.restore_into("--prefix=app/", "--as=copy/")
        self.assertCountEqual(self.keys("copy/").values(), archived.values())

    def test_coordinator_prefix_follows_conflict_rules_and_keeps_leases(self) -> None:
        self.start_archived("coordinator")
        self.check_conflict_rules()
        (key,) = self.get("/v1/kv?prefix=app/ttl")["kvs"]
        self.assertIn(self.get(f"/v1/leases/{key['lease']}")["ttl_seconds"], range(3000, 3601))

    def consul(self, method: str, key: str, body: bytes | None = None) -> Any:
        port = self.cluster.nodes[0].port("consul.listen")
        return servers.succeed(port, method, f"/v1/kv/{key}", body, {"x-consul-token": self.cluster.token}).json()

    def test_command_of_operation_restores_consul_keys_with_flags(self) -> None:
        self.start_archived("coordinator", listeners=["consul.listen"])
        self.consul("PUT", "c/a?flags=42", b"a")
        self.consul("PUT", "c/b", b"b")
        self.mark()
        self.consul("DELETE", "c/?recurse")
        self.archive.await_present()
        self.restore_into("--prefix=c/", error="quartet/consul/kv/c/")
        (mistake,) = self.archive.query("operations")["operations"]
        words = shlex.split(mistake["command"])
        self.assertEqual(words[:6], ["quartet", "backup", "restore-into", "--from", self.archive.location, "--until"])
        self.until, *options = words[6:]
        self.assertEqual(self.restore_into(*options)["warnings"], [])
        self.assertEqual([key["Flags"] for key in self.consul("GET", "c/?recurse")], [42, 0])
        report = self.restore_accepting("Consul flags of 1 key", "--prefix=quartet/consul/kv/c/", "--as=plain/")
        self.assert_counts(report, restored=2)

        self.consul("PUT", "c/b?flags=7", b"b")
        report = self.restore_into("--prefix=quartet/consul/", "--if-exists=replace", "--delete-extra")
        self.assert_counts(report, conflicts=1, restored=1, deleted=0)
        self.assertEqual([key["Flags"] for key in self.consul("GET", "c/?recurse")], [42, 0])

    def test_replica_prefix_follows_conflict_rules(self) -> None:
        self.start_archived("replica")
        self.check_conflict_rules()


class BrokerTest(PartialScenario):
    def post(self, path: str, body: Any) -> Any:
        return self.cluster.insist("POST", path, body).json()

    def test_deleted_topic_and_purged_queue_are_restored(self) -> None:
        self.start_archived("broker")
        self.fill_topic()
        self.fill_queue()
        self.cluster.insist("PUT", "/v1/topics/brief", {"retention": {"seconds": 3600}, "compact_by_key": True})
        self.send_lines("/v1/topics/brief/messages", [{"key": "kept", "data": 1}, {"key": "gone"}])
        archived = {topic: self.messages(topic) for topic in ("orders", "brief")}
        self.mark()
        self.cluster.insist("DELETE", "/v1/topics/orders")
        self.post("/v1/queues/jobs/purge", {})

        self.restore_into("--topic=absent", error="the archive has no topic `absent`")
        self.check_topic(archived["orders"])
        self.check_queue()
        self.restore_into("--topic=brief", "--as=copy")
        self.assertEqual(self.messages("copy"), archived["brief"])
        copy = self.get("/v1/topics/copy")
        self.assertEqual((copy["retention"], copy["compact_by_key"]), ({"seconds": 3600}, True))

    def test_message_above_request_limit_is_restored(self) -> None:
        self.start_archived("broker", settings={"broker": {"max_message_bytes": 8 << 20}})
        body = "x" * (8 << 20)
        for path in ("/v1/queues/scans", "/v1/topics/scans"):
            self.cluster.insist("PUT", path, {})
            self.send("POST", f"{path}/messages", body.encode(), {"content-type": "text/plain"})
        self.mark()
        self.restore_into("--queue=scans", "--as=copy")
        self.restore_into("--topic=scans", "--as=copy")
        for messages in (self.post("/v1/queues/copy/receive", {})["messages"], self.messages("copy")):
            self.assertEqual([message["data"] == body for message in messages], [True])

    def test_compressed_import_reaches_handler(self) -> None:
        self.start_archived("broker")
        self.cluster.insist("PUT", "/v1/queues/jobs", {})
        with self.assertRaisesRegex(RuntimeError, "the body is not a request of"):
            self.send("POST", "/v1/queues/jobs/import", gzip.compress(b"text"), {"content-encoding": "gzip"})

    def test_restored_queue_and_topic_keep_their_routing(self) -> None:
        self.start_archived("broker")
        queue, topic, relay = "/v1/queues/w1%40host", "/v1/topics/events", "/v1/topics/events/subscriptions/relay"
        declare = {"arguments": {"x-dead-letter-exchange": "amq.fanout", "x-max-length": 5, "x-expires": 3_600_000}}
        archived = self.cluster.insist("PUT", queue, {"declare": declare}).json()
        self.cluster.insist("PUT", topic, {})
        self.cluster.insist("PUT", relay, {"forward": {"exchange": "amq.direct", "routing_key": "job"}})
        self.post("/v1/exchanges/amq.direct/bindings", {"destination": "w1@host", "routing_key": "job"})
        self.post("/v1/exchanges/amq.fanout/bindings", {"destination_type": "topic", "destination": "events"})
        bindings = self.get("/v1/bindings")
        self.post("/v1/exchanges/amq.fanout/messages", "before")
        servers.wait_until("the message is forwarded", lambda: self.get(relay)["stats"]["acked"] == 1)
        self.mark()
        for path in (queue, topic):
            self.cluster.insist("DELETE", path)

        self.restore_accepting("its exchange would receive", "--topic=events", "--as=copy")
        self.restore_accepting("archived binding", "--queue=w1@host", "--as=copy")
        self.assertNotIn("options", self.get("/v1/queues/copy"))
        self.assertEqual(self.get("/v1/bindings")["bindings"], [])

        (warning,) = self.restore_accepting("PATCH the queue", "--queue=w1@host")["warnings"]
        self.assertEqual(self.restore_into("--topic=events")["warnings"], [])
        self.assertEqual(self.get(queue)["options"]["length_limit"], archived["options"]["length_limit"])
        self.cluster.insist("PATCH", queue, json.loads(warning[warning.index("{") :]))
        for field in ("config", "options", "declaration"):
            self.assertEqual(self.get(queue)[field], archived[field])
        self.assertEqual(self.get("/v1/bindings"), bindings)
        self.post("/v1/exchanges/amq.fanout/messages", "after")
        servers.wait_until("the new message is forwarded", lambda: self.get(relay)["stats"]["lag"] == 0)
        self.assertEqual([message["data"] for message in self.get(f"{queue}/peek")["messages"]], ["before", "after"])

    def test_each_incarnation_of_queue_is_restored_once(self) -> None:
        self.start_archived("broker")
        times = []
        for body in ("first", "second"):
            self.cluster.insist("PUT", "/v1/queues/jobs", {})
            self.post("/v1/queues/jobs/messages", body)
            for _ in range(2):
                self.mark()
                times.append(self.until)
            self.cluster.insist("DELETE", "/v1/queues/jobs")
        for until, restored in zip(times, (1, 0, 1, 0), strict=True):
            self.until = until
            self.assert_counts(self.restore_into("--queue=jobs", "--if-exists=append"), restored=restored)
        received = self.post("/v1/queues/jobs/receive", {"max": 10})["messages"]
        self.assertEqual([message["data"] for message in received], ["first", "second"])

        self.post("/v1/queues/jobs/ack", {"ack_ids": [message["ack_id"] for message in received]})
        self.restore_into("--queue=jobs", error="no longer has 1 message")
        for _ in range(2):
            self.assert_counts(self.restore_into("--queue=jobs", "--if-exists=replace"), restored=1, deleted=0)
            self.assert_counts(self.restore_into("--queue=jobs", "--if-exists=append"), restored=0, unchanged=1)
            (message,) = self.post("/v1/queues/jobs/receive", {"max": 10})["messages"]
            self.post("/v1/queues/jobs/ack", {"ack_ids": [message["ack_id"]]})

    def test_restore_fails_if_target_does_not_take_everything(self) -> None:
        self.start_archived("broker")
        for path in ("/v1/queues/jobs", "/v1/topics/events"):
            self.cluster.insist("PUT", path, {})
            self.send_lines(f"{path}/messages", [{"data": "x" * 100_000}] * 12)
        self.cluster.insist("PUT", "/v1/exchanges/orders", {"type": "fanout"})
        self.post("/v1/exchanges/orders/bindings", {"destination": "jobs"})
        self.mark()

        for kind, name, settings, error in [
            ("queue", "short", {"options": {"length_limit": {"messages": 5}}}, "length limit"),
            ("queue", "strict", {"options": {"length_limit": {"messages": 5, "overflow": "reject-publish"}}}, "length"),
            # The bodies fit, but the capacity also counts the envelopes.
            ("queue", "tight", {"capacity": {"bytes": 1_200_010}}, "capacity"),
            ("queue", "quota", {}, "storage limit"),
            ("topic", "small", {"retention": {"bytes": 300_000}}, "raise its retention"),
            ("topic", "keyed", {"compact_by_key": True}, "without a key"),
        ]:
            path = f"/v1/{kind}s/{name}"
            self.cluster.insist("PUT", path, settings)
            self.cluster.insist("PUT", "/v1/storage-limits/quota", {"bytes": 500_000})
            self.send_lines(f"{path}/messages", [{"data": "live"} | ({"key": "k"} if kind == "topic" else {})])
            source = "--queue=jobs" if kind == "queue" else "--topic=events"
            self.restore_into(source, f"--as={name}", "--if-exists=replace", "--allow-incomplete", error=error)
            target = self.get(path)
            self.assertEqual(target.get("stats", target)["messages"], 1, name)

        for path in ("/v1/queues/jobs", "/v1/exchanges/orders"):
            self.cluster.insist("DELETE", path)
        self.restore_into("--queue=jobs", error='exchange "orders" does not exist')
        self.assertTrue(self.is_absent("/v1/queues/jobs"))
        report = self.restore_into("--queue=jobs", "--allow-incomplete")
        self.assertEqual((report["restored"], len(report["omissions"])), (12, 1))

    def sqs(self, action: str, **request: Any) -> Any:
        headers = {
            "authorization": f"AWS4-HMAC-SHA256 Credential={self.cluster.token}/20270101/us-east-1/sqs/aws4_request",
            "content-type": "application/x-amz-json-1.0",
            "x-amz-target": f"AmazonSQS.{action}",
        }
        return servers.succeed(self.cluster.nodes[0].port(), "POST", "/", json.dumps(request).encode(), headers).json()

    def test_queue_gets_its_sqs_metadata_capture_and_auto_delete_exchange(self) -> None:
        self.start_archived("broker")
        attributes = {"VisibilityTimeout": "0", "ReceiveMessageWaitTimeSeconds": "7", "MaximumMessageSize": "2048"}
        url = self.sqs("CreateQueue", QueueName="jobs", Attributes=attributes, tags={"team": "a"})["QueueUrl"]
        self.cluster.insist("PUT", "/v1/queues/jobs/capture", {"subjects": ["jobs.>"], "acknowledge": False})
        self.cluster.insist("PUT", "/v1/exchanges/work", {"type": "fanout", "auto_delete": True})
        self.post("/v1/exchanges/work/bindings", {"destination": "jobs"})
        archived = {path: self.get(path) for path in ("/v1/bindings", "/v1/queues/jobs/capture")}
        self.mark()
        self.cluster.insist("DELETE", "/v1/queues/jobs")
        self.assertTrue(self.is_absent("/v1/exchanges/work"))

        for _ in range(2):
            self.assertEqual(self.restore_into("--queue=jobs")["warnings"], [])
        self.assertEqual({path: self.get(path) for path in archived}, archived)
        restored = self.sqs("GetQueueAttributes", QueueUrl=url, AttributeNames=list(attributes))
        self.assertEqual(restored["Attributes"], attributes)
        self.assertEqual(self.sqs("ListQueueTags", QueueUrl=url)["Tags"], {"team": "a"})

        self.cluster.insist("DELETE", "/v1/queues/jobs")
        self.cluster.insist("PUT", "/v1/queues/jobs", {})
        warnings = str(self.restore_accepting("keeps its settings", "--queue=jobs")["warnings"])
        for omitted in ("ack_deadline_seconds", "team", "MaximumMessageSize", '"work"', "jobs.>"):
            self.assertIn(omitted, warnings)

    def test_message_of_delayed_exchange_is_restored_with_ttl_after_its_delay(self) -> None:
        self.start_archived("broker")
        delayed = {"type": "x-delayed-message", "arguments": {"x-delayed-type": "fanout"}}
        self.cluster.insist("PUT", "/v1/exchanges/later", delayed)
        self.cluster.insist("PUT", "/v1/queues/jobs", {"message_ttl_seconds": 1})
        self.post("/v1/exchanges/later/bindings", {"destination": "jobs"})
        self.send_lines("/v1/exchanges/later/messages", [{"data": "reminder", "attributes": {"x-delay": "3600000"}}])
        self.mark()
        self.assert_counts(self.restore_accepting("archived binding", "--queue=jobs", "--as=copy"), restored=1)
        self.send_lines("/v1/queues/copy/messages", [{"data": "expiring"}])
        servers.wait_until("a message has expired", lambda: self.get("/v1/queues/copy")["stats"]["expired"] > 0)
        stats = self.get("/v1/queues/copy")["stats"]
        self.assertEqual((stats["expired"], stats["delayed"]), (1, 1))

    def test_later_acks_and_sources_of_dead_letters_are_restored(self) -> None:
        self.start_archived("broker")
        billing = "/v1/topics/orders/subscriptions/billing"
        self.cluster.insist("PUT", "/v1/topics/orders", {})
        self.cluster.insist("PUT", billing, {"ack_deadline_seconds": 600})
        self.send_lines("/v1/topics/orders/messages", [{"data": n} for n in range(3)])
        _, second, _ = self.post(f"{billing}/pull", {"max": 3, "wait_seconds": 20})["messages"]
        self.post(f"{billing}/ack", {"ack_ids": [second["ack_id"]]})
        self.cluster.insist("PUT", "/v1/queues/dead", {})
        self.cluster.insist("PUT", "/v1/queues/jobs", {"dead_letter": "dead"})
        self.send_lines("/v1/queues/jobs/messages", [{"data": "late", "ttl_ms": 1}])
        servers.wait_until("the message has moved", lambda: self.get("/v1/queues/jobs")["stats"]["dead_lettered"] == 1)
        self.mark()
        self.cluster.insist("DELETE", "/v1/topics/orders")
        self.post("/v1/queues/dead/purge", {})

        self.restore_into("--topic=orders")
        pulled = self.post(f"{billing}/pull", {"max": 3, "wait_seconds": 20})["messages"]
        self.assertEqual([message["data"] for message in pulled], [0, 2])
        self.assert_counts(self.restore_into("--queue=dead"), restored=1)
        self.assert_counts(self.restore_into("--queue=dead", "--if-exists=append"), unchanged=1)
        self.assertEqual(self.post("/v1/queues/dead/redrive", {})["moved"], 1)

    def test_messages_of_other_queues_in_base_are_not_read(self) -> None:
        self.start_live(Cluster("broker", self.directory / "live", 1))
        for name, size in (("jobs", 300_000), ("bulk", 900_000)):
            self.cluster.insist("PUT", f"/v1/queues/{name}", {})
            self.send("POST", f"/v1/queues/{name}/messages", os.urandom(size), {"content-type": "image/png"})
        self.archive.start_archiver(self.cluster)
        self.archive.await_present()
        self.mark()
        chunk = max(Path(self.archive.location).glob("bases/*/*.chunk"), key=lambda path: path.stat().st_size)
        chunk.write_bytes(bytes(chunk.stat().st_size))
        self.assert_counts(self.restore_into("--queue=jobs", "--as=copy"), restored=1, bytes=300_000)
        self.restore_into("--queue=bulk", "--as=other", error=chunk.name)

    def fill_topic(self) -> None:
        self.cluster.insist("PUT", "/v1/topics/orders", {"partitions": 3})
        self.cluster.insist("PUT", "/v1/topics/orders/subscriptions/billing", {"ack_deadline_seconds": 600})
        path = "/v1/topics/orders/messages"
        self.send_lines(path, [{"key": f"k{n}", "data": n, "attributes": {"n": str(n)}} for n in range(30)])
        pulled: list[dict[str, Any]] = []

        def has_pulled_all() -> bool:
            pulled.extend(self.post("/v1/topics/orders/subscriptions/billing/pull", {"max": 100})["messages"])
            return len(pulled) == 30

        servers.wait_until("the subscription has delivered all messages", has_pulled_all)
        self.post("/v1/topics/orders/subscriptions/billing/ack", {"ack_ids": [m["ack_id"] for m in pulled]})
        for body in (b"\xff\x00", b"{broken", b"text"):
            self.send("POST", path, body, {"content-type": "application/json"})

    def check_topic(self, archived: list[dict[str, Any]]) -> None:
        report = self.restore_into("--topic=orders", "--dry-run")
        self.assertEqual((report["restored"], report["subscriptions"]), (33, ["billing"]))
        self.assertTrue(self.is_absent("/v1/topics/orders"))
        self.assertEqual(self.restore_into("--topic=orders")["warnings"], [])
        self.assertEqual(self.messages("orders"), archived)
        subscription = self.get("/v1/topics/orders/subscriptions/billing")
        self.assertEqual((subscription["stats"]["lag"], subscription["config"]["ack_deadline_seconds"]), (3, 600))

        self.restore_into("--topic=orders", error="has 33 messages")
        omission = "keeps its live settings and position"
        report = self.restore_accepting(omission, "--topic=orders", "--if-exists=append")
        self.assert_counts(report, restored=0, unchanged=33)
        report = self.restore_accepting(omission, "--topic=orders", "--if-exists=replace")
        self.assert_counts(report, restored=33, deleted=33)
        self.assertEqual(self.messages("orders"), archived)

    def fill_queue(self) -> None:
        self.cluster.insist("PUT", "/v1/queues/jobs", {"ack_deadline_seconds": 600})
        self.send_lines("/v1/queues/jobs/messages", [{"data": "acked"}, {"data": "in flight", "group": "g"}])
        acked, _in_flight = self.post("/v1/queues/jobs/receive", {"max": 2})["messages"]
        self.post("/v1/queues/jobs/ack", {"ack_ids": [acked["ack_id"]]})
        lines: list[dict[str, Any]] = [
            {"data": "behind", "group": "g"},
            {"data": "urgent", "priority": 7, "ttl_ms": 3_600_000},
            {"data": "delayed", "delay_ms": 3_600_000},
        ]
        self.send_lines("/v1/queues/jobs/messages", lines)

    def check_queue(self) -> None:
        self.cluster.insist("POST", "/v1/queues/jobs/messages", json.dumps("new").encode())
        self.restore_into("--queue=jobs", error="has 1 message;")
        self.assert_counts(self.restore_into("--queue=jobs", "--if-exists=append"), restored=4, deleted=0)
        self.assert_counts(self.restore_into("--queue=jobs", "--if-exists=append"), restored=0, unchanged=4)
        self.assert_counts(self.restore_into("--queue=jobs", "--if-exists=replace"), restored=4, deleted=5)
        received = self.post("/v1/queues/jobs/receive", {"max": 10})["messages"]
        self.assertEqual(
            [(message["data"], message["priority"], message.get("group")) for message in received],
            [("urgent", 7, None), ("in flight", 0, "g"), ("behind", 0, "g")],
        )
        self.assertEqual(self.get("/v1/queues/jobs")["stats"]["delayed"], 1)
