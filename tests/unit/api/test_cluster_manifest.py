"""The manifest that a user writes: the example is valid, and each mistake is reported with its path and the correction."""

from pathlib import Path
from typing import cast

import pytest
import yaml
from hypothesis import given
from hypothesis import strategies as st

from lakebase_operator.api.allowed_changes import check_change
from lakebase_operator.api.cluster import ClusterSpec
from lakebase_operator.api.manifest import ManifestError, parse_cluster, read_cluster
from lakebase_operator.api.quantities import (
    format_duration,
    format_lsn,
    format_size,
    parse_duration,
    parse_lsn,
    parse_size,
)

EXAMPLE = (Path(__file__).parents[3] / "examples" / "cluster.yaml").read_text()


def with_spec(path: str, value: object) -> dict[str, object]:
    """The example with one field of its spec replaced; `path` is written like `safekeepers.count`."""
    document = yaml.safe_load(EXAMPLE)
    parts = path.split(".")
    place = document["spec"]
    for part in parts[:-1]:
        place = place.setdefault(part, {})
    place[parts[-1]] = value
    return document


def problems_of(document: object) -> tuple[str, ...]:
    """The problems that the parser reports."""
    with pytest.raises(ManifestError) as caught:
        parse_cluster(document)
    return caught.value.problems


def test_the_example_has_the_documented_size() -> None:
    """Three safekeepers, two shards, a primary and two replicas, as the first page of the documents promises."""
    spec = read_cluster(EXAMPLE).spec

    assert (spec.safekeepers.count, spec.page_servers.shards, spec.compute.replicas) == (3, 2, 2)
    assert spec.failover.detection == 1500
    assert spec.bootstrap.initdb is not None
    assert (spec.bootstrap.initdb.database, spec.bootstrap.initdb.owner) == ("app", "app")


def test_the_example_says_how_much_it_asks_for() -> None:
    """At a cloud, these disks cost money, also for a first try."""
    spec = read_cluster(EXAMPLE).spec
    volumes = spec.safekeepers.count * spec.safekeepers.storage.size

    assert spec.page_servers.cache_on_node
    assert f"{volumes >> 30} GiB of volumes" in EXAMPLE


def test_a_manifest_survives_being_written_and_read() -> None:
    """The operator stores manifests: a stored one must have the same meaning when it is read back."""
    cluster = read_cluster(EXAMPLE)

    assert parse_cluster(cluster.model_dump(mode="json", by_alias=True)) == cluster


