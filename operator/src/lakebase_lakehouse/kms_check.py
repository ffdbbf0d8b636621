"""Keeps data out of an S3 store that accepts a KMS key and encrypts nothing, as `remote-storage/src/kms_check.rs` does.

S3 confirms the encryption in its answer to an upload, which the store's library does not show. So boto3 uploads an empty object.
"""

import os
import ssl
from typing import Any

_SECONDS = 10


def check_kms_key(location: str) -> None:
    """Uploads an empty object with `kms_key`. Raises: OSError unless the store confirms its encryption."""
    # Loading these takes time and memory, and few lakes have a key.
    import boto3
    from botocore.config import Config
    from botocore.exceptions import BotoCoreError, ClientError

    bucket, _, name = location.removeprefix("s3://").partition("/")
    config = Config(
        connect_timeout=_SECONDS,
        read_timeout=_SECONDS,
        retries={"mode": "standard", "total_max_attempts": 3},
        request_checksum_calculation="when_required",
    )
    try:
        # The store's library reads the same variables, and trusts the system's authorities.
        client: Any = boto3.Session().client(
            "s3",
            region_name=os.environ.get("AWS_REGION"),
            endpoint_url=os.environ.get("AWS_ENDPOINT_URL") or os.environ.get("AWS_ENDPOINT"),
            verify=ssl.get_default_verify_paths().cafile,
            config=config,
        )
        answer = client.put_object(Bucket=bucket, Key=name, ServerSideEncryption="aws:kms", SSEKMSKeyId=kms_key())
    except (BotoCoreError, ClientError, ValueError) as error:
        raise OSError(f"the check of kmsKey has failed: {error}") from error
    if not answer.get("ServerSideEncryption", "").startswith("aws:kms"):
        raise OSError(
            "it accepts the KMS key, but does not confirm that it encrypts with it: use a store with SSE-KMS, or remove "
            "spec.lakehouse.to.kmsKey and encrypt the store's disks"
        )


def kms_key() -> str:
    """Returns the key that uploads to S3 name; empty if there is none."""
    is_used = os.environ.get("AWS_SERVER_SIDE_ENCRYPTION") == "aws:kms"
    return os.environ.get("AWS_SSE_KMS_KEY_ID", "") if is_used else ""
