"""A place for off-site backups in SeaweedFS."""

from harness.servers.seaweedfs import ACCESS_KEY, SECRET
from harness.support import wait


class Site:
    """A prefix of its own, with its key and credentials."""

    def __init__(self, storage, proxy, directory):
        self.storage = storage
        self.proxy = proxy
        self.prefix = f"backups/{directory.name}"
        self.url = f"s3://bucket/{self.prefix}"
        self.key = directory / "key"
        self.credentials = directory / "credentials"
        for file in (self.key, self.credentials):
            file.touch(0o600)
        self.key.write_text("k" * 32)
        self.log_in(SECRET)

    def log_in(self, secret):
        text = f"[default]\naws_access_key_id = {ACCESS_KEY}\naws_secret_access_key = {secret}\n"
        self.credentials.write_text(text)

    def configure(self, nodes, **settings):
        files = {"key_file": str(self.key), "credentials_file": str(self.credentials)}
        defaults = {"url": self.url, "endpoint": self.proxy.url, "interval": "2s"}
        nodes.configure("backup", **files | defaults | settings)

    def objects(self, folder):
        return self.storage.sizes(f"{self.prefix}/{folder}")

    def backups(self):
        """The names of the backups, oldest first."""
        return sorted((key.split("/")[-1] for key in self.objects("backups")), key=time_of)

    def wait_fresh(self):
        """Returns a backup that began after this call."""
        for _ in range(2):
            last = max(map(time_of, self.backups()), default="")
            name = wait(lambda at: [n for n in self.backups() if time_of(n) > at][0], last)
        return name


def time_of(name):
    return name.split("-")[-1]
