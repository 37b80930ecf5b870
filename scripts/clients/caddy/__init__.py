"""Compares the gateway with Caddy on the routing shapes of seven published proxy configurations."""