@pytest.mark.promise("A mistake in a manifest is refused with its path and with what to write")
@pytest.mark.parametrize(
    ("path", "value", "expected"),
    [
        ("safekeepers.count", 2, "spec.safekeepers.count: 2 safekeepers are not supported, an even number"),
        ("safekeepers.count", 1, "spec.safekeepers.count: 1 safekeepers are not supported, one must be able to fail"),
        ("safekeepers.count", True, "spec.safekeepers.count: True"),
        (
            "safekeepers.replaceAfter",
            "30s",
            "spec.safekeepers.replaceAfter: below 1min each restart of a node would cost",
        ),
        ("pageServers.shards", 0, "spec.pageServers.shards: 0 is too small: write at least 1"),
        ("pageServers.shards", 257, "spec.pageServers.shards: 257 is too large: write at most 256"),
        ("compute.replicas", -1, "spec.compute.replicas: -1 is too small: write at least 0"),
        ("compute.cache.size", "10GB", "spec.compute.cache.size: '10GB' is no size: write 10Gi (powers of 1024)"),
        ("compute.cache.size", 10, "spec.compute.cache.size: 10 is no size: write a number and Ki, Mi, Gi"),
        ("compute.cache.size", "512m", "spec.compute.cache.size: '512m' is no size: write a number and Ki, Mi, Gi"),
        ("compute.resources.limits", {"cpu": "two"}, "spec.compute.resources.limits.cpu: 'two' is no number of"),
        ("compute.resources.limits", {"cpu": True}, "spec.compute.resources.limits.cpu: True is no number of"),
        ("compute.replicas", "2", "spec.compute.replicas: '2': write a whole number, without quotes"),
        ("compute.replicas", True, "spec.compute.replicas: True: write a whole number, without quotes"),
        ("safekeepers.count", "3", "spec.safekeepers.count: '3': write 3 or 5"),
        ("paused", "yes", "spec.paused: 'yes': write true or false, without quotes"),
        ("paused", 1, "spec.paused: 1: write true or false, without quotes"),
        ("compute.cache.size", "10Mi", "spec.compute.cache: one query may need more than that at once: write at least"),
        ("failover.detection", 1500, "spec.failover.detection: 1500 is no duration: write a number and ms"),
        ("failover.detection", "soon", "spec.failover.detection: 'soon' is no duration: write a number and ms"),
        ("failover.detection", "10ms", "spec.failover.detection: below 500ms every hiccup is a failover"),
        ("postgres.majorVersion", 19, "spec.postgres.majorVersion: PostgreSQL 19 is not supported: write 17 or 18"),
        ("postgres.majorVersion", 18.6, "spec.postgres.majorVersion: 18.6 is not a major version: write 17 or 18"),
        (
            "postgres.majorVersion",
            "18",
            "spec.postgres.majorVersion: '18' is not a major version: write 17 or 18, without",
        ),
        ("postgres.parameters", {"max_connections": 200}, "spec.postgres.parameters.max_connections: 200: PostgreSQL"),
        (
            "postgres.parameters",
            {"jit": False},
            'spec.postgres.parameters.jit: False: PostgreSQL\'s settings are texts: write "off"',
        ),
        ("postgres.hba", [None], "spec.postgres.hba[0]: it has no value: write one, or leave the field out"),
        ("bootstrap.initdb.database", 5, "spec.bootstrap.initdb.database: 5 is no text: write it in quotes"),
        ("postgres.parameters", {"fsync": "off"}, "spec.postgres.parameters: fsync is fixed to on"),
        ("postgres.parameters", {"port": "1"}, "spec.postgres.parameters: port is set by the agent"),
        ("postgres.parameters", {"wal_level": "minimal"}, "spec.postgres.parameters: wal_level must be replica"),
        ("postgres.replicas", 2, "spec.postgres.replicas: there is no such field"),
        ("paused", "perhaps", "spec.paused: 'perhaps'"),
        ("objectStorage", {}, "spec.objectStorage.url: this field is required"),
        (
            "objectStorage.url",
            "s3://key:secret@bucket",
            "spec.objectStorage.url: 's3://key:secret@bucket': write s3://",
        ),
        ("objectStorage.url", "s3:///demo", "spec.objectStorage.url: 's3:///demo': write s3://"),
        ("objectStorage.url", "/srv/objects", "spec.objectStorage.url: '/srv/objects': write s3://"),
        ("bootstrap.initdb.owner", "postgres", "spec.bootstrap.initdb.owner: 'postgres': write 1 to 63 characters"),
        ("bootstrap.initdb.database", "a-b", "spec.bootstrap.initdb.database: 'a-b': write 1 to 63 characters"),
        ("bootstrap.import", {"from": {"path": "/srv"}}, "spec.bootstrap: write either initdb or import, not both"),
        (
            "bootstrap",
            {"import": {"from": {"path": "pgdata"}}},
            "spec.bootstrap.import.from.path: 'pgdata': write the whole",
        ),
        ("bootstrap", {"import": {"from": {}}}, "spec.bootstrap.import.from: write either path, on one machine, or"),
        (
            "bootstrap",
            {"import": {"from": {"path": "/srv", "volumeClaim": {"claimName": "old"}}}},
            "spec.bootstrap.import.from: write either path, on one machine, or volumeClaim",
        ),
        (
            "bootstrap",
            {"import": {"from": {"path": "/srv"}, "owner": "shop"}},
            "spec.bootstrap.import: write database and owner, or neither",
        ),
        ("retention", {"history": "1 month"}, "spec.retention.history: '1 month' is no duration"),
        ("retention", {"undoFor": "0s"}, "spec.retention.undoFor: write 1s to 3650d"),
        ("deletionPolicy", "Keep", "spec.deletionPolicy: 'Keep': write 'Retain' or 'Delete'"),
    ],
)
def test_a_mistake_is_reported_with_its_path_and_the_correction(path: str, value: object, expected: str) -> None:
    """The user reads one line, and knows what to change."""
    problems = problems_of(with_spec(path, value))

    assert len(problems) == 1, problems
    assert problems[0].startswith(expected)


