"""Five years of a lakebase in two hours, and a thousand connections through a failover (`docs/internals/timers.md`)."""
