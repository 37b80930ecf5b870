"""Compares three coordinators with three Consul servers through Consul's HTTP API."""
