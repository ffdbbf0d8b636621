"""Raises the limit on open files: the operator keeps several connections to each member."""

import resource


def raise_open_files_limit() -> None:
    """Raises the soft limit to the hard limit. The usual 1,024 exists only for the sake of `select`."""
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
