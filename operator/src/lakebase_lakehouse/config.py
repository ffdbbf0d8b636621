"""lakehouse.json, which the operator's `resources/lakehouse.py` renders, and the environment.

Unknown keys are ignored: the operator may be newer than the mirror's image.
"""

import os
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated

from pydantic import AliasChoices, Field, TypeAdapter

from lakebase_operator.api.lakehouse import CATALOG_PREFIX, KEYS_PREFIX, Selection
from lakebase_operator.proxy.config import Listen, Tls

_STORAGE_VARIABLES = ("AWS_", "AZURE_", "GOOGLE_")


@dataclass(frozen=True)
class Config:
    """The whole file. It is read once."""

    name: str
    cluster: str
    branch: str
    """The UUIDs of the lakebase and of its present state."""
    data_dir: Path
    listen: Listen
    tls: Tls
    replica: dict[str, str]
    """libpq's parameters."""
    database: str
    selection: Annotated[Selection, Field(validation_alias=AliasChoices("selection_with_columns", "selection"))]
    url: str
    variables: dict[str, str]
    """Those of the store's address and of its encryption."""
    catalog: dict[str, str] | None
    """The properties of a REST catalog's client, without the secret ones."""
    every_ms: int
    keep_ms: int


def read_config(path: Path) -> Config:
    """Raises: OSError, ValueError."""
    return TypeAdapter(Config).validate_json(path.read_bytes())


def use_store_variables(config: Config) -> None:
    """Leaves in this process's environment the variables that lead to the lake, where the store's library looks for them."""
    prefixes = tuple(KEYS_PREFIX + it for it in _STORAGE_VARIABLES)
    if own := {name.removeprefix(KEYS_PREFIX): text for name, text in os.environ.items() if name.startswith(prefixes)}:
        for name in [name for name in os.environ if name.startswith(_STORAGE_VARIABLES)]:
            del os.environ[name]
    os.environ.update(own | config.variables)


def catalog_secrets() -> dict[str, str]:
    """Returns the catalog's properties that the environment has. An empty variable counts as unset."""
    found = (
        (name.removeprefix(CATALOG_PREFIX), text)
        for name, text in os.environ.items()
        if name.startswith(CATALOG_PREFIX)
    )
    return {name.lower(): text.strip() for name, text in found if text.strip()}
