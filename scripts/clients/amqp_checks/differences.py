"""The accepted differences from RabbitMQ in the steps of `arguments.py`. The reference of the broker lists them too."""

import re

from .transcript import Failure, Step

# For each scenario, the steps that only RabbitMQ accepts.
ONLY_RABBITMQ = {
    "queue_ranges": [
        r"\w+ x-dead-letter-(exchange|routing-key) = 256 letters",
        r"\w+ x-message-deduplication = (?!False).*",
        r"any x-queue-type = 'stream'",
    ],
    "queue_equivalence": [
        r"\w+ x-message-deduplication (changed|absent added)",
        # RabbitMQ rejects these arguments for a new queue, but ignores them for an existing one.
        r"(classic x-delivery-limit|quorum x-max-priority) absent added",
        r"\w+ x-(max-age|stream-max-segment-size-bytes|initial-cluster-size) absent added",
    ],
    "exchange_ranges": [
        r"exchange alternate-exchange = 256 letters",
        r"exchange type = 'x-local-random'",
    ],
    "consumer_ranges": [],
}

# For each scenario, the steps that only the broker accepts.
ONLY_BROKER = {
    "queue_ranges": [
        # The arguments and flags of one queue type work for the other one too.
        r"classic x-(delivery-limit|quorum-initial-group-size) = -?\d+",
        r"classic x-dead-letter-strategy = 'at-(most|least)-once'",
        r"quorum x-max-priority = \d+",
        r"quorum x-queue-mode = '(default|lazy)'",
        r"quorum flag .*",
        # Arguments without an effect are not validated.
        r"\w+ x-(max-in-memory-(length|bytes)|queue-version|queue-leader-locator) = .*",
        r"quorum x-queue-master-locator = .*",
        r"\w+ x-(max-age|stream-max-segment-size-bytes|initial-cluster-size) = False",
        # A byte array counts as a string.
        r"\w+ x-dead-letter-(exchange|routing-key) = b'bytes'",
    ],
    "queue_equivalence": [
        r"classic x-(delivery-limit|quorum-initial-group-size|dead-letter-strategy) original",
        r"classic x-max-in-memory-(length|bytes) original",
        r"quorum x-(max-priority|queue-mode|queue-version|queue-master-locator) original",
        # These arguments are not compared.
        r"\w+ x-queue-type then \w+",
        r"\w+ x-queue-(mode|version|leader-locator|master-locator) (changed|removed|absent added)",
        r"quorum x-(dead-letter-strategy|quorum-initial-group-size) (changed|removed|absent added)",
        r"quorum x-max-in-memory-(length|bytes) (changed|removed|absent added)",
    ],
    "exchange_ranges": [r"exchange alternate-exchange = ('' removed|b'bytes')"],
    "consumer_ranges": [
        r"consumer \w+ x-stream-(filter|match-unfiltered) = .*",
        r"consumer classic exclusive beside x-single-active-consumer",
    ],
}

# The steps that both reject, with different errors.
OTHER_ERROR = {"exchange_ranges": [r"exchange type = 'x-(modulus|consistent)-hash'"]}


def unexpected(scenario: str, expected: list[Step], actual: list[Step]) -> list[str]:
    """Describes each difference that is not listed, and each listed one that has not occurred."""
    problems = []
    unused = {*ONLY_RABBITMQ[scenario], *ONLY_BROKER[scenario], *OTHER_ERROR.get(scenario, [])}
    results = dict(actual)
    for operation, wanted in expected:
        # A step is missing only after an earlier one has differed.
        got = results.get(operation, wanted)
        if got == wanted:
            continue
        patterns = OTHER_ERROR.get(scenario, [])
        if isinstance(got, Failure) != isinstance(wanted, Failure):
            patterns = (ONLY_RABBITMQ if isinstance(got, Failure) else ONLY_BROKER)[scenario]
        step = operation.partition(": ")[2]
        matching = {pattern for pattern in patterns if re.fullmatch(pattern, step)}
        unused -= matching
        if not matching:
            problems.append(f"{step}: RabbitMQ {wanted}, actual {got}")
    return problems + [f"no step differs as in {pattern}" for pattern in sorted(unused)]
