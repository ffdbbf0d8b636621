"""Branches from Python (`docs/guides/python.md`).

    with lakebase.local(".lakebase").branch() as branch:
        run_migrations(branch.dsn)

pytest imports this package in every run, so the operator's modules are imported only when a lakebase is used.
"""

from lakebase._databases import Branch, Database, Lakebase, kubernetes, local
from lakebase._error import Error

__all__ = ["Branch", "Database", "Error", "Lakebase", "kubernetes", "local"]
