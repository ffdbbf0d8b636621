"""The members that are programs of this package instead of the engine."""

from lakebase_operator.platform.local.lakehouse import as_mirror
from lakebase_operator.platform.local.pooler import as_pooler
from lakebase_operator.resources.site import Role

IN_PYTHON = {Role.POOLER: as_pooler, Role.LAKEHOUSE: as_mirror}
"""Gives each of them its command."""
