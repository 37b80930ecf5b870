"""The growth benchmark, which `scripts/bench growth` runs.

It measures each dimension at its usual size and at ten times that size, and fails where a cost per operation more than
doubles. To add a dimension, write a function that takes a `Run` and records costs, and list it in its module's
`DIMENSIONS`. The drills in `recovery` run at one size instead.
"""
