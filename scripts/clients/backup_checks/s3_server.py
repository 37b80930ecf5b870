"""SeaweedFS with its S3 API on loopback."""

import http.client
import json
import signal
import subprocess
from pathlib import Path

from qa import servers

MASTER_PORT = 19333
S3_PORT = 18333
FILER_PORT = 18888
BUCKET = "backups"
VARIABLES = {
    "AWS_ENDPOINT_URL": f"http://127.0.0.1:{S3_PORT}",
    "AWS_ACCESS_KEY_ID": "archiver",
    "AWS_SECRET_ACCESS_KEY": "secret-of-the-test",
}


class S3Server:
    def __init__(self, directory: Path) -> None:
        self.directory = directory / "seaweedfs"
        self.directory.mkdir()
        credentials = {"accessKey": VARIABLES["AWS_ACCESS_KEY_ID"], "secretKey": VARIABLES["AWS_SECRET_ACCESS_KEY"]}
        identity = {"name": "archiver", "credentials": [credentials], "actions": ["Read", "Write", "List"]}
        (self.directory / "s3.json").write_text(json.dumps({"identities": [identity]}))
        self.process: subprocess.Popen[bytes] | None = None

    def start(self) -> None:
        command = ["weed", "server", "-dir=.", "-ip=127.0.0.1", "-ip.bind=127.0.0.1", f"-master.port={MASTER_PORT}"]
        command += ["-master.volumeSizeLimitMB=256", "-master.electionTimeout=1s", "-master.telemetry=false"]
        command += ["-volume.port=18080", "-volume.max=32", "-volume.minFreeSpace=0", f"-filer.port={FILER_PORT}"]
        command += ["-s3", "-s3.config=s3.json", f"-s3.port={S3_PORT}", "-s3.port.iceberg=0"]
        with servers.open_log("seaweedfs", self.directory) as log:
            environment = servers.environment()
            self.process = subprocess.Popen(command, cwd=self.directory, env=environment, stdout=log, stderr=log)
        servers.wait_until("SeaweedFS accepts writes", self.is_ready, 180)

    def is_ready(self) -> bool:
        assert self.process
        servers.check_running("seaweedfs", self.process, self.directory)
        try:
            # The filer creates the bucket with its first file.
            return self.put("ready") and servers.request(S3_PORT, "GET", "/status").status == 200
        except OSError, http.client.HTTPException:
            return False

    def put(self, key: str) -> bool:
        """Stores an object through the filer, which needs no signature."""
        return servers.request(FILER_PORT, "PUT", f"/buckets/{BUCKET}/{key}", b"content").status < 300

    def send_signal(self, number: signal.Signals) -> None:
        assert self.process
        self.process.send_signal(number)

    def kill(self) -> None:
        if self.process:
            self.process.kill()
            self.process.wait()
