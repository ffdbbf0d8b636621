"""`kubectl lakebase extension list`: the extensions that images can be built of. Needs no cluster."""

from lakebase_operator.api.debian_extensions import is_built_in
from lakebase_operator.api.debian_packages import PACKAGES
from lakebase_operator.api.engine_config import POSTGRES_MAJOR
from lakebase_operator.cli.views.extensions import print_extensions


def list_extensions(*, major: int | None, as_json: bool) -> None:
    """Prints the table for a major, by default that of a manifest which names none."""
    major = major or POSTGRES_MAJOR
    states = {package: ("installed", "") for package in PACKAGES[major] if is_built_in(package)}
    advice = 'An available one needs its image: see "Images on Kubernetes" in the manual.'
    print_extensions(major, states, advice, as_json=as_json)
