"""Compares the variables that `exec` gives a command with those that uwsgi and PHP-FPM give an app.

The real servers read the same files. The agent must give the same variables, except for the cases
in `UNSUPPORTED`, where it may warn instead. It must never give a wrong value.
"""

import json
import socket
import struct
from pathlib import Path

import pytest

from harness.nodes import AGENT, toml
from harness.support import TIMEOUT, background, free_ports, run, wait

INHERITED = {"OUTER": "from outside"}
# In every file, HERE stands for the test's directory.
FILES = {
    "more.ini": "[uwsgi]\nenv = V_A=included %n\nenv = V_B=included\n[other]\nenv = V_C=other\n",
    "lines": 'V_A=1\nV_B="two words"\n\n# V_C=comment\nV_D=a=b \nV_E=$(OUTER)\n',
    "secret": "s3cret\n",
    "envdir/V_A": "one\n",
    "envdir/V_B": " padded \t\n",
    "envdir/V_C": "no newline",
    "odd-envdir/V_A": "first\nsecond\n",
    "odd-envdir/V_B": "",
    "pool.d/1.conf": "[shop]\nenv[V_A] = one\nenv[V_B] = one\n",
    "pool.d/2.conf": "[shop]\nenv[V_B] = two\nenv[V_C] = two\n",
}
UWSGI = {
    "quotes": "env = V_A=\"a b\"\nenv=V_B='c'\nenv\t=\tV_C= é=\\n  \nenv = V_D=",
    "references": "env = V_A=$OUTER\nenv = V_B=${OUTER}\nenv = V_C=<$(OUTER)>",
    "own-reference": "env = V_A=1\nenv = V_B=$(V_A)",
    "duplicates": "env = V_A=1\nenv = V_A=2\nenv = V_B=1\nunenv = V_B",
    "comments": "; env = V_A=1\n# env = V_B=1\nenv = V_C=a ; b\nenv = V_D=a # b",
    "indented": "  env = V_A=1\n\tenv = V_B=2\n  ; env = V_C=3",
    "includes": "env = V_A=before\nini = more.ini\nenv = V_B=after",
    "include-option": "env = V_A=before\ninclude = HERE/more.ini\nenv = V_B=after",
    "inherit": "env = V_A=before\ninherit = HERE/more.ini\nenv = V_B=after",
    "sections": "ini = :own\nini = %dmore.ini:other\n[own]\nenv = V_A=1\n[no]\nenv = V_B=1",
    "placeholders": "base = /srv\nsub = %(base)/a\nenv = V_A=%(sub)/b\nenv = V_B=%(late)\nlate = 1",
    "placeholder-twice": "base = 1\nbase = 2\nenv = V_A=%(base)",
    "set-placeholder": "set-placeholder = base=1\nenv = V_A=%(base)",
    "magic": "env = V_A=%d %p %s %n %e %c\nenv = V_B=100%% %z\nenv = V_C=%o",
    "magic-digits": "env = V_A=%0 %1",
    "percent-encoding": "env = V_A=postgres://shop:p%40ss%2Fw%9@db/shop",
    "host-name": "env = V_A=%h",
    "file-content": "env = V_A=<@(HERE/secret)>",
    "for": "for = A B\nenv = V_%(_)=%(_)\nendfor =",
    "for-readline": "for-readline = HERE/lines\n  env = %(_)\nendfor =",
    "if": "if-env = OUTER\nenv = V_A=%(_)\nendif =\nif-exists = none\nenv = V_B=1\nendif =",
    "if-file": "if-file = envdir\nenv = V_A=1\nendif =\nif-dir = envdir\nenv = V_B=1\nendif =",
    "envdir": "envdir = HERE/envdir",
    "envdir-and-env": "envdir = HERE/envdir\nenv = V_A=later",
    "odd-envdir": "env = V_B=earlier\nenvdir = HERE/odd-envdir",
}
PHP_FPM = {
    "quotes": "env[V_A] = \"a ; b\"\nenv[V_B]='c \"d\"'\nenv[V_C] = é  f \nenv['V_D'] = 1",
    "escapes": 'env[V_A] = "a\\"b\\\\c\\n\\$d"\nenv[V_B] = \'a\\\\b\'\nenv[V_C] = a\\b',
    "references": 'env[V_A] = $OUTER\nenv[V_B] = ${OUTER}/a\nenv[V_C] = "<${OUTER}>"',
    "dollars": "env[V_A] = '$OUTER'\nenv[V_B] = a$OUTER\nenv[V_C] = $NONE\nenv[V_D] = 'a${OUTER}'",
    "pool": 'env[V_A] = /srv/$pool\nenv[V_B] = "$pool-$pool"',
    "duplicates": "env[V_A] = 1\nenv[V_A] = 2",
    "comments": '; env[V_A] = 1\nenv[V_B] = a ; b\nenv[V_C] = a # b\n  env[V_D] = "a" ; b',
    "keywords": 'env[V_A] = true\nenv[V_B] = On\nenv[V_C] = "false"\nenv[V_D] = 007',
    "includes": "include = HERE/pool.d/*.conf\nenv[V_A] = main\nenv[V_D] = main",
    "constant": "env[V_A] = E_ALL",
    "expression": "env[V_A] = 1|2",
    "concatenation": 'env[V_A] = a"b c"d',
}
UNSUPPORTED = {"own-reference", "set-placeholder", "host-name"}
UNSUPPORTED |= {"constant", "expression", "concatenation"}
POOL = """[global]
error_log = HERE/errors
[shop]
listen = 127.0.0.1:{port}
pm = static
pm.max_children = 1
"""


