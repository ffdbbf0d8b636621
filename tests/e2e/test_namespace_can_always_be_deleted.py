"""A lakebase never blocks the deletion of its namespace."""

import pytest

from lakebase_testing.kubernetes import Lakebase, kubectl
from lakebase_testing.kubernetes_operator import without_operator


@pytest.mark.promise("A lakebase and its namespace can be deleted without an operator")
def test_namespace_can_be_deleted_without_an_operator(lakebase: Lakebase) -> None:
    """Lakebases have no finalizers that would have to be removed by hand."""
    with without_operator():
        lakebase.namespace.delete()

        assert not kubectl("get", "namespace", lakebase.namespace.name, "--ignore-not-found", "-o", "name")
