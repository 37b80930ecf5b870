"""Keys, values and request headers that vary as those of applications do. They are the same in every run."""

import json
from random import Random

WORDS = ("order", "customer", "invoice", "status", "shipped", "region", "total", "session", "cart", "price", "eu-west")
KEY_FORMATS = ("user:{}", "sessions/{:016x}", "app/config/feature-{}/enabled", "k{}", "cache.product.{:08d}.summary")
# Each size in bytes, with its relative frequency.
SIZE_WEIGHTS = {12: 15, 40: 20, 100: 25, 220: 18, 500: 12, 1100: 7, 3500: 3}
POOL_SIZE = 1024

API_CLIENT_HEADERS: tuple[dict[str, str], ...] = (
    {"User-Agent": "curl/8.14.1", "Accept": "*/*"},
    {"User-Agent": "Go-http-client/1.1", "Accept-Encoding": "gzip"},
    {
        "User-Agent": "python-requests/2.32.3",
        "Accept-Encoding": "gzip, deflate",
        "Accept": "*/*",
        "Connection": "keep-alive",
    },
    {"accept": "application/json", "user-agent": "node", "x-request-id": "6f1c2a9e-41d7-4b0a-9c55-0d3e8b7a2f10"},
    {},
)
BROWSER_HEADERS = {
    "User-Agent": "Mozilla/5.0 (X11; Linux x86_64) AppleWebKit/537.36 (KHTML, like Gecko) Chrome/140.0 Safari/537.36",
    "Accept": "text/html,application/xhtml+xml,application/xml;q=0.9,image/avif,image/webp,*/*;q=0.8",
    "Accept-Language": "en-US,en;q=0.9",
    "Accept-Encoding": "gzip, deflate, br, zstd",
    "Referer": "https://shop.example/catalog",
    "Cookie": "session=9c1185a5c5e9fc54612808977ee8f548; theme=dark; consent=1",
    "Sec-Fetch-Site": "same-origin",
    "Sec-Fetch-Mode": "navigate",
    "Connection": "keep-alive",
}
JSON_CONTENT = {"Content-Type": "application/json"}


def generate_text(random: Random, size: int) -> str:
    words = []
    length = 0
    while length <= size:
        word = random.choice(WORDS) if random.random() < 0.6 else f"{random.getrandbits(32):x}"
        words.append(word)
        length += len(word) + 1
    return " ".join(words)[:size]


def generate_texts() -> list[str]:
    random = Random(0)
    sizes = random.choices(list(SIZE_WEIGHTS), list(SIZE_WEIGHTS.values()), k=POOL_SIZE)
    return [generate_text(random, random.randint(size // 2, size * 3 // 2)) for size in sizes]


TEXTS = generate_texts()
DOCUMENTS = [json.dumps({"id": number, "paid": True, "note": note}).encode() for number, note in enumerate(TEXTS)]
BULK_VALUES = [generate_text(Random(size), size).encode() for size in range(6_000, 14_000, 500)]


def key(random: Random, count: int = 5000) -> str:
    """Returns one of `count` keys."""
    number = random.randrange(count)
    return KEY_FORMATS[number % len(KEY_FORMATS)].format(number)


def text(random: Random) -> str:
    return random.choice(TEXTS)


def document(random: Random) -> bytes:
    """Returns a JSON object."""
    return random.choice(DOCUMENTS)


def bulk_value(random: Random) -> bytes:
    """Returns about 10 KB of text."""
    return random.choice(BULK_VALUES)


def traceparent(random: Random) -> str:
    flags = "01" if random.random() < 0.25 else "00"
    return f"00-{random.getrandbits(127) + 1:032x}-{random.getrandbits(63) + 1:016x}-{flags}"
