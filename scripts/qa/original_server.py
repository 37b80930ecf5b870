"""Runs a client against one new etcd or Consul server, whose address becomes the client's last argument."""

import argparse
import subprocess
import sys
import tempfile
from dataclasses import dataclass
from pathlib import Path

from qa import namespaces
from qa.servers import environment, request, wait_until

CLIENT_TIMEOUT_SECONDS = 300


@dataclass
class Server:
    command: str
    address: str
    ready_port: int
    ready_path: str = "/readyz"

    def is_ready(self) -> bool:
        try:
            response = request(self.ready_port, "GET", self.ready_path)
        except OSError:
            return False
        # Consul lists no service until it has registered its own node.
        return response.status == 200 and response.body.strip() != b"[]"


def etcd_server() -> Server:
    url = "http://127.0.0.1:19379"
    urls = f"--listen-client-urls={url} --advertise-client-urls={url} --listen-peer-urls=http://127.0.0.1:19380"
    return Server(f"etcd --data-dir=data {urls}", url, 19379)


def consul_server() -> Server:
    ports = "-http-port=19500 -server-port=19501 -serf-lan-port=19502 -serf-wan-port=-1 -dns-port=-1 -grpc-port=-1"
    command = f"consul agent -dev -hcl=disable_update_check=true {ports}"
    return Server(command, "127.0.0.1:19500", 19500, "/v1/health/service/consul")


def run(server: Server, client: list[str], directory: Path) -> None:
    with (directory / "log").open("wb") as log:
        process = subprocess.Popen(server.command.split(), cwd=directory, env=environment(), stdout=log, stderr=log)
    try:
        wait_until("the server is ready", lambda: process.poll() is not None or server.is_ready())
        if process.poll() is not None:
            raise subprocess.CalledProcessError(process.returncode, server.command)
        subprocess.run([*client, server.address], timeout=CLIENT_TIMEOUT_SECONDS, check=True)
    except (subprocess.SubprocessError, TimeoutError) as error:
        sys.exit(f"{(directory / 'log').read_text()[-2000:]}\nerror: {error}")
    finally:
        process.kill()
        process.wait()


def main() -> None:
    servers = {"etcd": etcd_server, "consul": consul_server}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("api", choices=servers)
    parser.add_argument("client", nargs=argparse.REMAINDER)
    arguments = parser.parse_args()
    namespaces.enter_if_available()
    with tempfile.TemporaryDirectory() as directory:
        run(servers[arguments.api](), arguments.client, Path(directory))


if __name__ == "__main__":
    main()
