"""Draws one bar chart per service from saved benchmark reports."""
