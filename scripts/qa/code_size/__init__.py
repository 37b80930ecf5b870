"""The check behind `scripts/code-size`."""
