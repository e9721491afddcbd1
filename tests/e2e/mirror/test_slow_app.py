"""An app that is slow, or slow to start, keeps the writer's role."""

from harness.steps.systemd import report
from harness.support import holds, wait
from mirror import scribe
from mirror.servers import wait_settled

# It has one worker, and needs as many seconds to start as the file `delay` says. After such a
# start it has many. While /run/sick exists, its health check fails and its front page is slow.
APP = """import http.server, os, pathlib, time
delay = pathlib.Path("/srv/shop/delay").read_text().strip()
time.sleep(float(delay))
class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        is_sick = os.path.exists("/run/sick")
        time.sleep(0.3 * (self.path == "/slow") + 3 * (self.path == "/" and is_sick))
        self.send_response(503 if self.path == "/health" and is_sick else 200)
        self.send_header("Content-Length", str(len(delay)))
        self.end_headers()
        self.wfile.write(delay.encode())
http.server.HTTPServer.request_queue_size = 128
Server = http.server.HTTPServer if delay == "0" else http.server.ThreadingHTTPServer
Server(("", 8080), Handler).serve_forever()
"""
SUPERVISOR = "sh -c 'while :; do /usr/bin/python3 /srv/shop/shop.py; done'"
RUSH = """for visitor in $(seq 10); do
    for page in $(seq 5); do curl -fsS --max-time 30 http://{address}:8080/slow; done &
done; wait"""


def test_no_rush_restart_or_late_front_page_moves_the_writer(hosts):
    first, second = both = hosts(2)
    first.write("/srv/shop/shop.py", APP)
    first.write("/srv/shop/delay", "0")
    unit = scribe.UNIT.replace("/usr/bin/python3 /srv/shop/shop.py", SUPERVISOR)
    first.write("/etc/systemd/system/shop.service", unit)
    first.sh("useradd -r shop; systemctl enable --now shop")
    wait(first.sh, "curl -fsS http://127.0.0.1:8080/")
    scribe.cluster(both, "--database none --app-health /health")
    wait_settled(both)

    def term():
        return report(second, "database writer")["failover"]["term"]

    before = term()
    # Each request waits about 3 s, and so does the health check.
    assert second.sh(RUSH.format(address=second.address)) == "0" * 50
    assert term() == before

    first.sh("echo 9 >/srv/shop/delay; pkill -u shop -x python3")
    wait(lambda: second.sh(f"curl -fsS http://{second.address}:8080/") == "9")
    holds(lambda: term() == before, 1)

    wait_settled(both)
    first.sh("touch /run/sick")
    wait(lambda: "health-check-failing" in second.sh("basic-agent status", None))
    assert second.sh(f"curl -fsS http://{second.address}:8080/") == "9"
    holds(lambda: term() == before, 4)
