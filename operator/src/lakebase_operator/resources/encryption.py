"""The variables that lead to an S3 store, and have it encrypt writes under a customer's key (`docs/operations/encryption.md`)."""


def kms_variables(key: str | None, prefix: str = "") -> dict[str, str]:
    """Returns the variables for a store's `kmsKey`; none without one. The engine ignores the key without the kind."""
    return {f"{prefix}AWS_SERVER_SIDE_ENCRYPTION": "aws:kms", f"{prefix}AWS_SSE_KMS_KEY_ID": key} if key else {}


def address_variables(endpoint: str) -> dict[str, str]:
    """Returns the variables for a store's `endpoint`; none without one."""
    address = {"AWS_ENDPOINT_URL": endpoint} if endpoint else {}
    return address | ({"AWS_ALLOW_HTTP": "true"} if endpoint.startswith("http://") else {})
