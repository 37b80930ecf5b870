"""Checks that treat the built programs as a user does. CONTRIBUTING.md lists the scripts that run them."""

from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
SERVICES = ("coordinator", "broker", "replica", "gateway")
