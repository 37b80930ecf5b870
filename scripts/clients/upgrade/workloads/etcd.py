"""etcd's API over gRPC and as JSON."""

import json
import threading
from base64 import b64decode, b64encode
from collections.abc import Iterator

import etcd3gw
import grpc
import requests
from etcd3gw.exceptions import Etcd3Exception
from pyetcd import etcdrpc
from pyetcd.utils import prefix_range_end

from ..load import REQUEST_TIMEOUT_SECONDS, Reader, Workload

LEASE_SECONDS = 600


class GrpcKeys(Workload):
    """Transactions that create keys under one lease, keepalives of that lease, and watches.

    It uses the generated stubs, because the client on top of them cannot send a bearer token.
    """

    transient_errors = (grpc.RpcError,)

    def prepare(self) -> None:
        options = [("grpc.max_reconnect_backoff_ms", 1000), ("grpc.enable_http_proxy", 0)]
        self.channels = {address: grpc.insecure_channel(address, options) for address in self.addresses}
        self.metadata = [("authorization", f"Bearer {self.token}")]
        self.call_options = {"metadata": self.metadata, "timeout": REQUEST_TIMEOUT_SECONDS}
        prefix = f"{self.name}/".encode()
        self.key_range = {"key": prefix, "range_end": prefix_range_end(prefix)}
        leases = etcdrpc.LeaseStub(self.channels[self.addresses[0]])
        self.lease = leases.LeaseGrant(etcdrpc.LeaseGrantRequest(TTL=LEASE_SECONDS), **self.call_options).ID

    def write(self, address: str, number: int) -> None:
        channel = self.channels[address]
        keepalives = iter([etcdrpc.LeaseKeepAliveRequest(ID=self.lease)])
        for response in etcdrpc.LeaseStub(channel).LeaseKeepAlive(keepalives, **self.call_options):
            if response.TTL <= 0:
                raise AssertionError("the lease has ended")
        key = self.key(number).encode()
        is_absent = etcdrpc.Compare(key=key, target=etcdrpc.Compare.CREATE, create_revision=0)
        put = etcdrpc.PutRequest(key=key, value=b"%d" % number, lease=self.lease)
        transaction = etcdrpc.TxnRequest(compare=[is_absent], success=[etcdrpc.RequestOp(request_put=put)])
        etcdrpc.KVStub(channel).Txn(transaction, **self.call_options)

    def read(self, reader: Reader) -> Iterator[int]:
        has_ended = threading.Event()

        def send_requests() -> Iterator[etcdrpc.WatchRequest]:
            create = etcdrpc.WatchCreateRequest(start_revision=reader.position or 1, **self.key_range)
            yield etcdrpc.WatchRequest(create_request=create)
            has_ended.wait()

        try:
            watches = etcdrpc.WatchStub(self.channels[reader.address])
            for response in watches.Watch(send_requests(), metadata=self.metadata):
                for event in response.events:
                    reader.position = event.kv.mod_revision + 1
                    yield int(event.kv.value)
        finally:
            has_ended.set()

    def read_stored(self, address: str, count: int) -> list[int]:
        keys = etcdrpc.KVStub(self.channels[address])
        response = keys.Range(etcdrpc.RangeRequest(**self.key_range), **self.call_options)
        return [int(item.value) for item in response.kvs]


class JsonKeys(Workload):
    """Transactions that create keys with etcd3gw, and watches."""

    transient_errors = (Etcd3Exception, requests.RequestException)

    def prepare(self) -> None:
        self.clients = {address: self.connect(address) for address in self.addresses}

    def connect(self, address: str) -> etcd3gw.Etcd3Client:
        host, port = address.split(":")
        client = etcd3gw.Etcd3Client(host, int(port), timeout=REQUEST_TIMEOUT_SECONDS, api_path="/v3/")
        client.session.headers["authorization"] = f"Bearer {self.token}"
        return client

    def write(self, address: str, number: int) -> None:
        self.clients[address].create(self.key(number), str(number))

    def read(self, reader: Reader) -> Iterator[int]:
        """The watcher of etcd3gw does not report the end of its stream, so this reads the stream itself."""
        client = self.clients[reader.address]
        prefix = f"{self.name}/".encode()
        create = {
            "key": b64encode(prefix).decode(),
            "range_end": b64encode(prefix_range_end(prefix)).decode(),
            "start_revision": reader.position or 1,
        }
        with client.session.post(client.get_url("/watch"), json={"create_request": create}, stream=True) as response:
            response.raise_for_status()
            for line in filter(None, response.iter_lines(chunk_size=None)):
                # A member that shuts down ends the stream with a document that has only `error`.
                for event in json.loads(line).get("result", {}).get("events", []):
                    reader.position = int(event["kv"]["mod_revision"]) + 1
                    yield int(b64decode(event["kv"]["value"]))

    def read_stored(self, address: str, count: int) -> list[int]:
        return [int(value) for value, _ in self.clients[address].get_prefix(f"{self.name}/")]
