"""The one exception of this package."""

ONE_SEED = "a pytest run can have only one lakebase_seed: define it once, without parameters, in the top conftest.py"


class Error(Exception):
    """A call was refused or did not finish. The text says why, and what to do."""
