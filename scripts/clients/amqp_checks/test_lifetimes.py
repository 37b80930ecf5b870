"""Temporary queues and conditional deletion with pika, while brokers fail or are restored."""

import shutil
import subprocess
import urllib.request

from pika.exceptions import AMQPConnectionError
from qa import launcher
from qa.servers import wait_until

from . import fixture
from .servers import LOOPBACK, Brokers

PRECONDITION_FAILED = 406


def queue_names(servers, index=0):
    return {queue["name"] for queue in servers.rest("GET", "queues", index=index)["queues"]}


class Declarations(fixture.ClusterTest):
    def test_conditional_deletion_keeps_queue_in_use(self):
        channel = self.confirming_channel(0)
        channel.queue_declare("guarded", durable=True)
        channel.basic_publish("", "guarded", b"job")
        with self.assert_channel_error(PRECONDITION_FAILED):
            self.channel(1).queue_delete("guarded", if_empty=True)
        deliveries = self.subscribe(channel, "guarded")
        self.poll_until("the message is delivered", lambda: deliveries, channel)
        with self.assert_channel_error(PRECONDITION_FAILED):
            self.channel(2).queue_delete("guarded", if_unused=True)
        channel.basic_ack(deliveries[0][0].delivery_tag)
        channel.close()
        self.channel(1).queue_delete("guarded", if_unused=True, if_empty=True)
        with self.assert_channel_error(fixture.NOT_FOUND):
            self.channel(2).queue_declare("guarded", passive=True)

    def test_purge_leaves_unacknowledged_message(self):
        channel = self.confirming_channel(0)
        channel.queue_declare("purged", durable=True)
        for body in (b"held", b"a", b"b"):
            channel.basic_publish("", "purged", body)
        method, _, _ = channel.basic_get("purged")
        self.assertEqual(channel.queue_purge("purged").method.message_count, 2)
        channel.basic_reject(method.delivery_tag, requeue=True)
        self.assertEqual(self.bodies(channel, "purged"), [b"held"])

    def test_auto_delete_queue_can_be_declared_again_right_after_cancel(self):
        channel = self.confirming_channel(1)
        for number in range(20):
            channel.queue_declare("reused", durable=True, auto_delete=True, arguments={"x-max-length": number + 1})
            channel.basic_publish("", "reused", b"%d" % number)
            self.assertEqual(self.bodies(channel, "reused"), [b"%d" % number])
        self.await_deletion("reused")

    def test_full_queue_accepts_message_after_get(self):
        channel = self.confirming_channel(0)
        channel.queue_declare("full", durable=True, arguments={"x-max-length": 1, "x-overflow": "reject-publish"})
        for number in range(50):
            channel.basic_publish("", "full", b"%d" % number)
            self.assertEqual(channel.basic_get("full")[2], b"%d" % number)


@fixture.quartet_only
class Failures(fixture.ClusterTest):
    def test_queue_of_rest_api_accepts_only_arguments_that_are_in_effect(self):
        self.servers.rest("PUT", "queues/native", {"message_ttl_seconds": 60})
        self.channel(1).queue_declare("native")
        self.channel(2).queue_declare("native", durable=True, arguments={"x-message-ttl": 60_000})
        with self.assert_channel_error(PRECONDITION_FAILED):
            self.channel(1).queue_declare("native", arguments={"x-max-length": 1})

    def test_exclusive_queue_names_its_owner_and_rejects_rest_consumer(self):
        self.channel(0).queue_declare("private", exclusive=True)
        self.assertEqual(self.servers.rest("GET", "queues/private")["owner"]["broker"], self.servers.nodes[0].name)
        with self.assertRaisesRegex(RuntimeError, "409"):
            self.servers.rest("POST", "queues/private/receive", {})

    def test_exclusive_name_moves_from_killed_broker(self):
        self.channel(2).queue_declare("w1@host", exclusive=True)
        with self.servers.killed(2):
            self.channel(0).queue_declare("w1@host", exclusive=True)
        with self.assert_channel_error(fixture.RESOURCE_LOCKED):
            self.channel(2).queue_declare("w1@host", exclusive=True)

    def test_restarted_broker_deletes_its_exclusive_queues(self):
        self.channel(1).queue_declare("orphan", exclusive=True)
        self.servers.kill(1)
        self.servers.restart(1)
        wait_until("the queue is deleted", lambda: "orphan" not in queue_names(self.servers, 1))

    def test_stalled_broker_is_evicted_and_closes_connection_of_owner(self):
        owner = self.channel(2)
        owner.queue_declare("evicted", exclusive=True)

        def is_evicted():
            groups = self.servers.rest("GET", "cluster/groups")["groups"]
            return all(group.get("queue") != "evicted" for group in groups)

        with self.servers.paused(2):
            wait_until("the queue is deleted", is_evicted, fixture.WAIT_SECONDS)
        with self.assertRaisesRegex(AMQPConnectionError, "320"):
            self.poll_until("the connection is closed", lambda: False, owner)

    def test_auto_delete_queue_outlives_its_leader_only_with_consumer(self):
        self.channel(0).queue_declare("kept", durable=True, auto_delete=True)
        leader = self.servers.leader("kept")
        other = (leader + 1) % self.servers.size
        channel = self.confirming_channel(other)
        deliveries = self.subscribe(channel, "kept")
        # The deletion of these queues shows that a new leader has finished waiting for consumers.
        abandoned = set()
        while not any(self.servers.leader(queue) == leader for queue in abandoned):
            queue = f"abandoned.{len(abandoned)}"
            abandoned.add(queue)
            lost = self.channel(leader)
            lost.queue_declare(queue, durable=True, auto_delete=True)
            self.subscribe(lost, queue)
        with self.servers.killed(leader):

            def are_deleted():
                groups = self.servers.rest("GET", "cluster/groups", index=other)["groups"]
                return abandoned.isdisjoint(group.get("queue") for group in groups)

            self.poll_until("the abandoned queues are deleted", are_deleted, channel)
            channel.basic_publish("", "kept", b"job")
            self.poll_until("the message is delivered", lambda: deliveries, channel)
            channel.close()
            self.await_deletion("kept", other)


@fixture.quartet_only
class Restore(fixture.ClusterTest):
    @classmethod
    def new_servers(cls):
        return Brokers(1)

    def test_temporary_queues_do_not_outlive_their_clients(self):
        channel = self.confirming_channel()
        channel.queue_declare("owned", exclusive=True)
        channel.queue_declare("consumed", durable=True, auto_delete=True)
        self.subscribe(channel, "consumed")
        channel.queue_declare("jobs@host", durable=True, arguments={"x-max-length": 5})
        channel.basic_publish("", "jobs@host", b"job")
        node = self.servers.nodes[0]
        backup = self.servers.directory / "backup"
        urllib.request.urlretrieve(f"http://{LOOPBACK}:{node.port()}/v1/snapshot", backup)

        self.servers.kill(0)
        (wal,) = self.servers.directory.rglob("wal")
        shutil.rmtree(wal.parent)
        command = [launcher.find_program("broker"), "restore", "--from", backup, "--data-dir", wal.parent]
        subprocess.run([*command, "--suspend=none"], check=True, capture_output=True)
        self.servers.restart(0)
        self.await_deletion("consumed")
        wait_until("only the permanent queue is left", lambda: queue_names(self.servers) == {"jobs@host"})
        declared = self.channel().queue_declare("jobs@host", durable=True, arguments={"x-max-length": 5})
        self.assertEqual(declared.method.message_count, 1)
