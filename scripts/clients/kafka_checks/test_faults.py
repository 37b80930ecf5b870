"""An idempotent producer and a consumer group while brokers fail, and after a restore."""

import shutil
import signal
import threading
import time

from confluent_kafka import Producer
from qa.servers import succeed, wait_until

from .fixture import ClusterTest

PARTITIONS = 6


class Faults(ClusterTest):
    def test_no_record_is_lost_duplicated_or_reordered(self):
        self.create("numbers", PARTITIONS)
        acknowledged, consumed, errors, stop = [], [], [], threading.Event()
        producer = Producer(self.config(enable_idempotence=True, linger_ms=0, request_timeout_ms=3000))
        consumer = self.consumer("counter", "numbers", auto_commit_interval_ms=100)

        def report(error, message):
            (errors if error else acknowledged).append(
                error or (message.partition(), message.offset(), message.value())
            )

        def produce():
            number = 0
            while not stop.wait(0.002):
                producer.produce("numbers", str(number), partition=number % PARTITIONS, on_delivery=report)
                producer.poll(0)
                number += 1
            producer.flush(60)

        def wait_for_progress():
            def has_advanced():
                for it in consumer.consume(1000, 0.05):
                    (errors if it.error() else consumed).append(it.error() or (it.partition(), it.offset(), it.value()))
                return len({partition for partition, _, value in consumed if int(value) > start}) == PARTITIONS

            start = len(acknowledged) + len(producer) + 100
            wait_until("every partition advances", has_advanced)

        thread = threading.Thread(target=produce)
        thread.start()
        try:
            for node in self.cluster.nodes * 2:
                wait_for_progress()
                self.cluster.kill(node)
                wait_for_progress()
                self.cluster.start(node)
                self.cluster.processes[node.name].send_signal(signal.SIGSTOP)
                time.sleep(2.5)
                self.cluster.processes[node.name].send_signal(signal.SIGCONT)
            self.cluster.kill()
            self.cluster.start()
            wait_for_progress()
        finally:
            stop.set()
            thread.join()

        # The record with the number N must have the offset N / PARTITIONS.
        expected = [(it % PARTITIONS, it // PARTITIONS, str(it).encode()) for it in range(len(acknowledged))]
        self.assertEqual((errors, sorted(acknowledged)), ([], sorted(expected)))
        self.assertEqual(self.cluster.rest("GET", "topics/numbers")["messages"], len(expected))
        for partition in range(PARTITIONS):
            records = [record for record in consumed if record[0] == partition]
            self.assertEqual(records, expected[partition::PARTITIONS][: len(records)])


class Restore(ClusterTest):
    def test_group_continues_across_gap(self):
        self.create("events", 1, {"cleanup.policy": "compact"})
        self.produce("events", [{"key": str(it), "value": "before"} for it in range(5)], enable_idempotence=True)
        consumer = self.consumer("reader", "events")
        self.consume(consumer, 3)
        consumer.close()
        backup = self.cluster.directory / "backup"
        backup.write_bytes(succeed(self.cluster.nodes[0].port, "GET", "/v1/snapshot").body)
        self.cluster.kill()

        first = self.cluster.nodes[0]
        shutil.rmtree(self.cluster.directory / first.name)
        self.cluster.run("quartet-broker", "restore", "--from", backup, "--data-dir", first.name)
        first.settings = first.settings.partition("\n")[2]
        self.cluster.nodes = [first]
        self.cluster.start()

        consumer = self.consumer("reader", "events", auto_offset_reset="error", enable_partition_eof=True)
        self.assertEqual([message.offset() for message in self.consume(consumer, 2)], [3, 4])
        self.assertEqual(consumer.poll(60).error().name(), "_PARTITION_EOF")
        (report,) = self.produce("events", [{"key": "k", "value": "after"}], enable_idempotence=True)
        self.assertGreater(report.offset(), 2**32)
        self.assertEqual(self.consume(consumer, 1)[0].offset(), report.offset())
