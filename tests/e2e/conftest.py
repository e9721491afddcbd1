"""Fixtures. Three servers per engine are started once; each test gets empty databases."""

import os
import shutil
import signal
import tempfile
from contextlib import closing
from pathlib import Path

import pytest
from playwright.sync_api import sync_playwright

pytest.register_assert_rewrite("apps", "harness", "lifecycle.steps", "manual", "passthrough")

from harness import engines  # noqa: E402
from harness.cluster import Cluster, hosts_of  # noqa: E402
from harness.machines import Machine  # noqa: E402
from harness.networks import Namespace, Switch, require_root  # noqa: E402
from harness.nodes import AGENT  # noqa: E402
from harness.servers.authority import Authority  # noqa: E402
from harness.steps.dashboard import Dashboard  # noqa: E402
from harness.stores import FencedRows, ManagedServer  # noqa: E402
from harness.support import BINARIES, SCRIPTS, parallel, run  # noqa: E402

ENGINES = os.environ["DATABASE_ENGINES"].split(",")
# Their tests take minutes each. They run first, so that no worker is idle at the end.
SLOW_FOLDERS = {"passthrough", "public", "together", "twin"}
# Their tests keep visitors going and judge the waits, so no two of them run at once.
BUSY_FOLDERS = {"together", "twin"}
TIME_ZONES = ("+00:00", "+08:00", "-03:30")


def pytest_configure():
    if unknown := set(ENGINES) - {"sqlite", *engines.SERVERS}:
        raise pytest.UsageError(f"unknown DATABASE_ENGINES: {unknown}")
    if "mysql" in ENGINES and "MYSQLD" not in os.environ:
        raise pytest.UsageError("set MYSQLD to the path of MySQL's server")
    for name in ("basic-agent", "sample-server", "cluster"):
        if not (BINARIES / name).exists():
            raise pytest.UsageError(f"no {BINARIES / name}: run `cargo build --workspace --bins`")
    for name in [name for name in os.environ if name.startswith("BASIC_AGENT_")]:
        del os.environ[name]
    # Tear the fixtures down on SIGTERM too.
    signal.signal(signal.SIGTERM, signal.default_int_handler)


def pytest_generate_tests(metafunc):
    if "engine" not in metafunc.fixturenames:
        return
    marker = metafunc.definition.get_closest_marker
    only = marker("engines")
    names = [name for name in ENGINES if not only or name in only.args]
    if marker("one_engine"):
        names = names[:1]
    chosen = marker("ci_engine")
    # A test that does not run on the chosen engine keeps all of its own.
    if chosen and chosen.args[0] in names:
        soak = pytest.mark.soak
        names = [each if each in chosen.args else pytest.param(each, marks=soak) for each in names]
    metafunc.parametrize("engine", names)


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(items):
    """In a parallel run, each engine's servers and each module's fixtures start in one worker."""
    for item in items:
        engine = item.callspec.params.get("engine") if hasattr(item, "callspec") else None
        group = engine if engine in engines.SERVERS else item.path.stem
        if item.path.parent.name in BUSY_FOLDERS:
            group = "busy"
        item.add_marker(pytest.mark.xdist_group(group))
    items.sort(key=lambda item: item.path.parent.name not in SLOW_FOLDERS)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item, call):
    report = yield
    if report.failed and call.when == "call":
        for value in item.funcargs.values():
            if isinstance(value, Cluster):
                report.sections.extend((node.name, node.diagnostics()) for node in value)
    return report


@pytest.fixture(scope="session")
def root(request):
    """A directory that PostgreSQL's user can reach. It is kept if a test fails."""
    path = Path(tempfile.mkdtemp(prefix="basic-database-"))
    path.chmod(0o755)
    yield path
    if not request.session.testsfailed:
        shutil.rmtree(path)


@pytest.fixture
def directory(root, request):
    """The test's own directory. It is deleted as soon as the test has passed, to save space."""
    path = root / request.node.name.replace("[", "-").rstrip("]")
    path.mkdir()
    earlier_failures = request.session.testsfailed
    yield path
    if request.session.testsfailed == earlier_failures:
        # The removal of `root` reports what cannot be deleted.
        shutil.rmtree(path, ignore_errors=True)


@pytest.fixture(scope="session")
def databases(root):
    pool = {
        engine: [
            engines.create(engine, root / f"{engine}-{number}", zone)
            for number, zone in enumerate(TIME_ZONES, 1)
        ]
        for engine in ENGINES
    }
    yield pool
    for engine in ENGINES:
        for database in pool[engine]:
            database.close()


@pytest.fixture
def cluster(engine, databases, directory):
    """Three nodes that are not started yet."""
    with Cluster(directory, engine) as nodes:
        nodes.add(3, databases[engine])
        yield nodes


@pytest.fixture
def agents(directory):
    """Three nodes without a database that are not started yet."""
    with Cluster(directory) as nodes:
        nodes.add(3)
        yield nodes


@pytest.fixture
def hosts(engine, directory):
    """Three hosts on a network of their own, whose agents are not started yet."""
    with hosts_of(directory, engine, FencedRows) as hosts:
        yield hosts


@pytest.fixture
def managed(engine, directory):
    """Three hosts for the primary topology, without data directories or running agents."""
    with hosts_of(directory, engine, ManagedServer) as hosts:
        yield hosts


@pytest.fixture(scope="session")
def deb(root):
    """The Debian package of the binary under test. The tarball is beside it."""
    run(SCRIPTS / "package", "--binary", AGENT, "--output", root, "--", "--fast")
    return next(root.glob("*.deb"))


@pytest.fixture
def switch():
    """The network of the machines. A floating address needs ARP."""
    require_root()
    with closing(Switch(uses_arp=True)) as switch:
        yield switch


@pytest.fixture
def boot(mounts, directory, switch):
    """Boots some machines with systemd. The test's module defines the fixture `mounts`."""
    with Cluster(directory, network=switch) as cluster:

        def boot(count, system=None):
            machines = [Machine(node, mounts, system) for node in cluster.add(count)]
            parallel(Machine.wait_booted, machines)
            return machines

        yield boot


@pytest.fixture
def network():
    """A network of the test's own, in which rules apply to loopback too."""
    require_root()
    with closing(Namespace()) as network, network:
        network.ip("rule add pref 100 lookup local", "rule del pref 0")
        yield network


@pytest.fixture
def authority(network, agents, directory):
    """A certificate authority for `agents` that is not started yet."""
    with Authority(directory, agents) as authority:
        yield authority


@pytest.fixture(scope="module")
def browser():
    run(SCRIPTS / "dashboard", "install")
    with sync_playwright() as playwright:
        flags = ["--disable-gpu", "--disable-quic", "--disable-background-networking"]
        yield playwright.chromium.launch(executable_path=shutil.which("chromium"), args=flags)


@pytest.fixture
def ui(browser):
    size = {"width": 1360, "height": 860}
    with browser.new_context(locale="en-US", viewport=size, reduced_motion="reduce") as context:
        dashboard = Dashboard(context.new_page())
        yield dashboard
    assert dashboard.unexpected_errors() == []
