"""Archives in SeaweedFS, which is paused and killed."""

import signal

from clients.backup_checks.archive import Archive
from clients.backup_checks.s3_server import BUCKET, VARIABLES, S3Server
from clients.backup_checks.scenario import Load, Scenario
from qa import servers

# S3 returns at most 1,000 keys in one listing, and deletes at most 1,000 in one request.
MORE_THAN_ONE_PAGE = 1100


class S3Test(Scenario):
    def setUp(self) -> None:
        super().setUp()
        self.server = S3Server(self.directory)
        self.addCleanup(self.server.kill)
        self.server.start()
        self.archive = Archive(f"s3://{BUCKET}/site/one", self.directory, VARIABLES)

    def failures(self) -> int:
        return self.archive.log.read_text().count("archiving failed")

    def interrupt_storage(self, load: Load) -> None:
        self.server.send_signal(signal.SIGSTOP)
        load.await_writes(200)
        self.server.send_signal(signal.SIGCONT)
        self.archive.await_present()

        failures = self.failures()
        self.server.kill()
        servers.wait_until("the archiver gives up a request", lambda: self.failures() > failures, 180)
        self.server.start()
        self.archive.await_present()

    def test_coordinator(self) -> None:
        self.check_recovery("coordinator", self.interrupt_storage)

    def test_broker(self) -> None:
        self.check_recovery("broker", self.interrupt_storage)

    def test_replica(self) -> None:
        self.check_recovery("replica", self.interrupt_storage)

    def test_retention_lists_and_deletes_more_than_one_page(self) -> None:
        self.assertTrue(self.server.put("site/one/quartet-archive"))
        for number in range(MORE_THAN_ONE_PAGE):
            self.assertTrue(self.server.put(f"site/one/changes/0000000001/{number:010}.batch"))
        self.assertEqual(self.archive.query("prune", "--keep=1d")["files"], MORE_THAN_ONE_PAGE)
        self.assertEqual(self.archive.query("prune", "--keep=1d")["files"], 0)

    def test_wrong_secret_ends_archiver_with_remedy(self) -> None:
        self.archive.environment["AWS_SECRET_ACCESS_KEY"] = "wrong"
        archiver = self.archive.start_archiver(self.start_cluster("coordinator", count=1))
        self.assertEqual(archiver.wait(180), 1)
        self.assertIn("check AWS_ACCESS_KEY_ID", self.archive.log.read_text())
