"""Assertion that the Python checks share."""


def equal(subject: str, got: object, want: object) -> None:
    if got != want:
        raise AssertionError(f"{subject}: got {got!r}, want {want!r}")
