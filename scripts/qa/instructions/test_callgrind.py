"""Tests of the Callgrind parser. `scripts/test` runs them."""

import unittest

from .callgrind import parse

# `main` calls `walk`, which calls itself once.
PROFILE = """\
events: Ir Dr Dw I1mr
summary: 35 0 0 3
fl=(1) ???
fn=(1) main
0 2 0 0 1
+3 3
cfn=(2) walk
calls=1 0
* 30 0 0 2
fn=(2)
0 10
cfn=(3) walk'2
calls=1 0
0 20 0 0 2
fn=(3)
0 20 0 0 2
totals: 35 0 0 3
""".splitlines()


class ParserTest(unittest.TestCase):
    def test_total_excludes_cost_of_calls(self) -> None:
        self.assertEqual(parse(PROFILE, "Ir").total, 35)

    def test_recursive_function_counts_once(self) -> None:
        costs = parse(PROFILE, "Ir")
        self.assertEqual(costs.exclusive, {"main": 5, "walk": 30})
        self.assertEqual(costs.inclusive, {"main": 35, "walk": 30})

    def test_omitted_columns_are_zero(self) -> None:
        self.assertEqual(parse(PROFILE, "I1mr").exclusive, {"main": 1, "walk": 2})
