"""The answers of the page's server, and the requests that it refuses."""

import json
import re
import socket
import threading
import urllib.error
import urllib.request
from collections.abc import Iterator
from http import HTTPStatus
from pathlib import Path

import pytest

import lakebase_operator.ui.routes_and_headers
from control_plane import observations
from lakebase_operator.summary.situation import Situation
from lakebase_operator.ui.loopback_listener import Server, serve
from lakebase_operator.ui.routes_and_headers import PATH, Answer, answer
from lakebase_operator.ui.state_json import document
from lakebase_operator.view_model import Snapshot, TimedEvent

FILES = Path(lakebase_operator.ui.routes_and_headers.__file__).parent


def situation(_name: str, snapshot: Snapshot) -> Situation:
    """Stands for a platform."""
    return observations.situation(snapshot.observed)


def ask(target: str, host: str = "localhost:8081") -> Answer:
    """Requests a path; the returned state contains the name of the requested lakebase."""
    return answer(target, host, {"state": "state of {!r}".format}, "t")


@pytest.mark.parametrize("host", ["localhost", "localhost:8081", "127.0.0.1:21000", "[::1]:8081", "LOCALHOST:1"])
def test_loopback_is_answered_under_its_names(host: str) -> None:
    """`kubectl port-forward` and ssh tunnels use other local ports."""
    assert ask(PATH, host).status is HTTPStatus.OK


@pytest.mark.parametrize(
    "host", ["", "example.org", "127.0.0.1.example.org", "localhost.example.org", "10.0.0.7", "[", "a b"]
)
def test_other_names_are_refused(host: str) -> None:
    """A foreign website could let its name resolve to 127.0.0.1, and read this page in its visitor's browser."""
    for target in (PATH, f"{PATH}/state"):
        assert ask(target, host).status is HTTPStatus.MISDIRECTED_REQUEST


def test_the_state_is_that_of_the_lakebase_asked_for() -> None:
    """On Kubernetes, names include the namespace."""
    assert ask(f"{PATH}/state?lakebase=shop%2Fdemo&token=t").body == b"state of 'shop/demo'"
    assert ask(f"{PATH}/state?token=t").body == b"state of ''"
    assert ask(f"{PATH}/state?token=t").headers["Content-Type"] == "application/json"


@pytest.mark.parametrize("query", ["", "?token=", "?token=u", "?token=tt", "?token=%C3%A9%FF"])
def test_documents_need_the_token(query: str) -> None:
    """Other users of the machine reach loopback, too."""
    assert ask(f"{PATH}/state{query}").status is HTTPStatus.FORBIDDEN


def test_what_a_port_forward_prints_leads_to_the_page() -> None:
    """`kubectl port-forward` prints such an address."""
    found = ask("/")

    assert (found.status, found.headers["Location"]) == (HTTPStatus.FOUND, PATH)


@pytest.mark.parametrize(
    "target", ["/metrics", f"{PATH}/state_json.py", f"{PATH}/../naming.py", f"{PATH}/..%2fnaming.py"]
)
def test_the_server_has_no_files_but_those_of_the_page(target: str) -> None:
    """Other paths are not found, also not by way of `..`."""
    assert ask(target).status is HTTPStatus.NOT_FOUND


def test_the_page_loads_nothing_from_other_servers() -> None:
    """The page works without a network, and no other server learns of its use."""
    texts = {name: (FILES / name).read_text() for name in ("page.html", "page.css", "page.js", "icon.svg")}
    named = re.findall(r'(?:src|href)="([^"]+)"', texts["page.html"])

    assert len(named) == 3
    assert [target for target in named if ask(target).status is not HTTPStatus.OK] == []
    # The name of an XML namespace is no request.
    others = [url for text in texts.values() for url in re.findall(r"https?://[^\s\"')]+", text)]
    assert set(others) == {"http://www.w3.org/2000/svg"}


