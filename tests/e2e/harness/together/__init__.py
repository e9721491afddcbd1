"""The whole product under faults and an operator's commands at once, in the manner of Jepsen.

What is tested:

- `stack`: a cluster that runs `apps/order_shop.py`, set up with the manual's commands.
- `hosts`, `commands`: its machines, and the commands that run in them.
- `heartbeats`: the shop's processes, as they report themselves.
- `traffic`: the clients.

What happens to it:

- `plans`: the text of a round, and random and systematic rounds. No IO.
- `actions`, `steps`: the operator's commands, and how far each has come.
- `faults`: what goes wrong on a host or between hosts.
- `rounds`: plays a plan.

How it is judged:

- `checker`: plays rounds, waits for the cluster after each, and runs the checks.
- `data_checks`, `state_checks`, `history_checks`: the orders, the hosts, and what was observed.
- `recovery`: the loss of all hosts.
- `report`, `polling`: the results, and waiting whose timeout is one of them.
"""