@pytest.mark.parametrize(
    ("endpoint", "is_taken"),
    [
        ("", True),
        ("http://objectstore:9000", True),
        ("https://s3.example.org/", True),
        ("https://example.org/storage/v1/s3", True),
        ("http://[fd00::7]:9000", True),
        ("objectstore:9000", False),
        ("htp://objectstore:9000", False),
        ("http:/objectstore:9000", False),
        ("http://objectstore:9O00", False),
        ("http://object store:9000", False),
        ("http://key:secret@objectstore:9000", False),
    ],
)
def test_addresses_of_object_storage_are_checked_before_anything_runs(endpoint: str, is_taken: bool) -> None:
    """An endpoint with a letter in its port once stopped all planning, and only the operator's log had the reason."""
    document = with_spec("objectStorage.endpoint", endpoint)
    if is_taken:
        assert parse_cluster(document).spec.object_storage.endpoint == endpoint
        return

    assert problems_of(document) == (
        f"spec.objectStorage.endpoint: {endpoint!r}: write http://HOST:PORT or https://HOST:PORT",
    )


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("local all all scram-sha-256", ""),
        ("hostssl app,shop all 10.0.0.0/8 cert map=m # certificates", ""),
        ('host app, shop "a b" 10.0.0.0 255.0.0.0 reject', ""),
        ("host replication all fd00::/8 scram-sha-256", ""),
        ("host all all .example.org trust", ""),
        ("# nobody else", ""),
        ('hostssl all all all scram-sha-256 clientcert=verify-ca, "clientname=DN"', ""),
        ('host all all all ldap ldapprefix="cn=" ldapsuffix=",dc=example, dc=org"', ""),
        ("hots all all all trust", "begins with 'hots': write one of local, host"),
        ("host all all trust", "is too short: write host DATABASE USER ADDRESS METHOD"),
        ("local all trust", "is too short: write local DATABASE USER METHOD"),
        ("host all all 10.0.0.0/33 trust", "'10.0.0.0/33' is no address"),
        ("host all all all scram", "'scram' is no method"),
        ("host all all all cert", "cert is for hostssl lines only"),
        # This option has the syntax of PostgreSQL 13 and earlier.
        ("hostssl all all all scram-sha-256 clientcert=1", "write clientcert=verify-full or clientcert=verify-ca"),
        ("hostssl all all all cert clientcert=verify-ca", "'clientcert=verify-ca': write clientcert=verify-full"),
        ("host all all all md5 clientcert=verify-ca", "clientcert is for hostssl lines only"),
        ("host all all all md5 map=m", "'map' is no option of md5"),
        ("host all all all gss map=m, krb_realm", "'krb_realm' is no option: write NAME=VALUE"),
        ("local all all trust \\", "would take the next line along"),
        ("host\u00a0all all all trust", "begins with 'host\\xa0all': write one of local, host"),
        ("local all all trust\nhost all all all trust", "one line of pg_hba.conf each"),
    ],
)
def test_rules_of_access_that_postgresql_cannot_read_are_refused(line: str, expected: str) -> None:
    """With such a rule in `pg_hba.conf`, no compute starts. PostgreSQL's own error would come too late."""
    if not expected:
        assert parse_cluster(with_spec("postgres.hba", [line])).spec.postgres.hba == (line,)
        return
    problems = problems_of(with_spec("postgres.hba", [line]))

    assert len(problems) == 1
    assert problems[0].startswith("spec.postgres.hba: ")
    assert expected in problems[0]


def test_every_problem_is_told_at_once() -> None:
    """The user can correct five mistakes after one attempt."""
    document = with_spec("safekeepers.count", 4)
    document["kind"] = "Lakebase"
    document["metadata"] = {"name": "Demo"}

    problems = problems_of(document)

    assert [problem.split(":")[0] for problem in problems] == ["kind", "metadata.name", "spec.safekeepers.count"]


