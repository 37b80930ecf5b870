"""Checks py-consul or python-consul2, whichever is installed, against an empty server at HOST:PORT."""

import base64
import sys
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import consul  # type: ignore[import-not-found]
from expect import equal


def check_keys(client: Any) -> None:
    kv = client.kv
    equal("absent key", kv.get("app/a")[1], None)
    equal("put", kv.put("app/a", b"\x00\xff", flags=7), True)
    index, entry = kv.get("app/a")
    equal("entry", (entry["Value"], entry["Flags"], entry["ModifyIndex"]), (b"\x00\xff", 7, int(index)))
    equal("create an existing key", kv.put("app/a", "x", cas=0), False)
    equal("swap", kv.put("app/a", "groß", cas=entry["ModifyIndex"]), True)
    equal("delete at an old index", kv.delete("app/a", cas=entry["ModifyIndex"]), False)
    kv.put("app/dir/b c", None)
    equal("values", [entry["Value"] for entry in kv.get("app/", recurse=True)[1]], ["groß".encode(), None])
    equal("folder", kv.get("app/", keys=True, separator="/")[1], ["app/a", "app/dir/"])

    index, _ = kv.get("app/a", consistency="consistent")
    equal("index after a timeout", kv.get("app/a", index=index, wait="100ms")[0], index)
    with ThreadPoolExecutor() as pool:
        blocked = pool.submit(kv.get, "app/a", index=index, wait="60s")
        kv.put("app/a", "changed")
        equal("result of the blocking query", blocked.result()[1]["Value"], b"changed")

    encoded = base64.b64encode(b"1").decode()
    outcome = client.txn.put(
        [{"KV": {"Verb": "set", "Key": "app/t", "Value": encoded}}, {"KV": {"Verb": "get", "Key": "app/t"}}]
    )
    equal("transaction", [result["KV"]["Value"] for result in outcome["Results"]], [None, encoded])
    equal("delete a tree", kv.delete("app/", recurse=True), True)
    equal("remaining keys", kv.get("", recurse=True)[1], None)


def check_sessions(client: Any) -> None:
    first = client.session.create(name="first", ttl=3600, lock_delay=0)
    second = client.session.create(behavior="delete", lock_delay=5)
    info = client.session.info(first)[1]
    equal("session", (info["Name"], info["TTL"], info["LockDelay"]), ("first", "3600s", 0))
    equal("renewed", client.session.renew(first)["ID"], first)
    equal("sessions", {session["ID"] for session in client.session.list()[1]}, {first, second})

    equal("free key", client.kv.put("lock", "1", acquire=first), True)
    equal("held key", client.kv.put("lock", "2", acquire=second), False)
    client.session.destroy(first)
    equal("released key", client.kv.put("lock", "2", acquire=second), True)
    equal("lock index", client.kv.get("lock")[1]["LockIndex"], 2)
    client.session.destroy(second)
    equal("key of a session with `delete`", client.kv.get("lock")[1], None)
    try:
        client.session.renew(first)
    except consul.NotFound:
        return
    raise AssertionError("a destroyed session was renewed")


def check_services(client: Any) -> None:
    def passing(**options: str) -> list[str]:
        return sorted(entry["Service"]["ID"] for entry in client.health.service("web", passing=True, **options)[1])

    agent = client.agent
    for name, tag in [("a", "v1"), ("b", "v2")]:
        agent.service.register(
            "web", service_id=name, address="127.0.0.1", port=80, tags=[tag], check=consul.Check.ttl("1h")
        )
    equal("new checks", passing(), [])
    equal("heartbeat", agent.check.ttl_pass("service:a", notes="all is well"), True)
    agent.check.ttl_pass("service:b")
    equal("passing", (passing(), passing(tag="v2")), (["a", "b"], ["b"]))
    equal("output", agent.checks()["service:a"]["Output"], "all is well")
    equal("tags", sorted(client.catalog.services()[1]["web"]), ["v1", "v2"])

    agent.check.register("disk", check=consul.Check.ttl("1h"), check_id="disk", service_id="b")
    equal("critical checks", [check["CheckID"] for check in client.health.state("critical")[1]], ["disk"])
    agent.service.maintenance("a", "true", reason="upgrade")
    equal("in maintenance and critical", passing(), [])
    agent.service.maintenance("a", "false")
    agent.check.deregister("disk")
    equal("recovered", passing(), ["a", "b"])
    agent.service.deregister("a")
    equal("services of the agent", list(agent.services()), ["b"])


def check_catalog(client: Any) -> None:
    catalog = client.catalog
    equal("register", catalog.register("rack-a", "127.0.0.9", service={"Service": "db", "Port": 5432}), True)
    instances = [(entry["Node"], entry["Address"], entry["ServicePort"]) for entry in catalog.service("db")[1]]
    equal("instances", instances, [("rack-a", "127.0.0.9", 5432)])
    equal("services of the node", list(catalog.node("rack-a")[1]["Services"]), ["db"])
    catalog.deregister("rack-a")
    equal("instances of a removed node", catalog.service("db")[1], [])
    equal("datacenters", catalog.datacenters(), ["dc1"])
    equal("datacenter", client.agent.self()["Config"]["Datacenter"], "dc1")
    equal("peers", client.status.peers(), [client.status.leader()])


def main() -> None:
    host, port = sys.argv[1].split(":")
    client = consul.Consul(host=host, port=int(port))
    for check in (check_keys, check_sessions, check_services, check_catalog):
        check(client)
    print("all checks passed")


if __name__ == "__main__":
    main()
