"""The stream commands of the differential test. `commands.py` describes the templates.

No command takes its id from the clock, and every idle time is either 0 or a month, so both servers agree.
"""

from random import Random
from typing import Any

Reply = tuple[str, Any]
Command = list[Any]

MAX = 2**64 - 1
VALUES: dict[str, list[Any]] = {
    "STREAM": ["st1", "st2"] * 12 + ["s1"],
    "GROUP": ["g1", "g1", "g1", "g2"],
    "CONSUMER": ["ann", "bob", "", "cy"],
    "ID": [f"{ms}-{sequence}" for ms in (1, 2, 3, 5) for sequence in (0, 1, 2)] * 2 + [0, 2, "02", "1-x", "-", ""],
    "NEXT": ["1-*", "2-*", "3-*", "5-*"] * 3 + ["0-*", "*-1", "1-1-*", "0-0"],
    "FROM": ["-", "-", "-", 2, "2-1", "(2", "(1-0", "+", "(-", f"({MAX}-{MAX}", "x"],
    "TO": ["+", "+", "+", 3, "2-1", "(3", "(5-0", "-", "(0-0", f"{MAX + 1}"],
    "IDLE": [0, 0, 0, -5, 3 * 10**9, "x"],
    "LENGTH": [0, 1, 3, 5, 8, -1, "x"],
}

TEMPLATES = """
xadd STREAM NEXT FIELD TEXT; xadd STREAM NEXT|ID FIELD TEXT FIELD+TEXT|FIELD|; xadd STREAM nomkstream NEXT FIELD TEXT
xadd STREAM maxlen+LENGTH|maxlen+=+LENGTH|maxlen+~+LENGTH|minid+ID|minid+~+ID|limit+0 limit+COUNT|maxlen+1||| NEXT a b
xtrim STREAM maxlen|minid|limit ~|=|| LENGTH limit+COUNT|x|||; xdel STREAM ID ID|; xlen STREAM; del st1|st2|none|none
xrange STREAM FROM TO count+COUNT|count|x||; xrevrange STREAM TO FROM count+COUNT|
xsetid STREAM ID entriesadded+LENGTH|entriesadded|| maxdeletedid+ID|x+1||
xread count+COUNT| block+1|block+-1|block+0.5|noack|group+g1+ann||| streams STREAM+ID|STREAM+STREAM+0+$|STREAM+>|st1
xgroup create STREAM GROUP 0|0|$|ID mkstream|mkstream|x| entriesread+INDEX|||; xgroup create st1 g1 0 mkstream
xgroup setid STREAM GROUP 0|$|-|ID entriesread+INDEX|mkstream||; xgroup destroy STREAM g2|g2|g2+x
xgroup createconsumer|delconsumer STREAM GROUP CONSUMER|CONSUMER|
xreadgroup group GROUP CONSUMER count+COUNT| noack|block+1||| streams STREAM+>|STREAM+>|STREAM+ID|st1+st2+>+0|st1+$
xreadgroup group g1 CONSUMER count 2 streams st1 >|>|0; xreadgroup count 1 noack streams st1 >
xack STREAM GROUP ID ID|; xpending STREAM GROUP; xpending STREAM GROUP idle+IDLE|| FROM TO COUNT|COUNT| CONSUMER|
xclaim STREAM GROUP CONSUMER IDLE ID ID force|justid|retrycount+INDEX|lastid+ID|idle+INDEX|x|| force|justid|time|
xautoclaim STREAM GROUP CONSUMER IDLE FROM count+COUNT|x|| justid|
xinfo stream STREAM full|full+count+COUNT|full+x|; xinfo groups STREAM GROUP|||; xinfo consumers STREAM GROUP
copy st1|st2 st1|st2 replace|; rename st1 st2; type STREAM
"""

