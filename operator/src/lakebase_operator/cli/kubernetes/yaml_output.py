"""Formats objects as readable YAML: multi-line strings as blocks, and no anchors."""

from collections.abc import Iterable

import yaml

from lakebase_operator.resources.kubernetes.meta import Object


class _Readable(yaml.SafeDumper):
    """A dumper without anchors and aliases."""

    def ignore_aliases(self, data: object) -> bool:
        """Writes a repeated value out in full."""
        del data
        return True


def _text(dumper: yaml.SafeDumper, text: str) -> yaml.Node:
    del dumper
    return yaml.ScalarNode("tag:yaml.org,2002:str", text, style="|" if "\n" in text else None)


_Readable.add_representer(str, _text)


def as_yaml(documents: Iterable[Object]) -> str:
    """Returns the documents as one text."""
    return yaml.dump_all(documents, Dumper=_Readable, sort_keys=False, width=130)