def test_every_answer_has_a_strict_security_policy() -> None:
    """This includes errors, since a browser shows them with the same origin."""
    for target, host in (
        (PATH, "localhost"),
        (f"{PATH}/state", "localhost"),
        ("/x", "localhost"),
        ("/", "localhost"),
        (PATH, "x"),
    ):
        headers = ask(target, host).headers
        policy = headers["Content-Security-Policy"]
        assert policy.startswith("default-src 'none'")
        assert "unsafe" not in policy
        assert headers["Cache-Control"] == "no-store"
        assert "Access-Control-Allow-Origin" not in headers


def test_the_state_has_details_of_one_lakebase_and_names_of_the_others() -> None:
    """One operator may manage hundreds of lakebases."""
    event = TimedEvent(observations.NOW_MS, "ComputeLost", "demo-0: its machine does not answer", is_warning=True)
    well, changing = Snapshot(observations.well()), Snapshot(observations.changing(), (event,))
    looks = {"shop/b": changing, "shop/a": well, "shop/c": well}
    now_ms = observations.NOW_MS + 250

    first, chosen, gone = (json.loads(document(looks, name, now_ms, situation)) for name in ("", "shop/b", "shop/gone"))

    assert [known["phase"] for known in first["lakebases"]] == ["Ready", "FailingOver", "Ready"]
    assert (first["shown"], gone["shown"], chosen["shown"]) == ("shop/a", "", "shop/b")
    assert (gone["lakebase"], gone["summary"]) == (None, None), "it would hand out the address of another database"
    assert chosen["lakebase"]["change"]["target"] == "demo-1"
    assert (first["summary"]["health"], chosen["summary"]["health"]) == ("is healthy", "is failing over")
    assert [known["reason"] for known in chosen["lakebase"]["events"]] == ["ComputeLost"]
    assert (chosen["age_ms"], chosen["looked_ms"]) == (250, observations.NOW_MS)


def test_an_operator_that_does_not_lead_says_who_does() -> None:
    """This replica has observed nothing: an empty page would look as if all lakebases were lost."""
    found = json.loads(document({}, "", 0, situation, leader="lakebase-operator-2"))

    assert (found["leader"], found["lakebase"], found["lakebases"]) == ("lakebase-operator-2", None, [])


@pytest.fixture
def server() -> Iterator[Server]:
    """A server on a free port."""
    with Server(0, {"state": "state of {!r}".format}, "t") as server:
        thread = threading.Thread(target=server.serve_forever)
        thread.start()
        yield server
        server.shutdown()
        thread.join()


def test_the_page_is_served_on_loopback_only(server: Server) -> None:
    """In a pod, or on a machine in a network, other users could see the page otherwise."""
    assert server.socket.getsockname()[0] == "127.0.0.1"
    with urllib.request.urlopen(f"http://127.0.0.1:{server.port}/ui/state?lakebase=x&token=t", timeout=10) as response:
        assert response.read() == b"state of 'x'"
        assert response.headers["X-Content-Type-Options"] == "nosniff"


def test_the_page_accepts_no_writing_requests(server: Server) -> None:
    """The page is read-only."""
    for method in ("POST", "PUT", "DELETE"):
        request = urllib.request.Request(f"http://127.0.0.1:{server.port}/ui/state", data=b"{}", method=method)
        with pytest.raises(urllib.error.HTTPError, match="501") as refused:
            urllib.request.urlopen(request, timeout=10)
        refused.value.close()


def test_connections_that_say_nothing_do_not_shut_others_out(server: Server) -> None:
    """Browsers open connections in advance. The server closes the oldest ones when it has too many."""
    idle = [socket.create_connection(("127.0.0.1", server.port), timeout=10) for _ in range(40)]

    with urllib.request.urlopen(f"http://127.0.0.1:{server.port}/ui", timeout=5) as response:
        assert response.status == HTTPStatus.OK

    assert idle[0].recv(1) == b""
    for connection in idle:
        connection.close()


def test_a_port_that_is_taken_costs_the_page_and_nothing_else(server: Server, caplog: pytest.LogCaptureFixture) -> None:
    """An operator that ended for this reason could not fail over any lakebase."""
    serve(server.port, {}, "t")

    assert f"there is no page for browsers: port {server.port}" in caplog.text
