"""Does each service's main jobs with clients from openapi-python-client. Run by scripts/test-openapi."""

import json
import os
from io import BytesIO
from typing import Any

import broker
import coordinator
import gateway
import replica
from broker import models as bm
from broker.api.queues import queues_ack_jobs, queues_put, queues_receive, queues_send
from broker.api.subscriptions import subscriptions_ack_messages, subscriptions_pull, subscriptions_put
from broker.api.topics import topics_publish, topics_put
from broker.types import File as BrokerFile
from coordinator import models as cm
from coordinator.api.kv import kv_list, kv_read, kv_remove, kv_write
from coordinator.api.leases import leases_grant, leases_keep_alive
from coordinator.api.locks import locks_acquire, locks_release
from coordinator.api.services import services_register, services_show
from coordinator.types import File as CoordinatorFile
from gateway import models as gm
from gateway.api.routes import routes_get_one, routes_put
from gateway.api.rpc import rpc_call, rpc_put
from replica.api.kv import kv_delete, kv_get, kv_put
from replica.api.kv import kv_list as replica_list
from replica.types import File as ReplicaFile

BINARY, DOCUMENT = b"\xff\x00\x80", {"n": 1}
VALUES = {"py/a b/bin": BINARY, "py/json": json.dumps(DOCUMENT).encode()}


def connect(package: Any) -> Any:
    url = os.environ[f"{package.__name__.upper()}_URL"]
    return package.AuthenticatedClient(url, token=os.environ["QUARTET_TOKEN"])


def call(operation: Any, *path: str, **arguments: Any) -> Any:
    """Returns the parsed body of a successful response."""
    response = operation.sync_detailed(*path, **arguments)
    assert response.status_code < 300 and response.parsed is not None, (operation.__name__, response)
    return response.parsed


def messaging(client: Any) -> None:
    call(queues_put, "py", client=client, body=bm.QueueSpec())
    call(topics_put, "py", client=client, body=bm.TopicSpec(partitions=1))
    call(subscriptions_put, "py", "s", client=client, body=bm.SubscriptionSpec())
    for send, receive, ack, path, options in [
        (queues_send, queues_receive, queues_ack_jobs, ["py"], {"x_priority": 1}),
        (topics_publish, subscriptions_pull, subscriptions_ack_messages, ["py", "s"], {"x_key": "k"}),
    ]:
        for body, field, expected in [
            (BrokerFile(BytesIO(BINARY)), "data_base64", "/wCA"),
            (bm.JsonPayload.from_dict(DOCUMENT), "data", DOCUMENT),
        ]:
            call(send, "py", client=client, body=body, **options)
            [message] = call(receive, *path, client=client, body=bm.PullRequest(wait_seconds=20)).messages
            assert getattr(message, field) == expected, message
            assert call(ack, *path, client=client, body=bm.AckRequest([message.ack_id])).ok == 1


def store(client: Any, file: Any, put: Any, get: Any, page: Any, delete: Any, items: str) -> None:
    for key, value in VALUES.items():
        call(put, key, client=client, body=file(BytesIO(value)), ttl_seconds=600)
        assert call(get, key, client=client).payload.read() == value
    first = call(page, client=client, prefix="py/", limit=1)
    second = call(page, client=client, prefix="py/", limit=1, cursor=first.cursor)
    assert [item.key for item in getattr(second, items)] == ["py/json"] and not second.cursor
    call(delete, "py/json", client=client)
    assert get.sync("py/json", client=client).code == "key-not-found"


def coordination(client: Any) -> None:
    lease = call(leases_grant, client=client, body=cm.LeaseGrantRequest(ttl_seconds=600)).id
    assert call(leases_keep_alive, lease, client=client).ttl_seconds == 600
    assert call(locks_acquire, "py-lock", client=client, body=cm.LockRequest(lease=lease)).fencing_token > 0
    assert locks_acquire.sync("py-lock", client=client, body=cm.LockRequest()).code == "held"
    call(locks_release, "py-lock", client=client, lease=lease)
    call(services_register, "py", "1", client=client, body=cm.RegisterRequest(address="127.0.0.1", port=9))
    assert [instance.port for instance in call(services_show, "py", client=client).instances] == [9]


def routing(client: Any) -> None:
    call(routes_put, "py", client=client, body=gm.RouteSpec(gm.RouteMatch(path_prefix="/py"), service="broker"))
    assert call(routes_get_one, "py", client=client).service == "broker"
    method = gm.MethodSpec(service="broker", path="/v1/queues/{q}", http_method=gm.HttpMethod.GET)
    call(rpc_put, "py", client=client, body=method)
    assert call(rpc_call, client=client, body=gm.RpcRequest("py", data={"q": "py"})).data["name"] == "py"


messaging(connect(broker))
store(connect(coordinator), CoordinatorFile, kv_write, kv_read, kv_list, kv_remove, "kvs")
store(connect(replica), ReplicaFile, kv_put, kv_get, replica_list, kv_delete, "items")
coordination(connect(coordinator))
routing(connect(gateway))
