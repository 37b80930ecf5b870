"""The comparisons of Pub/Sub and keyspace notifications, which are part of test_differential.py."""

from random import Random

from .commands import TEMPLATES, expand, templates

ROUNDS = 300
SUBSCRIBER_COMMANDS = """
subscribe a|b|news.1|+1 |b|a; psubscribe news.*|?|[ab]|n*1 |?; ssubscribe a|b |a; subscribe; ping |hello
unsubscribe a|b|news.1|x |a; punsubscribe news.*|?|[ab]|x; sunsubscribe a|b|x; echo a
"""
PUBLISHER_COMMANDS = """
publish a|b|news.1|news.2|+1|x one|two; spublish a|b|news.1 one; publish a; pubsub numsub |a |b|news.1
pubsub shardnumsub |a |b; pubsub numpat |x; pubsub channels |*|news*|[ab]; pubsub shardchannels |a
"""
READS = """
set k 1; get k; get a; mget a k b; exists a k; hget a f; lrange a 0 1; zscore a m; ttl a; incr c; object encoding a
getdel a; getex a; getset d 1; set e 1 get; set f 1 nx; copy a g; copy k g; bitop or h a b; sort a store i; pfmerge p a
sunion a b; sinterstore j a b; zunionstore z 2 a b; zrangestore z a 0 1; lpop a; del a; rename k l
"""
MARKER = ("$", b"marker")


def receive_until_marker(connection):
    """Returns the replies and messages before the first that ends with the marker."""
    received = []
    while True:
        kind, value = connection.receive()
        if (kind, value) == MARKER or (isinstance(value, list) and value[-1:] == [MARKER]):
            return received
        received.append((kind, value))


def exchange(connection, *commands):
    """Sends commands, and returns all that arrives up to their replies."""
    connection.send(*commands, ["ping", "marker"])
    return receive_until_marker(connection)


def is_pattern_message(reply):
    return isinstance(reply[1], list) and reply[1][:1] == [("$", b"pmessage")]


def without_pattern_order(received):
    """Redis visits the patterns in the order of a hash table."""
    return [reply for reply in received if not is_pattern_message(reply)], sorted(filter(is_pattern_message, received))


class PubSubComparisons:
    def subscribe_to_events(self, flags):
        """Returns a pair of writers, and a pair of subscribers of all their events."""
        writers, subscribers = self.pair(2), self.pair(2)
        self.compare(writers, [["config", "set", "notify-keyspace-events", flags]])
        self.addCleanup(self.compare, writers, [["config", "set", "notify-keyspace-events", ""]])
        self.compare(subscribers, [["psubscribe", "__key*"]])
        return writers, subscribers

    def compare_events(self, writers, subscribers, commands):
        """Compares only the events of the commands, because other tests compare their replies."""
        for writer in writers:
            writer.send(*commands, ["publish", "__key", "marker"])
            for _ in range(len(commands) + 1):
                writer.receive()
        expected, actual = (
            [(fields[2][1], fields[3][1]) for _, fields in receive_until_marker(subscriber)]
            for subscriber in subscribers
        )
        self.assertEqual(expected, actual, commands)
        return len(expected)

    def test_subscribers_get_same_replies_and_messages(self):
        of_subscriber, of_publisher = templates(SUBSCRIBER_COMMANDS), templates(PUBLISHER_COMMANDS)
        for protocol in (2, 3):
            random, subscribers, publishers = Random(protocol), self.pair(protocol), self.pair(protocol)
            for _ in range(ROUNDS):
                command = expand(random.choice(of_publisher), random)
                replies = [publisher.call(*command) for publisher in publishers]
                if command[1].endswith("channels"):
                    replies = [sorted(value) for _, value in replies]
                self.assertEqual(*replies, command)
                commands = [expand(random.choice(of_subscriber), random) for _ in range(random.choice([1, 4]))]
                received = [without_pattern_order(exchange(subscriber, *commands)) for subscriber in subscribers]
                self.assertEqual(*received, commands)
                # A subscriber's own message follows the reply, and arrives with the next exchange.
                self.compare(subscribers, [["publish", "a", "own"]])
            self.compare(subscribers, [["reset"], ["ping"]])
            self.compare(publishers, [["pubsub", "channels"], ["pubsub", "numpat"], ["pubsub", "shardchannels"]])

    def test_transactions_and_scripts_publish_same_messages(self):
        script = "redis.call('set', 'a', 1) return redis.call('publish', '__key', redis.call('pubsub', 'numpat'))"
        transaction = [["publish", "__key", "first"], ["set", "a", 2], ["lpush", "a", 1], ["publish", "__key", "last"]]
        writers, subscribers = self.subscribe_to_events("KEg$ln")
        for commands in (
            [["eval", script, 0]],
            [["eval_ro", "return redis.call('publish', '__key', 'a')", 0]],
            [["multi"], *transaction, ["exec"]],
            [["multi"], *transaction, ["discard"]],
            [["select", 3], ["set", "a", 1], ["move", "a", 4], ["swapdb", 3, 4], ["flushall"], ["select", 0]],
        ):
            self.compare_events(writers, subscribers, commands)

    def test_set_that_keeps_ttl_has_no_expire_event(self):
        writers, subscribers = self.subscribe_to_events("Kg$")
        commands = [["set", "a", 1, "ex", 100], ["set", "a", 2, "keepttl"]]
        self.assertEqual(self.compare_events(writers, subscribers, commands), 3)

    def test_random_commands_have_same_events(self):
        data, random = templates(TEMPLATES), Random(self.seeds)
        writers, subscribers = self.subscribe_to_events("KEg$lshztn")
        events = 0
        for _ in range(ROUNDS * self.seeds // 2):
            commands = [expand(random.choice(data), random) for _ in range(10)]
            # Redis has no event for a BITFIELD that only pads the string, because all its writes overflow.
            commands = [command for command in commands if command[0] != "bitfield" or "fail" not in command]
            events += self.compare_events(writers, subscribers, commands)
        self.assertGreater(events, ROUNDS)

    def test_reads_have_same_misses(self):
        writers, subscribers = self.subscribe_to_events("Em")
        self.assertGreater(self.compare_events(writers, subscribers, templates(READS)), 0)

    def test_event_flags_have_same_text(self):
        writers, _ = self.subscribe_to_events("")
        for flags in ("KA", "Exg", "$lshzxeKE", "mEtn", ""):
            name = "notify-keyspace-events"
            self.compare(writers, [["config", "set", name, flags], ["config", "get", name]])
