"""The writers and readers of each protocol."""