@pytest.fixture(params=["\n", "\r\n"], ids=["lf", "crlf"])
def write(request, directory):
    def write(name, text):
        path = directory / name
        path.parent.mkdir(exist_ok=True)
        path.write_text(text.replace("HERE", str(directory)), newline=request.param)
        return path

    for name, text in FILES.items():
        write(name, text)
    return write


@pytest.mark.parametrize("case", UWSGI)
def test_uwsgi(case, write, directory):
    command = ["uwsgi-core", "--ini", str(write("shop.ini", f"[uwsgi]\n{UWSGI[case]}\n"))]
    # The hook runs where the server would load the app. It then exits, because it has none.
    hook = ["--socket=127.0.0.1:0", "--need-app", "--exec-pre-app=env -0 >by-server"]
    print(run("env", "-C", directory, *command, *hook, env=INHERITED, code=None))
    compare(case, command, directory, read_dump(directory / "by-server"))


@pytest.mark.parametrize("case", PHP_FPM)
def test_php_fpm(case, write, directory):
    port = free_ports()
    file = write("fpm.conf", f"{POOL.format(port=port)}{PHP_FPM[case]}\n")
    command = [str(max(Path("/usr/sbin").glob("php-fpm*"))), "-n", "-F", "-R", "-y", str(file)]
    script = write("dump.php", "<?php file_put_contents('HERE/by-server', json_encode(getenv()));")
    assignments = map("=".join, INHERITED.items())
    with background(directory / "fpm.log", "env", *assignments, *command):
        wait(run_php, port, script)
    compare(case, command, directory, json.loads((directory / "by-server").read_text()))


def compare(case, command, directory, by_server):
    """`exec` needs no running agent."""
    variables = directory / "inherited.env"
    variables.touch(0o600)
    variables.write_text("".join(f'{name}="{value}"\n' for name, value in INHERITED.items()))
    app = {
        "url": f"http://127.0.0.1:{free_ports()}",
        "command": command,
        "working_dir": str(directory),
        "environment_file": str(variables),
    }
    node = {"data_dir": str(directory / "data")}
    api = {"listen": f"127.0.0.1:{free_ports()}"}
    config = directory / "agent.toml"
    config.write_text(f"app = {toml(app)}\nnode = {toml(node)}\napi = {toml(api)}\n")
    output = run(AGENT, "exec", "--config", config, "--", "sh", "-c", "env -0 >by-agent", code=None)
    print(output)
    expected = generated(by_server)
    actual = generated(read_dump(directory / "by-agent"))
    assert expected
    if case in UNSUPPORTED and "may lack variables" in output:
        assert actual.items() <= expected.items()
    else:
        assert actual == expected, f"the agent gives {actual}, and the server {expected}"
        assert "may lack variables" not in output


def generated(found):
    return {name: value for name, value in found.items() if name.startswith("V_")}


def read_dump(path):
    return dict(entry.split("=", 1) for entry in path.read_bytes().decode().split("\0") if entry)


def run_php(port, script):
    """Sends one FastCGI request, and waits for the end of the response."""
    begin, parameters, stdin = 1, 4, 5
    values = {b"REQUEST_METHOD": b"GET", b"SCRIPT_FILENAME": bytes(script)}
    pairs = b"".join(
        struct.pack(">BI", len(name), 1 << 31 | len(value)) + name + value
        for name, value in values.items()
    )
    records = (begin, struct.pack(">H6x", 1)), (parameters, pairs), (parameters, b""), (stdin, b"")
    with socket.create_connection(("127.0.0.1", port), TIMEOUT) as connection:
        for kind, body in records:
            connection.sendall(struct.pack(">BBHH2x", 1, kind, 1, len(body)) + body)
        while connection.recv(4096):
            pass
