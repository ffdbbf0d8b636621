"""Gives a migration's subscription the source's password in a file of the primary, and so keeps it out of WAL and pages.

The file ends with its compute. The platform keeps the password meanwhile, and the operator gives it to each new primary.
"""

# Base backups skip this prefix.
_PREFIX = "pgsql_tmp."


def password_file(migration: str) -> str:
    """Returns the path of libpq's password file, relative to PGDATA. migration: the name of its subscription."""
    return f"{_PREFIX}{migration}"


def writing(migration: str, password: str) -> str:
    """Returns the superuser's statement that writes the file. libpq ignores one that others may read, as COPY would make it."""
    line = "*:*:*:*:" + password.replace("\\", "\\\\").replace(":", "\\:") + "\n"
    # In octal, the bytes pass every encoding. COPY doubles each backslash, and `read` undoes that.
    octal = "".join(f"\\{byte:03o}" for byte in line.encode())
    program = f'umask 077; read line; printf "$line" > {password_file(migration)}'
    return f"COPY (SELECT $${octal}$$) TO PROGRAM '{program}'"
