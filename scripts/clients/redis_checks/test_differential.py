"""Sends the same seeded commands to Redis and to the replica, and compares every reply."""

import hashlib
import itertools
import os
import re
from random import Random

from qa.servers import wait_until

from . import dumped_values, large_collections, lua_programs, stream_commands
from .cluster import REDIS_PORT_OFFSET
from .commands import CONTROL, SCRIPTS, TEMPLATES, expand, templates
from .fixture import REDIS_PORT, ClusterTest
from .test_differential_pubsub import (
    PUBLISHER_COMMANDS,
    SUBSCRIBER_COMMANDS,
    PubSubComparisons,
)
from .wire import Connection

SEEDS = int(os.environ.get("REDIS_SEEDS", "2"))
PIPELINES = 150
LARGE_ROUNDS = 8
STREAM_ROUNDS = 8
UNORDERED = {"keys", "smembers", "sunion", "sinter", "sdiff", "spop", "srandmember"}
# The replies of these depend on the storage or on chance, apart from errors and nulls.
OPAQUE = {"dump", "memory", "object", "randomkey"}
# The replies of these describe the server, and test_python.py checks them.
NOT_COMPARED = "auth command config hello info quit role sentinel time wait waitaof"
TTL_TOLERANCES = {"ttl": 100, "expiretime": 100, "pttl": 10**5, "pexpiretime": 10**5}


class Near:
    def __init__(self, number, tolerance):
        self.number, self.tolerance = int(number), tolerance

    def __eq__(self, other):
        return isinstance(other, Near) and abs(self.number - other.number) < self.tolerance

    def __repr__(self):
        return f"~{self.number}"


def normalize(command, reply):
    name, (kind, value) = command[0], reply
    if kind == "-" and name.startswith("eval"):
        return kind, value.split()[0]
    if name in OPAQUE and kind != "-":
        return kind, value is None
    if name in ("hrandfield", "zrandmember") and kind == "*":
        is_flat = len(command) == 4 and all(item_kind != "*" for item_kind, _ in value)
        return kind, sorted(zip(value[::2], value[1::2], strict=True) if is_flat else value)
    if name in UNORDERED and isinstance(value, list):
        return kind, sorted(value)
    if name in ("scan", "sscan") and kind == "*":
        return kind, [value[0], sorted(value[1][1])]
    if name == "zscan" and kind == "*":
        # SORT converts a sorted set of Redis into an encoding whose scan has no order.
        items = [item for _, item in value[1][1]]
        return kind, sorted(zip(items[::2], map(float, items[1::2]), strict=True))
    if name in TTL_TOLERANCES and kind == ":" and int(value) >= 0:
        return kind, Near(value, TTL_TOLERANCES[name])
    return stream_commands.normalize(command, reply)


def await_blocked_clients(connection, count):
    line = b"blocked_clients:%d\r" % count
    wait_until("the client is blocked", lambda: line in connection.call("info", "clients")[1])


