"""The variables with which the engine has S3 encrypt its writes under a customer's key (`docs/operations/encryption.md`)."""


def kms_variables(key: str | None, prefix: str = "") -> dict[str, str]:
    """Returns the variables for a store's `kmsKey`; none without one. The engine ignores the key without the kind."""
    return {f"{prefix}AWS_SERVER_SIDE_ENCRYPTION": "aws:kms", f"{prefix}AWS_SSE_KMS_KEY_ID": key} if key else {}
