"""One gateway without a coordinator."""

import signal

from .fixture import HOST, AcmeTest
from .servers import wait_for

GATEWAY = "gateway-1"


class Standalone(AcmeTest):
    def test_restart_keeps_certificate(self) -> None:
        self.servers.start_pebble()
        self.set_sites([HOST])
        self.start([self.gateway(GATEWAY)])
        first = self.wait_for_certificates()
        self.restart(GATEWAY)
        self.assertEqual(self.certificates(), first)
        self.set_sites([HOST, "second.test"])
        self.wait_for_certificates("second.test")
        self.assertEqual(self.servers.orders(), 2)
        self.assertNotIn("2 accounts", self.servers.pebble_log())
        modes = {file.stat().st_mode & 0o777 for file in self.directory.glob("**/acme/*.json")}
        self.assertEqual(modes, {0o600})

    def test_failing_hosts_do_not_block_others(self) -> None:
        self.servers.start_pebble()
        broken = [f"broken-{number}.test" for number in range(20)]
        for host in broken:
            self.servers.misdirect(host)
        self.set_sites([*broken, HOST])
        self.start([self.gateway(GATEWAY)])
        self.wait_for_certificates()
        wait_for("the log has the cause", lambda: "validation failed" in self.nodes[GATEWAY].log.read_text())
        self.assertIn('gateway_acme_hosts{state="missing"} 20', self.metrics(GATEWAY))

    def test_hanging_ca_delays_only_new_site(self) -> None:
        pebble = self.servers.start_pebble()
        self.set_sites([HOST])
        self.start([self.gateway(GATEWAY)])
        first = self.wait_for_certificates()
        pebble.send_signal(signal.SIGSTOP)
        self.set_sites([HOST, "second.test"])
        self.restart(GATEWAY)
        self.assertEqual(self.certificates(), first)
        wait_for("the attempt times out", lambda: "backing off" in self.nodes[GATEWAY].log.read_text())
        pebble.send_signal(signal.SIGCONT)
        self.wait_for_certificates("second.test")
        self.assertEqual(self.certificates(), first)

    def test_site_survives_outage_of_ca_that_loses_account(self) -> None:
        pebble = self.servers.start_pebble(lifetime_seconds=50)
        self.set_sites([HOST])
        self.start([self.gateway(GATEWAY)])
        first = self.wait_for_certificates()
        pebble.kill()
        pebble.wait()
        wait_for("a renewal fails", lambda: 'gateway_acme_hosts{state="failing"} 1' in self.metrics(GATEWAY))
        self.assertEqual(self.certificates(), first)
        self.servers.start_pebble()
        self.wait_for_renewal(first)
