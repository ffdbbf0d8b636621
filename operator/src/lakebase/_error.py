"""The one exception of this package."""


class Error(Exception):
    """A call was refused or did not finish. The text says why, and what to do."""
