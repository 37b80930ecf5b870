"""The differential test of the gateway as a reverse proxy; see scripts/test-proxy."""
