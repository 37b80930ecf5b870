"""A Kafka Streams application with `exactly_once_v2` moves from Kafka to the brokers, and survives faults there."""

import signal
import tempfile
import time
import unittest
from collections import defaultdict
from pathlib import Path

from qa import ROOT

from .cluster import SOURCES
from .java_process import JavaProcess, MirrorMaker
from .sites import KafkaSite, QuartetSite, SteadyProducer, without_offsets

APPLICATION = "counts"
PARTITIONS = 3
USERS = 10
PAGES = 7
WINDOW_MS = 60_000
CLICK_INTERVAL_MS = 100
FIRST_TIMESTAMP = int(time.time() * 1000) - 6 * 3_600_000
OUTPUTS = ("user-counts", "page-counts")
# Longer than an election, so that the paused broker returns as a former leader.
PAUSE_SECONDS = 5
EVIDENCE = ROOT / "target/tmp"


def click(number):
    return {
        "key": f"user-{number % USERS}",
        "value": f"page-{number % PAGES}",
        "timestamp": FIRST_TIMESTAMP + number * CLICK_INTERVAL_MS,
    }


def expected_outputs(clicks):
    """Returns the values of each key in each output topic, in order."""
    user_clicks_per_window = WINDOW_MS // CLICK_INTERVAL_MS // USERS
    users = defaultdict(list)
    pages = defaultdict(list)
    for record in map(click, range(clicks)):
        count = len(users[record["key"]]) + 1
        users[record["key"]].append(f"{count} {max(count - user_clicks_per_window, 0)}")
        window = f"{record['value']}@{record['timestamp'] // WINDOW_MS * WINDOW_MS}"
        pages[window].append(str(len(pages[window]) + 1))
    return {"user-counts": users, "page-counts": pages}


def values_by_key(site, topic):
    values = defaultdict(list)
    for records in site.read(topic).values():
        for record in records.values():
            values[record.key.decode()].append(record.value.decode())
    return values


def output_count(site):
    return min(sum(map(len, site.read(topic).values())) for topic in OUTPUTS)


def first_wrong_value(values, expected):
    """Describes the first of the values that differs from the expected one, if any does."""
    for index, value in enumerate(values):
        if [value] != expected[index : index + 1]:
            nearby = slice(max(index - 3, 0), index + 4)
            return f"value {index} is wrong: {values[nearby]} instead of {expected[nearby]}"
    return None


def save_evidence(site):
    """Writes the records of each topic to a file, in which a key can be searched. Returns the directory."""
    EVIDENCE.mkdir(parents=True, exist_ok=True)
    directory = Path(tempfile.mkdtemp(prefix="streams-", dir=EVIDENCE))
    for topic in site.partition_counts():
        if topic not in ("clicks", *OUTPUTS) and not topic.startswith(f"{APPLICATION}-"):
            continue
        committed = site.read(topic)
        with (directory / topic).open("w") as file:
            print(site.settings(topic), file=file)
            for index, records in site.read(topic, "read_uncommitted").items():
                for offset, record in records.items():
                    state = "committed" if offset in committed[index] else "open or aborted"
                    print(index, offset, record.timestamp, record.key, record.value, state, sep="\t", file=file)
    return directory


def application(site):
    variables = {"SERVERS": site.bootstrap, "PROTOCOL": site.protocol, "TOKEN": site.tokens.get("admin", "")}
    return JavaProcess([str(SOURCES / "java/ExactCounts.java")], variables)


class Streams(unittest.TestCase):
    def test_counts_stay_exact_across_move_and_faults(self):
        kafka = KafkaSite()
        self.addCleanup(kafka.close)
        quartet = QuartetSite()
        self.addCleanup(quartet.close)

        clicks = self.run_on_source(kafka)
        self.move(kafka, quartet)
        kafka.close()
        self.assert_exact_so_far(quartet)

        producer = SteadyProducer(quartet, "clicks", click, first_number=clicks)
        self.addCleanup(producer.stop)
        with application(quartet) as streams:
            self.inject_faults(streams, quartet)
            self.await_exact_counts(streams, quartet, producer.stop())

    def run_on_source(self, site):
        """Crashes the application once, so that its topics have aborted records. Returns the number of clicks."""
        for topic in ("clicks", *OUTPUTS):
            site.create(topic, PARTITIONS)
        site.produce("clicks", map(click, range(2000)))
        producer = SteadyProducer(site, "clicks", click, first_number=2000)
        self.addCleanup(producer.stop)
        with application(site) as streams:
            self.await_progress(streams, site)
            streams.kill()
            streams.start()
            clicks = producer.stop()
            self.await_exact_counts(streams, site, clicks)
            streams.stop()
        return clicks

    def move(self, source, target):
        changelogs = [topic for topic in source.partition_counts() if topic.endswith("-changelog")]
        self.assertEqual(len(changelogs), 2)
        # Otherwise a task that restarts, as it can on a busy machine, copies outputs and changelogs twice.
        with MirrorMaker(source, target, "exactly-once.properties") as mirror:
            for topic in ("clicks", *OUTPUTS, *changelogs):
                self.await_last_records(mirror, source, target, topic)
            ends = {index: max(records) + 1 for index, records in target.read("clicks").items() if records}
            mirror.wait_until("the application has no lag", lambda: target.committed(APPLICATION, "clicks") == ends)

    def await_last_records(self, mirror, source, target, topic):
        def last_records(site):
            return {index: records[-1:] for index, records in without_offsets(site.read(topic)).items()}

        expected = last_records(source)
        mirror.wait_until(f"{topic} is copied", lambda: last_records(target) == expected)

    def inject_faults(self, streams, site):
        cluster = site.cluster
        self.await_progress(streams, site)
        for node in cluster.nodes:
            cluster.kill(node)
            streams.kill()
            streams.start()
            self.await_progress(streams, site)
            cluster.start(node)
            self.await_progress(streams, site)

            cluster.processes[node.name].send_signal(signal.SIGSTOP)
            time.sleep(PAUSE_SECONDS)
            cluster.processes[node.name].send_signal(signal.SIGCONT)
            self.await_progress(streams, site)
        cluster.kill()
        cluster.start()
        self.await_progress(streams, site)

    def await_outputs(self, streams, site, count):
        streams.wait_until(f"each output has {count} records", lambda: output_count(site) >= count)

    def await_progress(self, streams, site):
        self.await_outputs(streams, site, output_count(site) + 50)
        self.assert_exact_so_far(site)

    def assert_exact_so_far(self, site):
        """The values of each key must be the first ones that all clicks will cause."""
        actual = {topic: values_by_key(site, topic) for topic in OUTPUTS}
        last_timestamp = max(record.timestamp for clicks in site.read("clicks").values() for record in clicks.values())
        expected = expected_outputs((last_timestamp - FIRST_TIMESTAMP) // CLICK_INTERVAL_MS + 1)
        problems = []
        for topic in OUTPUTS:
            for key, values in actual[topic].items():
                if problem := first_wrong_value(values, expected[topic][key]):
                    problems.append(f"{key} in {topic}: {problem}")
        if problems:
            # The problems are reported even if the records cannot be read.
            try:
                problems.append(f"The records of all topics are in {save_evidence(site)}.")
            finally:
                self.fail("\n".join(problems))

    def await_exact_counts(self, streams, site, clicks):
        self.await_outputs(streams, site, clicks)
        self.assert_exact_so_far(site)
        for topic in OUTPUTS:
            self.assertEqual(sum(map(len, site.read(topic).values())), clicks, topic)
