"""The command lines of `lakebase`, `lakebase-operator` and `kubectl lakebase`.

`commands_and_options.py` declares each verb once, and names the function that runs it. Functions are imported only when they run.
"""
