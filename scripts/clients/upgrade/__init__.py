"""Rolling upgrades while clients of every protocol write and read."""
