"""The command `migrate`. Begin with `commands.py`, or with docs/internals/migration.md."""
