"""Checks that released names still exist and that released data still opens."""
