"""The proxy, which holds clients while there is no PostgreSQL for them, and the agent that runs it and PgBouncer as a member.

Decides nothing, and knows no platform: the operator says where clients go. Read `proxy.py` first, then `agent.py`.
"""
