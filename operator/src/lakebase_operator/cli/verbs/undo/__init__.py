"""Undoing one mistake without a restore: `psql --at`, `recover` and `revert`. All read the past from throw-away branches."""
