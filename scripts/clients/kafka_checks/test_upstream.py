"""The integration suites of kafka-python and kafka-go, against Kafka and against the broker.

Kafka's results are kept beside the suites. Delete `upstream/*.kafka.json` there to run Kafka again.
"""

import json
import sys
import tomllib
import unittest
from dataclasses import asdict

from . import upstream
from .cluster import SOURCES

DIFFERENCES = tomllib.loads((SOURCES / "upstream_differences.toml").read_text())


def record(file, server, run):
    with server:
        results = run()
    file.write_text(json.dumps({name: asdict(result) for name, result in results.items()}, indent=1))


def passed(file):
    return {name for name, result in json.loads(file.read_text()).items() if result["outcome"] == "passed"}


class Upstream(unittest.TestCase):
    maxDiff = None

    def compare(self, suite, run, kafka_node_id):
        of_kafka = upstream.SUITES / f"{suite}.kafka.json"
        of_quartet = upstream.SUITES / f"{suite}.quartet.json"
        if not of_kafka.exists():
            record(of_kafka, upstream.kafka(kafka_node_id), run)
        record(of_quartet, upstream.quartet(), run)
        print(f"{suite}: {len(passed(of_quartet))} pass, and {len(passed(of_kafka))} with Kafka", file=sys.stderr)

        self.assertTrue(passed(of_kafka))
        explained = {name for difference in DIFFERENCES[suite] for name in difference["tests"]}
        unexplained = passed(of_kafka) - passed(of_quartet) - explained
        self.assertEqual(unexplained, set(), f"the output of these tests is in {of_quartet}")
        self.assertEqual(explained & passed(of_quartet), set(), "these tests pass, so remove their explanation")

    def test_kafka_python_has_only_explained_differences(self):
        self.compare("kafka-python", upstream.run_kafka_python, kafka_node_id=0)

    def test_kafka_go_has_only_explained_differences(self):
        self.compare("kafka-go", upstream.run_kafka_go, kafka_node_id=1)
