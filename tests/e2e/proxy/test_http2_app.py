"""An HTTP/2-only nginx that sends GOAWAY after every fifth request."""

from harness.support import NGINX, parallel, request, wait

CONFIG = """
daemon off; pid nginx.pid; error_log stderr; events {}
http {
    log_format uri $request_uri;
    access_log access.log uri;
    client_body_temp_path tmp; proxy_temp_path tmp; fastcgi_temp_path tmp;
    uwsgi_temp_path tmp; scgi_temp_path tmp;
    server { listen 127.0.0.1:PORT http2; keepalive_requests 5; return 200; }
}
"""


def test_goaway_loses_and_repeats_no_post(agents):
    nodes = agents[:2]
    for node in nodes:
        home = node.config.parent
        (home / "nginx.conf").write_text(CONFIG.replace("PORT", str(node.app_port)))
        node.app.start(NGINX, "-p", home, "-c", "nginx.conf", "-e", "stderr")
        node.settings["app"]["http2"] = True
    agents.start(nodes=2)

    paths = [f"/post/{number}" for number in range(200)]
    responses = parallel(lambda path: request(nodes[0].proxy, path, {"a": 1}).expect(200), paths)
    assert {response.node for response in responses} == {"n1", "n2"}

    def each_ran_once():
        logs = "".join(node.config.with_name("access.log").read_text() for node in nodes)
        assert sorted(path for path in logs.split() if path != "/health") == sorted(paths)

    wait(each_ran_once)
