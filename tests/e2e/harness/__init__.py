"""Clusters of real agents.

A `Cluster` makes each `Node`. What differs between tests is a part of the node:

- `networks`: this machine's loopback, a namespace for the cluster, or one for each node.
- `stores`: no database, rows, a server that the agent runs, or SQLite by pages.
- `launching`: the app. `shops` has one that an operator has started by hand.
- `caches`: Redis.
- `machines`: a container with systemd.
"""
