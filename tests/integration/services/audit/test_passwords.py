"""Passwords appear in nothing that an audit prints, raises or saves."""

import logging
import os
import shlex
import subprocess
import sys
import time
import traceback
from contextlib import contextmanager
from pathlib import Path

import pytest

from rmqkit.errors import UsageError
from rmqkit.services.audit.programs import Log
from rmqkit.services.fixtures.audit import assert_audit_passes
from rmqkit.services.passwords import Passwords
from rmqkit.services.runner import shown_command
from rmqkit.waiting import Pending, wait_until


def passwords(*urls: str, **environ: str) -> Passwords:
    return Passwords(urls=urls, commands=[], environ=environ)


@pytest.mark.parametrize("secret", ["x7", "hunter2"])
@pytest.mark.parametrize(
    "command",
    [
        "--db mysql://app:***@127.0.0.1/shop --db redis://:***@localhost",
        "--db postgresql://localhost/shop?password=***&user=app",
        "env URL=jdbc:mysql://localhost:3306/shop?user=app@host&password=***",
        "sh -c 'DB_PASSWORD=*** java -jar shop.jar --spring.redis.password=*** --port 1'",
        "sh -c 'MYSQL_PWD=*** ./shop --db-password *** -v'",
        "sh -c './shop app:***@tcp(127.0.0.1)/shop'",
        "--db redis://***@localhost -- sh -c 'mysql -P3306 -p*** shop; redis-cli -p 1 -a *** ping'",
        "curl -u app:*** -H 'Authorization: Bearer ***' --token *** localhost",
        "env DB_PASS=*** API_KEY=*** git clone https://***@host/shop",
        "curl -H 'Authorization: Token ***' -H 'Authorization:Bearer ***' -H X-Token:*** -d 'user=a&pwd=***&b=1'",
        """sh -c 'curl -H "Cookie: ***" -H "Authorization: Bearer $TOKEN" --token "$TOKEN" localhost'""",
        "curl -fsSu app:*** -d pass=*** localhost",
        "env DBPASS=*** java -DdbPwd=*** -DdbPass=*** -Durl=jdbc:oracle:thin:app/***@host",
        "curl -b *** --oauth2-bearer *** localhost",
        "sh -c 'redis-server --requirepass *** --port 1'",
        "--ignore redis:token:* --only token-desk --token *** --experiment redeliver",
        """curl -d '{"password": "***", "item": 1}'""",
    ],
)
def test_only_the_password_in_a_command_is_hidden(command: str, secret: str) -> None:
    argv = shlex.split(command.replace("***", secret))
    assert passwords().hide_in_command(argv) == shlex.split(command)
    assert shlex.split(shown_command(argv)) == shlex.split(command)


@pytest.mark.parametrize(
    "command", ["-Ddb.password=***", "DB_PASS=***", "-H 'Cookie: ***'", "-u app:***", "--token ***"]
)
def test_a_password_lasts_until_the_end_of_its_argument(command: str) -> None:
    shown = ["run", *shlex.split(command), "next"]
    argv = [word.replace("***", 'a&b; c="d"') for word in shown]
    assert passwords().hide_in_command(argv) == shown
    assert shlex.split(passwords().hide_in_command(["sh", "-c", shlex.join(argv)])[2]) == shown


@pytest.mark.parametrize(
    "line", ["password: *** (using password: YES)", "password = ***", "{'password': '***', 'Cookie': '***', 'a': 1}"]
)
def test_an_unknown_password_in_a_log_is_hidden(line: str) -> None:
    assert passwords().hide(line.replace("***", "hunter2")) == line


def test_a_long_line_of_addresses_stays_and_takes_little_time() -> None:
    line = '"http://h:80",' * 5000 + '"a@b.c" ' + "http://h:80," * 5000
    began_s = time.thread_time()
    is_unchanged = passwords(PWD="http").hide(line) == line
    assert is_unchanged
    assert time.thread_time() - began_s < 2


def test_the_output_of_a_program_has_no_values_of_variables_or_traced_headers() -> None:
    environ = {"PEM": "first line\nsecond line", "PORT": "8080"}
    hidden = Passwords(urls=[], commands=["STRIPE='sk_live_1234' ./shop"], environ=environ)
    assert hidden.hide_in_output("sk_live_1234, second line, 8080") == "${STRIPE}, ${PEM}, 8080"
    assert hidden.hide_in_output("> X-Anything: hunter2\n") == "> X-Anything: ***\n"


