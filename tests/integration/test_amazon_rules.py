"""The front with Amazon's rules refuses what Amazon refuses, and the engine's commands pass it. No lakebase runs."""

import itertools
import os
import uuid
from collections.abc import Callable
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import pytest
from botocore.exceptions import ClientError

from lakebase_testing.amazon_rules import BUSY, KEYS_MAX, refusal
from lakebase_testing.backups import lakebase
from lakebase_testing.cloud_bucket import cloud_bucket
from lakebase_testing.http_proxy import Answer, Request, Service, serving, upstream
from lakebase_testing.page_service import object_directory
from lakebase_testing.postgres import stopped_database
from lakebase_testing.s3 import amazons_client, s3_url, stored_keys

CLUSTER, BRANCH = str(uuid.uuid4()), str(uuid.uuid4())


def import_to(url: str, noise_mib: int = 0, status: int = 0, **variables: str) -> str:
    """Imports a database under fixed ids; returns the output, or after a failure the message."""
    source = f"--from-pgdata={stopped_database(noise_mib)}"
    target = [f"--object-storage={url}", f"--cluster={CLUSTER}", f"--branch={BRANCH}", "--shards=1"]
    return lakebase("import", source, *target, status=status, **variables)


def front() -> Service:
    """Returns the tests' S3 server, behind its rules."""
    s3_url()
    return upstream(urlsplit(os.environ["AWS_ENDPOINT_URL"]).netloc)


def code_of(call: Callable[[], object]) -> str:
    """Returns the error code with which a call of Amazon's client fails."""
    with pytest.raises(ClientError) as failure:
        call()
    error: Any = failure.value
    return error.response["Error"]["Code"]


def test_front_answers_as_amazon_does() -> None:
    """A rule that cannot refuse would let every other test pass."""
    bucket, key = urlsplit(s3_url()).netloc, f"{uuid.uuid4()}/a b+c"
    client, place = amazons_client(attempts=1), {"Bucket": bucket, "Key": key}

    assert code_of(lambda: client.put_object(**place)) == "SlowDown"
    client.put_object(**place, IfNoneMatch="*")
    assert code_of(lambda: client.put_object(**place, IfNoneMatch="*")) == "PreconditionFailed"
    too_many = {"Objects": [{"Key": str(number)} for number in range(KEYS_MAX + 1)]}
    assert code_of(lambda: client.delete_objects(Bucket=bucket, Delete=too_many)) == "MalformedXML"

    upload = place | {"UploadId": client.create_multipart_upload(**place)["UploadId"]}
    parts = [{"PartNumber": n, "ETag": client.upload_part(**upload, PartNumber=n, Body=b"x")["ETag"]} for n in (1, 2)]
    assert (
        code_of(lambda: client.complete_multipart_upload(**upload, MultipartUpload={"Parts": parts}))
        == "EntityTooSmall"
    )

    busy = {"Bucket": bucket, "Key": f"{BUSY}-{key}", "IfNoneMatch": "*"}
    assert [code_of(lambda: client.put_object(**busy)) for _ in range(2)] == ["SlowDown", "ConditionalRequestConflict"]

    def after_signing(**headers: str) -> str:
        def add(request: Any, **_: object) -> None:
            request.headers.update(headers)

        other = amazons_client(attempts=1)
        other.meta.events.register("before-send", add)
        return code_of(lambda: other.put_object(**place, ContentType="signed"))

    assert after_signing(**{"Content-MD5": "1B2M2Y8AsgTpgAmY7PhCfg=="}) == "AccessDenied"
    assert after_signing(**{"If-None-Match": "*"}) == "AccessDenied"
    assert after_signing(**{"Content-Type": "changed"}) == "SignatureDoesNotMatch"


@pytest.mark.promise("A large layer arrives whole in a bucket that throttles")
@pytest.mark.parametrize("variables", [{}, pytest.param({"AWS_CHECKSUM_ALGORITHM": "SHA256"}, marks=pytest.mark.soak)])
def test_large_layer_arrives_whole_in_a_busy_bucket(tmp_path: Path, variables: dict[str, str]) -> None:
    """After a conflict (409) Amazon drops the parts, so they must be sent again. The join has a condition, which is signed."""
    url, server = f"{s3_url()}/{BUSY}-{uuid.uuid4()}", front()
    joins: list[int] = []

    def count_joins(request: Request) -> Answer:
        answer = server(request)
        if request.method == "POST" and "uploadId" in request.query and answer.status != 503:
            joins.append(answer.status)
        return answer

    with serving(count_joins) as endpoint:
        import_to(url, noise_mib=34, status=0, AWS_ENDPOINT_URL=endpoint, **variables)

    import_to(f"file://{tmp_path}", noise_mib=34)
    keys, client = stored_keys(url), amazons_client()
    assert keys == sorted(str(path.relative_to(tmp_path)) for path in tmp_path.rglob("*") if path.is_file())
    [layer] = (key for key in keys if "/layers/" in key)
    stored = client.get_object(Bucket=urlsplit(url).netloc, Key=f"{urlsplit(url).path[1:]}/{layer}")["Body"].read()
    assert (stored == (tmp_path / layer).read_bytes(), joins) == (True, [409, 200])


