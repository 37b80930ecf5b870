"""Restarts of the applications and of the proxy, with calls in flight."""

from .clients import Chat, channel, close_code, echoes, ending, request, websocket
from .lanes import APPS, Lane, wait_until
from .scenarios import Scenario

ENDLESS = "/?parts=2&gap=100"


def wait_for_service(lane: Lane) -> str:
    def serves() -> bool:
        statuses = [request(lane, app, "/?a").status for app in ("uvicorn", "node")]
        return statuses == [200, 200] and Chat(channel(lane), timeout=10).echoes(b"a")

    wait_until(f"{lane.name} serves", serves)
    return "serves"


def kill_applications(lane: Lane) -> object:
    streams = [request(lane, app, ENDLESS) for app in ("uvicorn", "node")]
    started, waiting, connection = Chat(channel(lane)), Chat(channel(lane)), websocket(lane)
    assert started.echoes(b"a") and echoes(connection, "a")
    lane.kill(*APPS)
    return [ending(stream) for stream in streams], started.status(), waiting.status(), close_code(connection)


def call_stopped_application(lane: Lane) -> object:
    try:
        return "error status" if request(lane, "node", "/?a").status in (502, 503) else "served"
    except ConnectionRefusedError:
        return "refused"


def start_applications(lane: Lane) -> object:
    lane.start(*APPS)
    return wait_for_service(lane)


def restart_proxy(lane: Lane) -> object:
    if lane.via == "direct":
        return None
    short, endless = request(lane, "uvicorn", "/?parts=3&gap=1", b"{}"), request(lane, "node", ENDLESS)
    chat, connection = Chat(channel(lane)), websocket(lane)
    assert chat.echoes(b"a")
    lane.drain_proxy()
    during = ending(short), chat.echoes(b"b"), echoes(connection, "b")
    after = ending(endless), chat.status(), close_code(connection)
    status = lane.processes["proxy"].wait(60)
    lane.start("proxy")
    return during, after, status, wait_for_service(lane)


def scenarios() -> list[Scenario]:
    """Each one continues where the previous one has left the lane."""
    restarted = (("3 bytes", True, True), ("cut", "UNAVAILABLE", 1001), 0, "serves")
    return [
        Scenario(
            "restart: applications are killed", kill_applications, (["cut"] * 2, "UNAVAILABLE", "UNAVAILABLE", 1006)
        ),
        Scenario(
            "restart: application is down", call_stopped_application, "refused", ("error status", "gets 502 or 503")
        ),
        Scenario("restart: applications are back", start_applications, "serves"),
        Scenario("restart: proxy", restart_proxy, None, (restarted, "Close frame with the status 1001")),
    ]
