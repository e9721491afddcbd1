"""The first page after a reboot of all hosts, and of a plain one: `scripts/bench reboot`, as root.

REBOOT_FILES is the number of files (300,000): a third are code, and the rest uploads. The hosts'
disks are in memory, so the figure leaves out the reads of a cold disk.
"""

import os
import time

from harness.steps.systemd import PROXY
from harness.support import parallel, wait
from mirror import scribe
from mirror.servers import wait_settled

FILES = int(os.environ.get("REBOOT_FILES", 300_000))
UPLOADS = "/data/uploads"
FILLER = f"""import os
for number in range({FILES}):
    top, extension = ("{UPLOADS}", "jpg") if number % 3 else ("/srv/shop/library", "js")
    os.makedirs(folder := f"{{top}}/{{number // 150}}", exist_ok=True)
    with open(f"{{folder}}/{{number}}.{{extension}}", "wb") as file:
        file.write(os.urandom(64))
"""


def first_page_after_reboot(hosts, port):
    parallel(lambda host: host.shut_down(), hosts)
    began = time.monotonic()
    parallel(lambda host: host.boot(), hosts)
    page = f"curl -fsS --max-time 120 http://127.0.0.1:{port}/"
    wait(hosts[0].sh, page)
    return time.monotonic() - began


def test_first_page(hosts):
    first, *others = everything = hosts(3)
    scribe.install(first)
    first.write("/run/fill.py", FILLER)
    first.sh(f"python3 /run/fill.py; chown -R shop {UPLOADS}")
    of_plain = first_page_after_reboot([first], 8080)
    scribe.cluster(everything, f"--database none --set app.directories={UPLOADS}")
    count = f"test $(find {UPLOADS} /srv/shop/library -type f | wc -l) = {FILES}"
    for host in others:
        wait(host.sh, count)
    wait_settled(everything)
    of_cluster = first_page_after_reboot(everything, PROXY)
    print(f"\n{FILES} files: the cluster {of_cluster:.1f} s, the plain host {of_plain:.1f} s")
