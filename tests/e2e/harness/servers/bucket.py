"""A bucket in memory, as strict as the providers' documentation says they are.

Like Amazon S3 with Object Lock, it refuses an upload without a correct Content-MD5. It checks the
id of the access key, and no signature: SeaweedFS does that in the long runs.
"""

import base64
import hashlib
import re
import threading
import time
from contextlib import suppress
from email.utils import formatdate
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qsl, unquote, urlsplit

from harness.support import free_ports


class Bucket(ThreadingHTTPServer):
    """With `in_host`, it refuses its name in the path, as Alibaba's OSS does.

    With `own_domain`, the host names it whatever that is, so the whole path is an object's name.
    """

    def __init__(self, in_host=False, address="127.0.0.1", own_domain=False):
        super().__init__((address, free_ports()), Requests)
        self.in_host = in_host
        self.own_domain = own_domain
        # Gets an object's name and age. Tencent's COS may list an object only after some time.
        self.is_listed = lambda name, age: True
        self.url = f"http://{'localhost' if in_host else address}:{self.server_port}"
        self.access_keys = {"first"}
        # The content and the time of each object.
        self.objects = {}
        # The name and the size of each upload.
        self.uploads = []
        # It gets the name of each upload, and may block.
        self.before_upload = lambda name: None
        # While it is cleared, connections are accepted and no request is answered.
        self.responding = threading.Event()
        self.responding.set()
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def names(self, part):
        return sorted(name for name in dict(self.objects) if part in name)

    def listed(self):
        objects = dict(self.objects).items()
        return {name: it for name, it in objects if self.is_listed(name, time.time() - it[1])}

    def close(self):
        self.responding.set()
        self.shutdown()
        self.server_close()


class Requests(BaseHTTPRequestHandler):
    def serve(self):
        bucket = self.server
        bucket.responding.wait()
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        url = urlsplit(self.path)
        query = dict(parse_qsl(url.query))
        prefix = "" if bucket.in_host or bucket.own_domain else "/bucket"
        name = unquote(url.path).removeprefix(prefix).lstrip("/")
        checksum = base64.b64encode(hashlib.md5(body).digest()).decode()
        if bucket.in_host and not self.headers["Host"].startswith("bucket."):
            self.refuse(403, "SecondLevelDomainForbidden")
        elif re.search("=([^/]*)", self.headers["Authorization"])[1] not in bucket.access_keys:
            self.refuse(403, "InvalidAccessKeyId")
        elif self.command == "PUT" and self.headers["Content-MD5"] != checksum:
            self.refuse(400, "InvalidRequest")
        elif self.command == "PUT":
            bucket.before_upload(name)
            bucket.objects[name] = body, time.time()
            bucket.uploads.append((name, len(body)))
            self.respond(200)
        elif self.command == "DELETE":
            bucket.objects.pop(name, None)
            self.respond(204)
        elif "list-type" in query and not name:
            self.respond(200, listing(bucket.listed(), query["prefix"], query.get("delimiter")))
        elif found := bucket.objects.get(name):
            self.respond(200, *found)
        else:
            self.refuse(404, "NoSuchKey")

    do_GET = do_PUT = do_DELETE = serve

    def refuse(self, status, code):
        self.respond(status, f"<Error><Code>{code}</Code><Message>no</Message></Error>".encode())

    def respond(self, status, body=b"", modified=None):
        # The agent may have been stopped.
        with suppress(ConnectionError):
            self.send_response(status)
            self.send_header("ETag", '"0"')
            self.send_header("Last-Modified", formatdate(modified, usegmt=True))
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

    def log_message(self, *_):
        pass


def listing(objects, prefix, delimiter):
    def folder(name):
        if delimiter and delimiter in name.removeprefix(prefix):
            return name[: name.index(delimiter, len(prefix)) + 1]

    objects = {name: value for name, value in objects.items() if name.startswith(prefix)}
    folders = sorted(set(filter(None, map(folder, objects))))
    entries = [f"<CommonPrefixes><Prefix>{name}</Prefix></CommonPrefixes>" for name in folders]
    entries += (
        f"<Contents><Key>{name}</Key><Size>{len(content)}</Size><LastModified>"
        f"{time.strftime('%Y-%m-%dT%H:%M:%SZ', time.gmtime(stored))}</LastModified></Contents>"
        for name, (content, stored) in sorted(objects.items())
        if not folder(name)
    )
    return f"<ListBucketResult>{''.join(entries)}</ListBucketResult>".encode()
