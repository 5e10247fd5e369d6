"""The Python tutorial, with the files that its page shows."""

import re
from pathlib import Path

import pytest

PAGE = (Path(__file__).parents[2] / "docs" / "first-failover-test.md").read_text(encoding="utf-8")

pytestmark = pytest.mark.cluster


def test_the_shop_passes_until_it_charges_a_duplicate(pytester: pytest.Pytester) -> None:
    shop, test, marked = re.findall(r"```python\n(.*?)```", PAGE, flags=re.DOTALL)
    pytester.makeini(*re.findall(r"```ini\n(.*?)```", PAGE, flags=re.DOTALL))
    pytester.makepyfile(shop=shop, test_shop=test.replace("def test_", f"{marked.splitlines()[0]}\ndef test_"))
    options = ["-m", "failover", "--rmq-backend=process", "--rmq-timeout=180"]
    pytester.runpytest_subprocess(*options, timeout=400).assert_outcomes(passed=2)

    pytester.makepyfile(shop=shop.replace("if order not in charges:", "if True:"))
    result = pytester.runpytest_subprocess(*options, "-k", "redeliver", timeout=400)
    assert result.ret == pytest.ExitCode.TESTS_FAILED
    result.stdout.fnmatch_lines(["*AssertionError: * of 30 keys handled more than once: 'order-*"])
