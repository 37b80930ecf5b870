"""Counts the instructions per request of the hot paths with Callgrind, and compares them with budgets."""
