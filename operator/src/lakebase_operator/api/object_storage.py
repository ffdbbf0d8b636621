"""How a manifest names an object store and the keys to it."""

import re
from typing import Annotated, Self

from pydantic import AfterValidator, ConfigDict, Field, model_validator
from pydantic.config import JsonDict

from lakebase_operator.api.model import Model, rules

OBJECT_KEY = re.compile(r"[0-9a-f]{8}-[0-9a-f-]{27}/[^\s:]*")
"""The name of an object in an error. It begins with UUIDs, which tell a reader nothing."""

_OBJECT_STORAGE = re.compile(r"(file:///.+|(s3|gs|az)://[^/@?#\s]+(/[^@?#]*)?)")
_ENDPOINT = re.compile(r"(https?://([^\[\]/:@?#\s]+|\[[0-9a-fA-F:]+\])(:[0-9]{1,5})?(/[^@?#\s]*)?)?")
_URL_SCHEMA: JsonDict = {"pattern": f"^{_OBJECT_STORAGE.pattern}$", "maxLength": 1024}
# Without `$`, which the kubelet would expand in a variable.
_KMS_KEY = re.compile(r"[A-Za-z0-9:/_.-]+")
_KMS_KEY_CHARACTERS_MAX = 2048
_ONLY_S3 = "kmsKey is for s3:// only: leave it out, and give the bucket, the storage account or the disk a default key"


def check_object_storage(url: str) -> str:
    """Returns `url` unchanged if it is a valid URL of object storage.

    Raises: ValueError, the user's fault: the text says what to write.
    """
    if _OBJECT_STORAGE.fullmatch(url) is None:
        raise ValueError(
            f"{url!r}: write s3://BUCKET/PREFIX, gs://BUCKET/PREFIX, az://CONTAINER/PREFIX or file:///DIRECTORY, "
            "the first three without '@', '?' and '#'"
        )
    return url


def _check_endpoint(value: str) -> str:
    if _ENDPOINT.fullmatch(value) is None:
        raise ValueError(f"{value!r}: write http://HOST:PORT or https://HOST:PORT")
    return value


def check_kms_key(url: str, key: str | None) -> None:
    """Raises: ValueError if the engine could not pass the key on to this store, which would then encrypt without it."""
    if key is not None and not url.startswith("s3://"):
        raise ValueError(_ONLY_S3)


def kms_key_rule(url_field: str) -> JsonDict:
    """Returns `check_kms_key` for the API server."""
    return rules((f"!has(self.kmsKey) || self.{url_field}.startsWith('s3://')", _ONLY_S3))


def _check_key_name(value: str) -> str:
    if _KMS_KEY.fullmatch(value) is None:
        raise ValueError(
            f"{value!r}: write the key's ARN, as in arn:aws:kms:REGION:ACCOUNT:key/ID, its ID or its alias"
        )
    return value


KmsKey = Annotated[
    str,
    Field(max_length=_KMS_KEY_CHARACTERS_MAX, json_schema_extra={"pattern": f"^{_KMS_KEY.pattern}$"}),
    AfterValidator(_check_key_name),
]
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

    model_config = ConfigDict(json_schema_extra=kms_key_rule("url"))

    url: Annotated[str, AfterValidator(check_object_storage)] = Field(
        json_schema_extra={
            **_URL_SCHEMA,
            **rules(("self == oldSelf", "the data is there: export the lakebase, and import it elsewhere")),
        }
    )
    """`s3://BUCKET/PREFIX`, `gs://BUCKET/PREFIX` or `az://CONTAINER/PREFIX`. It cannot change."""
    endpoint: Endpoint = ""
    """`http://HOST:PORT` of an S3-compatible store. Empty: Amazon S3."""
    credentials: SecretReference | None = None
    """A Secret whose keys become environment variables of the engine, such as `AWS_ACCESS_KEY_ID`."""
    service_account_name: str = ""
    """A ServiceAccount with a cloud role (IRSA, EKS Pod Identity, workload identity), instead of `credentials`. Only pods
    that access the store use it, so computes do not. Empty: the namespace's default.
    """
    certificate_authority: SecretReference | None = None
    """A Secret whose `ca.crt` is the authority of the store's certificate, if the system does not trust it already. On the
    local platform, name such a file in `SSL_CERT_FILE` instead.
    """
    kms_key: KmsKey | None = Field(default=None, exclude_if=lambda value: value is None)
    """The ARN, ID or alias of a KMS key under which S3 encrypts each object that is written from now on. Only for `s3://`.
    Unset: the bucket's default encryption.
    """

    @model_validator(mode="after")
    def _takes_key(self) -> Self:
        check_kms_key(self.url, self.kms_key)
        return self

    def contains(self, other: ObjectStorage) -> bool:
        """Whether the other location is this one, or lies within it."""
        is_same_store = self.url.startswith("file:") or self.endpoint.rstrip("/") == other.endpoint.rstrip("/")
        return is_same_store and f"{other.url}/".startswith(f"{self.url.rstrip('/')}/")
