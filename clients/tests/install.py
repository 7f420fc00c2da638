"""Installs each committed package outside the checkout, and runs the manual's example against the example rules.

The installations from git run the manual's own commands.
"""

import os
import re
import subprocess
import sys
from contextlib import closing, suppress
from http.client import HTTPConnection
from pathlib import Path

import pytest

from harness import HERE, polling, reserved_address, server

CHECKOUT = HERE.parent.parent
MODULE = "leasehold.example/leasehold.git/clients/go"

PREPARE = {
    "Python": "python3 -m venv venv; . venv/bin/activate; pip install --no-compile fastapi uvicorn",
    "Node": "npm init -y; npm install express @types/express",
    "Go": "go mod init application",
}
FROM_PACKAGE = {
    "Python": "pip wheel --no-deps ../source/clients/python; pip install leasehold-*.whl",
    "Node": "(cd ../source; npm ci; npm pack --pack-destination ..); npm install ../leasehold-*.tgz",
    # A Go package is a zip file on a module proxy.
    "Go": f"""
        versions=$PWD/proxy/{MODULE}/@v; mkdir -p "$versions"
        git -C ../source archive --prefix {MODULE}@v0.1.0/ -o "$versions/v0.1.0.zip" HEAD:clients/go
        cp ../source/clients/go/go.mod "$versions/v0.1.0.mod"
        echo '{{"Version": "v0.1.0"}}' >"$versions/v0.1.0.info"
        GOPROXY=file://$PWD/proxy GONOSUMDB=leasehold.example go get {MODULE}@v0.1.0
    """,
}
TYPE_CHECK = {
    "Python": f"'{sys.executable}' -m mypy --strict --python-executable venv/bin/python app.py",
    "Node": f"'{CHECKOUT}/node_modules/.bin/tsc' --strict --checkJs --noEmit --module node16 app.mjs",
    "Go": "go build",
}
FILES = {"Python": "app.py", "Node": "app.mjs", "Go": "app.go"}
START = {"Python": "venv/bin/uvicorn app:app --port 8000", "Node": "node app.mjs", "Go": "./application"}


def login(address: str) -> int:
    with closing(HTTPConnection(address)) as connection:
        connection.request("POST", "/api/v1/login")
        return connection.getresponse().status


@pytest.mark.parametrize("origin", ["git", "package"])
@pytest.mark.parametrize("language", FILES)
def test_the_manuals_example_limits_logins(language: str, origin: str, tmp_path: Path) -> None:
    section = (CHECKOUT / "docs/applications.md").read_text().split(f"## {language}\n")[1]
    from_git, example, *_ = re.findall(r"```\w+\n(.*?)```", section, re.DOTALL)
    from_package = f'git clone "$REPOSITORY" ../source\n{FROM_PACKAGE[language]}\nrm -rf ../source'
    script = "\n".join([PREPARE[language], from_git if origin == "git" else from_package, TYPE_CHECK[language]])
    environment = os.environ | {
        "REPOSITORY": CHECKOUT.as_uri(),
        "GIT_CONFIG_GLOBAL": f"{tmp_path}/gitconfig",
        "GOMODCACHE": f"{tmp_path}/modules",
        "GOFLAGS": "-modcacherw",
    }
    # Git must not use the network.
    (tmp_path / "gitconfig").write_text('[protocol]\nallow = never\n[protocol "file"]\nallow = always\n')
    folder = tmp_path / "application"
    folder.mkdir()
    with server() as node, reserved_address() as address:
        port = address.split(":")[1]
        (folder / FILES[language]).write_text(example.replace("8000", port).replace("http://127.0.0.1:7600", node))
        subprocess.run(["bash", "-exc", script], cwd=folder, env=environment, check=True)
        with subprocess.Popen(START[language].replace("8000", port).split(), cwd=folder) as process:
            try:
                for _ in polling("the application listens"):
                    assert process.poll() is None, "the application exited"
                    with suppress(ConnectionRefusedError):
                        # The examples have no handlers.
                        assert [login(address) for _ in range(6)] == [404] * 5 + [429]
                        break
            finally:
                process.kill()