@pytest.mark.promise("A manifest with one key twice, or with two lakebases, is refused")
@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("", "0 documents: write exactly one"),
        (f"{EXAMPLE}\n---\n{EXAMPLE}", "2 documents: write exactly one"),
        ("- a\n- b", "a manifest is a mapping"),
        ("a: [", "this is no YAML: line 1"),
        ("a:\n\tb: 1", "line 2, column 1: .* indent with spaces, not with tabs$"),
        ('a: "b\nc: 1\n', "line 3, column 1: .*, while scanning a quoted scalar of line 1$"),
        (b"\xff\x00", "this is no YAML: .* invalid start byte"),
        ("a: 0x_", "this is no YAML: "),
        (
            "apiVersion: v1\nkind: Service\nspec: {ports: []}",
            "^this is a Service: name a file that has a LakebaseCluster$",
        ),
        (EXAMPLE.replace("lakebase.dev/", "lakbase.dev/"), "^apiVersion: 'lakbase.dev/v1alpha1': write 'lakebase.dev/"),
        (f"{EXAMPLE}  paused: true\n  paused: false\n", "the key 'paused' appears twice: keep one"),
        ("a: {<<: 3}", "line 1, column 9: only mappings can be merged"),
        # YAML treats a no-break space as a letter: the error once named the next line, or there was none.
        ("a:\u00a01\nb: 2", "line 1, column 3: there is a character NO-BREAK SPACE instead of a space: write a space$"),
        ("a: {b:\u00a01}", "line 1, column 7: .* NO-BREAK SPACE"),
        ("a: 1\n\u00a0\u00a0b: 2", "line 2, column 1: .* NO-BREAK SPACE"),
        ("a:\n- 1\n-\u00a02", "line 3, column 2: .* NO-BREAK SPACE"),
        ("a: 1\u2003# one", "line 1, column 5: .* EM SPACE"),
    ],
)
def test_files_that_are_no_manifest_are_refused(text: str | bytes, expected: str) -> None:
    """For a duplicate key, YAML uses the later value; a second document would not be read. Each error is one line with its
    position.
    """
    with pytest.raises(ManifestError, match=expected) as caught:
        read_cluster(text)

    assert len(str(caught.value).splitlines()) == 1


def test_a_date_is_a_text_as_for_kubernetes() -> None:
    """YAML has dates. Once, a label with a date was refused, and an impossible date ended the command with a traceback."""
    labelled = EXAMPLE.replace("name: demo", "name: demo\n  labels: {since: 2026-01-31, until: 2026-02-31}")

    assert read_cluster(labelled).metadata.labels == {"since": "2026-01-31", "until": "2026-02-31"}


def labels(text: str) -> dict[str, str]:
    """Adds labels in YAML to the example; returns the parsed labels."""
    return read_cluster(EXAMPLE.replace("name: demo", f"name: demo\n  labels: {text}")).metadata.labels


def test_a_text_may_have_spaces_of_other_kinds() -> None:
    """For example, a no-break space between a number and its unit."""
    assert labels("{a: 5\u00a0km, b: '\u00a0'}") == {"a": "5\u00a0km", "b": "\u00a0"}


def test_texts_are_texts_as_for_kubernetes() -> None:
    """YAML 1.1 reads 12:30 as a number of base 60, and some unquoted keys as numbers or booleans."""
    assert labels("{at: 12:30, 2026: new, 'on': =}") == {"at": "12:30", "2026": "new", "on": "="}
    with pytest.raises(ManifestError, match="True is no text: write it in quotes"):
        labels("{tier: y}")


@pytest.mark.parametrize("key", ["t", "tier"])
def test_a_merged_mapping_keeps_its_overrides(key: str) -> None:
    """Such a mapping was once refused for a duplicate key when it was merged before its own definition was read. With keys of one
    letter, the overridden value came back.
    """
    text = f"""
apiVersion: lakebase.dev/v1alpha1
kind: LakebaseCluster
spec:
  objectStorage: {{url: s3://lakebase}}
  overlay:
    compute: {{metadata: {{labels: &sql {{<<: &web {{{key}: web, a: b}}, {key}: sql}}}}}}
    safekeepers: {{metadata: {{labels: {{<<: *sql, c: d}}}}}}
metadata:
  name: demo
  labels: {{<<: [*sql, *web, {{e: f}}]}}
"""

    cluster = read_cluster(text)

    overlay = cluster.spec.overlay
    assert overlay.compute == {"metadata": {"labels": {key: "sql", "a": "b"}}}
    assert overlay.safekeepers == {"metadata": {"labels": {key: "sql", "a": "b", "c": "d"}}}
    assert cluster.metadata.labels == {key: "sql", "a": "b", "e": "f"}


