"""The current units on a host that was set up as the manual of 0.3.0 describes."""

import httpx
from qa import ROOT

from .hosts import NAMES, Hosts, eventually, run, ssh

HOST = NAMES[0]
UNITS = "quartet-broker quartet-gateway quartet-backup@broker"

# The unrelated directory `secrets` and the unusual data directory must both be left alone.
SETUP = """set -e
token=$(quartet token new ops --role admin --file /etc/quartet/tokens.toml)
install -D -m 600 /etc/hostname /etc/quartet/secrets/node.pem
echo 'data_dir = "/var/lib/quartet/broker/own"' >/etc/quartet/broker.toml
printf 'QUARTET_LISTEN=0.0.0.0:80\\nQUARTET_ADVERTISE=%s:80\\n' "$(hostname)" >/etc/default/quartet-gateway
printf 'QUARTET_ENDPOINT=localhost:7070\\nQUARTET_TOKEN=%s\\n' "$token" >/etc/default/quartet-backup-broker
systemctl daemon-reload
"""


def check_units() -> None:
    ssh(HOST, f"systemctl restart {UNITS} && systemctl reload {UNITS}")
    eventually(ssh, HOST, "quartet-backup verify --from /var/lib/quartet-backup/broker")
    assert ssh(HOST, f"systemctl is-active {UNITS}").split() == ["active"] * 3
    assert ssh(HOST, "ls /var/lib/quartet/broker/") == "own\n"
    assert httpx.get(f"http://{HOST}:80/v1/routes").status_code == 401


def check(hosts: Hosts) -> None:
    hosts.boot(HOST)
    run("rsync", "-r", ROOT / "deploy/systemd/quartet-.service.d", f"root@{HOST}:/etc/systemd/system")
    ssh(HOST, SETUP)
    check_units()
    print("the units run with the released settings, and the gateway listens on port 80")
    ssh(HOST, "rm /usr/local/lib/quartet/prepare-unit")
    check_units()
    print("they also run if only the unit files are installed")
