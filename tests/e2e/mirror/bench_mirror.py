"""The mirror's first copy of a large tree, beside `rsync -a`: `scripts/bench mirror`, as root.

MIRROR_FILES is the number of files (200,000), each of 2 KiB. The hosts' disks are in memory.
"""

import os
import time

from harness.steps.systemd import detect, init, set_up
from harness.support import parallel, repeating, wait
from mirror.servers import install_shop, wait_settled

FILES = int(os.environ.get("MIRROR_FILES", 200_000))
TREE = "/srv/library"
FILLER = f"""import os
for number in range({FILES}):
    os.makedirs(folder := f"{TREE}/package-{{number // 50}}", exist_ok=True)
    with open(f"{{folder}}/module-{{number}}.js", "wb") as file:
        file.write(os.urandom(2048))
"""


def timed(host, command):
    began = time.monotonic()
    host.sh(command)
    return time.monotonic() - began


def test_first_copy(hosts):
    first, second = cluster = hosts(2)
    parallel(install_shop, cluster)
    flags = f"--database none --set app.mirror=false --set app.mirror_paths={TREE}"
    token = set_up(first, init(first, 8080, flags))
    set_up(second, detect(second, "join", token=token))
    wait_settled(cluster)
    first.write("/run/fill.py", FILLER)
    first.write("/run/rsyncd.conf", f"[tree]\npath = {TREE}\nreverse lookup = no\n")
    first.sh(
        "python3 /run/fill.py; systemd-run rsync --daemon --no-detach --config /run/rsyncd.conf"
    )
    wait(second.sh, f"rsync {first.address}::")
    of_rsync = timed(second, f"rsync -a {first.address}::tree /srv/copy")
    second.sh("rm -r /srv/copy")

    peaks = dict.fromkeys(cluster, 0)

    def note_memory():
        for host in cluster:
            script = "pgrep -x 'basic-agent|exe' | xargs -I% grep -s HWM /proc/%/status || :"
            sizes = [int(line.split()[1]) for line in host.sh(script).splitlines()]
            peaks[host] = max(peaks[host], *sizes)
        time.sleep(0.5)

    with repeating(note_memory):
        of_mirror = timed(first, "basic-agent configure --mirror --yes")
    assert int(second.sh(f"find {TREE} -type f | wc -l")) == FILES
    print(f"\n{FILES} files: the mirror {of_mirror:.0f} s, rsync {of_rsync:.0f} s")
    print("largest process:", {host.name: f"{kib // 1024} MiB" for host, kib in peaks.items()})
