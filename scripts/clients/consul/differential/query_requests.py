"""Generates catalog, health, agent and DNS queries."""

from .choices import Choices
from .messages import AGENT_NODE, Parameters, Request, dns_request
from .registry_requests import CATALOG_NODES, HOST_NAME_SERVICE, INSTANCES, SERVICES, TAGS

NAMES = [*SERVICES, "web", "web", "WEB", "none"]
NODES = [AGENT_NODE, *CATALOG_NODES, "none"]

SERVICE_TERMS = [
    'Service == "web"',
    "ID != web",
    'ID matches "^web-[0-9]$"',
    "ID not matches `1$`",
    '"eb" in ID',
    "Port == 8010",
    'Port != "8000"',
    "primary in Tags",
    '"v2" not in Tags',
    'Tags contains "V2"',
    "Tags not contains v1",
    "Tags is empty",
    "Meta is not empty",
    "version in Meta",
    "Meta.version == 1",
    'Meta.version != "12"',
    'Meta.version == ""',
    'Meta["a-b"] == "é"',
    'Address == ""',
    "Weights.Warning == 1",
    "EnableTagOverride == false",
]
CHECK_TERMS = [
    "Status == passing",
    "Name not matches `^d`",
    "Status != critical",
    'ServiceID == ""',
    '"service:" in CheckID',
    "Name == disk",
]
NODE_TERMS = ["Node == n1", "Node != quartet", "Meta.rack == r1", "os not in Meta", 'Address matches "\\\\.2$"']


def nested(terms: list[str], prefix: str) -> list[str]:
    """Puts `prefix` before the selector of each term."""

    def rewrite(term: str) -> str:
        value, operator, selector = term.rpartition(" in ")
        return f"{value}{operator}{prefix}{selector}"

    return [rewrite(term) for term in terms]


HEALTH_TERMS = nested(SERVICE_TERMS, "Service.") + nested(CHECK_TERMS, "Checks.") + nested(NODE_TERMS, "Node.")
CATALOG_TERMS = nested(SERVICE_TERMS[1:], "Service") + ["Node == n1", "NodeMeta.rack != r1", "ServiceName == db"]


class QueryRequests:
    def __init__(self, choices: Choices) -> None:
        self.choices = choices

    def expression(self, terms: list[str], depth: int = 2) -> str:
        if depth == 0 or self.choices.chance(0.45):
            return self.choices.choice(terms)
        form = self.choices.choice(["{} and {}", "{} or {}", "not {}", "({}) and not ({})", "( {} )  or {}"])
        return form.format(self.expression(terms, depth - 1), self.expression(terms, depth - 1))

    def filter(self, terms: list[str]) -> Parameters:
        return self.choices.some_parameters(0.5, ("filter", self.expression(terms)))

    def node_meta(self) -> Parameters:
        return self.choices.some_parameters(0.12, ("node-meta", "rack:r1"), ("node-meta", "os:linux"))

    def tags(self) -> Parameters:
        return self.choices.some_parameters(0.2, *(("tag", self.choices.choice([*TAGS, "v2"])) for _ in range(2)))

    def service(self) -> list[Request]:
        choices = self.choices
        parameters = self.tags() + self.node_meta() + choices.read_options()
        if choices.chance(0.3):
            return [Request("GET", "catalog/service", choices.choice(NAMES), parameters + self.filter(CATALOG_TERMS))]
        parameters += choices.some_parameters(0.4, ("passing", choices.choice([None, "1", "true", "false"])))
        return [Request("GET", "health/service", choices.choice(NAMES), parameters + self.filter(HEALTH_TERMS))]

    def catalog(self) -> list[Request]:
        choices = self.choices
        options, checks = choices.read_options(), self.filter(CHECK_TERMS) + self.node_meta()
        state = choices.choice(["any", "passing", "warning", "critical"])
        requests = [
            Request("GET", "catalog/services", None, options + self.node_meta()),
            Request("GET", "catalog/nodes", None, options + self.node_meta() + self.filter(NODE_TERMS)),
            Request("GET", "catalog/node", choices.choice(NODES), options + self.filter(SERVICE_TERMS)),
            Request("GET", "health/node", choices.choice(NODES), options + self.filter(CHECK_TERMS)),
            Request("GET", "health/checks", choices.choice(NAMES), options + checks),
            Request("GET", "health/state", state, options + checks),
        ]
        return [choices.choice(requests)]

    def agent(self) -> list[Request]:
        instance = self.choices.choice(list(INSTANCES))
        text = self.choices.some_parameters(0.3, ("format", "text"))
        requests = [
            Request("GET", "agent/services", None, self.filter(SERVICE_TERMS)),
            Request("GET", "agent/checks", None, self.filter(CHECK_TERMS)),
            Request("GET", "agent/service", instance),
            Request("GET", "agent/health/service/id", instance, text),
            Request("GET", "agent/health/service/name", self.choices.choice(["web", "web-admin", "none"]), text),
            Request("GET", "catalog/datacenters"),
        ]
        return [self.choices.choice(requests)]

    def dns(self) -> list[Request]:
        choices = self.choices
        service, tag = choices.choice(NAMES), choices.choice(["primary", "v1", "v2", "a.b"])
        domain = choices.choice(["consul.", "consul.", "dc1.consul.", "DC1.Consul."])
        any_type = choices.choice(["A", "A", "AAAA", "SRV", "SRV", "ANY", "MX"])
        questions = [
            *[(f"{service}.service.{domain}", any_type)] * 5,
            (f"{tag}.{service}.service.{domain}", any_type),
            (f"_{service}._{choices.choice(['tcp', 'v1', 'primary'])}.service.{domain}", "SRV"),
            (f"{HOST_NAME_SERVICE}.service.{domain}", choices.choice(["A", "SRV"])),
            (f"{choices.choice(NODES)}.node.{domain}", choices.choice(["A", "AAAA"])),
            choices.choice([("7f000101.addr.dc1.consul.", "A"), (f"{1:032x}.addr.dc1.consul.", "AAAA")]),
            (choices.choice(["service.consul.", "x.consul.", "web.service.dc9.consul.", "example.test."]), "A"),
        ]
        name, record_type = choices.choice(questions)
        return [dns_request(name, record_type, choices.choice(["tcp", "edns", "udp"]))]
