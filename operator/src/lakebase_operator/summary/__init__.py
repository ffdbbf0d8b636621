"""What a PostgreSQL user is told about a lakebase: the first screen of `status` and of the web page.

Pure. `overview.py` builds it from a `Situation`; `view_model.py` has the details for engineers.
"""
