"""The statements that make PostgreSQL match the manifest, and that prepare a branch or a restored state for its clients."""
