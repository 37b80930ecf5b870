"""Tests the encoders of the training load against published examples."""

import unittest
from random import Random

from qa.compatibility.protocols import kafka_encoding

from . import hpack
from .broker import kafka_batches


class HpackTest(unittest.TestCase):
    def test_huffman_strings_match_rfc_7541(self) -> None:
        self.assertEqual(hpack.string("www.example.com").hex(), "8cf1e3c2e5f23a6ba0ab90f4ff")
        self.assertEqual(
            hpack.string("Mon, 21 Oct 2013 20:13:21 GMT").hex(), "96d07abe941054d444a8200595040b8166e082a62d1bff"
        )

    def test_large_integer_matches_rfc_7541(self) -> None:
        self.assertEqual(hpack.integer(1337, 5, 0).hex(), "1f9a0a")

    def test_repeated_fields_are_indexed_newest_first(self) -> None:
        encoder = hpack.Encoder()
        fields = {":authority": "www.example.com", "custom-key": "custom-value"}
        encoder.encode(fields)
        self.assertEqual(encoder.encode(fields).hex(), "bfbe")


class KafkaBatchTest(unittest.TestCase):
    def test_crc32c_matches_check_value(self) -> None:
        self.assertEqual(kafka_batches.crc32c(b"123456789"), 0xE3069283)

    def test_idempotent_batch_decodes_and_advances_sequence(self) -> None:
        producer = kafka_batches.Producer(id=7, epoch=0, sequence=0)
        records = kafka_batches.generate_records(Random(0), 5, kafka_encoding.GZIP)
        (batch,) = kafka_encoding.decode_batches(producer.encode_batch(records))
        self.assertEqual([record.offset for record in batch.records], [0, 1, 2, 3, 4])
        self.assertEqual(producer.sequence, 5)
