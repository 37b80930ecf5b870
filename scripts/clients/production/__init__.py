"""Runs the production page on hosts with a real systemd."""
