"""Removes from objects and text what must not leave the cluster: contents of Secrets, passwords, keys and tokens.

Two passes: values from the lakebase's own Secrets, then anything that looks like a password. Errs towards removing too much,
because outsiders read the result. Pure.
"""

import base64
import json
import re
from collections.abc import Iterable, Mapping
from typing import cast
from urllib.parse import quote

from lakebase_operator.resources.kubernetes.job_pod import ANNOTATION_SQL
from lakebase_operator.resources.kubernetes.meta import Object
from lakebase_operator.resources.postgres_metrics import METRICS_FILE, without_postgres_log

REMOVED = "(removed)"

_SHORTEST = 6
"""Shorter values in Secrets are not redacted: they are words like `true` or `5432`, which occur everywhere."""
_PUBLIC = {
    *("host", "port", "user", "username", "dbname", "database", "type", "provider"),
    *("cluster", "ca.crt", "tls.crt"),
}
"""Keys of Secrets whose values are public. Redacting them would remove all member names from a report."""
_NOISE = {"managedFields", "kubectl.kubernetes.io/last-applied-configuration"}
"""Fields that are left out of a report, because they repeat the object's contents in another format."""
_STATEMENTS = {"postInitSQL", "onCreateSQL", "sql", ANNOTATION_SQL, METRICS_FILE}
"""Fields with a user's SQL, which are removed entirely: passwords can take too many forms there."""

_WORD = (
    r"(?:password|passwd|passphrase|secret|token|credential|(?:api|access|secret|private)[_-]?key)s?(?:_id|_command)?"
)
_NAME = re.compile(rf"{_WORD}$", re.IGNORECASE)
# A value quoted as escaped JSON, as JSON or as SQL; otherwise everything up to the next space.
_VALUE = r"""\\"[^"]*"|"(?:[^"\\]|\\.)*"|'(?:[^'\\]|\\.|'')*'|\S+"""
_PATTERNS = (
    # user:password@ of a URI; a password may have an @ of its own.
    (re.compile(r"""(://)[^\s"'<>]*@"""), rf"\1{REMOVED}@"),
    (re.compile(rf"""({_WORD}\\?["']?(?:\s*[:=]\s*|\s+E?(?=["'$])))(?:{_VALUE})""", re.IGNORECASE), rf"\1{REMOVED}"),
    (re.compile(r"(Bearer\s+)\S+", re.IGNORECASE), rf"\1{REMOVED}"),
    (re.compile(r"-----BEGIN [A-Z ]*PRIVATE KEY-----.*?(?:-----END [A-Z ]*PRIVATE KEY-----|\Z)", re.DOTALL), REMOVED),
    # PostgreSQL's password hashes, and service account tokens.
    (re.compile(r"SCRAM-SHA-256\$\S+|\bmd5[0-9a-f]{32}\b|\beyJ[\w-]+\.[\w-]+\.[\w-]+"), REMOVED),
)


class Redaction:
    """Redacts the contents of one report."""

    def __init__(self, secrets: Iterable[Object]) -> None:
        """secrets: the lakebase's Secrets, as the API server returns them."""
        found: set[str] = set()
        for secret in secrets:
            for key, encoded in cast("dict[str, str]", secret.get("data") or {}).items():
                content = base64.b64decode(encoded).decode(errors="replace")
                if key not in _PUBLIC:
                    # The value in base64, line by line as in a log, and escaped for URIs and JSON.
                    forms = {encoded, *content.splitlines(), quote(content, safe=""), json.dumps(content)[1:-1]}
                    found |= {form for form in forms if len(form) >= _SHORTEST}
        # Longest first, because one secret may contain another.
        self._contents = sorted(found, key=len, reverse=True)

    def text(self, text: str) -> str:
        """Returns the text with secrets removed, and without PostgreSQL's log, which the status of an ended pod quotes, too."""
        text = without_postgres_log(text)
        for content in self._contents:
            text = text.replace(content, REMOVED)
        for pattern, replacement in _PATTERNS:
            text = pattern.sub(replacement, text)
        return text

    def document(self, document: Object) -> Object:
        """Returns the object with secrets removed. A Secret keeps only its metadata and the names of its keys."""
        if document.get("kind") == "Secret":
            keys = sorted(cast("Mapping[str, object]", document.get("data") or {}))
            kept = {key: document[key] for key in ("apiVersion", "kind", "type") if key in document}
            return {**kept, "metadata": self._cleaned(document["metadata"]), "keys": keys}
        return cast("Object", self._cleaned(document))

    def _cleaned(self, value: object) -> object:
        if isinstance(value, str):
            return self.text(value)
        if isinstance(value, list):
            return [self._cleaned(entry) for entry in cast("list[object]", value)]
        if isinstance(value, dict):
            entries = cast("Object", value)
            # A variable of a container: {name: PGPASSWORD, value: ...}.
            is_secret = _NAME.search(str(entries.get("name", ""))) is not None
            return {
                key: REMOVED if _is_secret(key, entry) or (is_secret and key == "value") else self._cleaned(entry)
                for key, entry in entries.items()
                if key not in _NOISE
            }
        return value


def _is_secret(key: str, value: object) -> bool:
    return key in _STATEMENTS or (isinstance(value, str) and _NAME.search(key) is not None)
