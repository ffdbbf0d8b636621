"""The names that the control plane gives to members and objects, and the lakebase names that it refuses."""

import re
import string

import pytest
from hypothesis import given
from hypothesis import strategies as st

from lakebase_operator import naming
from lakebase_operator.resources.kubernetes.pod import certificate

DNS_LABEL = re.compile(r"[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?")
CLUSTERS = st.from_regex(naming.CLUSTER_PATTERN, fullmatch=True, alphabet=string.printable).filter(
    lambda name: not name.endswith(naming.MEMBER_ENDS)
)


def names(cluster: str) -> set[str]:
    """Returns the names of a small lakebase's pods, Services, ConfigMaps, volumes and Secrets."""
    members = [kind(cluster, n) for kind in (naming.safekeeper, naming.page_server, naming.compute) for n in range(3)]
    services = naming.read_write(cluster), naming.read_only(cluster), naming.readable(cluster)
    secrets = naming.authority(cluster), naming.application(cluster), naming.superuser(cluster)
    certificates = (certificate(member) for member in members)
    pods = naming.import_job(cluster), naming.export_job(cluster)
    return {*members, *services, *secrets, *certificates, *pods}


def test_members_are_named_after_their_cluster() -> None:
    """One grep for the cluster's name finds all of its members."""
    assert naming.safekeeper("demo", 0) == "demo-sk-0"
    assert naming.page_server("demo", 3) == "demo-ps-3"
    assert naming.compute("demo", 2) == "demo-2"


@pytest.mark.parametrize("name", ["", "-a", "a-", "A", "a_b", "a.b", "1a", "a" * 41, "a\n"])
def test_cluster_names_that_are_no_dns_label_are_refused(name: str) -> None:
    """A name that a certificate or a Service cannot carry fails at the edge, with the reason."""
    with pytest.raises(ValueError, match="1 to 40 characters"):
        naming.check_cluster_name(name)


def test_no_lakebase_takes_a_name_of_another_one() -> None:
    """Regression: the computes of `shop-sk` had the same names as the safekeepers of `shop`, and replaced their pods."""
    parts = [name.split("-") for name in names("shop")]
    others = {"-".join(part[:count]) for part in parts for count in range(2, len(part) + 1)}

    refused = {other for other in others if other.endswith(naming.MEMBER_ENDS)}

    assert refused == {"shop-sk", "shop-ps"}
    for other in refused:
        with pytest.raises(ValueError, match="without -sk or -ps"):
            naming.check_cluster_name(other)
    assert [other for other in others - refused if names(other) & names("shop")] == []


def test_ordinals_count_from_zero() -> None:
    """A negative ordinal would collide with the separator."""
    with pytest.raises(ValueError, match="counted from 0"):
        naming.compute("demo", -1)


@given(CLUSTERS, st.integers(0, 10_000))
@pytest.mark.long
def test_every_member_name_is_a_dns_label(cluster: str, ordinal: int) -> None:
    """Names become host names in certificates and Kubernetes objects."""
    for name in (kind(cluster, ordinal) for kind in (naming.safekeeper, naming.page_server, naming.compute)):
        assert DNS_LABEL.fullmatch(name)


@given(CLUSTERS, st.integers(0, 99), st.integers(0, 99))
def test_members_of_one_cluster_have_different_names(cluster: str, one: int, other: int) -> None:
    """A safekeeper and a compute never share a certificate's name."""
    assert naming.safekeeper(cluster, one) != naming.compute(cluster, other)
