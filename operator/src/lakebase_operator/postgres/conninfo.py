"""Builds and reads libpq's connection strings, for code that opens no session through psycopg."""

from psycopg import ProgrammingError as InvalidConninfo
from psycopg.conninfo import conninfo_to_dict, make_conninfo

__all__ = ["InvalidConninfo", "conninfo_to_dict", "make_conninfo"]
