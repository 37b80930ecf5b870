"""The errors, targets and endpoints of `quartet backup`."""

import re
import shutil
from datetime import datetime, timedelta, timezone
from pathlib import Path

from clients.backup_checks.scenario import Scenario
from qa import servers

FIXTURE = Path(__file__).parents[3] / "crates/backup/tests/fixtures/coordinator-v1"


class CommandTest(Scenario):
    def test_archive_of_first_version_restores(self) -> None:
        shutil.copytree(FIXTURE, self.archive.location)
        (mistake,) = self.archive.query("operations")["operations"]
        self.assertEqual(self.restore("coordinator", mistake["until"]).records("orders"), {"in-base", "in-changes"})

    def test_damaged_file_is_named_and_restore_leaves_nothing(self) -> None:
        shutil.copytree(FIXTURE, self.archive.location)
        batch = Path(self.archive.location, "changes/0000000001/0000000000.batch")
        batch.write_bytes(batch.read_bytes()[:-1])
        parent = self.directory / "parent"
        parent.mkdir()
        for arguments in (["restore", "--data-dir", str(parent / "data")], ["verify", "--temp-dir", str(parent)]):
            result = self.archive.attempt(*arguments)
            self.assertEqual(result.returncode, 1)
            self.assertIn("changes/0000000001/0000000000.batch is damaged", result.stderr)
            self.assertEqual(list(parent.iterdir()), [])

    def test_missing_batch_fails_search_and_check_of_files(self) -> None:
        shutil.copytree(FIXTURE, self.archive.location)
        Path(self.archive.location, "changes/0000000001/0000000000.batch").unlink()
        for arguments, status in [
            (["operations"], 1),
            (["operations", "--allow-incomplete"], 0),
            (["list", "--check-files"], 1),
            (["list"], 0),
        ]:
            result = self.archive.attempt(*arguments)
            self.assertEqual(result.returncode, status, arguments)
            self.assertIn("0000000000.batch", result.stderr)

    def test_error_of_service_is_shown(self) -> None:
        shutil.copytree(FIXTURE, self.archive.location)
        result = self.archive.attempt("restore", "--data-dir", str(self.directory / "data"), "--", "--no-such-option")
        self.assertEqual(result.returncode, 1)
        self.assertRegex(result.stderr, "quartet-coordinator failed: .*--no-such-option")

    def test_unrelated_cluster_and_wrong_token_end_archiver(self) -> None:
        shutil.copytree(FIXTURE, self.archive.location)
        cluster = self.start_cluster("coordinator", count=1)
        self.assertEqual(self.archive.start_archiver(cluster).wait(180), 1)
        self.assertIn("pass --allow-other-cluster", self.archive.log.read_text())
        self.assertEqual(self.archive.start_archiver(cluster, "--token=wrong").wait(180), 1)
        self.assertIn("check --token", self.archive.log.read_text())
        self.archive.start_archiver(cluster, "--allow-other-cluster")
        self.archive.await_present()

    def test_restored_copy_gets_archive_only_after_original_has_stopped(self) -> None:
        original = self.start_cluster("broker")
        self.archive.start_archiver(original)
        self.archive.await_present()
        original.write("orders", "just-written")
        copy = self.restore("broker", "now")
        self.assertEqual(copy.records("orders"), {"just-written"})
        self.archive.stop_archiver()
        self.assertEqual(self.archive.start_archiver(copy).wait(180), 1)
        self.assertIn("which still runs", self.archive.log.read_text())
        original.kill()
        self.check_further_use(copy)

    def test_zone_names_and_unix_times_select_same_moment(self) -> None:
        shutil.copytree(FIXTURE, self.archive.location)
        self.archive.environment["TZ"] = "Asia/Shanghai"
        for until in ("2026-07-01 14:00 europe/berlin", "Wed Jul  1 20:00:00 CST 2026", "1782907200"):
            result = self.archive.attempt("verify", "--until", until)
            self.assertIn("cannot restore to 2026-07-01T12:00:00.000Z", result.stderr)
        self.assertIn("ambiguous", self.archive.attempt("verify", "--until", "2026-10-25 02:30 Europe/Berlin").stderr)

    def test_idle_service_restores_to_time_with_offset_and_archiver_serves_metrics(self) -> None:
        cluster = self.start_cluster("coordinator", count=1)
        self.archive.start_archiver(cluster, "--listen=127.0.0.1:0")
        self.archive.await_present()
        cluster.write("orders", "early")
        self.archive.await_present()
        moment = datetime.now(timezone(timedelta(hours=5, minutes=30)))
        self.archive.await_present()
        cluster.write("orders", "late")
        self.archive.await_present()

        address = re.search(r"serving metrics.*127\.0\.0\.1:(\d+)", self.archive.log.read_text())
        assert address
        port = int(address[1])
        servers.succeed(port, "GET", "/readyz")
        metrics = servers.succeed(port, "GET", "/metrics").body.decode()
        self.assertIn("archiver_bases_total 1\n", metrics)
        self.assertRegex(metrics, r'archiver_stored_bytes_total\{kind="changes"\} [1-9]')
        self.assertRegex(metrics, r"\narchiver_newest_point_age_seconds \d")
        self.assertEqual(self.restore("coordinator", str(moment)).records("orders"), {"early"})
