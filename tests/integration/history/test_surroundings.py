"""A history can be saved and judged in any folder, in any locale, and while Python exits."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest
from records import READ, SEND, content, history_with

from rmqkit.history import load_history, query, record_history, save_history

LOST = Path(__file__).parents[2] / "histories" / "failed-acknowledged-lost-whole-tail.jsonl"


@pytest.mark.parametrize("name", ["~x", "~", "file:", "s3:", "a\\[1]", "*", "it's", "测试", os.fsdecode(b"\xb2\xe2")])
def test_a_folder_may_have_any_name(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, name: str) -> None:
    monkeypatch.chdir(tmp_path)
    Path(name).mkdir()
    with record_history(Path(name, "recorded")) as history:
        history_with(SEND, READ, into=history)
    save_history(history, Path(name, "saved"))
    for folder in ("recorded", "saved"):
        assert list(Path(name, folder).glob("sends-*.parquet"))
        assert content(loaded := load_history(Path(name, folder))) == content(history)
    assert query(loaded, "SELECT count(*) FROM sends")[1] == [(1,)]


IN_A_LOCALE = """
import sys
from pathlib import Path
from rmqkit.drills.artifacts.saved_runs import recheck_run, write_artifacts
from rmqkit.drills.checks import Thresholds
from rmqkit.history import database, load_history

database._IN_MEMORY_ROWS = 0  # the database is a temporary file
history = load_history(Path(sys.argv[1]))
history.write()
summary = {"format": 1, "command": "drill", "notes": [str(Path.cwd())]}
write_artifacts(Path("run"), history=history, summary=summary, thresholds=Thresholds(), command=[str(Path.cwd())])
checked = recheck_run(Path("run"))
assert checked.saved.command == (str(Path.cwd()),) and list(Path("run/history").glob("*.parquet"))
print(sys.getfilesystemencoding(), checked.saved.recorded, checked.verdict.status)
"""


@pytest.mark.parametrize(
    ("language", "charset", "encoding", "name"),
    [("zh_CN", "GBK", "gbk", "测试"), ("C", "", "ascii", "测试")],
)
def test_a_run_is_saved_and_judged_in_any_locale(
    tmp_path: Path, language: str, charset: str, encoding: str, name: str
) -> None:
    """The folder is also the home and the temporary folder. In the C locale, its name is not valid text."""
    folder = tmp_path / os.fsdecode(name.encode(charset or "utf-8"))
    folder.mkdir()
    locale = f"{language}.{charset}" if charset else language
    if charset:  # only the character set matters, and the collation of zh_CN takes seconds to compile
        subprocess.run(["localedef", "-i", "C", "-f", charset, tmp_path / locale], check=True, timeout=100)
    variables = {
        "LOCPATH": str(tmp_path),
        "LC_ALL": locale,
        "PYTHONUTF8": "0",
        "TMPDIR": str(folder),
        "HOME": str(folder),
    }
    command = [sys.executable, "-c", IN_A_LOCALE, str(LOST)]
    done = subprocess.run(
        command, cwd=folder, env=os.environ | variables, capture_output=True, timeout=100, check=False
    )
    assert done.stdout.decode().split() == [encoding, "FAILED", "FAILED"], done.stderr
    assert [path.name for path in folder.iterdir()] == ["run"], "no temporary file is left"


AT_EXIT = """
import atexit, ctypes, os, sys
from pathlib import Path
import rmqkit

atexit.register(lambda: print(rmqkit.judge(history).status))
history = rmqkit.load_history(Path(sys.argv[1]))
history.write()  # to temporary files, as a large history does
ctypes.pythonapi.Py_IncRef(ctypes.py_object(history))  # never finalized, as in a daemon thread
if os.fork() == 0:
    atexit._clear()  # as multiprocessing does
    os._exit(0)
os.wait()
"""


def test_the_files_of_a_history_are_removed_after_the_last_atexit_handler(tmp_path: Path) -> None:
    command, variables = [sys.executable, "-c", AT_EXIT, str(LOST)], os.environ | {"TMPDIR": str(tmp_path)}
    variables["PYTHONWARNINGS"] = "ignore:This process"  # it forks with threads
    done = subprocess.run(command, env=variables, capture_output=True, text=True, timeout=100, check=False)
    assert (done.stdout, done.stderr, done.returncode) == ("FAILED\n", "", 0)
    assert list(tmp_path.iterdir()) == []
