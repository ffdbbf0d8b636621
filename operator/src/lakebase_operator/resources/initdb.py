"""The options with which `initdb` creates a new database."""

_SEGMENT_MIB = 64

OPTIONS = (
    "--data-checksums",
    "--encoding=UTF8",
    "--locale=C.UTF-8",
    f"--wal-segsize={_SEGMENT_MIB}",
    "--no-sync",
    "--username=postgres",
    "--auth-local=peer",
    "--auth-host=scram-sha-256",
)
"""The authentication options matter only until the files of `pg_hba.py` replace those of `initdb`."""
