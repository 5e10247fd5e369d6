"""The Python tutorial, with the files that its page shows."""

import re
from pathlib import Path

import pytest

PAGE = (Path(__file__).parents[2] / "docs" / "first-failover-test.md").read_text(encoding="utf-8")
README = (Path(__file__).parents[2] / "README.md").read_text(encoding="utf-8")

pytestmark = pytest.mark.cluster


def test_the_shop_passes_until_it_charges_a_duplicate(pytester: pytest.Pytester) -> None:
    shop, test, *_ = re.findall(r"```python\n(.*?)```", PAGE, flags=re.DOTALL)
    ini, short_outage, _ = re.findall(r"```ini\n(.*?)```", PAGE, flags=re.DOTALL)
    assert re.findall(r"```python\n(@pytest.*?)```", README, flags=re.DOTALL)[0] in test
    pytester.makeini(ini)
    pytester.makepyfile(shop=shop, test_shop=test)
    options = ["-m", "failover", "--rmq-backend=process", "--rmq-timeout=180"]
    pytester.runpytest_subprocess(*options, timeout=400).assert_outcomes(passed=1)

    pytester.makeini(ini + short_outage)
    pytester.makepyfile(shop=shop.replace("if order not in charges:", "if True:"))
    result = pytester.runpytest_subprocess(*options, timeout=400)
    assert result.ret == pytest.ExitCode.TESTS_FAILED
    result.stdout.fnmatch_lines(["*AssertionError: * keys handled more than once: 'order-*"])


@pytest.mark.long
def test_the_worker_on_the_deployed_cluster_passes_until_it_answers_first(pytester: pytest.Pytester) -> None:
    *_, worker, test = re.findall(r"```python\n(.*?)```", PAGE, flags=re.DOTALL)
    ini, _, deployed = re.findall(r"```ini\n(.*?)```", PAGE, flags=re.DOTALL)
    mistake = re.findall(r"`(threading.Timer.*?)`", PAGE)[0]
    pytester.makeini(ini + deployed)
    pytester.makepyfile(
        shipping=worker,
        test_shipping=test,
        hasty=worker.replace("ship(message.body.decode())", mistake),
        test_worker_that_answers_first=test.replace("shipping.py", "hasty.py").replace("timeout_s=30", "timeout_s=12"),
    )
    result = pytester.runpytest_subprocess("--rmq-backend=process", "--rmq-timeout=180", timeout=400)
    result.assert_outcomes(passed=1, failed=1)
    result.stdout.fnmatch_lines(["RocketMQ fixes: on, *", "*keys missing*", "FAILED test_worker_that_answers_first*"])
