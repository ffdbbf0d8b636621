"""Mirrors tables of PostgreSQL into Iceberg (`docs/internals/lakehouse.md`). Read `mirror.py` first.

Needs the extra `lakehouse`. The operator starts it as a process, and imports nothing of it.
"""