@pytest.mark.parametrize(
    ("written", "expected"),
    [
        ("20Gi", 20 << 30),
        ("1.5Gi", 3 << 29),
        (".5Gi", 1 << 29),
        ("512M", 512_000_000),
        ("1e9", 10**9),
        ("'1e9'", 10**9),
        ("1073741824", 1 << 30),
        ("'1073741824'", 1 << 30),
        # Kubernetes writes 1.1Gi like this.
        ("1181116006400m", 1_181_116_007),
        ("100Ei", (1 << 63) - 1),
    ],
)
def test_sizes_are_quantities_of_kubernetes(written: str, expected: int) -> None:
    """The documents say that sizes have the format of Kubernetes, but `512M` was once refused."""
    text = f"{EXAMPLE.rstrip()}\n  retention: {{historySize: {written}}}\n"

    assert read_cluster(text).spec.retention.history_size == expected


@pytest.mark.parametrize(("written", "expected"), [(2, "2"), (0.5, "0.5"), ("500m", "500m"), ("0.5", "0.5"), ("", "")])
def test_processors_are_quantities_of_kubernetes(written: object, expected: str) -> None:
    """A pod accepts these values with and without quotes."""
    document = with_spec("compute.resources", {"requests": {"cpu": written}})

    assert parse_cluster(document).spec.compute.resources.requests.cpu == expected


def test_processors_that_an_earlier_release_took_count_after_an_upgrade() -> None:
    """The earlier release accepted any text, which has no effect on a single machine. If the operator refused the stored
    manifest, it would stop managing the lakebase.
    """
    document = with_spec("compute.resources", {"requests": {"cpu": "two"}})

    assert parse_cluster(document, is_accepted=True).spec.compute.resources.requests.cpu == "two"


def test_an_empty_field_counts_as_absent() -> None:
    """The API server does the same. A field is empty when everything below its name is a comment."""
    document = with_spec("compute", {"replicas": None, "resources": None})
    document["spec"]["postgres"] = {"parameters": {"jit": None, "work_mem": "1MB"}}  # pyright: ignore[reportIndexIssue]  # Untyped YAML.

    spec = parse_cluster(document).spec

    assert (spec.compute.replicas, spec.postgres.parameters) == (1, {"work_mem": "1MB"})


def test_what_kubectl_prints_is_a_manifest() -> None:
    """`kubectl get -o yaml` adds metadata, and `kubectl create --dry-run=client` a timestamp that is null."""
    document = yaml.safe_load(EXAMPLE)
    document["metadata"] |= {"creationTimestamp": None, "resourceVersion": "7", "finalizers": ["x"], "uid": "u"}

    assert parse_cluster(document).spec == read_cluster(EXAMPLE).spec


def test_a_file_of_another_encoding_is_read() -> None:
    """PowerShell writes UTF-16 when a command's output is redirected to a file."""
    assert read_cluster(EXAMPLE.encode("utf-16")) == read_cluster(EXAMPLE)


@pytest.mark.promise("A change that cannot be carried out, such as another place for pages, is refused")
@pytest.mark.parametrize(
    ("path", "value", "expected"),
    [
        ("objectStorage.url", "s3://other/demo", "spec.objectStorage.url: 's3://other/demo': the data is in"),
        (
            "bootstrap.initdb.database",
            "other",
            "spec.bootstrap.initdb.database: it is read once, when the lakebase is made: write",
        ),
        ("bootstrap.initdb.postInitSQL", ["select 1"], "spec.bootstrap.initdb.postInitSQL: it was carried out when"),
        (
            "bootstrap",
            {"import": {"from": {"path": "/srv"}}},
            "spec.bootstrap: it is read once, when the lakebase is made: write initdb",
        ),
    ],
)
def test_changes_that_cannot_be_carried_out_are_refused(path: str, value: object, expected: str) -> None:
    """A change without any effect must be refused, not stored."""
    problems = check_change(read_cluster(EXAMPLE).spec, parse_cluster(with_spec(path, value)).spec)

    assert len(problems) == 1
    assert problems[0].startswith(expected)


