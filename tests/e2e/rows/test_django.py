"""An unchanged Django project: logins, a migration and a failover."""

import pytest

from apps.django_app import MODELS, Admin, Project
from harness.engines import SERVERS
from harness.support import wait

FURTHER_MODELS = """
    stars = models.IntegerField(default=3, db_index=True)
class Comment(models.Model):
    note = models.ForeignKey(Note, models.CASCADE)
"""
FINAL_MODELS = """
from django.db import models
class Memo(models.Model):
    body = models.CharField(max_length=50)
class Comment(models.Model):
    note = models.ForeignKey(Memo, models.CASCADE)
"""
FINAL_MIGRATION = """
from django.db import migrations, models
class Migration(migrations.Migration):
    dependencies = [("notes", "{previous}")]
    operations = [
        migrations.RemoveField("note", "stars"),
        migrations.RenameField("note", "text", "body"),
        migrations.AlterField("note", "body", models.CharField(max_length=50)),
        migrations.RenameModel("note", "memo"),
    ]
"""


def rework(project, node):
    """Drops, renames and converts, which makemigrations would ask about."""
    previous = max((project.path / "notes/migrations").glob("0*.py"))
    previous.with_name("0003_rework.py").write_text(FINAL_MIGRATION.format(previous=previous.stem))
    (project.path / "notes/models.py").write_text(FINAL_MODELS)
    project.manage(node, "migrate")


@pytest.mark.soak
@pytest.mark.engines(*SERVERS)
@pytest.mark.ci_engine("postgres")
def test_django(cluster):
    first = cluster[0]
    project = Project(cluster.directory / "project", first.db)
    project.migrate(first, MODELS)
    project.manage(first, "createsuperuser", "--noinput", "--username=admin", "--email=a@a.test")
    for node in cluster:
        project.serve(node)
    cluster.start("INSERT INTO notes_note (text) VALUES ('first')")
    for node in cluster:
        admin = Admin(node)
        admin.sees(cluster, "Log out")

    writer, *others = cluster.roles()
    permissions = writer.db.column("SELECT id FROM auth_permission")
    admin.submit(others[0], "auth/group/add/", name="editors", permissions=permissions[:4])
    admin.sees(cluster, "editors")
    group = f"auth/group/{writer.db.column('SELECT id FROM auth_group')[0]}"
    admin.submit(others[1], f"{group}/change/", name="reviewers", permissions=permissions[2:6])
    admin.sees(cluster, "reviewers")

    project.migrate(writer, FURTHER_MODELS)
    writer.db.sql("INSERT INTO notes_comment (note_id) SELECT id FROM notes_note")
    joined = "SELECT text, stars FROM notes_note n JOIN notes_comment c ON c.note_id = n.id"
    cluster.wait_rows(joined, [("first", 3)])
    rework(project, others[1])
    cluster.wait_rows("SELECT body FROM notes_memo", [("first",)])
    wait(project.manage, writer, "migrate", "--check")
    cluster.wait_ready()

    writer.kill()
    writer.db.kill()
    cluster.roles()
    wait(Admin, others[0]).sees(others, "reviewers")
    admin.submit(others[0], f"{group}/delete/", post="yes")
    admin.submit(others[1], "auth/group/add/", name="survivors", permissions=permissions[:2])
    admin.sees(others, "survivors")

    writer.db.start()
    project.serve(writer)
    writer.start()
    cluster.wait_ready()
    admin.sees(cluster, "survivors")
    cluster.wait_identical()
    assert first.conflicts() == []
