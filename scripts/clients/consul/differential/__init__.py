"""Seeded differential test of the coordinator's Consul API against a real Consul.

Both servers receive the same random requests (`workload`). Their responses must be equal except for the
differences in `accepted`, and the coordinator's indexes must obey the rules in `indexes`. A run that finds
nothing then injects the bugs in `mutants`, and fails unless it detects each one.
"""