def test_changes_that_can_be_carried_out_are_taken() -> None:
    """The numbers of all members may change, and so may settings. On a single machine, disks have no declared size, so
    a wrong size can be corrected.
    """
    after = with_spec("compute", {"replicas": 3, "cache": {"size": "512Mi"}})
    after["spec"]["safekeepers"] = {"count": 5, "storage": {"size": "1Gi"}}  # pyright: ignore[reportIndexIssue]  # Untyped YAML.
    after["spec"]["pageServers"] = {"shards": 5, "cache": {"size": "1Gi"}}  # pyright: ignore[reportIndexIssue]  # Untyped YAML.

    assert check_change(read_cluster(EXAMPLE).spec, parse_cluster(after).spec) == []


@pytest.mark.parametrize(
    ("path", "value", "state", "is_taken"),
    [
        ("bootstrap.initdb.postInitSQL", ["select 1"], {"is_declared": False}, True),
        ("bootstrap.initdb.locale", "C", {"is_declared": False}, True),
        ("bootstrap.initdb.locale", "C", {}, False),
        ("bootstrap.initdb.database", "other", {"is_declared": False}, False),
        ("bootstrap.initdb.database", "other", {"is_declared": False, "is_made": False}, True),
        ("bootstrap", {"import": {"from": {"path": "/srv"}}}, {"is_declared": False, "is_made": False}, True),
    ],
)
def test_a_declaration_without_effect_yet_can_be_corrected(
    path: str, value: object, state: dict[str, bool], is_taken: bool
) -> None:
    """Once, a mistake in `postInitSQL` could not be corrected, although no statement had run."""
    before, after = read_cluster(EXAMPLE).spec, parse_cluster(with_spec(path, value)).spec
    problems = check_change(before, after, stream=None, **state)

    assert (problems == []) is is_taken


@given(st.integers(0, (1 << 64) - 1))
def test_positions_are_written_as_postgresql_reads_them(lsn: int) -> None:
    """Writing and reading returns the same position, for all 64 bits."""
    assert parse_lsn(format_lsn(lsn)) == lsn


@given(st.integers(0, 1 << 24) | st.integers(0, (1 << 63) - 1), st.integers(0, 1 << 30))
def test_sizes_and_durations_survive_being_written(size: int, duration: int) -> None:
    """The operator stores manifests: a stored one must have the same meaning when it is read back."""
    assert parse_size(format_size(size)) == size
    assert parse_duration(format_duration(duration)) == duration


@pytest.mark.parametrize("text", ["", "0", "0/", "/0", "0/G", "0/123456789", "0/1 ", None])
def test_what_is_no_position_is_refused(text: str | None) -> None:
    """A truncated position would be read as a lower one."""
    with pytest.raises(ValueError, match="no position in WAL") if text is not None else pytest.raises(TypeError):
        parse_lsn(text)  # pyright: ignore[reportArgumentType]  # None is passed on purpose.


def test_defaults_are_a_whole_cluster() -> None:
    """A user has to set only one field."""
    spec = ClusterSpec.model_validate({"objectStorage": {"url": "s3://bucket"}})

    assert (spec.safekeepers.count, spec.compute.replicas, spec.page_servers.shards) == (3, 2, None)


@pytest.mark.parametrize(
    ("path", "value", "text"),
    [
        ("maintenance", {"window": "0 2 * * SAT", "timezone": "UTC"}, "did you mean timeZone?"),
        ("roles", [{"name": "shop", "createDB": True}], "did you mean createdb?"),
        ("bootstrap.initdb", {"postInitSql": []}, "did you mean postInitSQL?"),
        ("standby", {"from": yaml.safe_load(EXAMPLE)["spec"]["objectStorage"]["url"]}, "standby.from is this"),
        ("compute", {"autoscale": {"memory": {"min": "64Mi", "max": "1Gi"}}}, "less than the 128MB"),
    ],
)
def test_likely_slips_are_named(path: str, value: object, text: str) -> None:
    """Regression: the last two were accepted, and the others got no hint."""
    document = with_spec(path, value)
    cast("dict[str, dict[str, object]]", document["spec"])["objectStorage"].pop("endpoint", None)

    assert text in problems_of(document)[0]


def test_a_standbys_stream_may_share_a_bucket_with_its_pages() -> None:
    """Earlier releases accepted this, and `objectStorage.url` cannot be changed afterwards."""
    spec = {"objectStorage": {"url": "s3://west"}, "standby": {"from": "s3://west/from-east"}}

    assert ClusterSpec.model_validate(spec).standby is not None
