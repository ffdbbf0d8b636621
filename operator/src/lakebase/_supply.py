"""Makes the next tests' branches, and deletes the last one's, while a test runs."""

from collections import deque
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor

_BRANCHES_AHEAD = 2
"""A branch's members start one after the other, so making a single one leaves the processors idle while short tests wait."""


class Supply[Branch]:
    """The branches of one worker of pytest. Every method may raise what `create` and `delete` raise."""

    def __init__(self, create: Callable[[], Branch], delete: Callable[[Branch], None]) -> None:
        self._create, self._delete = create, delete
        self._threads = ThreadPoolExecutor(_BRANCHES_AHEAD + 1, thread_name_prefix="lakebase")
        self._next = deque(self._threads.submit(create) for _ in range(_BRANCHES_AHEAD))
        self._deletion: Future[None] | None = None

    def take(self) -> Branch:
        """Returns a branch that no test has used. A call whose test was interrupted may still be waiting meanwhile."""
        try:
            first = self._next.popleft()
        except IndexError:
            return self._create()
        try:
            return first.result()
        finally:
            self._next.append(self._threads.submit(self._create))

    def discard(self, branch: Branch) -> None:
        """Begins to delete a branch, and waits for the deletion before it."""
        earlier, self._deletion = self._deletion, self._threads.submit(self._delete, branch)
        if earlier is not None:
            earlier.result()

    def close(self) -> None:
        """Deletes the branches that were made in advance."""
        self._threads.shutdown()
        while self._next:
            # No test needs that branch, so a failure to make it is none of the run.
            if (unused := self._next.popleft()).exception() is None:
                self._delete(unused.result())
        last, self._deletion = self._deletion, None
        if last is not None:
            last.result()
