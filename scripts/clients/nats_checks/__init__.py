"""Checks of the broker's NATS listener with real clients."""
