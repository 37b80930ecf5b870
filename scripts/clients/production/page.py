"""The sections of production.md, and the checks of what they promise."""

import json
import os
import ssl
import subprocess
import time
from pathlib import Path

import httpx

from . import manual
from .hosts import NAMES, NEW_NAME, OWN_ADDRESS, STORES, Hosts, eventually, ssh
from .load import Load
from .manual import shell
from .protocols import admin_token, check_clients, expect_rejection, https, rest

TLS_PORTS = (2379, 7070, 6300, 8080, 9092, 5672, 6379, 8500)


def blocks(heading: str) -> list[str]:
    return manual.blocks("production.md", heading)


def check_doctor() -> None:
    report = shell("quartet doctor")
    assert "No problems found." in report, report
    for store in STORES:
        assert f"recoverable point of the {store}" in report, f"the {store} has no archive:\n{report}"


def start_cluster() -> None:
    *setup, verification = blocks("Start a cluster")
    assert manual.count_commands("".join([*setup, verification])) <= 5
    for block in setup:
        print(shell(block))
    eventually(shell, verification)
    eventually(check_doctor)
    print("doctor has no warning")


def check_secrets_are_private() -> None:
    for host in NAMES:
        assert ssh(host, "stat -c '%U %a' /etc/quartet/secrets") == "root 700\n"
        assert ssh(host, "ls /run/quartet/backup-broker").split() == ["archive.token", "ca.pem"]
        assert "sealing.key" not in ssh(host, "ls /run/quartet/broker")
        assert not ssh(host, "find /run/quartet -mindepth 1 -perm /077")
        ssh(host, "! pgrep --uid 0 ^quartet-")


def check_trace() -> None:
    with https(admin_token()) as client:
        response = client.put(f"https://{NAMES[0]}:8080/replica/v1/kv/traced", content="1").raise_for_status()

    def check_jaeger() -> None:
        trace = httpx.get(f"http://jaeger:16686/api/v3/traces/{response.headers['x-trace-id']}").text
        assert '"quartet-gateway"' in trace and '"quartet-replica"' in trace, trace

    eventually(check_jaeger)
    print("Jaeger shows a write through the gateway and the replica service")


def check_served_certificates() -> None:
    for host in NAMES:
        issued = "".join(Path(f"cluster/{host}/secrets/node.pem").read_text().split())
        for port in TLS_PORTS:
            served = "".join(ssl.get_server_certificate((host, port), timeout=30).split())
            assert served in issued, f"{host}:{port} serves an old certificate"


def process_ids() -> list[str]:
    return [ssh(host, "pgrep ^quartet-") for host in NAMES]


def rotate_under_load(distribute: str) -> None:
    [renew, rotate] = blocks("Renew certificates")
    steps = {
        "node.pem": [renew],
        "ca.pem": [rotate] * 3,
        "services.token": [rotate.replace("--rotate ca", "--rotate tokens")] * 3,
    }
    processes = process_ids()
    old_token = Path(f"cluster/{NAMES[0]}/secrets/gateway.token").read_text().strip()
    with Load() as load:
        for name, commands in steps.items():
            file = Path(f"cluster/{NAMES[0]}/secrets/{name}")
            old = file.read_text()
            for command in commands:
                print(shell(command))
                load.wait_for_every_host()
                shell(distribute)
                eventually(check_served_certificates)
                # The pause that the page prescribes.
                time.sleep(10)
                load.wait_for_every_host()
            assert old not in file.read_text(), f"{name} was not replaced"
    for host in NAMES:
        expect_rejection(rest, host, old_token)
    assert process_ids() == processes, "a process restarted"
    print(f"the certificates, the CA and the tokens were replaced, and none of {load.rounds.total()} rounds failed")


def check_archives() -> None:
    now_ms = time.time() * 1000

    def check_current(host: str, archive: str) -> None:
        ranges = json.loads(ssh(host, f"quartet-backup list --from {archive} --json"))["ranges"]
        assert ranges and ranges[-1]["until"]["time_ms"] > now_ms, f"{host}:{archive} lacks the last writes"

    for host in NAMES:
        for store in STORES:
            archive = f"/var/lib/quartet-backup/{store}"
            eventually(check_current, host, archive)
            ssh(host, f"quartet-backup verify --from {archive}")
    print("the archives include the last writes, and can be restored")


def add_host(hosts: Hosts) -> None:
    hosts.boot(NEW_NAME)
    for block in blocks("Add, replace and remove nodes"):
        print(shell(block))
    shell(f"quartet wait https://{NEW_NAME}:7070 https://{NEW_NAME}:8080/broker/v1/queues")
    eventually(rest, NEW_NAME, admin_token())
    print(f"{NEW_NAME} serves requests")


def check(hosts: Hosts, jaeger: str) -> None:
    environment = {**os.environ, "JAEGER_LISTEN_HOST": OWN_ADDRESS}
    subprocess.Popen([jaeger], env=environment, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    for name in NAMES:
        hosts.boot(name)
    start_cluster()
    check_secrets_are_private()
    [request] = blocks("Send a request")
    shell(request)
    [create, distribute, use] = blocks("Give an application a token")
    shell(create)
    shell(distribute)
    eventually(shell, use)
    check_clients()
    check_trace()
    rotate_under_load(distribute)
    check_archives()
    # Open connections hide a stale secret, so the nodes must also connect anew.
    ssh(NAMES[0], "systemctl restart 'quartet-*'")
    eventually(check_doctor)
    add_host(hosts)
