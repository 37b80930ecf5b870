"""redis-py: the rules of the listener, and the keys that it shares with the REST API."""

import http.server
import json
import signal
import socket
import threading
from concurrent.futures import ThreadPoolExecutor

import redis
from qa.servers import request, wait_until

from .cluster import LOOPBACK, REDIS_PORT_OFFSET, Cluster, accepts_writes
from .fixture import ClusterTest
from .wire import Connection


class Listener(ClusterTest):
    @classmethod
    def new_cluster(cls) -> Cluster:
        cluster = Cluster(settings="redis.script_timeout_ms = 250")
        cluster.require_token()
        return cluster

    def wire(self, node=None):
        connection = Connection((node or self.cluster.primary()).port + REDIS_PORT_OFFSET)
        self.addCleanup(connection.close)
        self.assertEqual(connection.call("auth", self.cluster.token), ("+", b"OK"))
        return connection

    def test_keys_are_shared_with_rest_and_change_feed(self):
        last = json.loads(self.cluster.rest("GET", "replication"))["last"]
        self.cluster.rest("PUT", "kv/visits?ttl_seconds=600", b"41")
        self.assertEqual((self.client.incr("visits"), self.client.ttl("visits") > 500), (42, True))
        self.assertTrue(self.connect(db=3, protocol=2).set("visits", "other"))
        self.assertEqual([self.cluster.rest("GET", f"kv/{it}visits") for it in ("", "%FFdb3/")], [b"42", b"other"])
        self.client.delete("visits")
        endpoint = f"--endpoint=http://{LOOPBACK}:{self.cluster.primary().port}"
        command = [
            "quartet",
            endpoint,
            "--token",
            self.cluster.token,
            "replica",
            "changes",
            "--from",
            last,
            "--max=3",
            "--prefix=visits",
        ]
        self.assertRegex(self.cluster.run(*command), r"(?s)visits +41.*visits +42.*delete +visits")

    def test_concurrent_increments_locks_and_transactions_lose_nothing(self):
        def work(_):
            for _ in range(20):
                self.client.incr("plain")
                with self.client.lock("lock", timeout=60, sleep=0.005):
                    self.client.set("locked", int(self.client.get("locked") or 0) + 1)
                self.client.transaction(add_if_unchanged, "watched")

        def add_if_unchanged(pipeline):
            value = int(pipeline.get("watched") or 0)
            pipeline.multi()
            pipeline.set("watched", value + 1)

        with ThreadPoolExecutor(6) as pool:
            list(pool.map(work, range(6)))
        self.assertEqual(self.client.mget("plain", "locked", "watched"), [b"120"] * 3)

    def test_pipeline_shares_log_entries_and_may_exceed_socket_buffers(self):
        def last_index():
            return int(json.loads(self.cluster.rest("GET", "replication"))["last"].split(":")[1])

        before, value, connection = last_index(), b"x" * 5000, self.wire()
        connection.send(*[it for number in range(3000) for it in (["set", number, value], ["get", number])])
        self.assertEqual([connection.receive() for _ in range(6000)], [("+", b"OK"), ("$", value)] * 3000)
        self.assertLess(last_index() - before, 1500)
        self.assertEqual((self.client.dbsize(), len(set(self.client.scan_iter("1*", 100)))), (3000, 1111))
        self.assertEqual((self.client.flushdb(), self.client.dbsize()), (True, 0))

    def test_endless_scripts_keep_primary(self):
        epoch, connections = self.client.sentinel_master("main")["config-epoch"], [self.wire() for _ in range(16)]
        for connection in connections:
            connection.send(["eval", "redis.call('incr', 'runs') while true do end", 0])
        for connection in connections:
            self.assertIn(b"time limit", connection.receive()[1])
        self.assertEqual((self.client.get("runs"), self.client.sentinel_master("main")["config-epoch"]), (None, epoch))

    def test_server_describes_itself(self):
        primary = self.cluster.primary()
        follower = self.connect(next(node for node in self.cluster.nodes if node != primary))
        self.assertEqual([it.info()["role"] for it in (self.client, follower)], ["master", "slave"])
        self.assertEqual(follower.role()[:3], [b"slave", LOOPBACK.encode(), primary.port + REDIS_PORT_OFFSET])
        self.assertEqual((self.client.set("a", 1), self.client.wait(1, 0), len(self.client.time())), (True, 1, 2))
        wait_until("the follower has the key", lambda: follower.get("a") == b"1")
        self.assertRaises(redis.ReadOnlyError, follower.set, "a", 2)
        self.assertEqual(self.client.config_get("maxmemory-p*"), {"maxmemory-policy": "noeviction"})
        self.assertEqual(self.client.command()["set"]["arity"], -3)
        headers = {"authorization": f"Bearer {self.cluster.token}"}
        metrics = request(primary.port, "GET", "/metrics", headers=headers).body.decode()
        self.assertIn('redis_server_commands_total{command="wait"} 1', metrics)

    def test_unsupported_features_name_alternative(self):
        connection = self.wire()
        for command in ("fcall name 0", "migrate host 6379 key 0 1000", "bgsave"):
            self.assertRegex(connection.call(*command.split())[1], b"^ERR .* not supported; use ")

    def test_invalid_input_gets_error_and_end_of_stream(self):
        post = b"POST / HTTP/1.1\r\nHost: localhost\r\n\r\nset a 1\r\n"
        for sent in (post, b"*1\r\n$999999999\r\n", b"*x\r\n", b"quit\r\nset a 1\r\n"):
            connection = self.wire()
            connection.socket.sendall(sent)
            self.assertEqual(connection.replies.read().count(b"\r\n"), 1)
        connection = self.wire()
        connection.socket.sendall(b"get a\nset a 'b c'\r\n")
        connection.socket.shutdown(socket.SHUT_WR)
        self.assertEqual(connection.replies.read(), b"$-1\r\n+OK\r\n")

    def test_clients_follow_failover(self):
        primary = self.cluster.primary()
        others = [node for node in self.cluster.nodes if node != primary]
        subscriber, idle = self.wire(others[0]), self.wire()
        subscriber.call("subscribe", "+switch-master")
        self.client.set("a", 1)
        self.cluster.rest("POST", "replication/demote")
        self.assertEqual(idle.replies.read(), b"")
        new = self.cluster.primary()
        ports = [f"{LOOPBACK} {node.port + REDIS_PORT_OFFSET}" for node in (primary, new)]
        self.assertEqual(subscriber.receive()[1][2][1].decode(), f"main {ports[0]} {ports[1]}")
        self.await_members()
        self.cluster.kill(new.name)
        self.addCleanup(self.cluster.start, new)
        wait_until("the client finds the new primary", lambda: accepts_writes(self.client))
        self.assertEqual(self.client.get("a"), b"1")

    def test_write_without_quorum_is_not_safe_to_retry(self):
        connection, primary = self.wire(), self.cluster.primary()
        for node in self.cluster.nodes:
            if node != primary:
                self.cluster.processes[node.name].send_signal(signal.SIGSTOP)
                self.addCleanup(self.cluster.processes[node.name].send_signal, signal.SIGCONT)
        self.assertRegex(connection.call("incr", "a")[1], b"^INDETERMINATE")


