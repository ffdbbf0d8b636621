"""How the mirror logs in at a REST catalog. `test_lakehouse_spark.py` does so with a real lakebase and a real catalog."""

import time
import traceback
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path
from types import SimpleNamespace

import pytest

from lakebase_lakehouse import catalogs
from lakebase_lakehouse.catalogs import CatalogFailed, Rest
from lakebase_lakehouse.config import catalog_secrets
from lakebase_lakehouse.store import Store
from lakebase_operator.api.lakehouse import CATALOG_PREFIX
from lakebase_testing.catalog_front import CREDENTIAL, MARK, TOKEN, CatalogFront, catalog_front
from lakebase_testing.waiting import wait_for

Client = Callable[[dict[str, str]], Rest]
"""Returns the client of a mirror whose Secret has these keys."""

_KEY = "public", "t"


@pytest.fixture
def front() -> Iterator[CatalogFront]:
    """A catalog without tables."""
    with catalog_front() as found:
        yield found


@pytest.fixture
def client(front: CatalogFront, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Client:
    """Passes the keys through the environment, as the kubelet does."""

    def make(secret: dict[str, str]) -> Rest:
        for key, text in secret.items():
            monkeypatch.setenv(CATALOG_PREFIX + key, text)
        properties = {"uri": front.url, "oauth2-server-uri": front.token_url}
        return Rest(Store(tmp_path.as_uri()), properties | catalog_secrets())

    return make


@pytest.mark.parametrize(
    "secret", [{"token": f"{TOKEN}\n"}, {"credential": CREDENTIAL}, {"TOKEN": TOKEN, "CREDENTIAL": ""}]
)
def test_token_or_credential_logs_in(client: Client, secret: dict[str, str]) -> None:
    """A Secret that is made from a file ends in a newline, and a template leaves the unused key empty."""
    assert client(secret).load(_KEY) is None


def test_no_token_is_sent_without_a_secret(client: Client, front: CatalogFront) -> None:
    """Regression: the mirror sent `Bearer None`."""
    front.tokens = {""}

    assert client({}).load(_KEY) is None


@pytest.mark.promise("The mirror gets a new token when its catalog refuses the old one")
@pytest.mark.parametrize("status", [401, 419, 403])
def test_expired_token_is_replaced(client: Client, front: CatalogFront, status: int) -> None:
    """Regression: the request for a new token bore the expired one, and after a 403 none was made."""
    catalog = client({"credential": CREDENTIAL})
    catalog.load(_KEY)
    front.tokens, front.refusal_status = set(), status

    if status == 403:
        assert "privileges" in _failure(catalog)
    assert catalog.load(_KEY) is None


@pytest.mark.promise("A wrong secret for the catalog is explained, and never shown")
@pytest.mark.parametrize(
    ("secret", "words"),
    [
        ({}, "LAKEHOUSE_CATALOG_TOKEN"),
        ({"token": f"{MARK}-wrong"}, "refuses the token"),
        ({"token": f"{MARK}\n{MARK}"}, "line break"),
        ({"credential": f"{CREDENTIAL}x"}, "invalid_client"),
        ({"credential": f'{MARK}\\"é'}, "CLIENT_ID:SECRET"),
    ],
)
def test_wrong_secret_is_explained_and_not_shown(client: Client, secret: dict[str, str], words: str) -> None:
    """The text goes into the log and the status, which more people may read than the Secret."""
    assert words in _failure(client(secret))


def test_token_in_an_invalid_answer_is_not_shown(client: Client, front: CatalogFront) -> None:
    """The errors of pydantic quote their input."""
    front.token_field = "token"

    assert "oauth2-server-uri" in _failure(client({"credential": CREDENTIAL}))


def test_hanging_token_endpoint_costs_one_timeout_for_all_tables(
    client: Client, front: CatalogFront, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Regression: the first request for a token had no time limit, and held up the rounds for ever."""
    monkeypatch.setattr(catalogs, "_REQUEST_SECONDS", 1)
    catalog = client({"credential": CREDENTIAL})
    front.issuing.clear()

    with monkeypatch.context() as patch:
        # The client's clock stops at the first timeout, so its pause is not over at the second call, however late that comes.
        timeout_at = time.monotonic() + 1
        patch.setattr(catalogs, "time", SimpleNamespace(monotonic=lambda: min(time.monotonic(), timeout_at)))
        assert all("token endpoint does not answer" in _failure(catalog) for _ in range(2))
    assert wait_for("the request for a token", lambda: front.token_requests) == 1
    front.issuing.set()
    wait_for("a login after the pause", lambda: _logs_in(catalog))


def _logs_in(catalog: Rest) -> bool:
    with suppress(CatalogFailed):
        return catalog.load(_KEY) is None
    return False


def _failure(catalog: Rest) -> str:
    with pytest.raises(CatalogFailed) as caught:
        catalog.load(_KEY)
    assert MARK not in "".join(traceback.format_exception(caught.value))
    return str(caught.value)
