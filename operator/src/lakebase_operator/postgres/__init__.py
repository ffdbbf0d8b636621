"""Every session of the operator and its commands with PostgreSQL: its settings, its connection and its statements.

Only this package imports psycopg. This file imports nothing, because most commands load it and need no session.
"""
