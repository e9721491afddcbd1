"""A load balancer in front of the proxy that the settings do not name."""

from harness.support import request, wait


def test_an_untrusted_load_balancer_is_reported(agents):
    first, second = agents[:2]
    second.settings["proxy"]["trusted"] = ["127.0.0.0/8"]
    agents.start(nodes=2)
    for node in first, second:
        wait(lambda node=node: request(node.proxy, "/health").expect(200))
        for _ in range(20):
            request(node.proxy, "/health", headers={"X-Forwarded-For": "203.0.113.7"}).expect(200)
    findings = first.findings() + second.findings()
    reported = {(it["node"], it["fact"]) for it in findings if it["kind"] == "proxy-untrusted"}
    assert reported == {(first.name, "the app takes 127.0.0.1 for all of its clients")}
