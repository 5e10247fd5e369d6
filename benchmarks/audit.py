"""The time and memory of ``rmqkit audit``, on the correct shop in examples/audit-spring-boot.

handlers: with ten handlers, compared with ``rmqkit run --faults all`` on one test of the same service.
rows: with a million rows in 100 tables that no handler touches, compared with none.

The time of an audit includes the start of its private database servers, and the copy of the data.

Needs a JDK, Maven, curl, and the servers of MariaDB or MySQL and of Redis. RMQKIT_BACKEND chooses the backend.
"""

from __future__ import annotations

import argparse
import json
import math
import os
import re
import shutil
import socket
import subprocess
import sys
import tempfile
import time
from contextlib import suppress
from pathlib import Path

import psutil
from _pairs import ratio, row

ROOT = Path(__file__).resolve().parent.parent
sys.path.append(str(ROOT / "tests" / "support"))

from database_accounts import PASSWORD, USER, Account, start_server  # noqa: E402

SERVICE = "java -XX:TieredStopAtLevel=1 -XX:+UseSerialGC -jar target/shop.jar --fixed=true"
ORDER = 'curl -fsS -d item=1 "127.0.0.1:$SERVER_PORT/orders"'
HANDLER = """
@org.springframework.stereotype.Component
@org.apache.rocketmq.spring.annotation.RocketMQMessageListener(consumerGroup = "ledger-NUMBER", topic = "orders")
record LedgerNUMBER(JdbcTemplate sql, TransactionTemplate transaction) implements RocketMQListener<String> {
    public void onMessage(String order) {
        transaction.executeWithoutResult(status -> {
            if (sql.update("INSERT IGNORE INTO booking VALUES (NUMBER, ?)", order) == 1) {
                sql.update("UPDATE account SET balance = balance - 10 WHERE id = NUMBER");
            }
        });
    }
}
"""
TEST = f"""
import json, os, subprocess, time, pymysql
from urllib.request import Request, urlopen
from rmqkit.waiting import Pending, wait_until

port = int(os.environ["MYSQL_PORT"])
sql = pymysql.connect(port=port, user={USER!r}, password={PASSWORD!r}, database="shop", autocommit=True).cursor()

def is_charged_once():
    wrong = sql.execute("SELECT id FROM account WHERE balance <> 100 - 10 * (SELECT count(*) FROM orders)")
    return not wrong or Pending("a balance is wrong")

service = subprocess.Popen({SERVICE!r}.split())
# The port opens before the handlers start, and a new consumer group can skip an order that is sent in between.
headers = {{"Authorization": "Bearer " + os.environ["RMQKIT_API_TOKEN"], "Content-Type": "application/json"}}
for group in ["billing", "loyalty", *("ledger-" + str(number) for number in range(2, 10))]:
    body = json.dumps(dict(consumer_group=group, timeout_s=90)).encode()
    urlopen(Request(os.environ["RMQKIT_API_URL"] + "/wait/consuming", body, headers)).close()
for _ in range(3):
    subprocess.run({ORDER!r} + " --retry 90 --retry-delay 1 --retry-connrefused", shell=True, check=True)
wait_until(is_charged_once, label="the charges", timeout_s=60)
time.sleep(1)  # for copies
assert is_charged_once() is True
service.kill()
"""


def add_handlers(project: Path) -> None:
    """Add eight handlers to the two of the example. Each writes to two tables."""
    with (
        (project / "src/main/java/shop/Billing.java").open("a") as java,
        (project / "src/main/resources/schema.sql").open("a") as schema,
    ):
        schema.write("CREATE TABLE IF NOT EXISTS booking (ledger INT, id CHAR(36), PRIMARY KEY (ledger, id));\n")
        for number in range(2, 10):
            java.write(HANDLER.replace("NUMBER", str(number)))
            schema.write(f"INSERT IGNORE INTO account VALUES ({number}, 100);\n")


def add_rows(shop: Account) -> None:
    values = ",".join(f"({number}, UUID(), {number}.5, NOW())" for number in range(10_000))
    shop.run("CREATE TABLE old0 (id INT PRIMARY KEY, name VARCHAR(40), price DECIMAL(9, 2), sold DATETIME)")
    shop.run(f"INSERT INTO old0 VALUES {values}")
    for number in range(1, 100):
        shop.run(f"CREATE TABLE old{number} LIKE old0", f"INSERT INTO old{number} SELECT * FROM old0")


