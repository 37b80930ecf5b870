"""The measurements of `scripts/bench-archive`."""
