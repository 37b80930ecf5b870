"""The test of route authentication with real identity software; see scripts/test-oauth2-proxy."""