def measure(name: str, project: Path, command: str, *arguments: str) -> float:
    """Print the result, time and peak memory of rmqkit itself, and return the seconds. Exits unless it passes."""
    argv = [sys.executable, "-m", "rmqkit", command, "--json", *arguments]
    result = project / "result.json"
    peak_bytes = 0
    began = time.perf_counter()
    with result.open("w") as output, psutil.Popen(argv, cwd=project, stdout=output) as process:
        while process.poll() is None:
            with suppress(psutil.NoSuchProcess):
                peak_bytes = max(peak_bytes, process.memory_info().rss)
            time.sleep(0.05)
    took_s = time.perf_counter() - began
    if process.returncode:
        sys.exit(f"{name} exited with code {process.returncode} after {took_s:.0f} s:\n{result.read_text()}")
    row(name, [took_s])
    print(f"  {peak_bytes / 1e6:.0f} MB; {json.loads(result.read_text())['reason']}", flush=True)
    return took_s


def compare(aim: str, other: Path, *, rounds: int) -> None:
    """Let two checkouts take turns. Each runs its own benchmark, because options and examples change."""
    seconds: dict[Path, list[float]] = {other: [], ROOT: []}
    for checkout in [other, ROOT] * rounds:
        argv = [sys.executable, "benchmarks/audit.py", aim, "--part=1"]
        output = subprocess.check_output(argv, cwd=checkout, env=os.environ | {"PYTHONPATH": str(checkout)}, text=True)
        print(f"{checkout}\n{output}", flush=True)
        (median_ms,) = re.findall(r"median +([\d.]+)", output)
        seconds[checkout].append(float(median_ms) / 1000)
    ratio("this checkout / the other (aim: 1)", seconds[ROOT], seconds[other])


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("aim", choices=["handlers", "rows"])
    parser.add_argument("--part", type=int, choices=[1, 2], help="measure only one of the two times")
    parser.add_argument("--against", type=Path, metavar="CHECKOUT", help="compare the first time with other code")
    parser.add_argument("--rounds", type=int, default=2, help="the number of pairs for --against")
    chosen = parser.parse_args()
    aim = chosen.aim
    if chosen.against:
        compare(aim, chosen.against.resolve(), rounds=chosen.rounds)
        return
    with tempfile.TemporaryDirectory() as folder, start_server("mysql") as mysql, start_server("redis") as redis:
        project = shutil.copytree(ROOT / "examples" / "audit-spring-boot", Path(folder, "shop"))
        if aim == "handlers":
            add_handlers(project)
        subprocess.run(["mvn", "-q", "package"], cwd=project, check=True)
        mysql.run(f"CREATE USER {USER} IDENTIFIED BY '{PASSWORD}'", f"GRANT ALL ON shop.* TO {USER}")
        shop = Account(f"mysql://{USER}:{PASSWORD}@127.0.0.1:{mysql.port}/shop")
        with socket.create_server(("127.0.0.1", 0)) as listener:
            port = listener.getsockname()[1]
        os.environ.update(
            SERVER_PORT=str(port),
            MYSQL_PORT=str(mysql.port),
            SPRING_DATASOURCE_URL=f"jdbc:mysql://127.0.0.1:{mysql.port}/shop",
            SPRING_DATASOURCE_PASSWORD=PASSWORD,
            SPRING_DATA_REDIS_URL=redis.url,
        )
        databases = [f"--db={shop.url}", f"--db={redis.url}"]
        audit = ["audit", f"--service={SERVICE}", *databases, "--", "sh", "-c", ORDER]
        audit_s = math.nan
        if chosen.part != 2:
            audit_s = measure("audit", project, *audit)
        if chosen.part == 1:
            return
        if aim == "handlers":
            run_s = measure("run --faults all", project, "run", "--faults=all", "--", sys.executable, "-c", TEST)
            ratio("audit / run (aim: 1)", [audit_s], [run_s])
        else:
            add_rows(shop)
            large_s = measure("audit, a million rows (aim: 500 MB)", project, *audit)
            ratio("a million rows / none (aim: 2)", [large_s], [audit_s])


if __name__ == "__main__":
    main()
