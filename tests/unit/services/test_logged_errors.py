"""The errors that a finding quotes."""

import pytest

from rmqkit.services.logged_errors import logged_errors

JAVA = """\
12:00:01 WARN consume message failed. body: {"card": "CANARY"}
java.sql.SQLException: Query execution was interrupted
\tat com.mysql.cj.jdbc.exceptions.SQLError.createSQLException(SQLError.java:130)
\tat shop.Billing.charge(Billing.java:38) ~[classes/:na]
\tat shop.Billing.onMessage(Billing.java:21)
"""
GO = """\
panic: runtime error: index out of range [0] with length 0

goroutine 7 [running]:
panic({0x6b2a40, 0xc00001a0f0})
\t/usr/local/go/src/runtime/panic.go:770 +0x132
github.com/apache/rocketmq-client-go/v2/primitive.(*SendResult).String(0xc0)
\t/go/pkg/mod/github.com/apache/rocketmq-client-go/v2@v2.1.0/primitive/result.go:57 +0x2e
main.open.func1()
\t/go/src/app/open.go:76 +0x1d
"""
PYTHON = """\
Traceback (most recent call last):
  File "/app/main.py", line 3, in main
    charge()
  File "/app/billing.py", line 12, in charge
    execute(CANARY)
  File "/venv/site-packages/psycopg/cursor.py", line 97, in execute
    raise error
INFO: another thread
psycopg.errors.QueryCanceled: canceling statement
"""


@pytest.mark.parametrize("prefix", ["", "app-1  | "])
@pytest.mark.parametrize(
    ("output", "error"),
    [
        (JAVA, "java.sql.SQLException: Query execution was interrupted (at Billing.java:38)"),
        (GO, "panic: runtime error: index out of range [0] with length 0 (at open.go:76)"),
        (PYTHON, "psycopg.errors.QueryCanceled: canceling statement (at billing.py:12)"),
    ],
)
def test_an_error_is_quoted_once_with_the_line_of_the_service(prefix: str, output: str, error: str) -> None:
    assert logged_errors(prefix + line for line in (output * 2).splitlines()) == [error]


@pytest.mark.parametrize(
    "value",
    [
        "'CANARY'",
        '{"a": "CANARY"}',
        "(1, CANARY)",
        "pin=CANARY",
        "CANARY@example.com",
        "CANARY4711",
        "token CANARY",
        "4111 1111",
    ],
)
def test_values_are_left_out(value: str) -> None:
    (error,) = logged_errors([f"ValueError: can't store {value}"])
    assert error.replace("pin=", "") == "ValueError: can't store …"


def test_an_error_gets_no_line_from_the_next_trace() -> None:
    lines = ["a.BadException: x", "\tat java.util.A.b(A.java:1)", "shop.Failure: y", "\tat shop.Job.run(Job.java:9)"]
    assert logged_errors(lines) == ["a.BadException: x"]


def test_the_words_between_values_stay() -> None:
    assert logged_errors(["AttributeError: 'int' has no attribute 'x'"]) == ["AttributeError: … has no attribute …"]
