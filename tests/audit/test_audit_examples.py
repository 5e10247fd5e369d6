"""The examples of ``rmqkit audit``, through the command and the fixture."""

import json
import os
import re
import shlex
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from doc_pages import DOCS, section
from renaming import STYLES, renamer

EXAMPLES = Path(__file__).parents[2] / "examples"
SPRING = EXAMPLES / "audit-spring-boot"

pytestmark = pytest.mark.cluster


@pytest.fixture
def sqlite_shop(tmp_path: Path, port: int, monkeypatch: pytest.MonkeyPatch) -> None:
    for script in (EXAMPLES / "audit-sqlite").glob("*.py"):
        shutil.copy(script, tmp_path)
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("SHOP_PORT", str(port))
    monkeypatch.setenv("RMQKIT_BACKEND", "process")
    monkeypatch.setenv("PATH", str(Path(sys.executable).parent), prepend=os.pathsep)


def run_audit(*arguments: str) -> dict:
    argv = [sys.executable, "-m", "rmqkit", "audit", "--json", *arguments]
    done = subprocess.run(argv, stdout=subprocess.PIPE, text=True, check=False)
    print(done.stdout)
    result = json.loads(done.stdout)
    assert done.returncode == {"PASSED": 0, "FAILED": 1, "INCONCLUSIVE": 3}[result["status"]]
    assert "3 of 3" in result["reason"]
    return result


def findings(result: dict) -> list[str]:
    return sorted(f"{finding['parties'][0]['group']} {finding['outcome']}" for finding in result["findings"])


@pytest.mark.long
def test_the_documented_command_finds_both_mistakes(sqlite_shop) -> None:
    page = (EXAMPLES.parent / "docs" / "audit.md").read_text()
    command = next(line for line in page.splitlines() if line.startswith("rmqkit audit"))
    result = run_audit(*shlex.split(command)[2:])
    assert findings(result) == ["billing FAILED", "order-desk FAILED"]
    for finding in result["findings"]:
        assert finding["title"] in page
    (saved,) = Path("rmqkit-runs").glob("*/index.html")
    assert "balance" in saved.read_text()
    assert not list(Path().glob("shop.db*"))


@pytest.mark.long
def test_the_fixed_shop_passes(sqlite_shop, rmq_audit) -> None:
    result = rmq_audit("python order.py", service="python shop.py --fixed", db="sqlite:///shop.db")
    assert [row.was_tested for row in result.rows] == [True] * 3


@pytest.mark.long
@pytest.mark.parametrize("style", STYLES)
def test_both_mistakes_are_found_under_other_names(sqlite_shop, rmq_audit, style) -> None:
    rename = renamer(Path("shop.py").read_text(), style)
    for script in (Path("shop.py"), Path("order.py")):
        script.write_text(rename(script.read_text()))
    options = {"db": "sqlite:///shop.db", "experiment": ["redeliver", "busy"], "repair_time_s": 1}
    with pytest.raises(pytest.fail.Exception) as failure:
        rmq_audit("python order.py", service="python shop.py", **options)
    outcome = "FAILED" if style == "nonsense" else "(FAILED|review)"
    failure.match(f"{outcome}: billing changes {rename('account.balance')} twice")
    failure.match(f"{outcome}: order-desk")


def test_the_fixture_fails_for_a_finding_until_it_is_fixed(sqlite_shop, rmq_audit, tmp_path, monkeypatch) -> None:
    monkeypatch.setattr("rmqkit.fixtures.reports.artifacts_root", lambda *_: tmp_path / "kept")
    options = {"db": "sqlite:///shop.db", "only": "billing", "experiment": "redeliver"}
    with pytest.raises(pytest.fail.Exception, match=r"(?s)FAILED: billing.*balance.*to repeat: pytest"):
        rmq_audit(["python", "order.py"], service="python shop.py", **options)
    assert list(tmp_path.glob("kept/*/service-1.log"))
    rmq_audit("python order.py", service="python shop.py --fixed", **options)


@pytest.fixture(scope="module")
def jar(tmp_path_factory: pytest.TempPathFactory) -> Path:
    project = shutil.copytree(SPRING, tmp_path_factory.mktemp("spring") / "shop")
    subprocess.run(["mvn", "-q", "package"], cwd=project, check=True)
    return project / "target" / "shop.jar"


@pytest.mark.long
@pytest.mark.parametrize(
    ("fixed", "expected"),
    [("false", ["billing FAILED", "loyalty FAILED", "order-desk FAILED", "order-desk FAILED"]), ("true", [])],
)
def test_the_spring_boot_shop(jar, mysql, redis_db, port, tmp_path, monkeypatch, fixed, expected) -> None:
    monkeypatch.chdir(tmp_path)
    service = (
        f"java -XX:TieredStopAtLevel=1 -Drocketmq.log.root=logs -jar {jar} --fixed={fixed} --server.port={port} "
        f"--spring.datasource.url=jdbc:mysql://127.0.0.1:{mysql.port}/{mysql.name} "
        f"--spring.datasource.password={mysql.password} --spring.data.redis.url={redis_db.url}"
    )
    databases = ["--db", mysql.url, "--db", redis_db.url]
    order = ["curl", "-f", "-d", "item=1", f"localhost:{port}/orders"]
    result = run_audit("--backend=process", "--report=out", "--service", service, *databases, "--", *order)
    assert findings(result) == expected
    for finding in result["findings"]:
        assert finding["source"]
        english = section("Find mistakes in a Spring Boot service", of="audit.md")
        for tutorial in (english, (DOCS / "test-your-service.zh-CN.md").read_text(encoding="utf-8")):
            page = tutorial.splitlines()
            row = next(line for line in page if line.startswith(f"| `{finding['parties'][0]['group']}`"))
            assert re.findall(r"\w+\.java:\d+", row) == re.findall(r" at (\S+:\d+)", " ".join(finding["source"]))
    assert mysql.run("SHOW TABLES") == redis_db.run("KEYS *") == []
    assert [path for path in Path("out").iterdir() if mysql.password in path.read_text()] == []
