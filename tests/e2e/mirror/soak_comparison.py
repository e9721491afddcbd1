"""Clusters without the mirror report how their hosts differ. Run by `scripts/soak mirror`."""

from harness.steps.systemd import detect, init, set_up, wait_writer
from harness.support import parallel, wait
from mirror.servers import STORE, findings, get, install_local_package, install_shop, wait_settled


def test_an_incomplete_host_is_reported_and_passed_over(hosts):
    first, poor, whole = cluster = hosts(3)
    parallel(install_shop, cluster)
    for host in first, whole:
        install_local_package(host, "thumbnails")
    poor.sh("ln -sf /usr/share/zoneinfo/Asia/Tokyo /etc/localtime")
    token = set_up(first, init(first, 8080, "--database none --set app.mirror=false"))

    said = poor.sh(detect(poor, "join", token=token) + " 2>&1").split("To do:")[0]
    assert "lacks the package thumbnails" in said and "Asia/Tokyo instead of UTC" in said, said
    wait_settled([first, poor], "host-differs")
    assert "lacks the package thumbnails" in first.sh("! basic-agent handover --test 2>&1")
    first.sh("basic-agent configure --yes --set deploy.update=/bin/true")
    assert "repeat that test" in first.sh("! basic-agent deploy v2 2>&1")
    first.sh("basic-agent configure --yes --add app.dismiss=package:thumbnails")
    poor.sh("ln -sf /usr/share/zoneinfo/UTC /etc/localtime")
    wait(lambda: not findings(first, "host-differs"))
    first.sh("basic-agent handover --test; basic-agent configure --yes --unset app.dismiss")
    assert "lacks the package thumbnails" in first.sh(f"basic-agent handover {poor.name} 2>&1")
    wait(lambda: "thumbnails in addition" in findings(poor, "host-differs"))
    first.sh(f"basic-agent handover {first.name}")

    set_up(whole, detect(whole, "join", token=token))
    wait_settled(cluster, "host-differs")
    wait(lambda: "its host lacks the package" in get(first, ":9401/v1/safety"))
    assert "thumbnails" in first.sh(f"! basic-agent handover {poor.name} 2>&1")
    first.destroy()
    assert wait_writer([poor, whole], "shop") is whole

    install_local_package(poor, "thumbnails")
    wait(lambda: not findings(whole, "host-differs"))
    whole.sh(f"test ! -e {STORE}")
