"""How a manifest names an object store and the keys to it."""

import re
from typing import Annotated

from pydantic import AfterValidator, Field
from pydantic.config import JsonDict

from lakebase_operator.api.model import Model, rules

_OBJECT_STORAGE = re.compile(r"(file:///[^@?#]+|(s3|gs|az)://[^/@?#\s]+(/[^@?#]*)?)")
_ENDPOINT = re.compile(r"(https?://([^\[\]/:@?#\s]+|\[[0-9a-fA-F:]+\])(:[0-9]{1,5})?(/[^@?#\s]*)?)?")
_URL_SCHEMA: JsonDict = {"pattern": f"^{_OBJECT_STORAGE.pattern}$", "maxLength": 1024}


def check_object_storage(url: str) -> str:
    """Returns `url` unchanged if it is a valid URL of object storage.

    Raises: ValueError, the user's fault: the text says what to write.
    """
    if _OBJECT_STORAGE.fullmatch(url) is None:
        raise ValueError(
            f"{url!r}: write s3://BUCKET/PREFIX, gs://BUCKET/PREFIX, az://CONTAINER/PREFIX or file:///DIRECTORY, "
            "without '@', '?' and '#'"
        )
    return url


def _check_endpoint(value: str) -> str:
    if _ENDPOINT.fullmatch(value) is None:
        raise ValueError(f"{value!r}: write http://HOST:PORT or https://HOST:PORT")
    return value


Url = Annotated[str, AfterValidator(check_object_storage), Field(json_schema_extra=_URL_SCHEMA)]
Endpoint = Annotated[
    str,
    AfterValidator(_check_endpoint),
    Field(json_schema_extra={"pattern": f"^{_ENDPOINT.pattern}$", "maxLength": 1024}),
]


class SecretReference(Model):
    """A Secret of the same namespace."""

    secret_name: str


class ObjectStorage(Model):
    """The object storage that holds the only durable copy of the pages."""

    url: Annotated[str, AfterValidator(check_object_storage)] = Field(
        json_schema_extra={
            **_URL_SCHEMA,
            **rules(("self == oldSelf", "the data is there: export the lakebase, and import it elsewhere")),
        }
    )
    """`s3://BUCKET/PREFIX`, `gs://BUCKET/PREFIX` or `az://CONTAINER/PREFIX`."""
    endpoint: Endpoint = ""
    """`http://HOST:PORT` of an S3-compatible store. Empty: Amazon S3."""
    credentials: SecretReference | None = None
    """A Secret whose keys become environment variables of the engine, such as `AWS_ACCESS_KEY_ID`."""
    service_account_name: str = ""
    """A ServiceAccount of the same namespace with a cloud role (IRSA, EKS Pod Identity, workload identity), instead of
    `credentials`. All pods that use the store run with it; computes do not use the store. Empty: the namespace's default.
    """
    certificate_authority: SecretReference | None = None
    """A Secret whose `ca.crt` is the authority of the store's certificate, if the system does not trust it already. On the
    local platform, name such a file in `SSL_CERT_FILE` instead.
    """

    def contains(self, other: "ObjectStorage") -> bool:
        """Whether the other location is this one, or lies within it."""
        is_same_store = self.url.startswith("file:") or self.endpoint.rstrip("/") == other.endpoint.rstrip("/")
        return is_same_store and f"{other.url}/".startswith(f"{self.url.rstrip('/')}/")
