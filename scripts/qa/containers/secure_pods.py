"""Runs the pods of a rendered overlay of deploy/kubernetes/secure as local processes, each in a network namespace.

Call it in private namespaces, in a directory with objects.json. The Secret comes from the command in containers.md.
"""

import itertools
import json
import os
import re
import subprocess
import time
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from qa import ROOT

SECRETS = Path("cluster/pods/secrets")
CURL = "curl -fsS -m 20 --noproxy '*' -K cluster/admin/curlrc"
WRITES = {"coordinator": "v1/kv/color", "broker": "v1/queues/jobs", "replica": "v1/kv/color?ack=all"}

CREATE_NETWORK = """
mount --bind hosts /etc/hosts
mount -t tmpfs tmpfs /run
ip link add pods up type bridge
ip address add 192.0.2.100/24 dev pods
"""
CONNECT_POD = """
ip netns add {name}
ip link add up master pods type veth peer eth0 netns {name}
nsenter --net=/run/netns/{name} sh -ec 'ip address add {address}/24 dev eth0; ip link set eth0 up; ip link set lo up'
"""


@dataclass
class Pod:
    name: str
    address: str
    workload: Any

    @property
    def container(self) -> Any:
        return self.workload["spec"]["template"]["spec"]["containers"][0]

    def dns_names(self, objects: list[Any]) -> list[str]:
        names = [self.name]
        labels = self.workload["spec"]["template"]["metadata"]["labels"]
        for service in objects:
            if service["kind"] == "Service" and service["spec"]["selector"] == labels:
                name = service["metadata"]["name"]
                governs = name == self.workload["spec"].get("serviceName")
                names.append(f"{self.name}.{name}.quartet.svc" if governs else f"{name}.quartet.svc")
        return names

    def localize(self, text: str) -> str:
        return text.replace("/etc/quartet", str(Path(self.name).resolve()))

    def mount_volumes(self, objects: list[Any]) -> None:
        volumes = {volume["name"]: volume for volume in self.workload["spec"]["template"]["spec"]["volumes"]}
        for mount in self.container["volumeMounts"]:
            path = Path(self.localize(mount["mountPath"]))
            for name, text in volume_files(volumes.get(mount["name"], {}), objects).items():
                file = path if "subPath" in mount else path / name
                file.parent.mkdir(parents=True, exist_ok=True)
                file.write_text(self.localize(text))
                file.chmod(0o440)

    def start(self) -> None:
        provided = {"QUARTET_NODE": self.name, "POD_NAMESPACE": "quartet", "ARCHIVES": "archives"}
        variables = {"PATH": os.environ["PATH"], "QUARTET_DATA_DIR": f"{self.name}/data"}

        def expand(text: str) -> str:
            return self.localize(re.sub(r"\$\((\w+)\)", lambda match: variables[match[1]], text))

        for variable in self.container["env"]:
            name = variable["name"]
            assert name != "QUARTET_TOKEN", f"{self.name} needs a token besides those of the Secret"
            if value := variable.get("value", provided.get(name)):
                variables[name] = expand(value)
        command = [f"quartet-{self.container['name']}", *map(expand, self.container["args"])]
        subprocess.run(["sh", "-ec", CONNECT_POD.format(name=self.name, address=self.address)], check=True)
        with Path(f"{self.name}.log").open("w") as log:
            subprocess.Popen(
                ["nsenter", f"--net=/run/netns/{self.name}", *command], env=variables, stdout=log, stderr=log
            )

    def probed_port(self) -> int:
        name = self.container["readinessProbe"]["httpGet"]["port"]
        return next(int(port["containerPort"]) for port in self.container["ports"] if port["name"] == name)

    def probe(self) -> None:
        """Like the kubelet, it sends no token and does not verify the certificate."""
        for kind in ("livenessProbe", "readinessProbe"):
            probe = self.container[kind]["httpGet"]
            url = f"{probe.get('scheme', 'HTTP')}://{self.address}:{self.probed_port()}{probe['path']}"
            eventually(f"curl -fsSk -m 20 --noproxy '*' {url} || ! tail -n 5 {self.name}.log")


def volume_files(volume: Any, objects: list[Any]) -> dict[str, str]:
    if secret := volume.get("secret"):
        assert secret["secretName"] == "quartet-secrets"
        names = [item["key"] for item in secret.get("items", [])] or [file.name for file in SECRETS.iterdir()]
        return {name: (SECRETS / name).read_text() for name in names}
    if reference := volume.get("configMap"):
        return next(dict(found["data"]) for found in objects if found["metadata"]["name"] == reference["name"])
    return {}


def eventually(script: str, expected: str = "") -> None:
    deadline = time.monotonic() + 120
    while True:
        result = subprocess.run(["bash", "-c", script], capture_output=True, text=True, check=False)
        if result.returncode == 0 and expected in result.stdout:
            return
        assert time.monotonic() < deadline, f"{script} failed:\n{result.stdout}{result.stderr}"
        time.sleep(0.5)


def main() -> None:
    assert os.getpid() == 1, "this program needs its own namespaces; run scripts/check-kubernetes"
    page = (ROOT / "docs/operations/containers.md").read_text().replace("\\\n", "")
    [init] = re.findall(r"^quartet init --hosts pods .*", page, re.M)
    subprocess.run(["bash", "-c", init], stdout=subprocess.DEVNULL, check=True)

    objects = json.loads(Path("objects.json").read_text())
    addresses = (f"192.0.2.{number}" for number in itertools.count(1))
    pods = [
        Pod(f"{workload['metadata']['name']}-{number}", next(addresses), workload)
        for workload in objects
        for number in range(workload.get("spec", {}).get("replicas", 0))
    ]
    Path("hosts").write_text("".join(f"{pod.address} {' '.join(pod.dns_names(objects))}\n" for pod in pods))
    subprocess.run(["sh", "-ec", CREATE_NETWORK], check=True)
    for pod in pods:
        pod.mount_volumes(objects)
        pod.start()
    for pod in pods:
        pod.probe()

    ports = {pod.container["name"]: pod.probed_port() for pod in pods}
    for service in ports.keys() & WRITES.keys():
        url = f"https://{service}-client.quartet.svc:{ports[service]}/{WRITES[service]}"
        eventually(f"{CURL} -X PUT -d '{{}}' '{url}'")
        eventually(f"curl -s --noproxy '*' --cacert {SECRETS}/ca.pem '{url}'", '"status":401')
    if "gateway" in ports:
        gateway = f"https://gateway.quartet.svc:{ports['gateway']}"
        eventually(f". cluster/admin/env && quartet doctor --endpoint {gateway}", "No problems found.")


if __name__ == "__main__":
    main()
