"""Credentials, and databases that cannot be used."""

import re
import shutil
from urllib.parse import quote

import pytest

from harness import engines
from harness.nodes import ITEMS
from harness.support import run, wait

pytestmark = [pytest.mark.engines(*engines.SERVERS), pytest.mark.soak]
PASSWORD = "p@ss/w:hunter2"


def assert_password_is_hidden(node):
    for command in ("status", "doctor", "database status", "config show"):
        assert "hunter2" not in node.cli(command, code=None), command
    assert "hunter2" not in node.agent.log.read_text()


@pytest.mark.ci_engine("postgres")
def test_the_printed_grants_are_sufficient(cluster):
    node = cluster[0]
    node.db.sql(*ITEMS)
    node.db.create_account("secret", privileged=False)
    node.start(url=node.db.url_as("agent:secret"))
    advice = node.wait_problem("grant ")
    node.get("/readyz").expect(503)
    statements = re.findall(r"\b(?:GRANT|ALTER) [^;\n]+;", advice)
    assert statements, advice
    node.db.sql(*statements)
    cluster.wait_ready([node])
    cluster[1].start()
    cluster.wait_ready(cluster[:2])
    cluster[1].add_item("plum")
    cluster.wait_items(cluster[:2], apple=1, pear=2, plum=0)


@pytest.mark.ci_engine("postgres")
def test_wrong_password(cluster):
    node = cluster[0]
    node.db.create_account("secret", privileged=True)
    node.start(url=node.db.url_as("agent:hunter2"))
    node.wait_problem("password")
    node.get("/readyz").expect(503)
    assert_password_is_hidden(node)


@pytest.mark.ci_engine("mariadb")
def test_password_with_special_characters(cluster):
    file = cluster.directory / "password"
    file.touch(0o600)
    file.write_text(f"{PASSWORD}\n")
    cluster[2].settings["database"]["password_file"] = str(file)
    spellings = (f"agent:{PASSWORD}", f"agent:{quote(PASSWORD, safe='')}", "agent")
    for node, credentials in zip(cluster, spellings, strict=True):
        node.db.create_account(PASSWORD, privileged=True)
        node.settings["database"]["url"] = node.db.url_as(credentials)
    cluster.start(*ITEMS)
    cluster.wait_items(apple=1, pear=2)
    assert_password_is_hidden(cluster[0])


@pytest.mark.engines("mariadb", "mysql")
def test_go_dsn(cluster):
    node = cluster[0]
    node.db.create_account(PASSWORD, privileged=True)
    options = "charset=utf8mb4&parseTime=True&loc=Local"
    cluster.start(nodes=1, url=f"agent:{PASSWORD}@tcp(127.0.0.1:{node.db.port})/app?{options}")
    assert node.status()["tables"] == 1
    assert_password_is_hidden(node)


@pytest.mark.ci_engine("postgres")
def test_database_down_then_read_only(cluster):
    cluster.start(*ITEMS)
    victim, other, _ = cluster.roles()
    victim.db.process.kill(victim.db.shutdown_signal)
    victim.wait_state("unavailable")
    wait(lambda: other.register("ann").expect(200))
    wait(lambda: victim.name not in other.rotation())

    # An agent also starts while its database is down.
    victim.agent.kill()
    victim.start()
    victim.wait_problem("connect")
    victim.get("/readyz").expect(503)

    victim.db.start(victim.db.read_only)
    victim.wait_problem("read", "only")
    victim.get("/readyz").expect(503)

    victim.db.start()
    cluster.wait_ready()
    cluster.wait_rows("SELECT username FROM users", [("ann",)])


@pytest.mark.engines("mariadb")
def test_database_full(cluster, engine, request):
    source, _, victim = cluster
    victim.db = engines.create(engine, cluster.directory / "small")
    request.addfinalizer(victim.db.kill)
    victim.db.wipe()
    limit = "--innodb-data-file-path=ibdata1:12M:autoextend:max:16M"
    victim.db.start("--innodb-file-per-table=0", limit)
    victim.settings["database"]["url"] = victim.db.url
    # The rows are stored inline: MariaDB 10.11 crashes when a BLOB hits the limit.
    cluster.start("CREATE TABLE uploads (id INT PRIMARY KEY, content VARBINARY(4000))")
    source.db.sql("INSERT INTO uploads SELECT seq, REPEAT('x', 4000) FROM seq_1_to_3000")
    victim.wait_problem("uploads", "full")
    source.register("ann").expect(200)
    victim.db.start()
    cluster.wait_rows("SELECT SUM(LENGTH(content)) FROM uploads", [(12_000_000,)])
    cluster.wait_ready()


@pytest.mark.engines("mariadb")
def test_a_server_that_logs_statements_can_join(cluster):
    cluster[1].db.start("--log-bin", "--binlog-format=STATEMENT")
    cluster.start(*ITEMS, nodes=2)
    cluster[0].add_item("plum")
    cluster.wait_items(cluster[:2], apple=1, pear=2, plum=0)


@pytest.mark.ci_engine("mariadb")
def test_tls_is_verified(cluster, engine):
    node, directory = cluster[0], cluster[0].db.directory
    key, certificate = directory / "tls.key", directory / "tls.pem"
    options = "-addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE"
    request = f"openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=database {options}"
    run(*request.split(), "-keyout", key, "-out", certificate)
    shutil.chown(key, directory.stat().st_uid)
    if engine == "postgres":
        node.db.start("--ssl=on", f"--ssl-key-file={key}", f"--ssl-cert-file={certificate}")
    else:
        node.db.start(f"--ssl-key={key}", f"--ssl-cert={certificate}")
    node.start_app()
    node.start(url=f"{node.db.url}?sslmode=verify-full")
    node.wait_problem("certificate")
    node.agent.kill()
    cluster.start(nodes=1, url=f"{node.db.url}?sslrootcert={certificate}")


@pytest.mark.ci_engine("mariadb")
def test_installation_uses_separate_credentials(cluster, engine):
    node = cluster[0]
    node.db.sql(*ITEMS)
    node.start_app()
    node.db.create_account("secret", privileged=False)
    if engine == "postgres":
        node.db.sql(
            "GRANT SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA public TO agent",
            "GRANT ALL ON ALL SEQUENCES IN SCHEMA public TO agent",
            "GRANT SET ON PARAMETER session_replication_role TO agent",
        )
    else:
        node.db.sql(f"GRANT SELECT, INSERT, UPDATE, DELETE, TRIGGER ON app.* TO {node.db.account}")
    node.settings["database"].update(url=node.db.url_as("agent:secret"), install_url=node.db.url)
    cluster.start(nodes=2)
    cluster[1].add_item("plum")
    cluster.wait_items(cluster[:2], apple=1, pear=2, plum=0)