def test_token_of_a_role_is_signed_too() -> None:
    """The stand-in checks signatures, and unlike the S3 server takes any token. The body is left out of the signature here."""
    with cloud_bucket() as bucket:
        variables = {name.removeprefix("BACKUP_"): setting for name, setting in bucket.variables.items()}
        tokens: set[str | None] = set()

        def note_token(request: Request) -> Answer:
            tokens.add(request.headers.get("x-amz-security-token"))
            return bucket(request)

        with serving(note_token) as variables["AWS_ENDPOINT_URL"]:
            import_to(bucket.url, 0, 0, AWS_SESSION_TOKEN="of-a-role", AWS_UNSIGNED_PAYLOAD="true", **variables)

    assert (tokens, f"{CLUSTER}/cluster.json" in bucket.objects) == ({"of-a-role"}, True)


def test_list_of_several_pages_goes_on_behind_a_failed_page(tmp_path: Path) -> None:
    """Regression: one failed page began the list again, and all pages together had 10 s: a long list never ended."""
    url, server, count = f"{s3_url()}/{tmp_path.name}", front(), 2 * KEYS_MAX + 1
    directory = object_directory("s3", tmp_path) / CLUSTER / BRANCH
    directory.mkdir(parents=True)
    for number in range(count):
        (directory / str(number)).touch()
    refuses = itertools.cycle([False, True])

    def every_second_page(request: Request) -> Answer:
        is_refused = "list-type" in request.query and next(refuses)
        return refusal(503, "SlowDown", "Please reduce your request rate.") if is_refused else server(request)

    with serving(every_second_page) as endpoint:
        assert f"{count} objects of" in import_to(url, status=1, AWS_ENDPOINT_URL=endpoint)
        lakebase("remove", f"--object-storage={url}", f"--cluster={CLUSTER}", AWS_ENDPOINT_URL=endpoint)
    assert stored_keys(url) == []


@pytest.mark.promise("A store that ignores conditional writes gets no lakebase")
def test_store_that_ignores_conditions_gets_no_lakebase_but_backups_with_a_warning(tmp_path: Path) -> None:
    """Regression: it was taken in silence, and claims and branch lists had no fence."""
    own, backups = f"file://{tmp_path}/own", f"file://{tmp_path}/backups"
    import_to(own)
    create = ["backup", "create", f"--object-storage={own}", f"--cluster={CLUSTER}"]
    lakebase(*create, f"--to={backups}")
    with cloud_bucket() as bucket:
        bucket.honours_conditions = False
        variables = {name.removeprefix("BACKUP_"): setting for name, setting in bucket.variables.items()}
        restore = ["backup", "restore", f"--from={backups}", f"--object-storage={bucket.url}"]

        for said in (import_to(bucket.url, 0, status=1, **variables), lakebase(*restore, status=1, **variables)):
            assert f"{bucket.url} ignores conditional writes" in said
        assert bucket.objects == {}

        lakebase(*create, f"--to={bucket.url}", f"--report={tmp_path}/report", status=0, **bucket.variables)
        assert "ignores conditional writes" in (tmp_path / "report").read_text()


@pytest.mark.parametrize(
    ("answer", "words"),
    [
        (refusal(501, "NotImplemented", "If-None-Match is not implemented"), "If-None-Match is not implemented"),
        (refusal(400, "AuthorizationHeaderMalformed", "expecting 'eu-west-1'"), "expecting 'eu-west-1'"),
        (refusal(301, "PermanentRedirect", "Use the specified endpoint."), "another region: set AWS_REGION"),
    ],
    ids=["no conditions", "region of the signature", "region of the endpoint"],
)
def test_lasting_refusal_is_named_at_once(answer: Answer, words: str) -> None:
    """Regression: these were repeated for a minute, and then reported as an outage."""
    url, server = f"{s3_url()}/{uuid.uuid4()}", front()
    refused: list[Request] = []

    def refuse_writes(request: Request) -> Answer:
        if request.method != "PUT":
            return server(request)
        refused.append(request)
        return answer

    with serving(refuse_writes) as endpoint:
        assert words in import_to(url, status=1, AWS_ENDPOINT_URL=endpoint)
    assert len(refused) == 1