class Settings(ClusterTest):
    @classmethod
    def new_cluster(cls):
        return Cluster(settings='redis.ack = "all"\nredis.scripts = false')

    def test_level_and_scripts_follow_settings(self):
        self.assertEqual(self.client.wait(2, 0), 2)
        self.assertEqual(self.client.waitaof(1, 2, 0), [1, 2])
        self.assertRaisesRegex(redis.ResponseError, "redis.scripts", self.client.eval, "return 1", 0)
        primary = self.cluster.primary()
        self.cluster.kill(next(node.name for node in self.cluster.nodes if node != primary))
        self.assertRaisesRegex(redis.ResponseError, "^INDETERMINATE", self.client.set, "a", 1)


class Security(ClusterTest):
    @classmethod
    def setUpClass(cls):
        cls.cluster = Cluster([LOOPBACK], 'tls = { certificate_file = "cert.pem", key_file = "key.pem" }')
        cls.addClassCleanup(cls.cluster.close)
        key = "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout key.pem"
        cls.cluster.run(
            *f"openssl req -x509 {key} -subj /CN=r -addext subjectAltName=IP:{LOOPBACK} -out cert.pem".split()
        )
        cls.cluster.require_token()
        cls.token = cls.cluster.new_token("app", "--role=read,write", "--prefix=app:")
        cls.cluster.start()

    def setUp(self):
        pass

    def connect(self, token):
        certificate = self.cluster.directory / "cert.pem"
        return redis.Redis(*self.cluster.addresses[0], password=token, ssl=True, ssl_ca_certs=certificate, retry=None)

    def test_token_limits_keys_until_it_is_removed(self):
        admin, app = self.connect(self.cluster.token), self.connect(self.token)
        # The listener closes connections until the service has started.
        wait_until("the node accepts writes", lambda: accepts_writes(admin))
        admin.mset({"app:a": 1, "other": 1})
        self.assertEqual((app.keys(), app.flushdb(), admin.keys()), ([b"app:a"], True, [b"other"]))
        self.assertRaises(redis.exceptions.NoPermissionError, app.eval, "return redis.call('get', 'other')", 0)
        for token in (None, "wrong"):
            self.assertRaises(redis.AuthenticationError, self.connect(token).get, "app:a")

        tokens = self.cluster.directory / "tokens"
        tokens.write_text(tokens.read_text().rpartition("[[")[0])
        wait_until("the connection is closed", lambda: admin.info()["connected_clients"] == 1)
        self.assertRaises(redis.RedisError, app.get, "app:a")

    def test_open_address_needs_authentication(self):
        command = "quartet-replica check-config --set redis.listen=0.0.0.0:6379 2>&1 || true"
        self.assertRegex(self.cluster.run("sh", "-c", command), "redis.listen.*insecure")


