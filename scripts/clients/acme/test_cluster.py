"""Three gateways that share certificates through the coordinator."""

import base64
import signal

from .fixture import HOST, AcmeTest
from .servers import wait_for


class Cluster(AcmeTest):
    def test_gateways_make_one_order_per_host(self) -> None:
        self.servers.start_pebble_behind_queue()
        self.start_cluster()
        hosts = [f"site-{number}.test" for number in range(200)]
        self.set_sites(hosts)
        for host in hosts:
            self.assertEqual(len(self.wait_for_certificates(host)), 1)
        self.assertEqual(self.servers.orders(), len(hosts))

    def test_order_is_finished_after_holder_is_killed(self) -> None:
        self.servers.start_pebble()
        self.start_cluster()
        # The order stays pending while the load balancer is paused.
        self.haproxy.send_signal(signal.SIGSTOP)
        self.set_sites([HOST])
        wait_for("the validation starts", lambda: self.servers.is_validating(HOST))
        [holder] = [value.decode() for value in self.stored_values("quartet/acme/locks")]
        self.nodes[holder].kill()
        self.gateways.remove(holder)
        self.haproxy.send_signal(signal.SIGCONT)
        self.assertEqual(len(self.wait_for_certificates()), 1)
        self.assertEqual(self.servers.orders(), 1)

    def test_renewal_fails_no_handshake(self) -> None:
        self.servers.start_pebble(lifetime_seconds=30)
        self.start_cluster()
        self.set_sites([HOST])
        self.wait_for_renewal(self.wait_for_certificates())
        self.assertEqual(self.servers.orders(), 2)

    def test_restart_during_coordinator_outage_keeps_certificate(self) -> None:
        first = self.serve_one_site()
        self.nodes["coordinator"].kill()
        self.set_sites([HOST, "second.test"])
        self.restart("gateway-1")
        self.assertEqual(self.certificates(), first)
        self.restart("coordinator")
        self.wait_for_certificates("second.test")
        self.assertEqual(self.servers.orders(), 2)

    def test_coordinator_and_backup_have_no_private_key(self) -> None:
        self.serve_one_site()
        copy = next(self.directory.glob("**/acme/*.pem"))
        # The second line of a P-256 key in PKCS #8 contains most of the secret scalar.
        key_line = copy.read_bytes().splitlines()[2]
        for content in (b"".join(self.stored_values("quartet")), self.backup()):
            self.assertIn(b'"sealed"', content)
            for secret in (b"PRIVATE KEY", key_line, base64.b64decode(key_line)):
                self.assertNotIn(secret, content)

    def test_gateways_without_sealing_key_order_their_own_certificates(self) -> None:
        self.servers.start_pebble()
        self.start_cluster(sealing_key_file="")
        self.set_sites([HOST])
        self.assertEqual(len(self.wait_for_certificates()), 3)
        self.assertNotIn(b'"sealed"', self.backup())

    def serve_one_site(self) -> set[bytes]:
        self.servers.start_pebble()
        self.start_cluster()
        self.set_sites([HOST])
        certificates = self.wait_for_certificates()
        wait_for("each gateway has a copy", lambda: len(list(self.directory.glob("**/acme/*.pem"))) == 3)
        return certificates
