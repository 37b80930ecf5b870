"""SCRAM with librdkafka and kafka-python, on three brokers."""

import re

import kafka
from confluent_kafka import KafkaError, Producer
from confluent_kafka.admin import ScramMechanism
from qa.servers import TIMEOUT_SECONDS, wait_until

from .scram_fixture import MECHANISMS, USER, ScramTest


class Scram(ScramTest):
    def first_error(self, **settings):
        """Returns the first error of a client that logs in with these settings."""
        errors = []
        producer = Producer(self.config(**settings), error_cb=errors.append)
        wait_until("the client reports an error", lambda: producer.poll(0.1) >= 0 and bool(errors))
        return errors[0]

    def count_in_logs(self, text):
        return sum(log.read_text().count(text) for log in self.cluster.directory.glob("log/*.log"))

    def test_librdkafka_produces_and_consumes_within_prefixes(self):
        for number, mechanism in enumerate(MECHANISMS):
            topic = f"app.librdkafka-{number}"
            self.create(topic, 3)
            app = {"sasl_mechanism": mechanism, "sasl_username": "app", "sasl_password": self.app_token}
            (stored,) = self.produce(topic, [{"value": "v"}], **app)
            (denied,) = self.produce("other", [{"value": "v"}], **app)
            self.assertEqual((stored.error(), denied.error().name()), (None, "TOPIC_AUTHORIZATION_FAILED"))
            self.consume(self.consumer(topic, topic, **app), 1)
        described = self.admin().describe_user_scram_credentials([USER])[USER].result(TIMEOUT_SECONDS)
        mechanisms = {info.mechanism for info in described.scram_credential_infos}
        self.assertEqual(mechanisms, {ScramMechanism.SCRAM_SHA_256, ScramMechanism.SCRAM_SHA_512})

    def test_kafka_python_produces(self):
        self.create("app.kafka-python", 1)
        for offset, mechanism in enumerate(MECHANISMS):
            producer = kafka.KafkaProducer(
                bootstrap_servers=self.cluster.bootstrap,
                security_protocol="SASL_PLAINTEXT",
                sasl_mechanism=mechanism,
                sasl_plain_username="app",
                sasl_plain_password=self.app_token,
            )
            self.addCleanup(producer.close)
            self.assertEqual(producer.send("app.kafka-python", b"v").get(TIMEOUT_SECONDS).offset, offset)

    def test_token_without_keys_logs_in_once_they_are_added_and_until_it_is_deleted(self):
        self.create("reloaded", 1)
        tokens = self.cluster.directory / "tokens"
        without_token = tokens.read_text()
        token = self.cluster.run("quartet", "token", "new", "old", "--role", "write", "--file", "old").strip()
        entry = re.sub(r"#scram .*\n", "", (self.cluster.directory / "old").read_text())
        with tokens.open("a") as file:
            file.write(entry)
        old = {"sasl_username": "old", "sasl_password": token}

        def fails_for_lack_of_keys():
            self.assertEqual(self.first_error(**old).code(), KafkaError._AUTHENTICATION)
            return self.count_in_logs("add them with `quartet token add-scram`") > 0

        wait_until("a broker logs the cause", fails_for_lack_of_keys)
        self.assertIsNone(self.produce("reloaded", [{"value": "v"}], sasl_mechanism="PLAIN", **old)[0].error())

        self.cluster.run("quartet", "token", "add-scram", "--file", "tokens", stdin=f"{token}\r\n")
        reports = []
        producer = Producer(self.config(**old))
        producer.produce("reloaded", b"v", on_delivery=lambda error, _: reports.append(error))
        producer.flush(TIMEOUT_SECONDS)
        self.assertEqual(reports, [None])

        unknown_user = "the user name is not the name of a token"
        earlier_failures = self.count_in_logs(unknown_user)
        replacement = tokens.with_suffix(".new")
        replacement.write_text(without_token)
        replacement.replace(tokens)

        def is_rejected():
            producer.produce("reloaded", b"v")
            producer.poll(0.2)
            return self.count_in_logs(unknown_user) > earlier_failures

        wait_until("the connection is closed, and the next login fails", is_rejected)
        producer.purge()
        self.assertEqual(self.count_in_logs(token), 0)
