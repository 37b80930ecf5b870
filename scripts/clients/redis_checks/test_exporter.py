"""redis_exporter, and the series that its Grafana dashboard shows."""

import subprocess

from qa.servers import request, wait_until

from .cluster import LOOPBACK, REDIS_PORT_OFFSET, TOOLS, Cluster, listens
from .fixture import REDIS_PORT, ClusterTest

LIMIT_BYTES = 1_000_000
DASHBOARD_SERIES = """blocked_clients commands_duration_seconds_total commands_total connected_clients db_keys
    db_keys_expiring evicted_keys_total expired_keys_total keyspace_hits_total keyspace_misses_total memory_max_bytes
    memory_used_bytes net_input_bytes_total net_output_bytes_total up uptime_in_seconds"""


class Exporter(ClusterTest):
    @classmethod
    def new_cluster(cls):
        cluster = Cluster(settings=f"store.evict_above_bytes = {LIMIT_BYTES}")
        cluster.require_token()
        cls.read_token = cluster.new_token("exporter", "--role=read")
        return cluster

    def start_exporter(self):
        address = f"redis://{LOOPBACK}:{self.cluster.primary().port + REDIS_PORT_OFFSET}"
        flags = [f"--redis.addr={address}", f"--redis.password={self.read_token}", "--export-client-list"]
        process = subprocess.Popen([TOOLS / "redis_exporter", f"--web.listen-address={LOOPBACK}:{REDIS_PORT}", *flags])
        self.enterContext(process)
        self.addCleanup(process.kill)
        wait_until("the exporter listens", lambda: listens(LOOPBACK, REDIS_PORT))

    def scrape(self):
        lines = request(REDIS_PORT, "GET", "/metrics").body.decode().splitlines()
        samples = [line.rsplit(" ", 1) for line in lines if line.startswith("redis_")]
        return {series: float(value) for series, value in samples}

    def test_dashboard_has_all_series_while_keys_are_evicted(self):
        self.start_exporter()
        self.connect(client_name="worker").set("permanent", 1)
        with self.client.pipeline(transaction=False) as pipeline:
            for number in range(3000):
                pipeline.set(f"cache:{number}", "x" * 1000, ex=3600)
            pipeline.execute()
        wait_until("the keys fit", lambda: self.scrape()["redis_memory_used_bytes"] <= LIMIT_BYTES)

        samples = self.scrape()
        names = {series.partition("{")[0].removeprefix("redis_") for series in samples}
        self.assertEqual(set(DASHBOARD_SERIES.split()) - names, set())
        keys = self.client.dbsize()
        self.assertEqual(samples['redis_db_keys{db="db0"}'], keys)
        self.assertEqual(samples['redis_db_keys_expiring{db="db0"}'], keys - 1)
        self.assertEqual(samples["redis_evicted_keys_total"], 3001 - keys)
        self.assertEqual(samples["redis_memory_max_bytes"], LIMIT_BYTES)
        self.assertGreater(samples["redis_memory_used_bytes"], 0.99 * LIMIT_BYTES)
        self.assertEqual(samples["redis_connected_slaves"], 2)
        self.assertTrue(any('name="worker"' in series for series in samples))

    def test_redis_py_parses_client_list(self):
        worker = self.connect(client_name="parsed", db=3)
        info = worker.client_info()
        self.assertEqual([info["name"], info["db"], info["user"]], ["parsed", 3, "admin"])
        self.assertEqual([client["name"] for client in self.client.client_list(client_id=[info["id"]])], ["parsed"])
        self.assertEqual(self.client.client_kill_filter(_id=info["id"]), 1)
