"""An audit shows and saves no secret, whatever its name. Each made-up secret has the word CANARY."""

import re
import secrets
import shlex
import subprocess
import sys
from contextlib import nullcontext
from pathlib import Path

import pytest

from rmqkit.cli import main

SERVICE = Path(__file__).with_name("secrets_service.py")
VARIABLES = {
    "DB_PASSWORD_RO": "CANARY-ro",
    "STRIPE_KEY": "CANARY-stripe",
    "PAY_PEM": "first line of a key\nCANARY-multiline\nlast line of a key",
}


@pytest.mark.cluster
def test_no_output_or_file_has_a_secret_and_git_ignores_the_run(
    port: int, rmq_sandbox, tmp_path, monkeypatch, capfd
) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("rmqkit.cli.audit.start_sandbox", lambda _: nullcontext(rmq_sandbox))
    for name, value in VARIABLES.items():
        monkeypatch.setenv(name, value)
    service = shlex.join([sys.executable, str(SERVICE), str(port), f"users-{secrets.token_hex(3)}", "CANARY-argument"])
    options = "--db sqlite:///app.db --experiment redeliver --experiment busy --repair-time 1s --markdown result.md -v"
    curl = f"curl -fsv -H 'X-Auth: CANARY-header' -d mima=CANARY-form 127.0.0.1:{port}/register?sig=CANARY-query"

    code = main(["audit", "--service", service, *options.split(), "--", *shlex.split(curl)])

    terminal = "".join(capfd.readouterr())
    assert code == 1, terminal
    assert all(word in terminal for word in ("yonghu", "denglu", "zhanghu", "POST /register")), terminal
    texts = {path.name: path.read_text() for path in Path().rglob("*") if path.is_file()}
    assert {"result.md", "verdict.json", "index.html"} <= texts.keys()
    assert "${STRIPE_KEY}" in texts["service-1.log"]
    for name, text in {"the terminal": terminal, **texts}.items():
        assert re.findall(".*CANARY.*", text) == [], name
    subprocess.run(["git", "init", "--quiet"], check=True)
    assert subprocess.check_output(["git", "status", "--porcelain"], text=True) == "?? result.md\n"
