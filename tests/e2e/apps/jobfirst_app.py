#!/usr/bin/python3
"""Stands in for each of JobFirst's seven programs. The name of its file says which one it is.

It has the habits of the real ones that matter to a cluster:

- Basic Server reads its variables, and calls every service on its own host.
- Four services read a settings file two levels above their working directory.
- The company service stores files below its working directory.
- The résumé service has the addresses of its files and of its database in its code.
- The AI service keeps its rows in PostgreSQL.

`POST /api/v1/marks/ID` leaves a mark in every store, and `GET /api/v1/marks` lists them by store.
"""

import ctypes
import json
import os
import socket
import sys
import time
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.request import urlopen

RELEASE = "unreleased"
NAME = Path(sys.argv[0]).stem
SERVICES = {
    "unified-auth": 8207,
    "user-service": 7530,
    "resume-service": 7532,
    "company-service": 7534,
    "job-service": 7539,
    "ai-service": 8206,
}
UPLOADS = {"company-service": Path("uploads"), "resume-service": Path("/srv/resumes")}.get(NAME)


def read_settings():
    if NAME in ("basic-server", "ai-service"):
        return os.environ
    if NAME == "resume-service":
        return {"DB_HOST": "127.0.0.1", "DB_PASSWORD": "pw"}
    lines = Path("../../configs/jobfirst-core-config.yaml").read_text().splitlines()
    return dict(line.split(": ") for line in lines)


def connect_to_mysql():
    login = {"user": "jobfirst", "password": settings["DB_PASSWORD"], "database": "jobfirst"}
    link = __import__("MySQLdb").connect(settings["DB_HOST"], autocommit=True, **login)

    def query(sql):
        cursor = link.cursor()
        cursor.execute(sql)
        return [row[0] for row in cursor.fetchall()]

    return query


def connect_to_postgres():
    """The hosts have no driver for Python, so this calls libpq."""
    pq = ctypes.CDLL("libpq.so.5")
    pq.PQconnectdb.restype = pq.PQexec.restype = ctypes.c_void_p
    pq.PQgetvalue.restype = ctypes.c_char_p
    link = ctypes.c_void_p(pq.PQconnectdb(settings["POSTGRES_URL"].encode()))
    command_ok, tuples_ok = 1, 2

    def query(sql):
        result = ctypes.c_void_p(pq.PQexec(link, sql.encode()))
        if pq.PQresultStatus(result) not in (command_ok, tuples_ok):
            raise ConnectionError(f"PostgreSQL has not run {sql}")
        return [pq.PQgetvalue(result, row, 0).decode() for row in range(pq.PQntuples(result))]

    return query


def connect_to_redis():
    link = socket.create_connection((settings["REDIS_HOST"], 6379)).makefile("rw")

    def query(command):
        print(command, file=link, flush=True)
        reply = link.readline()
        if reply[:1] not in ("+", ":", "*"):
            raise ConnectionError(f"Redis has responded with {reply!r}")
        count = int(reply[1:]) if reply[0] == "*" else 0
        return [link.readline().strip() for _ in range(2 * count)][1::2]

    return query


class Pool:
    """As in Go, connections stay open, and a broken one is replaced before it is used."""

    def __init__(self, connect, ping="SELECT 1"):
        self.connect = connect
        self.ping = ping
        self.idle = [connect()]

    def __call__(self, text):
        try:
            query = self.idle.pop()
            query(self.ping)
        except Exception:
            query = self.connect()
        rows = query(text)
        self.idle.append(query)
        return rows


def call_services(path, body=None):
    found = {}
    for port in SERVICES.values():
        with urlopen(f"http://127.0.0.1:{port}{path}", body, timeout=30) as response:
            found |= json.load(response)
    return found


def add_mark(mark):
    """Returns how each program that took part is released and configured."""
    if UPLOADS:
        (UPLOADS / f"{mark}.pdf").write_text(mark)
    mysql(f"INSERT INTO marks VALUES ('{NAME}', '{mark}')")
    if postgres:
        postgres(f"INSERT INTO marks VALUES ('{mark}')")
    own = {"release": RELEASE, "greeting": settings.get("GREETING"), "zone": time.tzname[0]}
    if NAME != "basic-server":
        return {NAME: own}
    redis(f"SADD marks {mark}")
    return {NAME: own} | call_services(f"/api/v1/marks/{mark}", b"")


def list_marks():
    found = {f"MySQL, {NAME}": mysql(f"SELECT id FROM marks WHERE program = '{NAME}'")}
    if UPLOADS:
        found[f"files, {NAME}"] = [path.read_text() for path in UPLOADS.glob("*.pdf")]
    if postgres:
        found["PostgreSQL"] = postgres("SELECT id FROM marks")
    if NAME == "basic-server":
        found |= {"Redis": redis("SMEMBERS marks")} | call_services("/api/v1/marks")
    return found


def route(method, path):
    match method, path.split("/")[1:]:
        case "POST", ["api", "v1", "marks", mark]:
            return 200, add_mark(mark)
        case "GET", ["api", "v1", "marks"]:
            return 200, list_marks()
        case "GET", ["health"]:
            mysql("SELECT 1")
            return 200, {"services": {NAME.replace("-", "_"): "running"}}
    return 404, "no such page"


class Handler(BaseHTTPRequestHandler):
    def serve(self):
        try:
            status, result = route(self.command, self.path)
        except Exception as error:
            status, result = 503, repr(error)
        body = json.dumps(result).encode()
        with suppress(ConnectionError):
            self.send_response(status)
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

    do_GET = do_POST = serve

    def log_message(self, *_):
        pass


print(NAME, "starts", flush=True)
settings = read_settings()
mysql = Pool(connect_to_mysql)
postgres = Pool(connect_to_postgres) if NAME == "ai-service" else None
redis = Pool(connect_to_redis, "PING") if "REDIS_HOST" in settings else None
ThreadingHTTPServer.request_queue_size = 128
port = SERVICES.get(NAME) or int(settings["SERVER_PORT"])
ThreadingHTTPServer(("0.0.0.0", port), Handler).serve_forever()
