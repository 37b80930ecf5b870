"""Checks of `quartet backup` with real clusters and a real S3 server."""
