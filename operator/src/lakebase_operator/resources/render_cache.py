"""Every plan renders the files of all members, so the parts that seldom change are cached."""

from collections.abc import Callable
from functools import lru_cache
from typing import cast

_MEMBERS_MAX = 1024
_CLEARERS: list[Callable[[], None]] = []


def cached_for_each_member[**P, T](render: Callable[P, T]) -> Callable[P, T]:
    """Returns `render` with a cache. Its arguments must be hashable."""
    cached = lru_cache(maxsize=_MEMBERS_MAX)(render)
    _CLEARERS.append(cached.cache_clear)
    return cast("Callable[P, T]", cached)


def forget_rendered() -> None:
    """Empties all these caches. Otherwise the parts of deleted members would stay until a thousand others have come."""
    for clear in _CLEARERS:
        clear()