@pytest.mark.parametrize(
    "text",
    ['./shop --password="$DB_PASSWORD"', "mysql://app@127.0.0.1:3306/shop", "http://localhost:80/?to=a@b", "true 1000"],
)
def test_other_text_stays(text: str) -> None:
    assert passwords(ALLOW_EMPTY_PASSWORD="true", TOKEN_TTL="1000").hide(text) == text


def test_a_password_that_begins_like_a_port_is_hidden() -> None:
    assert passwords().hide("mysql://app:12345/X@localhost/shop") == "mysql://app:***@localhost/shop"


def test_a_known_password_is_hidden_anywhere_and_in_both_spellings() -> None:
    hidden = passwords("mysql://app:p%40ss%2Fword@localhost/shop", PGPASSWORD="1234", URL="redis://:tiger@localhost")
    assert hidden.hide("xp@ss/word p%40ss%2Fword -p1234 tiger 12345") == "x*** *** -p*** *** 12345"


@pytest.mark.parametrize("text", ["a%40b+c%2F%22%C3%A9", "a%40b%20c/%22%c3%a9", r"a@b c/\"\u00e9"])
def test_a_known_password_is_hidden_however_it_is_escaped(text: str) -> None:
    assert passwords(MYSQL_PWD='a@b c/"é').hide(text) == "***"


def test_pytest_shows_no_password_after_an_unexpected_error(request: pytest.FixtureRequest) -> None:
    secret = "hunter2"

    @contextmanager
    def opening():
        yield int(secret)

    options = {"service": f"./shop --password={secret}"}
    with pytest.raises((ValueError, pytest.fail.Exception)) as raised:
        assert_audit_passes("true", options, opening=opening(), test=request.node, artifacts=None)
    report = str(request.node.repr_failure(raised))
    assert "invalid literal" in report
    assert secret not in report


def test_a_password_in_a_variable_may_equal_the_name_of_its_user() -> None:
    url = "postgresql://postgres@localhost/shop"
    assert passwords(url, PGPASSWORD="postgres").hide(url) == url


def test_hiding_a_name_does_not_give_the_password_away() -> None:
    url = "mysql://shop:shop@localhost/shop"
    assert passwords(url).hide(f"shop.jar {url}") == "shop.jar mysql://shop:***@localhost/shop"


def test_logs_and_errors_have_no_password(caplog: pytest.LogCaptureFixture) -> None:
    secret = "hunter2"

    def fail() -> None:
        logging.getLogger("rmqkit.services.command").warning("logging in with %s", secret)
        raise UsageError(secret, details=[secret], hint=secret) from OSError(secret)

    with pytest.raises(UsageError) as raised, passwords(MYSQL_PWD=secret).hiding():
        fail()
    assert caplog.messages == ["logging in with ***"]
    assert secret not in "".join([repr(raised.value), *traceback.format_exception(raised.value)])


def test_the_log_of_a_running_program_has_no_password(tmp_path: Path) -> None:
    log = Log(tmp_path / "service.log", passwords(MYSQL_PWD="hunter2"))
    code = "import os, time; os.write(1, b'login with hun'); os.write(2, b'ter2\\nbye hunter2'); time.sleep(60)"
    with log.start([sys.executable, "-c", code], os.environ):
        text = wait_until(lambda: log.path.read_text() or Pending("empty"), label="a line", timeout_s=30)
        assert text == "login with ***\n"
    assert log.tail() == ["login with ***", "bye ***"]


def test_a_program_can_still_print_and_clean_up_after_rmqkit_was_killed(tmp_path: Path) -> None:
    owner = """
import os, pathlib, time
from rmqkit.services.passwords import Passwords
from rmqkit.services.audit.programs import Log
script = f"trap 'echo stopping; touch stopped' TERM; kill -9 {os.getpid()}; sleep 60 & wait"
process = Log(pathlib.Path("log"), Passwords(urls=[], commands=[], environ={})).start(["sh", "-c", script], os.environ)
time.sleep(60)
"""
    assert subprocess.run([sys.executable, "-c", owner], cwd=tmp_path, check=False).returncode == -9
    wait_until(lambda: (tmp_path / "stopped").exists() or Pending("no file"), label="the clean-up", timeout_s=20)
