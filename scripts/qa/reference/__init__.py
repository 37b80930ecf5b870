"""Generates the pages in docs/reference."""
