"""Faults of the app, and of what it depends on."""

from collections.abc import Iterator
from contextlib import contextmanager

from apps.twin_site import PAGE_CACHE, SETTINGS
from harness.twin.host_faults import hung
from harness.twin.scene import Injection, Scene, changed, on_each
from harness.twin.sites import SiteHost

# Longer than the agent's `busy_timeout`.
LOCK_SECONDS = 45
LOCK = {
    "postgres": f"BEGIN; LOCK TABLE orders; SELECT pg_sleep({LOCK_SECONDS}); COMMIT;",
    "mariadb": f"LOCK TABLES orders WRITE; SELECT SLEEP({LOCK_SECONDS}); UNLOCK TABLES;",
}


def health_fails(scene: Scene) -> Injection:
    return on_each(scene.everyone, flag, "outside-service-down")


def health_slow(scene: Scene) -> Injection:
    return on_each(scene.everyone, flag, "outside-service-slow")


def standby_pages_fail(scene: Scene) -> Injection:
    """Its health check still passes."""
    return flag(scene.standby, "pages-fail")


def table_locked(scene: Scene) -> Injection:
    """As in a long migration, every worker of the app soon waits for the lock."""
    return scene.running_sql("the locking transaction", LOCK[scene.writer.engine])


def settings_missing(scene: Scene) -> Injection:
    """The app redirects every page to its installer."""
    # From another file system, `mv` would write a new file, which the agent may report as data.
    away = "/srv/settings.ini"
    return on_each(scene.writers, changed, f"mv {SETTINGS} {away}", f"mv {away} {SETTINGS}")


@contextmanager
def hangs_behind_cache(scene: Scene) -> Iterator[None]:
    """nginx keeps serving the front page and the health check."""
    with on_each(scene.writers, _cached_pages), on_each(scene.writers, hung, "app"):
        yield


@contextmanager
def _cached_pages(host: SiteHost) -> Iterator[None]:
    # A request on loopback reaches this host's own nginx.
    try:
        with flag(host, "page-cache"):
            for path in ("/", "/health"):
                host.request(path, port=80).expect(200)
            assert host.sh(f"find {PAGE_CACHE} -type f"), "nginx has cached nothing"
            yield
    finally:
        host.sh(f"find {PAGE_CACHE} -type f -delete")


@contextmanager
def flag(host: SiteHost, name: str) -> Iterator[None]:
    (host.flags / name).touch()
    try:
        yield
    finally:
        (host.flags / name).unlink()
