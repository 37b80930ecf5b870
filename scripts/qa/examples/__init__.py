"""Runs the `console` examples of the README and the manual."""