class Limits(ClusterTest):
    @classmethod
    def new_cluster(cls):
        return Cluster([LOOPBACK], "limits = { max_buffered_bytes = 33554432, body_timeout_seconds = 5 }")

    def test_unfinished_requests_stay_within_budget_and_end(self):
        def upload():
            with socket.create_connection(self.cluster.addresses[0], 60) as connection:
                try:
                    connection.sendall(b"*3\r\n$3\r\nset\r\n$1\r\na\r\n$4000000\r\n" + b"x" * 3_900_000)
                    replies.append(connection.recv(4))
                except ConnectionError:
                    replies.append(b"")

        replies, threads = [], [threading.Thread(target=upload) for _ in range(20)]
        for step in (threading.Thread.start, threading.Thread.join):
            list(map(step, threads))
        self.assertEqual((len(replies), set(replies)), (20, {b"-OOM", b""}))
        self.assertEqual((self.client.get("a"), self.client.set("a", b"x" * 2**22)), (None, True))

    def test_drain_closes_idle_connection(self):
        (node,) = self.cluster.nodes
        with socket.create_connection(self.cluster.addresses[0], 60) as connection:
            connection.sendall(b"ping\r\n")
            self.assertEqual(connection.recv(7), b"+PONG\r\n")
            self.cluster.processes[node.name].terminate()
            self.assertEqual(connection.recv(1), b"")
        self.assertEqual(self.cluster.processes[node.name].wait(60), 0)
        self.cluster.start()


class Tracing(ClusterTest):
    spans = ""

    @classmethod
    def new_cluster(cls):
        class Collector(http.server.BaseHTTPRequestHandler):
            def do_POST(self):
                cls.spans += self.rfile.read(int(self.headers["content-length"])).decode()
                self.send_response_only(200)
                self.end_headers()

        collector = http.server.HTTPServer((LOOPBACK, 0), Collector)
        threading.Thread(target=collector.serve_forever, daemon=True).start()
        cluster = Cluster([LOOPBACK])
        endpoint = f"OTEL_EXPORTER_OTLP_ENDPOINT=http://{LOOPBACK}:{collector.server_port}"
        variables = endpoint, "OTEL_EXPORTER_OTLP_PROTOCOL=http/json", "OTEL_TRACES_SAMPLER=always_on"
        cluster.launchers[cluster.nodes[0].name] = ["env", *variables]
        return cluster

    def test_command_has_span_without_its_data(self):
        self.client.append("secret", "secret")
        wait_until("the span is exported", lambda: '"append"' in self.spans)
        self.assertIn("db.system.name", self.spans)
        self.assertNotIn("secret", self.spans)
