"""One site on a cluster and on a plain host, its *twin*. The cluster must not serve worse.

What is tested:

- `sites`: the hosts, which run `apps/twin_site.py`. They build on `harness.together`.
- `visitors`: sends each request to both sites, and looks for lost writes.
- `observer`: polls what the agents report.

What happens to it:

- `catalogue`: the named faults with their limits, and seeded pairs of them.
- `scene`: the hosts by role, as a fault gets them.
- `app_faults`, `host_faults`, `disk_faults`, `network_faults`: each lasts for a `with` block.
- `overload`: hosts with a fraction of a core under a crowd, in the same form.
- `operations`: an operator's commands and their undo, in the same form.
- `rounds`: injects faults, heals them, and waits for full redundancy.

How it is judged:

- `record`: what a round has observed. No IO.
- `verdict`: compares the cluster with the twin. No IO.
- `evidence`: the files of a failed round.
"""