LONG_TEMPLATES = """
xadd long NEXT a FIELD; xadd long maxlen ~|= SIZE NEXT a b; xtrim long maxlen ~|= SIZE; xtrim long maxlen ~ 0 limit 250
xtrim long minid OLD; xdel long ID ID ID ID; xrange long ID ID count+COUNT|; xrevrange long +|ID ID count+COUNT|
xread count COUNT streams long ID; xreadgroup group GROUP CONSUMER count COUNT noack||| streams long >|>|ID
xreadgroup group GROUP CONSUMER count 300 streams long >; xack long GROUP ID ID ID ID ID ID; xpending long GROUP
xpending long GROUP ID + COUNT CONSUMER|; xclaim long GROUP CONSUMER 0 ID ID ID ID force|justid|
xautoclaim long GROUP CONSUMER 0 ID count COUNT justid|; xgroup delconsumer long GROUP cy; xgroup setid long GROUP ID
xinfo stream long full|; xinfo groups long; xinfo consumers long GROUP; copy long other replace; xinfo stream other full
"""

LONG_ENTRIES = 900
LONG_VALUES: dict[str, list[Any]] = {
    "ID": [f"{number // 3 + 1}-{number % 3}" for number in range(LONG_ENTRIES)],
    "NEXT": [f"{LONG_ENTRIES}-*"],
    "OLD": list(range(LONG_ENTRIES // 10)),
    "SIZE": list(range(LONG_ENTRIES * 2 // 3, LONG_ENTRIES)),
    "COUNT": [1, 7, 40, 250],
    "FIELD": ["a", "b"],
    "GROUP": VALUES["GROUP"],
    "CONSUMER": VALUES["CONSUMER"],
}

# These depend on the clock or on the storage.
VARYING_FIELDS = {b"idle", b"seen-time", b"radix-tree-keys", b"radix-tree-nodes"}
# These are -1 for a consumer that has received nothing, and otherwise depend on the clock.
ACTIVITY_FIELDS = {b"inactive", b"active-time"}
# Redis 8 has added the fields with these prefixes.
NEWER_FIELDS = (b"idmp-", b"pids-", b"iids-", b"nacked-")


def fill_long(random: Random) -> list[Command]:
    """Returns the commands that replace the stream `long` with one of many blocks."""
    entries = [["xadd", "long", entry_id, "n", random.randrange(100)] for entry_id in LONG_VALUES["ID"]]
    return [["del", "long"], *entries, ["xgroup", "create", "long", "g1", 0], ["xgroup", "create", "long", "g2", 100]]


def without_time(pending: Reply) -> Reply:
    """Removes the time of a pending entry, which precedes its delivery count."""
    kind, items = pending
    return kind, [*items[:-2], items[-1]]


def normalize_info(reply: Reply) -> Reply:
    """Normalizes the map of a stream, a group or a consumer, or a list of such maps."""
    kind, items = reply
    if not items or items[0][0] != "$":
        return kind, [normalize_info(item) for item in items]
    fields = []
    for (_, name), value in zip(items[::2], items[1::2], strict=True):
        if name.startswith(NEWER_FIELDS):
            continue
        if name in VARYING_FIELDS:
            fields.append((name, value[0]))
        elif name in ACTIVITY_FIELDS:
            fields.append((name, value == (":", b"-1")))
        elif name == b"pending" and value[0] == "*":
            fields.append((name, [without_time(pending) for pending in value[1]]))
        elif name in (b"groups", b"consumers") and value[0] == "*":
            fields.append((name, normalize_info(value)))
        else:
            fields.append((name, value))
    return kind, fields


def normalize(command: Command, reply: Reply) -> Reply:
    """Removes the parts of a reply that differ between two correct servers."""
    kind, value = reply
    if kind == "-" and value.startswith(b"ERR Unbalanced"):
        # The rest lists the special ids, of which Redis 8 has one more.
        return kind, value.partition(b":")[0]
    if kind not in "*%":
        return reply
    if command[0] == "xinfo":
        return normalize_info(reply)
    if command[0] == "xpending" and len(command) > 3:
        return kind, [without_time(pending) for pending in value]
    return reply
