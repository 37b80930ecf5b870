"""Checks of the Redis listener with real clients, and next to Redis."""
