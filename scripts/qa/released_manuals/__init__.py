"""Runs the examples in the manual of a release against the current programs."""