class Differential(PubSubComparisons, ClusterTest):
    maxDiff = None
    seeds = SEEDS

    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        # An idle Redis checks the timeouts of blocking commands `hz` times per second.
        cls.cluster.start_redis(REDIS_PORT, f"requirepass {cls.cluster.token}\nhz 200")

    def pair(self, protocol):
        pair = Connection(REDIS_PORT), Connection(self.cluster.primary().port + REDIS_PORT_OFFSET)
        for connection in pair:
            self.addCleanup(connection.close)
            connection.call("hello", protocol, "auth", "default", self.cluster.token)
            self.assertEqual(connection.call("flushall"), ("+", b"OK"))
        return pair

    def compare(self, pair, commands):
        for connection in pair:
            connection.send(*commands)
        for command in commands:
            replies = [connection.receive() for connection in pair]
            if command == ["exec"] and all(isinstance(value, list) for _, value in replies):
                replies = [
                    (kind, [normalize(*it) for it in zip(commands[1:-1], value, strict=True)])
                    for kind, value in replies
                ]
            self.assertEqual(*[normalize(command, reply) for reply in replies], f"{command} in {commands}")

    def test_random_commands_have_same_replies(self):
        data, control = templates(TEMPLATES), templates(CONTROL)
        for seed, protocol in [(seed, protocol) for seed in range(SEEDS) for protocol in (2, 3)]:
            with self.subTest(seed=seed, protocol=protocol):
                random, pair = Random(2 * seed + protocol), self.pair(protocol)
                for _ in range(PIPELINES):
                    commands = [expand(random.choice(data), random) for _ in range(random.choice([1, 5, 60]))]
                    if random.random() < 0.2:
                        commands = [["multi"], *commands[:8], [random.choice(["exec", "exec", "discard"])]]
                    self.compare(pair, commands)
                    if random.random() < 0.3:
                        self.compare(pair, [expand(random.choice(control), random)])

    def test_large_collections_have_same_replies(self):
        commands = templates(large_collections.TEMPLATES)
        for seed in range(SEEDS):
            with self.subTest(seed=seed):
                random, pair = Random(seed), self.pair(2 + seed % 2)
                for _ in range(LARGE_ROUNDS):
                    self.compare(pair, large_collections.fill(random))
                    for length in (1, 1, 8, 40):
                        pipeline = [large_collections.expand(random.choice(commands), random) for _ in range(length)]
                        self.compare(pair, [["multi"], *pipeline, ["exec"]] if length == 8 else pipeline)
                self.assertEqual(*[large_collections.contents(connection) for connection in pair])

    def test_streams_have_same_replies(self):
        short, long = templates(stream_commands.TEMPLATES), templates(stream_commands.LONG_TEMPLATES)
        for seed in range(SEEDS):
            with self.subTest(seed=seed):
                random, pair = Random(seed), self.pair(2 + seed % 2)
                self.compare(pair, [["set", "s1", "text"], *stream_commands.fill_long(random)])
                for _ in range(STREAM_ROUNDS):
                    self.compare(pair, [expand(random.choice(short), random) for _ in range(100)])
                    pipeline = [expand(random.choice(long), random, stream_commands.LONG_VALUES) for _ in range(8)]
                    self.compare(pair, pipeline)

    def test_scripts_have_same_replies(self):
        for protocol in (2, 3):
            pair = self.pair(protocol)
            for script in re.split(r"\n(?! )", SCRIPTS.strip()):
                inputs, sha = [1, "key", "argument"], hashlib.sha1(script.encode()).hexdigest()
                with self.subTest(script=script, protocol=protocol):
                    self.compare(pair, [["script", "flush"], ["evalsha", sha, *inputs], ["eval", script, *inputs]])
                    self.compare(pair, [["get", "key"], ["script", "exists", sha], ["evalsha", sha.upper(), *inputs]])
                    self.compare(pair, [["eval_ro", script, *inputs], ["evalsha_ro", sha, *inputs]])

    def test_lua_libraries_have_same_results(self):
        pair = self.pair(2)
        for expressions, arguments in lua_programs.library_calls(Random(SEEDS), rounds=4 * SEEDS):
            with self.subTest(expressions=expressions, arguments=arguments):
                expected, actual = (server.call(*lua_programs.command(expressions, arguments)) for server in pair)
                self.assertNotEqual(expected[0], "-", expected)
                self.assertEqual(expected, actual)

    def test_lua_errors_and_resp3_types_are_same(self):
        for protocol in (2, 3):
            pair = self.pair(protocol)
            for script, name in itertools.product(lua_programs.scripts(), ("eval", "eval_ro")):
                with self.subTest(script=script, name=name, protocol=protocol):
                    self.assertEqual(*[server.call(name, script, 0) for server in pair])
                    self.compare(pair, [["get", "key"], ["flushall"]])

    def test_woken_commands_have_same_replies(self):
        pushes = templates("set l 1; del l; zadd z 1 a 2.5 b 3 c 4 d; rpush l a b c d e f g; lrange l 0 -1; exists m")
        waits = "blpop x l 0; blmove l m left left 0; blmpop 0 1 l right count 2; brpoplpush l z 0; brpop m 0"
        waits = templates(f"{waits}; bzpopmax x z 0; bzmpop 0 1 z min count 2")
        for protocol in (2, 3):
            producers, workers = self.pair(protocol), [self.pair(protocol) for _ in waits]
            for count, (pair, command) in enumerate(zip(workers, waits, strict=True), 1):
                for worker, producer in zip(pair, producers, strict=True):
                    worker.send(command)
                    await_blocked_clients(producer, count)
            self.compare(producers, pushes)
            for pair, command in zip(workers, waits, strict=True):
                self.assertEqual(*[worker.receive() for worker in pair], command)

    def test_decimal_fractions_add_as_in_redis(self):
        self.compare(self.pair(2), [["incrbyfloat", "sum", it] for it in ("0.1", "0.2", "10.3", "-10.6", "5.0e3")])

    def test_hyperloglogs_have_same_counts_and_can_be_exchanged(self):
        pair = self.pair(2)
        for size in (0, 1, 100, 1500, 2000, 20000):
            elements = [f"{size}:{number}" for number in range(size)]
            self.compare(pair, [["del", "own"], ["pfadd", "own", *elements], ["pfmerge", "all", "own"]])
            self.compare(pair, [["pfcount", "own"], ["pfcount", "all"]])
            values = [connection.call("get", "own")[1] for connection in pair]
            for connection, value in zip(pair, reversed(values), strict=True):
                connection.call("set", "foreign", value)
            self.compare(pair, [["pfcount", "foreign"], ["pfadd", "foreign", "a", "b"], ["pfcount", "foreign", "all"]])

    def test_dumped_values_can_be_exchanged(self):
        pair = self.pair(2)
        for size in (3, 700):
            texts = [str(3**number % 2**62 * (-1) ** number) for number in range(size)]
            texts += ["", "a" * 70, "ab" * 9000]
            self.compare(pair, dumped_values.commands(texts))
            for key, reads in dumped_values.READS.items():
                payloads = [connection.call("dump", key)[1] for connection in pair]
                if key == "stream":
                    # This Redis has a newer format for streams, which the replica rejects.
                    self.assertIn(b"not supported", pair[1].call("restore", "new", 0, payloads[0])[1])
                    payloads[0] = payloads[1]
                for connection, payload in zip(pair, reversed(payloads), strict=True):
                    self.assertEqual(connection.call("restore", "copy", 10**7, payload, "replace"), ("+", b"OK"))
                    for name, *arguments in reads:
                        replies = [connection.call(name, source, *arguments) for source in (key, "copy")]
                        self.assertEqual(*[normalize([name], reply) for reply in replies], f"{name} {key}")
                self.compare(pair, [["ttl", "copy"]])

    def test_long_strings_have_same_common_subsequence(self):
        pair, random = self.pair(2), Random(1)
        for _ in range(20):
            first, second = ("".join(random.choices("acgt", k=random.randrange(300))) for _ in range(2))
            self.compare(pair, [["mset", "a", first, "b", second], ["lcs", "a", "b"], ["lcs", "a", "b", "idx"]])

    def test_slow_log_and_idle_script_kill(self):
        # The entries depend on timing, so only an empty selection is compared.
        commands = ["slowlog reset", "slowlog get 0", "slowlog get -2", "slowlog get x", "slowlog len x", "script kill"]
        for protocol in (2, 3):
            self.compare(self.pair(protocol), [command.split() for command in commands])

    def test_every_command_is_compared(self):
        compared = {template[0] for template in templates(TEMPLATES) + templates(CONTROL)}
        compared |= {template[0] for template in templates(PUBLISHER_COMMANDS) + templates(SUBSCRIBER_COMMANDS)}
        compared |= {"reset", "multi", "eval", "evalsha", "eval_ro", "evalsha_ro", "slowlog"}
        supported = {name.decode() for _, name in self.pair(2)[1].call("command", "list")[1]}
        self.assertEqual(sorted(supported - compared), NOT_COMPARED.split())
