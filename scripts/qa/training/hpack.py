"""An HPACK encoder (RFC 7541). Like real clients, it uses the dynamic table and the Huffman code."""

from functools import lru_cache

# The characters of the Huffman code by their length in bits, up to 11 bits. The code is canonical.
HUFFMAN_LENGTHS = {
    5: "012aceiost",
    6: " %-./3456789=A_bdfghlmnpru",
    7: ":BCDEFGHIJKLMNOPQRSTUVWYjkqvwxyz",
    8: "&*,;XZ",
    10: '!"()?',
    11: "'+|",
}
STATIC_FIELDS = {(":method", "GET"): 2, (":method", "POST"): 3, (":scheme", "http"): 6, (":scheme", "https"): 7}
STATIC_NAMES = {":authority": 1, ":method": 2, ":path": 4, "authorization": 23, "content-length": 28}
STATIC_NAMES |= {"content-type": 31, "cookie": 32, "user-agent": 58}
STATIC_TABLE_LENGTH = 61
DYNAMIC_TABLE_BYTES = 4096
ENTRY_OVERHEAD_BYTES = 32

INDEXED = 0x80
INCREMENTAL_INDEXING = 0x40
WITHOUT_INDEXING = 0x00
HUFFMAN = 0x80


def huffman_codes() -> dict[str, str]:
    codes = {}
    code = 0
    previous_length = 0
    for length, characters in HUFFMAN_LENGTHS.items():
        code <<= length - previous_length
        previous_length = length
        for character in characters:
            codes[character] = f"{code:0{length}b}"
            code += 1
    return codes


HUFFMAN_CODES = huffman_codes()


def integer(number: int, prefix_bits: int, flags: int) -> bytes:
    limit = (1 << prefix_bits) - 1
    if number < limit:
        return bytes([flags | number])
    encoded = [flags | limit]
    number -= limit
    while number > 0x7F:
        encoded.append(number & 0x7F | 0x80)
        number >>= 7
    return bytes([*encoded, number])


@lru_cache(maxsize=4096)
def string(text: str) -> bytes:
    bits = "".join([HUFFMAN_CODES[character] for character in text])
    bits += "1" * (-len(bits) % 8)
    size = len(bits) // 8
    return integer(size, 7, HUFFMAN) + int(bits, 2).to_bytes(size)


class Encoder:
    """Indexes fields until the dynamic table is full, so that the decoder never evicts an entry."""

    def __init__(self) -> None:
        self.positions: dict[tuple[str, str], int] = {}
        self.free_bytes = DYNAMIC_TABLE_BYTES

    def encode(self, fields: dict[str, str]) -> bytes:
        return b"".join([self.encode_field(name, value) for name, value in fields.items()])

    def encode_field(self, name: str, value: str) -> bytes:
        if index := STATIC_FIELDS.get((name, value)):
            return integer(index, 7, INDEXED)
        position = self.positions.get((name, value))
        if position is not None:
            return integer(STATIC_TABLE_LENGTH + len(self.positions) - position, 7, INDEXED)
        name_index = STATIC_NAMES.get(name, 0)
        literal = string(value) if name_index else string(name) + string(value)
        size = len(name) + len(value) + ENTRY_OVERHEAD_BYTES
        if size > self.free_bytes:
            return integer(name_index, 4, WITHOUT_INDEXING) + literal
        self.free_bytes -= size
        self.positions[name, value] = len(self.positions)
        return integer(name_index, 6, INCREMENTAL_INDEXING) + literal
