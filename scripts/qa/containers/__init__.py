"""Clients of the compatible protocols, for scripts/test-compose and scripts/test-kubernetes."""
