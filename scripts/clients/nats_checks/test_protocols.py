"""nats-py with REST on the same live subjects."""

import asyncio
import json
from contextlib import closing

from qa.cluster_tests import WAIT_SECONDS

from .fixture import ClusterTest, synchronize


class Protocols(ClusterTest):
    async def test_rest_calls_nats_service_on_another_broker(self):
        local, responder, _ = await self.connect_to_each()
        requests = []

        async def add(request):
            requests.append(request)
            await responder.publish(request.reply, b"%d" % sum(json.loads(request.data)), headers={"Unit": "m"})

        await responder.subscribe("math.add", cb=add)
        await synchronize(local, responder)
        reply = await asyncio.to_thread(self.servers.rest, "POST", "live/request/math.add?wait_seconds=20", [1, 2])
        self.assertEqual((reply["data"], reply["headers"]["Unit"]), ("3", ["m"]))
        self.assertIn("traceparent", requests[0].headers)

    async def test_nats_client_calls_rest_responder_on_another_broker(self):
        requester, neighbor, _ = await self.connect_to_each()
        with closing(self.servers.http_connection(1)) as stream:
            stream.request("GET", "/v1/live/subscribe/greet.*")
            events = (json.loads(line[5:]) for line in stream.getresponse() if line.startswith(b"data:"))
            await synchronize(requester, neighbor)
            reply = asyncio.create_task(requester.request("greet.en", b"Ada", WAIT_SECONDS))
            request = await asyncio.to_thread(next, events)
            self.assertEqual((request["subject"], request["data"]), ("greet.en", "Ada"))
            self.servers.call("POST", f"/v1/live/publish/{request['reply']}", b'"Hello"', index=1)
            self.assertEqual((await reply).data, b'"Hello"')
