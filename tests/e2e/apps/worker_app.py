"""A worker with a task in hand: worker_app.py DATABASE-URL REDIS-PORT NAME

After SIGTERM it waits for the file `finish`. Then it commits the task through its old connection
and through a new one, and acknowledges it in Redis. Files in its directory show its progress.
"""

import signal
import socket
import sys
import time
from functools import partial
from pathlib import Path
from urllib.parse import urlsplit

URL, REDIS_PORT, NAME = sys.argv[1:]
parts = urlsplit(URL)
if parts.scheme == "sqlite":
    import sqlite3

    connect = partial(sqlite3.connect, parts.path, timeout=30)
elif parts.scheme == "postgres":
    import psycopg

    connect = partial(psycopg.connect, URL)
else:
    import pymysql

    login = {"host": parts.hostname, "port": parts.port, "user": parts.username}
    connect = partial(pymysql.connect, **login, database=parts.path[1:], ssl_disabled=True)


def commit(connection, step):
    connection.cursor().execute(f"INSERT INTO tasks VALUES ('{NAME}', {step})")
    connection.commit()


signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
database = connect()
queue = socket.create_connection(("127.0.0.1", int(REDIS_PORT)))
Path("taken").touch()
signal.sigwait([signal.SIGTERM])
Path("stopping").touch()
while not Path("finish").exists():
    time.sleep(0.05)
commit(database, 1)
commit(connect(), 2)
queue.sendall(f"RPUSH done {NAME}\r\n".encode())
queue.recv(100)
