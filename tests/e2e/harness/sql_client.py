"""A client that sends its transactions to a node's relay, without an app."""

import json
import os
import socket
import threading
from contextlib import closing, contextmanager, suppress
from email.message import Message

import psycopg

from harness import engines
from harness.engines import ERRORS
from harness.support import TIMEOUT, Response


@contextmanager
def deadline(connection, seconds=TIMEOUT):
    """Breaks a connection that hangs. PyMySQL has its own timeout, but psycopg has none."""
    if not isinstance(connection, psycopg.Connection):
        yield
        return
    with socket.socket(fileno=os.dup(connection.fileno())) as duplicate:
        timer = threading.Timer(seconds, duplicate.shutdown, [socket.SHUT_RDWR])
        timer.start()
        try:
            yield
        finally:
            timer.cancel()


class SqlClient:
    """Keeps a connection to a host's relay, as a pool does, and reports outcomes like a proxy."""

    def __init__(self, host):
        self.name = f"{host.name}-sql"
        self.db = host.db
        self.connection = None

    def post(self, *statements, timeout=None):
        """Ignores the timeout: the agent must close a connection that leads to a lost writer."""
        committing = False
        try:
            self.connection = self.connection or self.db.connect()
            with deadline(self.connection), closing(self.connection.cursor()) as cursor:
                for statement in ("BEGIN", *statements):
                    cursor.execute(statement)
                committing = True
                cursor.execute("COMMIT")
            return Response(200, "committed", Message())
        except ERRORS as error:
            self.close()
            if isinstance(error, engines.VIOLATIONS):
                return Response(409, repr(error), Message())
            code = "outcome-unknown" if committing else "not-sent"
            return Response(503, json.dumps({"code": code, "error": repr(error)}), Message())

    def close(self):
        if self.connection:
            with suppress(*ERRORS):
                self.connection.close()
        self.connection = None
