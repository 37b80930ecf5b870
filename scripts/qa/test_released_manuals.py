"""Tests which differences from a released example's output are accepted."""

import unittest

from qa.examples.pages import Example
from qa.released_manuals.console_blocks import mismatch


def is_accepted(expected: str, actual: str, status: int = 0) -> bool:
    return not mismatch(Example("curl", 1, expected.splitlines()), status, actual, [])


class MismatchTest(unittest.TestCase):
    def test_new_fields_and_error_texts_are_accepted(self) -> None:
        self.assertTrue(is_accepted('{"items":[{"a":1}]}', '{"items":[{"a":1,"b":2}],"cursor":"x"}'))
        self.assertTrue(is_accepted('{\n  "a": 1\n}', '{\n  "a": 1,\n  "b": 2\n}'))
        self.assertTrue(is_accepted('{"code":"held","detail":"old"}', '{"code":"held","detail":"new"}'))

    def test_missing_fields_other_values_and_failures_are_reported(self) -> None:
        self.assertFalse(is_accepted('{"a":1,"b":2}', '{"a":1,"c":2}'))
        self.assertFalse(is_accepted('{"a":1}', '{"a":2,"b":2}'))
        self.assertFalse(is_accepted('{"items":[1]}', '{"items":[1,1]}'))
        self.assertFalse(is_accepted('{"removed":1}', '{"status":400,"code":"invalid-request"}'))
        self.assertFalse(is_accepted("", "", status=1))
