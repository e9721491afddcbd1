"""Points nodes to a `Bucket`."""

URL = "s3://bucket/shop"


def private(path, text):
    path.touch(0o600)
    path.write_text(text)
    return path


def credentials(directory, name):
    text = f"aws_access_key_id = {name}\naws_secret_access_key = secret\n"
    return private(directory / "credentials", text)


def configure(nodes, bucket, directory, **settings):
    key = private(directory / "key", "k" * 32)
    files = {"key_file": str(key), "credentials_file": str(credentials(directory, "first"))}
    nodes.configure("backup", url=URL, endpoint=bucket.url, **files, **settings)
