"""Queries that look at a running PostgreSQL for the status, the page and the commands."""
