"""A WSGI and an ASGI app that append the id of each request for /count to the file $SEEN."""

import os
import time


def record(request_id):
    with open(os.environ["SEEN"], "a") as seen:
        seen.write(request_id + "\n")


def wsgi(environ, start_response):
    environ["wsgi.input"].read()
    path, status = environ["PATH_INFO"], "200 OK"
    if path in ("/count", "/hang"):
        record(environ["HTTP_X_REQUEST_ID"])
    if path == "/hang":
        time.sleep(25)
    if path == "/strict":
        expected = environ["HTTP_HOST"] == "app.test" and environ.get("HTTP_X_PROBE") == "1"
        status = "401 Unauthorized" if expected else "400 Bad Request"
    start_response(status, [("Content-Length", "2")])
    return [b"ok"]


async def asgi(scope, receive, send):
    if scope["type"] != "http":
        return
    while (await receive()).get("more_body"):
        pass
    if scope["path"] == "/count":
        record(dict(scope["headers"])[b"x-request-id"].decode())
    await send({"type": "http.response.start", "status": 200})
    await send({"type": "http.response.body", "body": b"ok"})
