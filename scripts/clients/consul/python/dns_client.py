"""Checks DNS with dnspython against an empty server. The arguments are its HTTP and DNS addresses, as HOST:PORT."""

import json
import sys
import urllib.request
from collections.abc import Iterable

import dns.flags
import dns.message
import dns.query
import dns.rcode
import dns.rdatatype
import dns.rrset
from expect import equal

TIMEOUT_SECONDS = 120
HTTP_ADDRESS = sys.argv[1]
DNS_HOST, DNS_PORT = sys.argv[2].split(":")


def put(path: str, body: object = None) -> None:
    request = urllib.request.Request(f"http://{HTTP_ADDRESS}/v1/{path}", json.dumps(body).encode(), method="PUT")
    urllib.request.urlopen(request, timeout=TIMEOUT_SECONDS).close()


def register(service: str, name: str, address: str, status: str = "passing", **fields: object) -> None:
    check = {"TTL": "1h", "Status": status}
    put(
        "agent/service/register",
        {"Name": service, "ID": name, "Address": address, "Port": 80, "Check": check, **fields},
    )


def query(name: str, kind: str, *, tcp: bool = False, edns: bool = False) -> dns.message.Message:
    message = dns.message.make_query(name, kind, use_edns=0 if edns else None, payload=4096 if edns else None)
    send = dns.query.tcp if tcp else dns.query.udp
    return send(message, DNS_HOST, port=int(DNS_PORT), timeout=TIMEOUT_SECONDS)


def records(section: Iterable[dns.rrset.RRset], kind: str) -> list[str]:
    wanted = dns.rdatatype.from_text(kind)
    return sorted(record.to_text() for rrset in section if rrset.rdtype == wanted for record in rrset)


def resolve(name: str, kind: str, *, tcp: bool = False, edns: bool = False) -> list[str]:
    response = query(name, kind, tcp=tcp, edns=edns)
    equal(f"status of {name}", dns.rcode.to_text(response.rcode()), "NOERROR")
    equal(f"{name} is authoritative", bool(response.flags & dns.flags.AA), True)
    equal(f"TTLs of {name}", {rrset.ttl for rrset in response.answer}, {0})
    return records(response.answer, kind)


def require_empty(name: str, kind: str, status: str) -> None:
    response = query(name, kind)
    summary = (dns.rcode.to_text(response.rcode()), response.answer, len(records(response.authority, "SOA")))
    equal(f"{kind} {name}", summary, (status, [], 1))


def check_services() -> None:
    register("web", "a", "127.0.1.1", Tags=["v1"], Port=8001, Weights={"Passing": 5, "Warning": 2})
    register("web", "b", "127.0.1.2", "warning", Tags=["v2"], Port=8002, Weights={"Passing": 5, "Warning": 2})
    register("web", "c", "127.0.1.3", "critical", Tags=["v1", "broken"])
    first, second = "1 5 8001 7f000101.addr.dc1.consul.", "1 2 8002 7f000102.addr.dc1.consul."
    for tcp in (False, True):
        for name in ("web.service.consul", "web.service.dc1.consul", "WEB.Service.CONSUL"):
            equal(name, resolve(name, "A", tcp=tcp), ["127.0.1.1", "127.0.1.2"])
        for name in ("web.service.consul", "_web._tcp.service.consul"):
            equal(name, resolve(name, "SRV", tcp=tcp), [second, first])
    equal("tag", resolve("v1.web.service.consul", "A"), ["127.0.1.1"])
    equal("tag in the form of RFC 2782", resolve("_web._v2.service.consul", "SRV"), [second])
    equal("additional records", records(query("v1.web.service.consul", "SRV").additional, "A"), ["127.0.1.1"])
    equal("target", resolve("7f000101.addr.dc1.consul", "A"), ["127.0.1.1"])

    require_empty("broken.web.service.consul", "A", "NXDOMAIN")
    require_empty("absent.service.consul", "A", "NXDOMAIN")
    require_empty("web.service.consul", "AAAA", "NOERROR")
    put("agent/check/pass/service:c")
    put("agent/service/maintenance/a?enable=true")
    put("agent/service/deregister/b")
    equal("after changes", resolve("web.service.consul", "A"), ["127.0.1.3"])


def check_address_kinds() -> None:
    register("six", "six", "2001:db8::1")
    equal("IPv6", resolve("six.service.consul", "AAAA"), ["2001:db8::1"])
    target = "20010db8000000000000000000000001.addr.dc1.consul."
    equal("IPv6 service", resolve("six.service.consul", "SRV"), [f"1 1 80 {target}"])
    equal("IPv6 target", resolve(target, "AAAA"), ["2001:db8::1"])
    register("named", "named", "db.example.test")
    equal("host name", records(query("named.service.consul", "A").answer, "CNAME"), ["db.example.test."])
    equal("host name as a target", resolve("named.service.consul", "SRV"), ["1 1 80 db.example.test."])


def check_nodes() -> None:
    put("catalog/register", {"Node": "rack-a", "Address": "127.0.2.1", "Service": {"Service": "db", "Port": 5432}})
    for name in ("rack-a.node.consul", "rack-a.node.dc1.consul", "db.service.consul"):
        equal(name, resolve(name, "A"), ["127.0.2.1"])
    equal("node as a target", resolve("db.service.consul", "SRV"), ["1 1 5432 rack-a.node.dc1.consul."])
    require_empty("absent.node.consul", "A", "NXDOMAIN")


def check_large_responses() -> None:
    addresses = sorted(f"127.0.3.{number}" for number in range(1, 13))
    for address in addresses:
        register("many", address, address)
    name = "many.service.consul"
    plain = query(name, "A")
    equal("records and truncation over UDP", (len(records(plain.answer, "A")), plain.flags & dns.flags.TC), (3, 0))
    equal("EDNS", resolve(name, "A", edns=True), addresses)
    equal("EDNS version of the response", query(name, "A", edns=True).edns, 0)
    equal("TCP", resolve(name, "A", tcp=True), addresses)
    equal("SRV with EDNS", len(resolve(name, "SRV", edns=True)), 12)
    # The chance that shuffling omits an address from 200 responses is below 1e-23.
    equal("shuffled", sorted({address for _ in range(200) for address in resolve(name, "A")}), addresses)


def check_other_domain() -> None:
    response = query("example.test", "A")
    equal("other domain", (response.answer, response.flags & dns.flags.RA), ([], 0))
    equal("rejected", response.rcode() in (dns.rcode.SERVFAIL, dns.rcode.REFUSED), True)


def main() -> None:
    for check in (check_services, check_address_kinds, check_nodes, check_large_responses, check_other_domain):
        check()
    print("all checks passed")


if __name__ == "__main__":
    main()
