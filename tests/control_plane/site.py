"""A site for tests that build the manifests of members without a platform."""

from collections.abc import Mapping
from functools import cache
from types import MappingProxyType

from lakebase_operator.api.engine_config import POSTGRES_MAJOR
from lakebase_operator.resources.site import Place, Port, Role

PORTS = {port: 7000 + number for number, port in enumerate(Port)}


class SimulatedSite:
    """Addresses and paths for manifests, which nothing in the simulation uses."""

    vfs_library = "/liblakebase_vfs.so"
    postgres_user = ""
    postgres_parameters: Mapping[str, str] = MappingProxyType({})
    superusers = ("postgres",)
    operator_role = ""
    local_proxy = ""
    has_volumes = True
    has_resources = True
    requires_tls = False
    ends_with_term = False
    object_storage_url = "file:///objects"

    def postgres_bin_dir(self, major: int) -> str:
        """Every major counts as installed."""
        return "/postgresql/bin" if major == POSTGRES_MAJOR else f"/postgresql/{major}/bin"

    def read_pooler(self, name: str) -> tuple[int, str]:
        """The same port for every pooler."""
        del name
        return PORTS[Port.READ_ONLY], self.local_proxy

    def has_library(self, name: str, major: int) -> bool:
        """Every library counts as installed."""
        del name, major
        return True

    def place(self, name: str, role: Role) -> Place:
        """The place of a member. Every member is a host of its own, so all of them have the same ports."""
        del role
        return _place(name)


@cache
def _place(name: str) -> Place:
    return Place(name, "0.0.0.0", PORTS, "/data", "/tls/own.pem", "/tls/own.key", "/tls/ca.pem")
